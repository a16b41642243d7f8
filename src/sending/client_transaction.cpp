// The part of client.hpp for jobs that are stored by a transaction of the caller.
#include <cstdint>
#include <map>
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

/// The jobs of one message.
struct packed_jobs {
  const envelope* to = nullptr;
  std::string lines;
  std::uint32_t jobs = 0;
};

bool needs_own_message(const envelope& e) { return !e.once.key.empty() || !e.chosen_id.empty(); }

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

}  // namespace

std::optional<sending_query> client::query_to_send(const std::vector<unsent_job>& jobs, bool wait) {
  state& s = *state_;
  s.check_open();
  sending_query out;
  const std::vector<packed_jobs> packed = pack_jobs(jobs, jobs.empty() ? 0 : s.batch_bytes(jobs[0].to), out.places);
  std::vector<message> messages;
  for (const packed_jobs& each : packed) {
    const envelope e = !each.to->chosen_id.empty() && each.to->once.key.empty() ? claiming_id(*each.to) : *each.to;
    if (wait) {
      s.prepare(e);
    } else if (!s.prepare(e, [](const maybe_failure&) {})) {
      return std::nullopt;
    }
    const std::uint32_t shard = s.take_shard(e);
    if (e.shards > 1) s.shards.answered(e.queue, shard);
    messages.push_back(s.compose(e, shard, each.lines, each.jobs));
    out.messages.push_back({e.chosen_id.empty() ? messages.back().id : e.chosen_id, each.jobs});
  }
  s.ask([&](transport& t) { out.query = t.query_to_publish(std::move(messages)); });
  return out;
}

}  // namespace leveret::core
