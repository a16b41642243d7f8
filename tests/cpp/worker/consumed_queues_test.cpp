// How a worker announces a queue to other workers.
#include "worker/intake/consumed_queues.hpp"

#include <gtest/gtest.h>

#include <string>
#include <utility>
#include <vector>

#include "cpp/support/simulated_worker.hpp"
#include "transports/forwarding_transport.hpp"

namespace leveret::core::simulation::consumed_queues_test {
namespace {

/// Counts declarations, and refuses them while it has a reason.
class counting_transport final : public forwarding_transport {
 public:
  explicit counting_transport(loop& l) : forwarding_transport(open_memory("memory://announcing", l, {})), loop_(l) {}

  void declare(const std::string& queue, reply<declared> then) override {
    ++declarations;
    if (!refusal) return broker_->declare(queue, std::move(then));
    loop_.post([then = std::move(then), why = refusal] { then({}, why); });
  }

  int declarations = 0;
  maybe_failure refusal;

 private:
  loop& loop_;
};

TEST(consumed_queues, announce_a_queue_once_for_all_callers_that_wait) {
  manual_loop l;
  counting_transport broker(l);
  no_log log;
  run_settings running;
  dice chance(1);
  const plan jobs;
  timed_pool threads(0, l, running, chance, jobs, [] {});
  tracker_context context{broker, l, threads, {}, seeded_random(1), log};
  consumed_queues queues(context, {});
  const std::string name = large_queue(kQueue);
  const auto announce_three_times = [&] {
    std::vector<bool> has_worked;
    for (int i = 0; i < 3; ++i) queues.announce(name, [&](const maybe_failure& why) { has_worked.push_back(!why); });
    l.run_until_idle();
    return has_worked;
  };

  broker.refusal = failure{errc::refused, "not now"};
  EXPECT_EQ(announce_three_times(), std::vector<bool>(3, false));
  EXPECT_FALSE(queues.is_announced(name));
  broker.refusal.reset();
  EXPECT_EQ(announce_three_times(), std::vector<bool>(3, true));
  EXPECT_TRUE(queues.is_announced(name));
  EXPECT_EQ(broker.declarations, 2);
}

}  // namespace
}  // namespace leveret::core::simulation::consumed_queues_test
