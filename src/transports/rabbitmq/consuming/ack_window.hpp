/// Decides which deliveries of a channel to acknowledge, in as few frames as possible. Pure functions.
///
/// All finished deliveries up to the first unfinished one are acknowledged with a single ack (multiple=1), and others
/// one by one. The tag of a multiple ack must not be acknowledged yet, or else the broker closes the channel.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <vector>

namespace leveret::core::rabbitmq {

class ack_window {
 public:
  struct ack {
    std::uint64_t tag;
    bool multiple;
  };

  /// Registers the channel's next delivery. Tags start at 1.
  void delivered() {
    slots_.push_back(state::out);
    ++out_;
    ++of_consumer_;
  }
  /// The next deliveries are those of a new consumer.
  void begin_consumer() noexcept {
    consumer_from_ = base_ + slots_.size();
    of_consumer_ = 0;
  }
  /// Marks a delivery to be acknowledged at the next flush.
  void finish(std::uint64_t tag) {
    if (change(tag, state::finished)) finished_.push_back(tag);
  }
  /// Marks a delivery that was settled in another way (requeued).
  void gone(std::uint64_t tag) {
    if (change(tag, state::gone) && tag >= consumer_from_) --of_consumer_;
  }

  /// Returns the acknowledgements to send now, in order.
  [[nodiscard]] std::vector<ack> flush() {
    std::vector<ack> acks;
    std::uint64_t last = 0;
    std::size_t run = 0;
    while (!slots_.empty() && slots_.front() != state::out) {
      if (slots_.front() == state::finished) {
        last = base_;
        ++run;
      }
      slots_.pop_front();
      ++base_;
    }
    if (run > 0) acks.push_back({last, run > 1});
    // Not a search of the slots: millions of them may lie behind a slow job.
    if (run < finished_.size()) std::sort(finished_.begin(), finished_.end());
    for (std::size_t i = run; i < finished_.size(); ++i) {
      acks.push_back({finished_[i], false});
      slots_[static_cast<std::size_t>(finished_[i] - base_)] = state::gone;
    }
    for (const std::uint64_t tag : finished_) of_consumer_ -= tag >= consumer_from_ ? 1 : 0;
    finished_.clear();
    return acks;
  }

  /// The number of deliveries that wait for a flush.
  [[nodiscard]] std::size_t finished() const noexcept { return finished_.size(); }
  /// The number of deliveries that are neither finished nor gone.
  [[nodiscard]] std::size_t out() const noexcept { return out_; }
  /// The number of deliveries that count against the prefetch of the latest consumer.
  [[nodiscard]] std::size_t of_consumer() const noexcept { return of_consumer_; }

 private:
  enum class state : std::uint8_t { out, finished, gone };

  bool change(std::uint64_t tag, state to) {
    if (tag < base_ || tag - base_ >= slots_.size()) return false;
    state& s = slots_[static_cast<std::size_t>(tag - base_)];
    if (s != state::out) return false;
    s = to;
    --out_;
    return true;
  }

  std::deque<state> slots_;
  std::uint64_t base_ = 1;
  std::vector<std::uint64_t> finished_;  // tags
  std::size_t out_ = 0;
  std::uint64_t consumer_from_ = 1;  // a tag
  std::size_t of_consumer_ = 0;
};

}  // namespace leveret::core::rabbitmq
