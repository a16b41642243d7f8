#include "worker/settle_window.hpp"

#include <algorithm>
#include <chrono>

namespace leveret::core {

settle_window::share settle_window::admit(std::vector<pending_settlement>& ready) {
  if (!c_.can.remote) return {};
  std::size_t small = 0;
  for (pending_settlement& p : ready) {
    if (bytes_to_store(p.plan.what) >= c_.settings.large_settlement) {
      kept_.push_back(std::move(p));
    } else if (pending_settlement& place = ready[small++]; &place != &p) {
      place = std::move(p);
    }
  }
  ready.resize(small);

  // A worker that stops keeps nothing, because closing the transport is the last chance to store it.
  const bool admits_all = std::exchange(is_stalled_, false) || c_.stopping;
  share sent{0, unanswered_, stalls_, c_.events.now()};
  for (; !kept_.empty() && (admits_all || unanswered_ + sent.bytes < size_); kept_.pop_front()) {
    if (!admits_all) sent.bytes += bytes_to_store(kept_.front().plan.what);
    ready.push_back(std::move(kept_.front()));
  }
  unanswered_ += sent.bytes;
  if (!kept_.empty() && stall_timer_ == 0)
    stall_timer_ = c_.events.after(c_.settings.settle_stall, [this] { on_stall(); });
  return sent;
}

void settle_window::on_answer(const share& sent) {
  if (sent.bytes == 0 || sent.stalls != stalls_) return;
  unanswered_ -= sent.bytes;
  // A fast broker needs several calls at a time to be busy.
  const std::chrono::duration<double> took = c_.events.now() - sent.since + std::chrono::milliseconds(1);
  const double carried = static_cast<double>(sent.ahead + sent.bytes) * (c_.settings.settle_window_time / took);
  size_ = std::max(c_.settings.settle_window, static_cast<std::size_t>(carried));
  c_.events.cancel(std::exchange(stall_timer_, 0));
  if (!kept_.empty()) on_room_();
}

// What was sent may wait for a lock or a silent queue, which must not hold up other jobs. So it no longer counts.
void settle_window::on_stall() {
  stall_timer_ = 0;
  ++stalls_;
  unanswered_ = 0;
  size_ = c_.settings.settle_window;
  is_stalled_ = true;
  on_room_();
}

}  // namespace leveret::core
