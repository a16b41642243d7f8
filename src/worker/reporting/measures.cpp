#include "worker/reporting/measures.hpp"

#include <algorithm>
#include <cstring>
#include <iterator>
#include <map>
#include <utility>

#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

/// The queue as its users write it: `mail` for `mail.shard.2`, `mail.ordered.0`, `mail.priority.high`.
std::string name_of(std::string_view queue) {
  const std::string base = base_queue(queue);
  return std::string(unordered_queue(without_shard(base)));
}

/// A row of all threads.
struct summed_row {
  std::uint64_t counts[kDurations] = {};
  std::uint64_t nanoseconds = 0;

  void add(const summed_row& other) {
    for (std::size_t i = 0; i < kDurations; ++i) counts[i] += other.counts[i];
    nanoseconds += other.nanoseconds;
  }
};

using summed_rows = std::unordered_map<task_key, summed_row>;

summed_rows sum_of(const std::vector<const times_table*>& tables) {
  summed_rows all;
  for (const times_table* const table : tables) {
    const std::uint32_t used = std::min(table->used.load(std::memory_order_acquire), times_table::kRows);
    for (std::uint32_t i = 0; i < used; ++i) {
      const times_row& row = table->rows[i];
      summed_row& sum = all[row.key.load(std::memory_order_relaxed)];
      for (std::size_t d = 0; d < kDurations; ++d) sum.counts[d] += row.counts[d].load(std::memory_order_relaxed);
      sum.nanoseconds += row.nanoseconds.load(std::memory_order_relaxed);
    }
  }
  return all;
}

/// To the microsecond.
double seconds_of(std::uint64_t nanoseconds) {
  const std::uint64_t microseconds = nanoseconds / 1'000;
  return static_cast<double>(microseconds) / 1e6;
}

void write_row(json_writer& out, const char* key, const char* sum, const summed_row& row) {
  out.member(key).begin_array();
  for (const std::uint64_t count : row.counts) out.uinteger(count);
  out.end_array();
  (void)out.member(sum).real(seconds_of(row.nanoseconds));
}

}  // namespace

measures::measures(const registry& tasks) {
  for (const auto& task : tasks.tasks()) {
    tasks_.push_back({task->name, {}});
    task_queues_.insert(task->queue.empty() ? std::string(kNativeQueue) : task->queue);
  }
  std::sort(tasks_.begin(), tasks_.end(), [](const auto& one, const auto& other) { return one.name < other.name; });
  for (std::size_t i = 0; i < tasks_.size(); ++i) places_.emplace(key_of(tasks_[i].name), i);
}

void measures::add_queue(std::string_view queue) {
  std::string own(queue);
  if (queues_.find(own) == queues_.end()) queues_.emplace(std::move(own), name_of(queue));
}

void measures::count(const planned& plan, std::string_view queue, unix_ms now) {
  add_queue(queue);
  for (const auto& [task, ends] : plan.tasks) {
    const auto place = places_.find(task);
    if (place != places_.end()) tasks_[place->second].ends += ends;
  }
  if (plan.again.empty() && plan.dead.empty()) return;
  const std::string name = name_of(queue);
  for (const std::vector<failed_line>* const lines : {&plan.again, &plan.dead}) {
    std::size_t left = lines->size();
    for (const failed_line& line : *lines) {
      const bool among_last = --left < kFailures;
      if (line.fate == line_fate::put_back) continue;
      causes_.count(line, name, now);
      if (among_last) note(line, name, now);
    }
  }
}

void measures::forget_errors_until(unix_ms time) {
  causes_.forget_until(time);
  while (!failures_.empty() && failures_.front().time <= time) failures_.pop_front();
}

std::vector<running_job> measures::with_starts(std::vector<running_job> jobs, unix_ms now) {
  std::unordered_map<std::string, unix_ms> starts;
  for (running_job& job : jobs) {
    const auto known = starts_.find(job.id);
    job.since = std::max(job.since, known != starts_.end() ? known->second : looked_);
    starts.emplace(job.id, job.since);
  }
  starts_ = std::move(starts);
  looked_ = now;
  return jobs;
}

void measures::note(const failed_line& line, std::string_view queue, unix_ms now) {
  if (failures_.size() == kFailures) {
    // A task that fails often must not push out one that fails rarely.
    const auto same = [&line](const noted_failure& kept) { return kept.task == line.task; };
    const auto own = std::find_if(failures_.begin(), failures_.end(), same);
    const bool many = std::count_if(own, failures_.end(), same) >= kOfOneTask;
    failures_.erase(many ? own : failures_.begin());
  }
  // Without its traceback: the job's record has it.
  const std::string error(first_line(line.error, kErrorBytes));
  failures_.push_back({line.id, line.task, std::string(queue), now, error, line.fate == line_fate::dead});
}

std::string measures::json(const std::vector<const times_table*>& times, unix_ms since) const {
  json_writer out;
  out.begin_object();
  write(out, times, since, tasks_.size() <= kReportedUnused);
  out.end_object();
  return out.text();
}

