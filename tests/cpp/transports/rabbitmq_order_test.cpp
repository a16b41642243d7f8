// How a consumer leaves an ordered queue of RabbitMQ while its connection stays.
#include <gtest/gtest.h>

#include <future>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "cpp/support/rabbitmq_side.hpp"
#include "message/queue_names.hpp"
#include "transports/transport.hpp"

namespace leveret::core::rabbitmq_order_test {
namespace {

using testing_support::consumer;
using testing_support::make;
using testing_support::peer;
using testing_support::unique;
using testing_support::wait;

// Its queue has two messages, and `leaver_` has the first one.
class rabbitmq_order : public testing::Test {
 protected:
  delivery take_first() {
    leaver_.declare(queue_);
    leaver_.must_publish({make(queue_, "first"), make(queue_, "second")});
    return left_.emplace(leaver_, queue_).next();
  }

  std::future<void> unsubscribe() {
    leaver_->unsubscribe(left_->id(), [this](const maybe_failure&) { gone_.set_value(); });
    return gone_.get_future();
  }

  /// As a worker does with a message whose jobs have not begun.
  void leave_with(const delivery& d) {
    std::future<void> gone = unsubscribe();
    leaver_->release({d.token}, [](const maybe_failure&) {});
    wait(std::move(gone), "unsubscribe");
  }

  void expect_in_order(peer& p, const std::vector<std::string>& texts) const {
    consumer next(p, queue_);
    for (const std::string& text : texts) {
      const delivery d = next.next();
      EXPECT_EQ(d.msg.data.view(), text);
      EXPECT_LE(d.returns, 1);
      EXPECT_EQ(p.settle(d.token).status, settle_status::settled);
    }
  }

  const std::string queue_ = ordered_queue(unique("order"), 0);
  std::promise<void> gone_;
  peer leaver_;
  peer other_;
  std::optional<consumer> left_;
};

TEST_F(rabbitmq_order, another_consumer_gets_a_message_that_was_released_while_leaving) {
  leave_with(take_first());
  expect_in_order(other_, {"first", "second"});
}

TEST_F(rabbitmq_order, another_consumer_gets_a_message_that_came_while_leaving) {
  std::vector<settlement> first(1);
  first[0].token = take_first().token;
  leaver_->settle(std::move(first), [](const std::vector<settle_outcome>&) {});
  wait(unsubscribe(), "unsubscribe");
  // Rarely, the second message is faster than the call.
  if (left_->count() == 2) leaver_->release({left_->next().token}, [](const maybe_failure&) {});
  expect_in_order(other_, {"second"});
}

TEST_F(rabbitmq_order, a_consumer_that_comes_back_goes_on_with_its_message) {
  leave_with(take_first());
  expect_in_order(leaver_, {"first", "second"});
}

}  // namespace
}  // namespace leveret::core::rabbitmq_order_test
