#include "worker/recovery/repeated_requests.hpp"

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <string>

#include "message/crashes.hpp"
#include "transports/early_ends.hpp"
#include "transports/rpc_replies.hpp"

namespace leveret::core {
namespace {

std::size_t same_call(const consumed_queue& queue, const delivery& d) {
  return same_as(queue, d) ^ std::hash<std::string>()(d.msg.reply + '\n' + std::string(d.msg.correlation()));
}

/// A job may name another first message, whose id its result then has.
bool has_own_results(const message& m) {
  const std::vector<waiting_job> jobs = jobs_of(m);
  return std::all_of(jobs.begin(), jobs.end(),
                     [&](const waiting_job& job) { return job.message_id == m.id && job.line <= jobs.size(); });
}

}  // namespace

void repeated_requests::on_first(const consumed_queue& queue, const delivery& d) {
  if (is_rpc_request(d.msg)) first_calls_.add(d.msg.id, same_call(queue, d));
}

bool repeated_requests::is_first_call(const consumed_queue& queue, const delivery& d) const {
  return first_calls_.contains(d.msg.id, same_call(queue, d));
}

void repeated_requests::on_copy(consumed_queue& queue, delivery&& d) {
  const bool is_call = c_.can.reply_queues && is_rpc_request(d.msg) && !(d.redelivered && is_first_call(queue, d));
  if (!is_call) return tell_.drop(queue, d, {});
  if (c_.broker.results() == nullptr || !has_own_results(d.msg)) return go_on_without_answer(queue, std::move(d));
  const delivery_token token = d.token;
  asking_.emplace(token, std::move(d));
  ask_store(queue, token);
}

void repeated_requests::ask_store(consumed_queue& queue, delivery_token token) {
  const auto on_answer = [this, &queue, token](stored_answer answer, const maybe_failure& why) {
    const auto found = asking_.find(token);
    if (found == asking_.end()) return;
    if (why) return ask_again(queue, token);
    const bool has_outbox = c_.can.replaces_in_place && found->second.needs_new_ids;
    if (answer.is_unfinished && has_outbox && !is_first_call(queue, found->second)) {
      return wait_in_outbox(queue, found->second);
    }
    delivery d = std::move(asking_.extract(found).mapped());
    if (answer.results.empty()) return go_on_without_answer(queue, std::move(d));
    tell_.drop(queue, d, std::move(answer.results));
  };
  find_answer(*c_.broker.results(), owed_reply::to(asking_.at(token).msg, c_.events.wall()), on_answer);
}

void repeated_requests::ask_again(consumed_queue& queue, delivery_token token) {
  c_.events.after(c_.settings.settle_retry, [this, &queue, token] {
    if (asking_.count(token) == 0) return;
    if (!c_.stopping && !settler_.is_yielded(queue)) return ask_store(queue, token);
    asking_.erase(token);
    settler_.release(token);
  });
}

// The message is delayed, so it goes to the store.
void repeated_requests::wait_in_outbox(consumed_queue& queue, const delivery& d) {
  constexpr std::chrono::milliseconds kFirstLook{500};
  constexpr std::chrono::seconds kStoredWithin{30};
  const unix_ms now = c_.events.wall();
  c_.broker.publish({owed_reply::to(d.msg, now).as_message(now, kFirstLook)}, c_.events.now() + kStoredWithin,
                    [this, &queue, token = d.token](const std::vector<publish_outcome>& outcomes) {
                      if (outcomes.front().status != publish_status::accepted) return ask_again(queue, token);
                      if (const auto one = asking_.extract(token)) tell_.drop(queue, one.mapped(), {});
                    });
}

void repeated_requests::go_on_without_answer(consumed_queue& queue, delivery&& d) {
  if (d.is_settled || starts_once(d.msg) || is_first_call(queue, d)) return tell_.drop(queue, d, {});
  tell_.run(queue, std::move(d));
}

}  // namespace leveret::core
