/// Quorum queues that RabbitMQ may not have saved yet. Used on the I/O thread only.
///
/// RabbitMQ confirms messages in a new quorum queue at once, but writes the queue's name to the disk only within a
/// second (seen with 3.10.8, 4.0.5 and 4.2.5; `ra_directory`). After a crash in between, the queue is empty. No request
/// tells when that is done. So no program publishes to such a queue or consumes it for `new_queue_wait`, and a queue
/// that has a message or a consumer is saved.
///
/// A program that has created queues consumes the empty queue `leveret.unsaved` for that time. A program that finds a
/// queue without messages and consumers waits only if there is such a consumer.
#pragma once

#include <chrono>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "transports/rabbitmq/amqp/link.hpp"

namespace leveret::core::rabbitmq {

class unsaved_queues {
 public:
  unsaved_queues(reactor& r, link& l, std::chrono::milliseconds wait) : reactor_(r), link_(l), wait_(wait) {}

  /// Call it before a queue is created, and `add_created` afterwards.
  void announce();
  void add_created(const std::string& queue);
  /// For a queue that another program may just have created.
  void add_unused(const std::string& queue);

  [[nodiscard]] bool has(const std::string& queue) const { return !queues_.empty() && queues_.count(queue) != 0; }
  /// Calls `then` now, or after at most `new_queue_wait`.
  void when_saved(const std::string& queue, std::function<void()> then);
  /// The same for all queues that it has now.
  void when_all_saved(const std::function<void()>& then);
  /// Lets all go on that wait.
  void close();

 private:
  struct unsaved {
    reactor::timer_id timer = 0;
    bool is_own = false;  ///< this program has created it
    std::vector<std::function<void()>> waiting;
  };

  void announce_for(std::chrono::milliseconds time);
  unsaved& add(const std::string& queue);
  void remove(const std::string& queue);
  /// Returns false if there is no channel.
  [[nodiscard]] bool open();

  reactor& reactor_;
  link& link_;
  const std::chrono::milliseconds wait_;
  std::map<std::string, unsaved> queues_;
  std::shared_ptr<channel> channel_;
  bool is_consuming_ = false;
  reactor::timer_id announced_ = 0;  // ends the consumer
};

}  // namespace leveret::core::rabbitmq
