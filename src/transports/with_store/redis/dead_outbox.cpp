#include "transports/with_store/redis/dead_outbox.hpp"

#include <charconv>
#include <chrono>
#include <optional>
#include <utility>
#include <vector>

#include "codec/id_since.hpp"
#include "codec/result_lines.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/markers.hpp"
#include "transports/with_store/shared_answer.hpp"

namespace leveret::core {
namespace {

/// A younger record is left to its worker, because a second one would be counted too.
constexpr unix_ms kLeftToWorker = 2'000;
constexpr std::chrono::seconds kFlushTimeout{5};

/// False if an earlier run has given the job another end, or an operator a later one.
bool is_dead_by(std::vector<result_chunk> results, std::uint32_t line) {
  drop_earlier_ends(results);
  std::optional<job_state> state;
  for (const result_chunk& chunk : results) {
    read_results(chunk.data, [&](std::uint32_t number, const job_result& result) {
      if (number == line && (!state || replaces_result(result.state, *state))) state = result.state;
    });
  }
  return state == job_state::dead;
}

class dead_outbox final : public forwarding_transport, parts::dead_jobs {
 public:
  dead_outbox(std::unique_ptr<transport> storing, std::string owner, std::shared_ptr<const open_calls> calls)
      : forwarding_transport(std::move(storing)), owner_(std::move(owner)), calls_(std::move(calls)) {}

  parts::dead_jobs& dead() override { return *this; }

  void settle(std::vector<settlement> all, std::function<void(std::vector<settle_outcome>)> then) override {
    std::vector<std::pair<std::size_t, erasure>> added;
    for (std::size_t i = 0; i < all.size(); ++i) {
      if (!all[i].dead.empty() && !all[i].results.empty()) added.emplace_back(i, add(all[i]));
    }
    if (added.empty()) return broker_->settle(std::move(all), std::move(then));
    broker_->settle(std::move(all), [this, calls = calls_, added = std::move(added),
                                     then = std::move(then)](std::vector<settle_outcome> outcomes) {
      for (const auto& [place, entries] : added) {
        if (outcomes[place].status != settle_status::settled || calls->has_ended()) continue;
        results()->erase(entries, [](const maybe_failure&) {});
      }
      then(std::move(outcomes));
    });
  }

  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    flush(queue, std::move(then), [=](const auto& answer) { broker_->stats(queue, answer); });
  }
  void purge(const std::string& queue, reply<std::uint64_t> then) override {
    flush(queue, std::move(then), [=](const auto& answer) { broker_->purge(queue, answer); });
  }
  void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override {
    flush(queue, std::move(then),
          [=](const auto& answer) { broker_->dead().browse_dead(queue, cursor, limit, answer); });
  }
  void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                 reply<browse_page> then) override {
    flush(queue, std::move(then), [=](const auto& answer) { broker_->dead().find_dead(queue, ids, enough, answer); });
  }
  void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override {
    flush(queue, std::move(then), [=](const auto& answer) { broker_->dead().revise_dead(queue, ids, decide, answer); });
  }

 private:
  /// The id of the chunks with the ids of the jobs in the outbox.
  [[nodiscard]] std::string index_of(const std::string& queue) const {
    return kDyingMarker + owner_ + '\t' + dead_queue(without_dead(queue));
  }
  /// The id of the chunk with the time and the record.
  [[nodiscard]] std::string entry_of(const std::string& queue, const std::string& job) const {
    return index_of(queue) + '\t' + job;
  }
  void add_removal(erasure& to, const std::string& queue, const std::string& job) const {
    to.chunks.push_back({index_of(queue), job, {}});
    to.chunks.push_back({entry_of(queue, job), {}, {}});
  }

  /// Lets the store have the records with the results. Returns what removes them.
  erasure add(settlement& s) const {
    erasure removal;
    const std::string time = std::to_string(calls_->events().wall()) + ' ';
    for (const dead_job& job : s.dead) {
      s.records.push_back({entry_of(job.queue, job.id), kMarkersAddress, 1, 1, time + job.record});
      s.records.push_back({index_of(job.queue), kMarkersAddress, 1, 1, job.id});
      add_removal(removal, job.queue, job.id);
    }
    return removal;
  }

  /// Calls `ask` afterwards, also if the store or the broker has failed.
  template <class T, class Ask>
  void flush(const std::string& queue, reply<T> then, const Ask& ask) {
    if (how_it_is().state != health_state::connected) return ask(then);
    const auto go_on = [calls = calls_, open = calls_->begin(), then = std::move(then), ask](const auto&...) {
      calls->has_ended() ? then({}, failure{errc::closed, "the transport is closed; open it again"}) : ask(then);
    };
    results()->fetch({index_of(queue)},
                     [this, calls = calls_, queue, go_on](const std::vector<result_chunk>& jobs, const maybe_failure&) {
                       if (jobs.empty() || calls->has_ended()) return go_on();
                       const shared_answer<maybe_failure> answer(jobs.size(), go_on);
                       for (std::size_t i = 0; i < jobs.size(); ++i) flush_job(queue, jobs[i].data, answer.of(i));
                     });
  }

  void flush_job(const std::string& queue, const std::string& job, const done& then) {
    std::string_view message_id;
    std::uint32_t line = 0;
    static_cast<void>(split_job_id(job, message_id, line));
    const auto remove = [=, calls = calls_](const std::vector<publish_outcome>& published) {
      if (calls->has_ended() || (!published.empty() && published[0].status != publish_status::accepted))
        return then({});
      erasure removal;
      add_removal(removal, queue, job);
      results()->erase(std::move(removal), then);
    };
    const std::string entry = entry_of(queue, job);
    results()->fetch({std::string(message_id), entry},
                     [=, calls = calls_](std::vector<result_chunk> found, const maybe_failure& why) {
                       if (why || calls->has_ended()) return then(why);
                       std::string text;  // the last one
                       for (; !found.empty() && found.back().id == entry; found.pop_back()) {
                         if (text.empty()) text = std::move(found.back().data);
                       }
                       unix_ms time = 0;
                       std::from_chars(text.data(), text.data() + text.size(), time);
                       if (calls->events().wall() - kLeftToWorker < time) return then({});
                       if (text.empty() || !is_dead_by(std::move(found), line)) return remove({});
                       message record;
                       record.queue = dead_queue(without_dead(queue));
                       record.data = body(text.substr(text.find(' ') + 1) + '\n');
                       record.jobs = 1;
                       record.headers.push_back({kHeaderDeadRecord, "1"});
                       broker_->publish({std::move(record)}, calls->events().now() + kFlushTimeout, remove);
                     });
  }

  const std::string owner_;
  const std::shared_ptr<const open_calls> calls_;
};

}  // namespace

std::unique_ptr<transport> with_dead_outbox(std::unique_ptr<transport> storing, std::string owner,
                                            std::shared_ptr<const open_calls> calls) {
  return std::make_unique<dead_outbox>(std::move(storing), std::move(owner), std::move(calls));
}

}  // namespace leveret::core
