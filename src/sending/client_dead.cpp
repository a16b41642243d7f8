// The part of client.hpp that decides on dead jobs: replay them, drop them, mark them as done.
#include <chrono>
#include <map>
#include <memory>
#include <stdexcept>
#include <string>
#include <thread>
#include <unordered_set>
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "codec/notices.hpp"
#include "codec/scanner.hpp"
#include "gates/turns.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "sending/chosen_id.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"
#include "sending/job_eraser.hpp"
#include "transports/early_ends.hpp"
#include "transports/replayed.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kDroppedAtOnce = 500;

/// Tells which of the dead jobs that a transport offers are meant. It offers all if it gets no ids.
auto meant_dead(const std::vector<std::string>& ids, bool all, const std::vector<std::string>& cursors) {
  const auto listed = std::make_shared<const std::unordered_set<std::string>>(cursors.begin(), cursors.end());
  return [listed, all, none = ids.empty()](const browse_entry& entry) {
    return all || (listed->empty() ? !none : listed->count(entry.cursor) != 0);
  };
}

/// What a decision has noted. It may be made again for a job, so this is by cursor.
template <class T>
class noted_by_cursor {
 public:
  /// Returns the number of values.
  std::size_t note(const std::string& cursor, T value) {
    const std::lock_guard lock(mutex_);
    all_[{cursor.size(), cursor}] = std::move(value);
    return all_.size();
  }
  void forget(const std::string& cursor) {
    const std::lock_guard lock(mutex_);
    all_.erase({cursor.size(), cursor});
  }
  std::vector<T> take() {
    const std::lock_guard lock(mutex_);
    std::vector<T> values;
    values.reserve(all_.size());
    for (auto& each : all_) values.push_back(std::move(each.second));
    return values;
  }

 private:
  std::mutex mutex_;
  std::map<std::pair<std::size_t, std::string>, T> all_;  // so that numbers are in their order
};

/// `result` is a line of results.
message notice_of_success(const browse_entry& entry, const dead_members& dead, std::string_view result, unix_ms now) {
  ended_job ended;
  ended.id = entry.id;
  ended.task = dead.task;
  ended.queue = entry.queue;
  ended.state = "succeeded";
  ended.attempts = dead.attempts;
  ended.ended = now;
  refused_line why;
  if (line_codec().check(dead.line, why)) ended.line = dead.line;
  for (json::member_scanner members(result); members.next();) {
    if (members.key() == "result") ended.result = members.raw_value();
    if (members.key() == "value_type") ended.value_type = members.raw_value();
  }
  notice_writer told;
  static_cast<void>(told.add(ended));  // always fits: it is the first
  message notice;
  notice.id = make_message_id(now, system_random());
  notice.queue = dead.ended;
  notice.data = body(told.take() + "\n");
  notice.jobs = 1;
  return notice;
}

/// Lists find finished jobs by their records. A job that died without an attempt, or long ago, has none.
std::optional<result_chunk> record_of_done(const browse_entry& entry, unix_ms now) {
  const std::optional<replayed_job> job = replay_record(entry.record);
  if (!job || job->reply.empty()) return std::nullopt;
  message m;
  m.queue = entry.queue;
  m.data = body(job->line + "\n");
  return record_of_end(m, jobs_of(m).front(), now);
}

/// Returns whether the job claims a chosen id. That claim begins again, because the job may have been dead for long.
bool renew_id_claim(replayed_job& job, unix_ms now) {
  std::optional<claim> held = read_claim(job.claim);
  if (!held || make_job_id(held->key, 1) != key_of_id(job.id)) return false;
  held->expires = now + std::chrono::milliseconds(kIdHeldFor).count();
  job.claim = claim_text(*held);
  return true;
}

