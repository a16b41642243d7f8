/// Shows that a leader lives, without messages, which hosted brokers count and limit. A pulse is an empty queue whose
/// number of consumers changes with each beat. Used on the I/O thread only.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "transports/rabbitmq/amqp/link.hpp"

namespace leveret::core::rabbitmq {

class pulse {
 public:
  pulse(reactor& r, link& l) : reactor_(r), link_(l) {}

  /// Calls `then` when the broker has counted the beat. Does nothing while the last beat is on its way.
  void beat(const std::string& leader, std::function<void()> then);
  /// Ends this transport's pulse. Its queue expires after a few seconds.
  void stop();
  /// False for a while after the broker has refused the queue.
  [[nodiscard]] bool works() const { return !refused_until_ || reactor::clock::now() >= *refused_until_; }
  /// Gives `then` a number that changes with each of 16 beats of another leader, or nullopt if the broker does not tell
  /// it within a second.
  void read(const std::string& leader, std::function<void(std::optional<std::uint32_t>)> then);

 private:
  /// Opens the channel unless it is open. Returns false if that is not possible now.
  bool open(std::shared_ptr<channel>& ch);

  reactor& reactor_;
  link& link_;
  std::shared_ptr<channel> beating_;
  std::shared_ptr<channel> reading_;
  std::uint32_t beats_ = 0;
  bool on_its_way_ = false;
  std::optional<reactor::clock::time_point> refused_until_;
};

}  // namespace leveret::core::rabbitmq
