/// Collects the jobs of batch tasks from all deliveries, and gives them to the pool in calls (handlers/call_line.hpp).
/// Used on the loop only.
///
/// A group has the jobs that may share a call. It is ready when it is full, or its first job has waited long enough. It
/// goes on filling until a thread is free for it. One full call waits in the pool, so that no thread waits for the
/// loop. If waiting jobs fill a window, no other job of their queue can come, so the oldest groups are ready too.
#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <unordered_map>
#include <vector>

#include "message/priority_order.hpp"
#include "worker/batches/batch_work.hpp"
#include "worker/intake/consumed_queues.hpp"
#include "worker/task_search.hpp"

namespace leveret::core {

/// Marks messages whose jobs have waited for their call here, so that the next worker calls them without a wait.
void mark_as_waited(std::vector<message>& returned, unix_ms now);

class batch_collector {
 public:
  /// Warns of limits that keep calls from filling.
  batch_collector(tracker_context& context, consumed_queues& queues, const held_deliveries& held);

  /// Whether the worker has a batch task.
  [[nodiscard]] bool any() const noexcept { return !waiting_.empty(); }
  /// The lines of a delivery that may share calls. Adapts the queue's window to them. The runner gives each other job
  /// of a batch task a call of its own. Raises `wait` to that of their tasks.
  [[nodiscard]] std::vector<std::uint32_t> sharing_lines(consumed_queue& queue, const message& m,
                                                         std::chrono::milliseconds& wait);
  /// The settlement that publishes these lines apart from the others.
  [[nodiscard]] planned plan_split(const delivery& d, const std::vector<std::uint32_t>& sharing);
  /// As pool::run, for a delivery of which all lines may share calls.
  std::shared_ptr<work> collect(delivery d, work::ended on_ended);
  /// Ends the waits of all collected jobs. Returns whether a call has begun.
  bool flush();

  // For batch_work.

  /// Takes a call from the pool, unless it runs. Its jobs are collected again.
  void recall(std::shared_ptr<work> call, bool also_running);
  void remove(const batch_work::line_place& place);
  [[nodiscard]] bool has_surplus(const registered_task& task) const noexcept;

 private:
  struct collected_job {
    std::shared_ptr<batch_work> owner;
    std::uint32_t line = 0;
    loop::clock::time_point due;
  };
  using group = std::map<std::uint64_t, collected_job>;  // by `line_place::number`; never empty

  /// How many jobs of a task keep all threads busy, with the next call of each group ready.
  [[nodiscard]] std::uint64_t room_of(const registered_task& task) const noexcept;
  void resize(consumed_queue& queue, std::uint64_t messages);
  void add(const collected_job& job);
  void watch_windows();
  void check_windows();
  /// Ends the waits of the queue's oldest groups, if waiting jobs are in more than half of its `messages`.
  void make_room(const consumed_queue& queue, std::size_t messages);
  void call_soon();
  /// Begins all calls that may begin, and sets the timer for the next one. Returns whether there was any.
  bool call_ready();
  /// Null if no call may begin now. Then `next` is when the first wait ends.
  [[nodiscard]] group* choose(loop::clock::time_point& next);
  void call(group& from);
  [[nodiscard]] std::string line_of_call(const std::vector<collected_job>& jobs);
  void on_call_ended(const std::shared_ptr<work>& call);
  /// Charges a job whose call has brought no outcome for it.
  void charge(const collected_job& job, const work& call, const failed_line& of_call, bool has_others);

  tracker_context& c_;
  consumed_queues& queues_;
  const held_deliveries& held_;
  task_search search_;
  run_settings charging_;                                              // for the line_returner
  std::unordered_map<const registered_task*, std::uint64_t> waiting_;  // collected jobs of each batch task
  std::unordered_map<std::string, group> groups_;
  std::unordered_map<std::shared_ptr<work>, std::vector<collected_job>> calls_;
  std::uint32_t calls_on_threads_ = 0;
  std::uint64_t last_number_ = 0;
  std::uint64_t flushed_number_ = 0;  // jobs up to this one wait no longer
  priority_order order_;
  loop::timer_id timer_ = 0;
  bool calls_soon_ = false;
  bool checks_windows_ = false;
  bool full_window_logged_ = false;
};

}  // namespace leveret::core
