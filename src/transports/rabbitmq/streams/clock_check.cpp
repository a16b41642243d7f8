#include "transports/rabbitmq/streams/clock_check.hpp"

#include "transports/clock_skew.hpp"

namespace leveret::core::rabbitmq {

void clock_check::start_if_due() {
  if (reactor::clock::now() < due_) return;
  due_ = reactor::clock::now() + std::chrono::hours(1);
  began_ = loop_.wall();
  read(reading::by_age, table().text(kOffset, "1s"));
}

void clock_check::read(reading next, const table& from) {
  reading_ = next;
  if (channel_) channel_->close();
  channel_ = link_.open_channel(weak_from_this());
  if (channel_) consume_stream(*channel_, kWorkersStream, from, 1, nullptr);
}

void clock_check::on_deliver(incoming&& message) {
  const std::int64_t first = number_header(message.props, kOffset);
  if (reading_ == reading::by_age) {
    report_ = first;  // up to 2 s old, because the broker counts whole seconds
    return read(reading::earlier, table().timestamp(kOffset, (began_ - kMaxClockSkew) / 1000 - 2));
  }
  if (reading_ == reading::earlier && first <= report_) {
    return read(reading::later, table().timestamp(kOffset, (loop_.wall() + kMaxClockSkew) / 1000 + 1));
  }
  channel_->close();
  const bool is_ahead = reading_ == reading::earlier;
  if (is_ahead || first <= report_) control_.warn("clock_skew", clock_skew_text(is_ahead, "RabbitMQ"));
}

}  // namespace leveret::core::rabbitmq
