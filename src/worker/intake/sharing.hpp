/// Decides how many messages a worker takes in advance, and which go to other workers that may have a free thread
/// (docs/adr/0033). Used on the loop only.
///
/// While the worker has messages, the loop checks the threads every `patience`. If all of them still run the same jobs,
/// the worker takes no more messages until one is free. For messages that have waited for that long, it asks the broker
/// whether another worker has room, and returns them if there is one. Messages behind long jobs are *overdue* after
/// a while, and return even if all workers are busy.
///
/// A thread that goes on with the next job of a batch is never free. So whenever threads have gone on, the queues that
/// take no messages get one for their turn, if no other worker has taken it.
///
/// Slow jobs from a remote broker are taken *on demand*, only for free threads (docs/adr/0095).
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "message/priority_order.hpp"
#include "worker/intake/consumed_queues.hpp"

namespace leveret::core {

class sharing {
 public:
  /// Returns the jobs of a delivery that have not started. `republish`: behind the others of their queue.
  using giving_back = std::function<void(delivery_token, bool republish)>;
  sharing(tracker_context& context, consumed_queues& queues, const held_deliveries& held, giving_back give_back)
      : c_(context), queues_(queues), held_(held), give_back_unstarted_(std::move(give_back)) {}

  /// Call it when the pool has got a delivery.
  void watch_threads();
  /// Call it when the pool has got a delivery of several jobs.
  void watch_batch(const consumed_queue& queue, delivery_token token);
  /// Call it when a work has ended, and is not held any more.
  void on_ended(consumed_queue& queue, const work& w);
  /// A delivery that came at `since` was settled, while `held` of its queue were here.
  void on_settled(consumed_queue& queue, std::uint32_t held, loop::clock::time_point since,
                  loop::clock::time_point now);
  /// A delivery was lost, or has come back.
  void on_unclean_end(consumed_queue& queue);
  /// A job that may start only once has come.
  void hear_of_start_once(consumed_queue& queue);
  /// Publishes the jobs of a delivery again that have not started.
  void give_back(delivery_token token) const { give_back_unstarted_(token, true); }
  /// Lets a throttled queue take messages again.
  void unthrottle(consumed_queue& queue);

 private:
  /// The queues with messages that could go to other workers, and whether one of them is overdue.
  using waiting_queues = std::unordered_map<consumed_queue*, bool>;
  enum class intake : std::uint8_t {
    open,
    closed,   ///< by `return_all`
    opening,  ///< by `open_by_priority`
  };

  void tick_threads();
  /// Changes when any thread continues with another job.
  [[nodiscard]] std::uint64_t running_now() const;
  /// Returns true if its window has changed, or may change at the next check.
  bool adapt(consumed_queue& queue, bool free);
  /// Takes fewer messages in advance if the queue has other workers. `job`: how long its jobs take.
  void limit_prefetch(consumed_queue& queue, std::chrono::duration<double> job);
  void allow_prefetch(consumed_queue& queue, loop::clock::time_point now) const;
  /// While no job ends: `widen` if the broker pushes messages, and otherwise `throttle`.
  void widen(consumed_queue& queue);
  void throttle(consumed_queue& queue);
  /// Starting with the one that has waited longest for a thread.
  [[nodiscard]] std::vector<consumed_queue*> throttled_queues() const;
  void unthrottle_all();
  void open_by_priority();
  /// Lets throttled queues take a message if they have ready ones. `served`: those with jobs that wait here.
  void give_turns(const std::unordered_set<const consumed_queue*>& served);
  void offer_some(const waiting_queues& waiting);
  void offer(consumed_queue& queue, bool overdue);
  /// Whether its unstarted jobs must return even if no worker is free.
  [[nodiscard]] bool is_overdue(const held_delivery& a) const;
  /// The deliveries of a queue with jobs that could go to other workers, starting with the last one.
  [[nodiscard]] std::vector<delivery_token> waiting_in(const consumed_queue& queue) const;
  void return_surplus(consumed_queue& queue);
  /// For a broker that pushes messages: leaves the ordered queues whose messages are overdue, if a worker is free.
  void leave_ordered();
  /// For queues with different priorities: returns the jobs of all queues, and takes none until a thread is free.
  void return_all(const consumed_queue& overdue, bool republish);
  /// Returns its messages, unless lower-priority ones are waiting in one of the queues, starting at `next`.
  void share_if_none_waits(consumed_queue& queue, std::size_t next);
  void share(consumed_queue& queue, bool republish);
  /// `stuck`: no job has finished for a while.
  void limit_start_once(consumed_queue& queue, bool stuck);
  void give_back_start_once(const consumed_queue& queue);

  tracker_context& c_;
  consumed_queues& queues_;
  const held_deliveries& held_;
  const giving_back give_back_unstarted_;
  bool threads_timer_ = false;
  std::uint64_t ran_ = 0;                   ///< `running_now` at the last check
  loop::clock::time_point moved_{};         ///< the last check at which a thread was free or had another job
  loop::clock::time_point next_reports_{};  ///< when `leave_ordered` may read the workers' reports again
  std::size_t throttled_ = 0;               ///< queues
  loop::clock::duration round_trip_ = loop::clock::duration::max();  ///< the shortest that `limit_prefetch` has seen
  bool giving_turns_ = false;
  intake intake_ = intake::open;
  priority_order order_;
};

}  // namespace leveret::core
