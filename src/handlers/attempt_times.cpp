#include "handlers/attempt_times.hpp"

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <iterator>
#include <new>
#include <utility>

#include "message/ids.hpp"

namespace leveret::core {
namespace {

constexpr std::chrono::milliseconds kSampleEvery{500};

/// Only one thread writes, so an atomic addition is not necessary.
void add_to(std::atomic<std::uint64_t>& sum, std::uint64_t more) noexcept {
  sum.store(sum.load(std::memory_order_relaxed) + more, std::memory_order_relaxed);
}

}  // namespace

std::size_t place_of(std::chrono::nanoseconds duration) noexcept {
  std::size_t place = 0;
  while (place < kDurationBounds.size() && duration > std::chrono::milliseconds(kDurationBounds[place])) ++place;
  return place;
}

void times_row::add(std::uint64_t jobs, std::chrono::nanoseconds all) noexcept {
  add_to(counts[place_of(all / jobs)], jobs);
  add_to(nanoseconds, static_cast<std::uint64_t>(all.count()));
}

void free_times::operator()(times_table* table) const noexcept { std::free(table); }

own_times make_times() {
  void* const zeros = std::calloc(1, sizeof(times_table));
  if (zeros == nullptr) throw std::bad_alloc();
  return own_times(static_cast<times_table*>(zeros));
}

times_rows::times_rows(times_table& table) : table_(table) {
  const std::uint32_t used = std::min(table.used.load(std::memory_order_acquire), times_table::kRows);
  for (std::uint32_t i = 0; i < used; ++i) rows_[table.rows[i].key.load(std::memory_order_relaxed)] = &table.rows[i];
}

times_row* times_rows::find(task_key key) {
  const auto found = rows_.find(key);
  if (found != rows_.end()) return found->second;
  const std::uint32_t used = table_.used.load(std::memory_order_relaxed);
  if (used >= times_table::kRows) return nullptr;
  times_row& fresh = table_.rows[used];
  fresh.key.store(key, std::memory_order_relaxed);
  table_.used.store(used + 1, std::memory_order_release);
  return rows_[key] = &fresh;
}

void shared_times::add(task_key task, std::chrono::nanoseconds took) {
  const std::lock_guard<std::mutex> lock(mutex_);
  if (times_row* const row = rows_.find(task)) row->add(1, took);
}

attempt_times::attempt_times(times_table* table, const loop& l) : table_(table), loop_(l) {
  if (table_ != nullptr) rows_ = std::make_unique<times_rows>(*table_);
}

void attempt_times::begin_message(std::string_view queue, std::string_view message_id, unix_ms due) {
  // Right after another message, its last time is accurate enough: less than a short job lies between them.
  if (last_ == loop::clock::time_point{}) {
    last_ = loop_.now();
    table_->since.store(std::chrono::nanoseconds(last_.time_since_epoch()).count(), std::memory_order_relaxed);
  }
  if (queue != queue_ || waits_ == nullptr) {
    queue_ = queue;
    queue_key_ = key_of_queue(queue);
    waits_ = rows_->find(queue_key_);
  }
  due_given_ = due != 0;
  due_ = due_given_ ? due : time_of(message_id);
}

void attempt_times::sent_with(std::string_view message_id) {
  if (table_ == nullptr || due_given_) return;
  const unix_ms due = time_of(message_id);
  if (due == due_) return;
  end();
  due_ = due;
}

void attempt_times::change_task(const registered_task& task) {
  end();
  task_ = task.index;
  if (tasks_.size() <= task_) tasks_.resize(task_ + 1);
  paced_task& paced = tasks_[task_];
  if (paced.row == nullptr) {
    paced.row = rows_->find(task.key);
    paced.key = task.key;
  }
  lap_ = 1;
}

void attempt_times::add_lap(loop::clock::time_point now, std::string_view job) {
  const std::uint32_t attempts = std::exchange(attempts_, 0U);
  if (table_ == nullptr || task_ == kNone) return;
  const loop::clock::time_point begin = std::exchange(last_, now);
  const std::chrono::nanoseconds took = now - begin;
  paced_task& task = tasks_[task_];
  const bool trusted = task.quick >= kTrusted;
  table_->since.store(std::chrono::nanoseconds(now.time_since_epoch()).count(), std::memory_order_relaxed);
  lap_ = 1;
  if (took <= kSlow) {
    task.quick = std::min(task.quick + attempts, kTrusted);
    add_quick(attempts, took, now);  // now, because the next job may crash the process
    if (trusted && now < next_sample_) {
      lap_ = static_cast<std::uint32_t>(
          std::clamp<std::int64_t>(kLap * attempts / std::max(took, std::chrono::nanoseconds(1)), 1, kMaxLap));
      return;
    }
  } else {
    if (attempts > 1) add_quick(attempts - 1, {}, begin);
    if (task.row != nullptr) task.row->add(1, took);
    add_waits(1, begin);
    task.quick = std::min(task.quick, kTrusted - kDoubted);
  }
  if (attempts == 1 && !job.empty() && now >= next_sample_) add_sample(job, begin, took);
}

void attempt_times::add_quick(std::uint32_t jobs, std::chrono::nanoseconds took, loop::clock::time_point end) {
  if (times_row* const row = tasks_[task_].row) row->add(jobs, took);
  add_waits(jobs, end - took);
}

loop::clock::time_point attempt_times::deferred() {
  if (table_ == nullptr) return {};
  end();
  const loop::clock::time_point begin = last_;
  add_waits(1, begin);
  last_ = loop_.now();
  return begin;
}

void attempt_times::add_waits(std::uint64_t jobs, loop::clock::time_point begin) {
  if (waits_ == nullptr || due_ == 0) return;
  waits_->add(jobs, jobs * std::chrono::milliseconds(std::max<unix_ms>(wall_at(begin) - due_, 0)));
}

unix_ms attempt_times::wall_at(loop::clock::time_point when) {
  if (wall_ == 0 || when - compared_ > std::chrono::seconds(1)) {
    compared_ = loop_.now();
    wall_ = loop_.wall();
  }
  return wall_ + std::chrono::duration_cast<std::chrono::milliseconds>(when - compared_).count();
}

void attempt_times::add_sample(std::string_view job, loop::clock::time_point begin, std::chrono::nanoseconds took) {
  if (job.size() > times_sample::kIdBytes) return;
  next_sample_ = begin + took + kSampleEvery;
  const std::uint64_t number = table_->sampled.load(std::memory_order_relaxed);
  times_sample& sample = table_->samples[number % times_table::kSamples];
  sample.task.store(tasks_[task_].key, std::memory_order_relaxed);
  sample.queue.store(queue_key_, std::memory_order_relaxed);
  sample.started.store(static_cast<std::uint64_t>(wall_at(begin)), std::memory_order_relaxed);
  sample.nanoseconds.store(static_cast<std::uint64_t>(took.count()), std::memory_order_relaxed);
  std::uint64_t words[times_sample::kIdBytes / 8] = {};
  std::memcpy(words, job.data(), job.size());
  for (std::size_t i = 0; i < std::size(words); ++i) sample.id[i].store(words[i], std::memory_order_relaxed);
  table_->sampled.store(number + 1, std::memory_order_release);
}

}  // namespace leveret::core
