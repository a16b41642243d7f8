/// Sends the acknowledgements and returns of one channel, and knows when it can close without losing any:
/// docs/adr/0011.
///
/// Acknowledgements and returns have no reply. Each frame becomes a command for the quorum queue, which is open until
/// it is on the broker's disk. While more than 32 are open, the broker's channel holds further ones back. If the
/// channel is closed then, they are lost, and their jobs run again.
#pragma once

#include <functional>
#include <vector>

#include "transports/rabbitmq/consuming/ack_window.hpp"
#include "transports/rabbitmq/consuming/context.hpp"

namespace leveret::core::rabbitmq {

class acknowledger {
 public:
  acknowledger(const consumer_context& context, consumer_channel& of) : context_(context), of_(of) {}

  void begin_consumer() noexcept { acks_.begin_consumer(); }
  void delivered() { acks_.delivered(); }
  /// For the broker, each pulled message has a consumer of its own. So one frame may become any number of commands.
  void count_pulls() noexcept { has_pulled_ = true; }
  /// Calls `then` at the next flush, with whether the acknowledgement was sent.
  void finish(std::uint64_t tag, small_function<void(bool)> then);
  void requeue(std::uint64_t tag);
  void pass_on(std::uint64_t tag);
  void plan_flush();
  void flush();
  /// The channel is lost.
  void abandon();

  void caught_up(std::function<void(bool)> then = [](bool) {});
  /// The broker has confirmed a cancel that followed `frames` frames. `full`: the prefetch was full then.
  void cancelled(std::uint64_t frames, bool full) noexcept;
  [[nodiscard]] bool secure_acks();
  /// If acknowledgements may still be on their way, starts to wait for them and returns false.
  [[nodiscard]] bool may_close();

  [[nodiscard]] const ack_window& counts() const noexcept { return acks_; }
  [[nodiscard]] bool is_asking() const noexcept { return asking_ > 0; }
  [[nodiscard]] bool has_unsent() const noexcept { return !waiting_.empty(); }

 private:
  const consumer_context& context_;
  consumer_channel& of_;
  ack_window acks_;
  std::vector<small_function<void(bool)>> waiting_;
  bool flush_soon_ = false;
  bool flush_armed_ = false;
  bool pause_armed_ = false;
  reactor::clock::time_point flushed_;
  // Frames are counted by `channel::settling_frames`.
  std::uint64_t last_ack_ = 0;   // the last frame with an acknowledgement
  std::uint64_t passed_on_ = 0;  // the broker's channel holds back no frame up to this one
  std::uint64_t written_ = 0;    // no frame up to this one keeps a command open
  std::size_t asking_ = 0;       // open requests, for which closing waits
  bool has_pulled_ = false;
  bool behind_ = false;  // the last acknowledgements may not have reached the queue: see `caught_up`
};

}  // namespace leveret::core::rabbitmq