/// The message that runs a job again, without its queue.
message message_of_replay(const replayed_job& job) {
  message m;
  m.data = body(job.line);
  m.jobs = 1;
  m.reply = job.reply;
  if (!job.correlation.empty()) m.headers.push_back({kHeaderCorrelation, job.correlation});
  if (!job.plain_headers.empty()) m.headers.push_back({kHeaderPlain, job.plain_headers});
  if (!job.claim.empty()) m.headers.push_back({kHeaderClaim, job.claim});
  if (!job.ended.empty()) m.headers.push_back({kHeaderEnded, job.ended});
  if (!job.max_crashes.empty()) m.headers.push_back({kHeaderMaxCrashes, job.max_crashes});
  return m;
}

}  // namespace

std::uint64_t client::replay(const std::string& queue, const std::vector<std::string>& ids, bool all,
                             const std::vector<std::string>& cursors, std::vector<std::string>* had_succeeded,
                             std::vector<std::string>* id_taken, const shared_progress& progress) {
  state& s = *state_;
  s.prepare({queue, 0, 0, false});
  const unix_ms asked = s.events.wall();
  std::this_thread::sleep_for(std::chrono::milliseconds(1));  // so that each `id_since` is after earlier cancellations
  const auto left_out = std::make_shared<noted_by_cursor<std::string>>();
  const auto staying = std::make_shared<noted_by_cursor<std::string>>();
  // A decision cannot wait for a queue to be declared, so large jobs and those in strict order need a second pass.
  const auto put_off = std::make_shared<noted_by_cursor<std::string>>();
  const auto needed = std::make_shared<noted_by_cursor<std::string>>();
  const auto has_queues = std::make_shared<std::atomic<bool>>(false);
  const auto decide = [=, meant = meant_dead(ids, all, cursors), &s](const browse_entry& entry) {
    dead_fate fate;
    if (!meant(entry)) return fate;
    std::optional<replayed_job> job = replay_record(entry.record);
    if (!job) return fate;
    const unix_ms now = s.events.wall();
    renew_id_since(job->id, job->line, s.ids.for_job(now));
    std::string to = job->turn.empty() ? queue : strict_queue(queue);
    job->line += '\n';
    if (is_large(job->line)) to = large_queue(to);
    if (to != queue && !*has_queues) {
      needed->note(to, to);
      put_off->note(entry.cursor, entry.id);
      return fate;
    }
    fate.stays = false;
    if (renew_id_claim(*job, now)) {
      staying->forget(entry.cursor);
      fate.if_id_taken = [staying, cursor = entry.cursor, id = entry.id] { staying->note(cursor, id); };
    }
    message m = message_of_replay(*job);
    m.id = make_message_id(now, s.random);  // not after its id_since, as that of a send
    m.queue = to;
    m.due = asked;  // otherwise its wait would be measured from the time in its id
    if (!job->turn.empty()) ask_for_turn(m, job->turn);
    fate.publish = std::move(m);
    fate.if_succeeded = [left_out, cursor = entry.cursor, id = entry.id] { left_out->note(cursor, id); };
    return fate;
  };
  const auto pass = [&](const std::vector<std::string>& only) {
    return s.wait_for<std::uint64_t>(
        [&](transport& t, const auto& then) { t.dead().revise_dead(queue, only, watched(decide, progress), then); });
  };
  std::uint64_t removed = pass(all ? std::vector<std::string>() : ids);
  if (const std::vector<std::string> later = put_off->take(); !later.empty()) {
    for (const std::string& name : needed->take()) s.prepare({name, 0, 0, false});
    *has_queues = true;
    removed += pass(later);
  }
  const std::vector<std::string> succeeded = left_out->take();
  if (had_succeeded != nullptr) had_succeeded->insert(had_succeeded->end(), succeeded.begin(), succeeded.end());
  if (id_taken != nullptr) *id_taken = staying->take();
  return removed - std::min<std::uint64_t>(removed, succeeded.size());
}

