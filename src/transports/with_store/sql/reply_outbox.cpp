#include "transports/with_store/sql/reply_outbox.hpp"

#include <algorithm>
#include <chrono>
#include <utility>

namespace leveret::core {
namespace {

/// A worker has this time for its reply, before another one may send it too.
constexpr std::chrono::seconds kLeftToReplier{10};
/// The pause between two tries is a quarter of the reply's age, within these bounds.
constexpr std::chrono::milliseconds kLeastReplyPause{500};
constexpr std::chrono::milliseconds kMaxReplyPause{30'000};
constexpr std::chrono::hours kOwedFor{1};

}  // namespace

std::vector<message> reply_outbox::add_to(settlement& s) const {
  std::vector<message> replies;
  for (result_chunk& chunk : s.results) {
    if (!chunk.push || !is_rpc_address(chunk.reply) || !broker_.behaviour().reply_queues) continue;
    chunk.push = false;
    const unix_ms now = calls_.events().wall();
    replies.push_back(owed_reply{chunk, now}.as_message(now, kLeftToReplier));
    s.notices.push_back(replies.back());
  }
  return replies;
}

pending_replies reply_outbox::add_to(std::vector<message>* notices, std::vector<result_chunk> results) const {
  pending_replies pending;
  if (!broker_.behaviour().reply_queues) return pending;
  const unix_ms now = calls_.events().wall();
  for (result_chunk& chunk : results) {
    if (notices == nullptr || !is_rpc_address(chunk.reply)) {
      pending.others.push_back(std::move(chunk));
    } else {
      pending.in_outbox.push_back(owed_reply{std::move(chunk), now}.as_message(now, kLeftToReplier));
      notices->push_back(pending.in_outbox.back());
    }
  }
  return pending;
}

void reply_outbox::send(const std::vector<pending_replies>& all, const std::function<void()>& then) {
  std::vector<result_chunk> others;
  for (const pending_replies& each : all) {
    send(each.in_outbox);
    others.insert(others.end(), each.others.begin(), each.others.end());
  }
  others.empty() ? then() : broker_.push_results(others, then);
}

void reply_outbox::publish(const message& reply, const transport::done& then) {
  const auto on_answer = [then, open = calls_.begin()](const std::vector<publish_outcome>& outcomes) {
    const publish_outcome& outcome = outcomes.front();
    then(outcome.status == publish_status::accepted ? maybe_failure() : outcome.why);
  };
  broker_.publish({reply}, calls_.events().now() + kMaxReplyPause, calls_.guarded(on_answer));
}

void reply_outbox::send(const std::vector<message>& replies) {
  for (const message& reply : replies) {
    publish(reply, [this, reply](const maybe_failure& why) {
      if (why) return;
      sent_.push_back({reply});
      sent_.back().seen.data = {};
      if (!is_removing_) remove_sent();
    });
  }
}

// After a failure, their callers get a second reply.
void reply_outbox::remove_sent() {
  is_removing_ = !sent_.empty();
  if (!is_removing_) return;
  store_.index()->end_waiting(
      std::exchange(sent_, {}),
      calls_.guarded([this, open = calls_.begin()](const auto&, const auto&) { remove_sent(); }));
}

void reply_outbox::on_due(const delivery& d) {
  if (d.refused) return drop(d, d.refused->text);  // storing it again would sign it
  const owed_reply owed = owed_reply::read(d.msg);
  if (!owed.awaits_results()) {
    return publish(d.msg, [this, d](const maybe_failure& why) {
      const bool is_over = !why || why->code == errc::not_found;  // the caller has gone
      is_over ? replace(d.token, {}) : try_later(d, why->text + "; let the caller read its queue, or raise its limit");
    });
  }
  const auto on_answer = [this, d, open = calls_.begin()](const stored_answer& answer, const maybe_failure& why) {
    if (why || answer.is_unfinished) return try_later(d, why ? why->text : "the job has not finished; call again");
    const unix_ms now = calls_.events().wall();
    std::vector<message> replies;
    replies.reserve(answer.results.size());
    for (const result_chunk& chunk : answer.results) replies.push_back(owed_reply{chunk, now}.as_message(now, {}));
    replace(d.token, std::move(replies));
  };
  find_answer(*store_.results(), owed, calls_.guarded(on_answer));
}

// It waits in the store, so that one caller's replies do not fill the worker's window.
void reply_outbox::try_later(const delivery& d, const std::string& why) {
  loop& events = calls_.events();
  const owed_reply owed = owed_reply::read(d.msg);
  const std::chrono::milliseconds age(events.wall() - owed.since);
  if (age < kOwedFor) {
    return replace(d.token, {owed.as_message(events.wall(), std::clamp(age / 4, kLeastReplyPause, kMaxReplyPause))});
  }
  drop(d, why);
}

void reply_outbox::drop(const delivery& d, const std::string& why) {
  replace(d.token, {});
  if (!warn_ || calls_.events().now() < next_warning_) return;
  next_warning_ = calls_.events().now() + std::chrono::minutes(1);
  warn_("replies_dropped", "results to \"" + d.msg.reply + "\" are dropped: " + why);
}

void reply_outbox::replace(delivery_token token, std::vector<message> by) {
  settlement s;
  s.token = token;
  s.notices = std::move(by);
  store_.settle({s}, calls_.guarded([this, s, open = calls_.begin()](const std::vector<settle_outcome>& outcomes) {
    if (outcomes.front().status != settle_status::failed) return;
    calls_.events().after(kLeastReplyPause, calls_.guarded([this, s] { replace(s.token, s.notices); }));
  }));
}

}  // namespace leveret::core
