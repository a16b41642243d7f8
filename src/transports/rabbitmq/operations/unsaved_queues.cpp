#include "transports/rabbitmq/operations/unsaved_queues.hpp"

#include <utility>

#include "transports/rabbitmq/operations/queue_counts.hpp"
#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kUnsaved = "leveret.unsaved";
/// A creation that fails or hangs makes other programs wait for no longer than this.
constexpr std::chrono::seconds kLongestCreation{5};

}  // namespace

bool unsaved_queues::open() {
  if (channel_ && channel_->open()) return true;
  is_consuming_ = false;
  channel_ = link_.open_channel();
  return channel_ != nullptr;
}

void unsaved_queues::announce() { announce_for(kLongestCreation); }

// If the broker refuses, other programs do not wait.
void unsaved_queues::announce_for(std::chrono::milliseconds time) {
  if (wait_.count() == 0 || !open()) return;
  reactor_.cancel(announced_);
  announced_ = reactor_.after(time, [this] {
    amqp_basic_cancel_t cancel{};
    cancel.consumer_tag = as_bytes(kUnsaved);
    if (std::exchange(is_consuming_, false)) channel_->call(AMQP_BASIC_CANCEL_METHOD, &cancel, nullptr);
  });
  if (std::exchange(is_consuming_, true)) return;
  declaration marker = declaration::lock(kUnsaved);
  channel_->call(AMQP_QUEUE_DECLARE_METHOD, marker.method(), nullptr);
  amqp_basic_consume_t consume{};
  consume.queue = consume.consumer_tag = as_bytes(kUnsaved);
  channel_->call(AMQP_BASIC_CONSUME_METHOD, &consume, nullptr);
}

void unsaved_queues::add_created(const std::string& queue) {
  if (wait_.count() == 0) return;
  add(queue).is_own = true;
  announce_for(wait_);
}

void unsaved_queues::add_unused(const std::string& queue) {
  if (wait_.count() == 0 || has(queue)) return;
  add(queue);
  if (!open()) return;
  declaration marker = declaration::lock(kUnsaved);
  const std::uint64_t own_consumers = is_consuming_ ? 1 : 0;
  channel_->call(AMQP_QUEUE_DECLARE_METHOD, marker.method(), [this, queue, own_consumers](const call_result& r) {
    if (r.how == call_result::kind::lost || counts_of(r).consumers > own_consumers) return;
    if (has(queue) && !queues_.at(queue).is_own) remove(queue);
  });
}

unsaved_queues::unsaved& unsaved_queues::add(const std::string& queue) {
  unsaved& entry = queues_[queue];
  reactor_.cancel(entry.timer);
  entry.timer = reactor_.after(wait_, [this, queue] { remove(queue); });
  return entry;
}

void unsaved_queues::remove(const std::string& queue) {
  const auto saved = queues_.extract(queue);
  reactor_.cancel(saved.mapped().timer);
  for (const auto& then : saved.mapped().waiting) then();
}

void unsaved_queues::when_saved(const std::string& queue, std::function<void()> then) {
  has(queue) ? queues_.at(queue).waiting.push_back(std::move(then)) : then();
}

void unsaved_queues::when_all_saved(const std::function<void()>& then) {
  if (queues_.empty()) return then();
  const auto left = std::make_shared<std::size_t>(queues_.size());
  for (auto& [name, queue] : queues_) {
    queue.waiting.emplace_back([left, then] {
      if (--*left == 0) then();
    });
  }
}

void unsaved_queues::close() {
  while (!queues_.empty()) remove(std::string(queues_.begin()->first));
}

}  // namespace leveret::core::rabbitmq
