// RabbitMQ shows a new quorum queue or stream before it runs. Only the declaration that creates it waits for that, and
// a program cannot tell whether its own did. If it uses the queue too early, the broker closes its whole connection,
// and jobs of other queues run again.
//
// So a channel consumes the empty queue kCreating while it creates a queue, and programs wait until that has no
// consumer. If the broker refuses kCreating, they go on without it.
//
// A creation may take longer than kCreationPatience, or kCreating may not answer: each declaration of a classic queue
// hangs for as long as its server is silent. Then programs create their queues and send anyway. Readers declare their
// queue again, until the broker says that no queue is being created, or theirs has a message or a consumer. They miss
// nothing, because it is empty meanwhile.
#include <algorithm>
#include <utility>

#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kCreating = "leveret.creating";
constexpr std::chrono::milliseconds kFirstCreationPause{4};
constexpr std::chrono::milliseconds kLongestCreationPause{200};
/// Programs may go on creating other queues, and the server of kCreating may hang. One queue takes some 20 ms.
constexpr std::chrono::seconds kCreationPatience{5};

struct creation_wait {
  std::function<void(bool)> then;
  bool may_be_creating = true;  ///< until the broker answers otherwise

  // The timer outlasts the operation, and must not keep what `then` refers to.
  void end(operation& op) {
    op.finish();
    std::exchange(then, nullptr)(!may_be_creating);
  }
};

void look_for_creations(operation& op, std::chrono::milliseconds pause, const std::shared_ptr<creation_wait>& wait) {
  op.declare(declaration::lock(kCreating), [&op, pause, wait](const call_result& r) {
    wait->may_be_creating = counts_of(r).consumers != 0;
    if (!wait->may_be_creating) return wait->end(op);
    op.later(pause, [pause, wait](operation& same) {
      look_for_creations(same, std::min(2 * pause, kLongestCreationPause), wait);
    });
  });
}

}  // namespace

void operation::create(const std::function<void(step)>& declare_new, const step& then) {
  // It lives only until the broker has answered.
  const auto create_unannounced = std::make_shared<std::function<void()>>([this, declare_new, then] {
    fresh_channel();
    declare_new(then);
  });
  later(kCreationPatience, [weak = std::weak_ptr(create_unannounced)](operation&) {
    if (const auto unanswered = weak.lock()) (*unanswered)();
  });
  declare(declaration::lock(kCreating), [this, create_unannounced, declare_new, then](const call_result& r) {
    r.done() ? create_announced(declare_new, then) : (*create_unannounced)();
  });
}

// All four methods leave together, so a program that hangs in between holds up no other.
void operation::create_announced(const std::function<void(step)>& declare, const step& then) {
  if (ended_ || !channel_) return;
  const std::shared_ptr<channel> on = channel_;
  declaration d = declaration::lock(kCreating);
  amqp_queue_declare_t* const counter = d.method();
  amqp_basic_consume_t consume{};
  amqp_basic_cancel_t cancel{};
  consume.queue = consume.consumer_tag = cancel.consumer_tag = as_bytes(kCreating);
  counter->nowait = consume.nowait = cancel.nowait = 1;
  on->send(AMQP_QUEUE_DECLARE_METHOD, counter);
  on->send(AMQP_BASIC_CONSUME_METHOD, &consume);
  declare([this, declare, then](const call_result& r) {
    if (r.done() || r.text.find(kCreating) == std::string::npos) return then(r);
    fresh_channel();
    declare(then);
  });
  on->send(AMQP_BASIC_CANCEL_METHOD, &cancel);
}

void operation::finish_after_creations(std::function<void(bool can_be_read)> then) {
  const auto wait = std::make_shared<creation_wait>(creation_wait{std::move(then)});
  if (!channel_ || !channel_->open()) fresh_channel();
  progressed();
  later(kCreationPatience, [wait](operation& op) { wait->end(op); });
  look_for_creations(*this, kFirstCreationPause, wait);
}

}  // namespace leveret::core::rabbitmq
