// The part of client.hpp for jobs that are stored by a transaction of the caller.
#include <chrono>
#include <cstdint>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "sending/chosen_id.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"

namespace leveret::core {
namespace {

/// How long a send waits for the client's own connection, whose place in a pool the caller's transaction may hold.
constexpr std::chrono::seconds kDeclareWait{1};

/// The jobs of one message.
struct packed_jobs {
  const envelope* to = nullptr;
  std::string lines;
  std::uint32_t jobs = 0;
};

bool needs_own_message(const envelope& e) { return !e.once.key.empty() || !e.chosen_id.empty() || !e.turn.empty(); }

/// Puts jobs into messages of up to `most` bytes, in order within each queue. Adds the place of each job to `places`.
std::vector<packed_jobs> pack_jobs(const std::vector<unsent_job>& jobs, std::size_t most,
                                   std::vector<std::uint32_t>& places) {
  std::vector<packed_jobs> messages;
  std::map<std::string_view, std::size_t> last_of_queue;
  for (const unsent_job& job : jobs) {
    const auto [last, first] = last_of_queue.try_emplace(job.to.queue);
    if (first || needs_own_message(job.to) || needs_own_message(*messages[last->second].to) ||
        messages[last->second].lines.size() + job.line.size() > most) {
      last->second = messages.size();
      messages.push_back({&job.to, {}, 0});
    }
    packed_jobs& into = messages[last->second];
    into.lines += job.line;
    places.push_back(static_cast<std::uint32_t>(last->second));
    places.push_back(++into.jobs);
  }
  return messages;
}

/// Runs a step of `client::state` that calls back unless it returns true. Returns whether it is done by `deadline`.
/// Throws its failure.
template <class Step>
bool is_done_by(client::clock::time_point deadline, const Step& step) {
  const auto done = std::make_shared<std::promise<maybe_failure>>();
  std::future<maybe_failure> answer = done->get_future();
  if (step([done](const maybe_failure& why) { done->set_value(why); })) return true;
  if (answer.wait_until(deadline) != std::future_status::ready) return false;
  if (const maybe_failure why = answer.get()) throw_error(why->code, why->text);
  return true;
}

}  // namespace

std::optional<sending_query> client::query_to_send(const std::vector<unsent_job>& jobs, bool wait) {
  state& s = *state_;
  s.check_open();
  sending_query out;
  const std::vector<packed_jobs> packed = pack_jobs(jobs, jobs.empty() ? 0 : s.batch_bytes(jobs[0].to), out.places);
  std::vector<message> messages;
  const clock::time_point deadline = clock::now() + kDeclareWait;
  // A queue that was waited for in vain has 0 declared shards. No later send waits for it.
  const auto deadline_of = [&](const envelope& e) {
    const std::lock_guard lock(s.mutex);
    return s.declared_shards.count(e.queue) == 0 ? deadline : clock::time_point();
  };
  for (const packed_jobs& each : packed) {
    envelope e = !each.to->chosen_id.empty() && each.to->once.key.empty() ? claiming_id(*each.to) : *each.to;
    if (e.is_too_small_for(each.lines)) e = e.for_large();
    if (!wait) {
      if (!s.prepare(e, [](const maybe_failure&) {})) return std::nullopt;
    } else if (!is_done_by(deadline_of(e), [&](const auto& then) { return s.prepare(e, then); })) {
      // Declaring goes on in the background. The address for results needs no connection.
      is_done_by(deadline + std::chrono::hours(1), [&](const auto& then) { return s.make_reply(then); });
      e.shards = 1;  // workers look only for shards that exist
      const std::lock_guard lock(s.mutex);
      s.declared_shards.try_emplace(e.queue, 0);
    }
    const std::uint32_t shard = s.take_shard(e);
    if (e.shards > 1) s.shards.answered(e.queue, shard);
    messages.push_back(s.compose(e, shard, each.lines, each.jobs));
    out.messages.push_back({e.chosen_id.empty() ? messages.back().id : e.chosen_id, each.jobs});
  }
  s.ask([&](transport& t) {
    if (t.transactions() == nullptr) {
      throw unsupported("cannot send in a transaction: " + t.where_broker() +
                        " is not a PostgreSQL broker; use a postgresql:// URL, or send after the commit");
    }
    out.query = t.transactions()->query_to_publish(std::move(messages));
  });
  return out;
}

}  // namespace leveret::core
