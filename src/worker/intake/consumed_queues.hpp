/// The queues that a worker consumes: the given ones, their suspects, and the shards and priorities that it finds. This
/// class declares them, subscribes, and follows pauses. Used on the loop only.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "worker/intake/consumed_queue.hpp"
#include "worker/tracker_context.hpp"

namespace leveret::core {

class consumed_queues {
 public:
  struct listener {
    std::function<void(consumed_queue&, delivery&&)> on_delivery;
    std::function<void(consumed_queue&, const std::vector<delivery_token>&)> on_lost;
    std::function<void(consumed_queue&)> on_paused;  ///< its jobs that have not started must return
    std::function<void()> on_unsubscribed;
    std::function<void()> on_pauses_followed;
    std::function<void(consumed_queue&, std::uint64_t)> on_ready;
  };
  consumed_queues(tracker_context& context, listener tell) : c_(context), tell_(std::move(tell)) {}

  /// Declares the queues and subscribes. Calls `ready` once, with the first failure or none.
  void start(std::function<void(maybe_failure)> ready);
  /// Unsubscribes from all queues.
  void stop();
  /// Takes nothing from these queues, until a call does not name them any more. Returns whether a pause of one of the
  /// worker's queues has begun.
  bool set_paused(std::set<std::string> queues);
  /// The same for the queues of store_watch.hpp.
  void set_yielded(const std::set<std::string>& queues);
  /// Treats all other queues as paused. Null ends that.
  void consume_only(const consumed_queue* queue);
  /// These queues exist for jobs of high or low priority, or with permits. Consumes those that belong to its queues.
  void find_priorities(std::set<std::string> queues);
  /// Consumes these queues too, with all that belongs to them, until a call does not name them any more.
  void set_former(const std::set<std::string>& queues);
  /// Makes sure that all workers find a queue for large jobs, or for jobs with permits. Calls for the same queue
  /// share their requests, because results wait for them.
  void announce(const std::string& name, const transport::done& then);
  void consume_too(const std::string& name);
  /// A broker that pushes gives an ordered queue to one consumer for good. This lets the next one have it. Call it
  /// before the queue's delivery is settled.
  void pass_turn(consumed_queue& queue);
  void hear_of_shards(consumed_queue& queue, const message& m);
  /// Lets the queue's messages come only for free threads, if that is the only way to tell which jobs have begun.
  void start_pulling(consumed_queue& queue);
  void stop_pulling(consumed_queue& queue, const std::string& why);
  /// Tells the broker the queue's current window.
  void resize(const consumed_queue& queue);

  [[nodiscard]] const std::vector<std::unique_ptr<consumed_queue>>& all() const noexcept { return queues_; }
  [[nodiscard]] window window_of(const consumed_queue& queue) const;
  [[nodiscard]] bool is_paused(const consumed_queue& queue) const;
  [[nodiscard]] bool is_yielded(const consumed_queue& queue) const;
  [[nodiscard]] bool is_announced(const std::string& name) const { return priorities_.count(name) != 0; }
  /// Whether every queue is subscribed. The transport reports lost connections.
  [[nodiscard]] bool consuming() const;
  [[nodiscard]] bool starting() const noexcept { return starting_; }
  [[nodiscard]] bool looks_for_shards() const noexcept { return looking_ > 0; }
  [[nodiscard]] bool unsubscribed() const noexcept { return subscribed_ == 0; }

 private:
  consumed_queue& add_queue(std::string name, consumed_queue* shard_of = nullptr, bool suspects = false);
  void add_priorities();
  /// Adds the queues for the priorities of `queue` that exist although no fact names them. Only during the start.
  void look_for_priorities(const consumed_queue& queue, const std::function<void()>& then);
  void subscribe_next(std::size_t index, std::function<void(maybe_failure)> ready);
  /// Subscribes to an existing queue, once. Returns the queue for its suspects if that is new and must still be
  /// consumed.
  consumed_queue* subscribe_declared(consumed_queue& queue);
  /// Declares a queue and subscribes. Tries again every second until this succeeds.
  void consume(consumed_queue& queue);
  void subscribe(consumed_queue& queue);
  void on_subscription_ended(consumed_queue& queue, const failure& why);
  /// Searches for the shards of a queue, starting with this number.
  void find_shards(consumed_queue& queue, std::uint32_t shard, std::function<void()> then);
  void look_for_shards(consumed_queue& queue);
  void follow_pauses();
  void unsubscribe(consumed_queue& queue);

  tracker_context& c_;
  const listener tell_;
  std::vector<std::unique_ptr<consumed_queue>> queues_;
  std::set<std::string> paused_;  ///< paused queues, by the names that users know
  std::set<std::string> yielded_;
  std::set<std::string> priorities_;    ///< queues of high or low priority and of permits, of any worker
  std::map<std::string, bool> former_;  ///< all that `set_former` has added, and whether they are still wanted
  std::map<std::string, std::vector<transport::done>> announcing_;  ///< the callers that wait, by queue
  const consumed_queue* only_ = nullptr;
  std::size_t subscribed_ = 0;
  bool starting_ = false;    ///< subscribes to `queues_`, one after another
  std::size_t looking_ = 0;  ///< searches for shards that are not answered yet
};

}  // namespace leveret::core