std::uint64_t client::drop_dead(const std::string& queue, const std::vector<std::string>& ids, bool all,
                                const std::vector<std::string>& cursors, const shared_progress& progress) {
  // All jobs go in parts, so that little is left to clear when the action is stopped. The last part takes the rest.
  const abilities can = get_abilities();
  const bool has_parts = all && progress && (can.keeps_records || can.keeps_gates);
  const std::uint64_t counted = has_parts ? stats(queue).at(0).dead.value_or(0) : 0;
  for (std::uint64_t removed = 0;;) {
    const bool is_part = removed + kDroppedAtOnce < counted;
    const auto dropped = std::make_shared<noted_by_cursor<dropped_job>>();
    const auto decide = [meant = meant_dead(ids, all, cursors), dropped, is_part](const browse_entry& entry) {
      dead_fate fate;
      fate.stays = !meant(entry);
      if (fate.stays) return fate;
      const unix_ms since = id_since(read_dead_record(entry.record).line);
      fate.is_last = dropped->note(entry.cursor, {entry.id, since}) >= kDroppedAtOnce && is_part;
      return fate;
    };
    const auto more = state_->wait_for<std::uint64_t>([&](transport& t, const auto& then) {
      t.dead().revise_dead(queue, all ? std::vector<std::string>() : ids, watched(decide, progress), then);
    });
    job_eraser(*this).clear_dropped(dropped->take());
    removed += more;
    if (!is_part || more == 0 || progress->stopped) return removed;
  }
}

std::uint64_t client::mark_done(const std::string& queue, const std::vector<std::string>& ids,
                                const std::string& result, const std::vector<std::string>& cursors,
                                const shared_progress& progress) {
  std::string line;
  append_result(line, 1, result);
  line.pop_back();
  const bool is_value = result.rfind("{,", 0) == 0 || json::check_value(result, kMaxDepth) == refusal::none;
  if (!is_value || json::check_value(line, kMaxDepth) != refusal::none || line.size() > kMaxLineBytes) {
    throw std::invalid_argument("cannot mark dead jobs of \"" + queue +
                                "\" as done: the result is not JSON, or has more than 64 MiB; give another one");
  }
  std::string value;
  json::append_compact(value, result);
  struct done_job {
    std::string message_id;
    std::string id;
    std::string steps;
    std::optional<result_chunk> record;
  };
  const auto done = std::make_shared<noted_by_cursor<done_job>>();
  const auto decide = [meant = meant_dead(ids, false, cursors), value, done, &s = *state_](const browse_entry& entry) {
    dead_fate fate;
    fate.stays = !meant(entry);
    if (fate.stays) return fate;
    const dead_members dead = read_dead_record(entry.record);
    std::string_view root;
    std::uint32_t number = 1;
    const bool has_place = split_job_id(entry.id, root, number);
    result_chunk end{std::string(root), dead.reply, number, number, {}};
    end.correlation = dead.correlation;
    append_result(end.data, number, value);
    if (!dead.ended.empty()) fate.notices.push_back(notice_of_success(entry, dead, end.data, s.events.wall()));
    if (!has_place) return fate;
    message was;
    was.data = body(dead.line);
    mark_result(end, was);
    done->note(entry.cursor, {end.id, entry.id, steps_gate(entry.id, first_since(entry.id, dead.line)),
                              record_of_done(entry, s.events.wall())});
    fate.result = std::move(end);
    return fate;
  };
  const auto removed = state_->wait_for<std::uint64_t>(
      [&](transport& t, const auto& then) { t.dead().revise_dead(queue, ids, watched(decide, progress), then); });
  std::vector<result_chunk> records;
  gate_changes gates;
  for (done_job& job : done->take()) {
    gates.sealed.push_back(job.steps);
    gates.finished.push_back(job.steps);
    if (is_unique_id(job.message_id)) gates.finished.push_back(told_gate(job.id));
    if (job.record && get_abilities().keeps_records) records.push_back(std::move(*job.record));
  }
  if (get_abilities().keeps_gates && !gates.finished.empty()) static_cast<void>(change_gates(gates));
  if (records.empty()) return removed;
  state_->wait_done([&](transport& t, const auto& then) { t.results()->keep_results(std::move(records), then); });
  return removed;
}

}  // namespace leveret::core