std::string measures::json(const pool& handlers, std::size_t running) const {
  json_writer out;
  out.begin_object();
  write(out, handlers.times(), 0, true);
  out.member("running").uinteger(running);
  const std::uint32_t threads = handlers.handler_threads();
  const auto busy = static_cast<std::uint32_t>(std::min<std::size_t>(running, threads));
  out.member("threads").uinteger(threads);
  out.member("busy").uinteger(handlers.busy_threads().value_or(busy));
  out.member("child_deaths").begin_object();
  const child_deaths deaths = handlers.deaths();
  out.member("crash").uinteger(deaths.crash);
  out.member("memory").uinteger(deaths.memory);
  out.member("time_limit").uinteger(deaths.time_limit);
  out.end_object();
  out.end_object();
  return out.text();
}

void measures::write(json_writer& out, const std::vector<const times_table*>& times, unix_ms since, bool unused) const {
  const summed_rows rows = sum_of(times);
  const auto row_of = [&rows](task_key key) {
    const auto found = rows.find(key);
    return found == rows.end() ? summed_row() : found->second;
  };
  out.member("tasks").begin_object();
  for (const measured_task& task : tasks_) {
    const tally& ends = task.ends;
    const bool ended = ends.succeeded + ends.dead + ends.expired + ends.cancelled + ends.retried != 0;
    if (!unused && !ended && rows.count(key_of(task.name)) == 0) continue;
    out.member(task.name).begin_object();
    out.member("succeeded").uinteger(task.ends.succeeded);
    out.member("dead").uinteger(task.ends.dead);
    out.member("expired").uinteger(task.ends.expired);
    out.member("cancelled").uinteger(task.ends.cancelled);
    out.member("retried").uinteger(task.ends.retried);
    write_row(out, "run", "run_seconds", row_of(key_of(task.name)));
    out.end_object();
  }
  out.end_object();
  std::map<std::string_view, summed_row> waits;
  for (const auto& [own, name] : queues_) waits[name].add(row_of(key_of_queue(own)));
  out.member("queues").begin_object();
  for (const auto& [name, row] : waits) {
    out.member(name).begin_object();
    write_row(out, "wait", "wait_seconds", row);
    out.end_object();
  }
  out.end_object();
  out.member("task_queues").begin_array();
  for (const std::string& queue : task_queues_) out.string_lossy(queue);
  out.end_array();
  out.member("failures").begin_array();
  for (const noted_failure& failed : failures_) {
    out.begin_object();
    out.member("job").string_lossy(failed.job);
    out.member("task").string_lossy(failed.task);
    out.member("queue").string_lossy(failed.queue);
    out.member("time").integer(failed.time);
    out.member("error").string_lossy(failed.error);
    out.member("last").boolean(failed.last);
    out.end_object();
  }
  out.end_array();
  causes_.write(out.member("causes"));
  write_samples(out, times, since);
}

void measures::write_samples(json_writer& out, const std::vector<const times_table*>& times, unix_ms since) const {
  struct sample {
    unix_ms ended = 0;
    unix_ms started = 0;
    std::uint64_t nanoseconds = 0;
    std::string_view task;
    std::string_view queue;
    std::string job;
  };
  std::vector<sample> found;
  for (const times_table* const table : times) {
    const std::uint64_t all = table->sampled.load(std::memory_order_acquire);
    // Its thread may write the next one while this reads.
    for (std::uint64_t n = all - std::min<std::uint64_t>(all, times_table::kSamples - 1); n < all; ++n) {
      const times_sample& from = table->samples[n % times_table::kSamples];
      sample one;
      one.started = static_cast<unix_ms>(from.started.load(std::memory_order_relaxed));
      one.nanoseconds = from.nanoseconds.load(std::memory_order_relaxed);
      one.ended = one.started + static_cast<unix_ms>(one.nanoseconds / 1'000'000);
      const auto task = places_.find(from.task.load(std::memory_order_relaxed));
      if (one.ended < since || task == places_.end()) continue;
      one.task = tasks_[task->second].name;
      const std::uint64_t queue = from.queue.load(std::memory_order_relaxed);
      for (const auto& [own, name] : queues_) {
        if (key_of_queue(own) == queue) one.queue = name;
      }
      std::uint64_t words[times_sample::kIdBytes / 8];
      for (std::size_t i = 0; i < std::size(words); ++i) words[i] = from.id[i].load(std::memory_order_relaxed);
      char id[times_sample::kIdBytes];
      std::memcpy(id, words, sizeof id);
      one.job.assign(id, std::find(id, id + sizeof id, '\0'));
      found.push_back(std::move(one));
    }
  }
  std::sort(found.begin(), found.end(), [](const sample& a, const sample& b) { return a.ended > b.ended; });
  found.resize(std::min(found.size(), kSamples));
  out.member("samples").begin_array();
  for (const sample& one : found) {
    out.begin_object();
    out.member("job").string_lossy(one.job);
    out.member("task").string_lossy(one.task);
    out.member("queue").string_lossy(one.queue);
    out.member("started").integer(one.started);
    (void)out.member("seconds").real(seconds_of(one.nanoseconds));
    out.end_object();
  }
  out.end_array();
}

}  // namespace leveret::core
