// The lock of a dead queue. A program that lists or revises dead jobs has their messages meanwhile, so another one
// would not find them. See ADR 50.
//
// The lock is an empty queue. A program has it if it subscribes to the queue and then finds that it is the only
// consumer. Closing the channel frees it, and so does the end of the connection.
#include <utility>

#include "message/ids.hpp"
#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kTag = "lock";
/// The declaration of a lock hangs for as long as its server is silent.
constexpr std::chrono::seconds kLockAnswersIn{15};

// It is random, so that two programs that subscribed at the same time do not meet again.
std::chrono::milliseconds pause() { return std::chrono::milliseconds(5 + system_random()() % 45); }

}  // namespace

class operation::locking final : public std::enable_shared_from_this<locking> {
 public:
  locking(std::shared_ptr<operation> op, std::string name, std::function<void()> then)
      : op_(std::move(op)), name_(std::move(name)), then_(std::move(then)) {}

  void start() {
    op_->later(kLockAnswersIn, [weak = weak_from_this()](operation& op) {
      const auto self = weak.lock();
      if (!self || self->has_answer_) return;
      op.lock_->close();
      self->go_on();
    });
    look();
  }

 private:
  void look() {
    declaration d = declaration::lock(name_);
    call(AMQP_QUEUE_DECLARE_METHOD, d.method(),
         [this](const call_result& r) { counts_of(r).consumers == 0 ? subscribe() : look_later(); });
  }

  void subscribe() {
    amqp_basic_consume_t consume{};
    consume.queue = as_bytes(name_);
    consume.consumer_tag = as_bytes(kTag);
    call(AMQP_BASIC_CONSUME_METHOD, &consume, [this](const call_result&) {
      declaration d = declaration::passive(name_);
      call(AMQP_QUEUE_DECLARE_METHOD, d.method(),
           [this](const call_result& r) { counts_of(r).consumers == 1 ? go_on() : give_way(); });
    });
  }

  void give_way() {
    amqp_basic_cancel_t cancel{};
    cancel.consumer_tag = as_bytes(kTag);
    call(AMQP_BASIC_CANCEL_METHOD, &cancel, [this](const call_result&) { look_later(); });
  }

  void look_later() {
    op_->locked_out_ = true;
    op_->later(pause(), [self = shared_from_this()](operation&) { self->look(); });
  }

  void go_on() {
    op_->locked_out_ = false;
    op_->progressed();
    then_();
  }

  // If the broker refuses, the operation goes on without the lock: a missing permission or a limit of queues must not
  // keep an operator from the dead jobs.
  void call(amqp_method_number_t id, void* method, step next) {
    op_->call_on(op_->lock_, id, method, [self = shared_from_this(), next = std::move(next)](const call_result& r) {
      self->has_answer_ = true;
      r.done() ? next(r) : self->go_on();
    });
  }

  const std::shared_ptr<operation> op_;
  const std::string name_;
  const std::function<void()> then_;
  bool has_answer_ = false;
};

void operation::lock_dead(const std::string& dead, std::function<void()> then) {
  lock_ = open_channel();
  std::make_shared<locking>(shared_from_this(), lock_queue(dead), std::move(then))->start();
}

void operation::count_dead_alone(const std::string& dead, const on_counts& then) {
  count(dead, [this, dead, then](const call_result& r, const queue_counts& found) {
    // A channel that has got a message counts as a consumer, so such a queue is really empty.
    if (!r.done() || !found.any()) return then(r, found);
    lock_dead(dead, [this, dead, then] { count(dead, then); });
  });
}

}  // namespace leveret::core::rabbitmq
