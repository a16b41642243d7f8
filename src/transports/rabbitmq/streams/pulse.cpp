#include "transports/rabbitmq/streams/pulse.hpp"

#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kPulsePrefix = "leveret.leader.";
constexpr std::uint32_t kMaxBeats = 16;
constexpr std::chrono::seconds kPulseReadIn{1};
constexpr std::chrono::minutes kPulseRefusedFor{10};

// Readers declare the queue too, because the broker logs an error for each question about a missing one.
void declare_pulse(channel& ch, const std::string& leader, on_reply then) {
  declaration d = declaration::lock(kPulsePrefix + leader);
  ch.call(AMQP_QUEUE_DECLARE_METHOD, d.method(), std::move(then));
}

}  // namespace

bool pulse::open(std::shared_ptr<channel>& ch) {
  if (ch && ch->open()) return true;
  ch = link_.open_channel();
  return ch != nullptr;
}

void pulse::beat(const std::string& leader, std::function<void()> then) {
  if (on_its_way_) return;
  if (beats_ == kMaxBeats) stop();
  if (!open(beating_)) return;
  ++beats_;
  on_its_way_ = true;
  declare_pulse(*beating_, leader, nullptr);
  const std::string queue = kPulsePrefix + leader;
  amqp_basic_consume_t consume{};
  consume.queue = as_bytes(queue);
  beating_->call(AMQP_BASIC_CONSUME_METHOD, &consume, [this, then = std::move(then)](const call_result& r) {
    on_its_way_ = false;
    if (r.how == call_result::kind::refused) refused_until_ = reactor::clock::now() + kPulseRefusedFor;
    if (r.done()) then();
  });
}

void pulse::stop() {
  beats_ = 0;
  if (const auto old = std::exchange(beating_, nullptr)) old->close();
}

void pulse::read(const std::string& leader, std::function<void(std::optional<std::uint32_t>)> then) {
  if (!open(reading_)) return then(std::nullopt);
  const reactor::timer_id timer = reactor_.after(kPulseReadIn, [ch = reading_] { ch->close(); });
  declare_pulse(*reading_, leader, [this, timer, then = std::move(then)](const call_result& r) {
    reactor_.cancel(timer);
    if (!r.done()) return then(std::nullopt);
    then(static_cast<const amqp_queue_declare_ok_t*>(r.method->decoded)->consumer_count);
  });
}

}  // namespace leveret::core::rabbitmq
