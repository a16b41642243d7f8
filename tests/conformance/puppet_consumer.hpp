/// The other consumer of a broker with leases: a process of its own, which is killed and stopped for real.
#pragma once

#include <gtest/gtest.h>
#include <signal.h>

#include <chrono>
#include <sstream>
#include <string>
#include <vector>

#include "conformance/side.hpp"
#include "cpp/support/puppet.hpp"

namespace leveret::conformance {

class puppet_consumer : public other_consumer {
 public:
  puppet_consumer(harness& h, const std::string& url, const std::string& queue, core::window w)
      : harness_(h), queue_(queue) {
    puppet_.ask("open", url, std::to_string(kLease.count()));
    puppet_.ask("subscribe", queue, std::to_string(w.messages), std::to_string(w.bytes));
  }

  std::vector<std::string> take(std::size_t count) override {
    std::istringstream answer(puppet_.ask("take", std::to_string(count)));
    std::vector<std::string> ids;
    for (std::string id; answer >> id;) ids.push_back(id);
    return ids;
  }
  void vanish() override {
    puppet_.signal(SIGKILL);
    (void)puppet_.wait_ended();
  }
  void lose(after_loss then) override {
    if (then == after_loss::takes_nothing) puppet_.ask("unsubscribe");
    puppet_.signal(SIGSTOP);
    puppet_.wait_stopped();
    if (then == after_loss::takes_nothing) return;  // who consumes the queue next sees that it is stopped
    wait_returned();
  }
  void wait_told(std::size_t count) override {
    puppet_.signal(SIGCONT);
    puppet_.ask("lost", std::to_string(count));
  }
  std::vector<core::settle_status> settle_late(const std::string& reply) override {
    puppet_.signal(SIGCONT);
    std::istringstream answer(puppet_.ask("settle", reply));
    std::vector<core::settle_status> statuses;
    for (std::string status; answer >> status;) {
      statuses.push_back(status == "settled"  ? core::settle_status::settled
                         : status == "fenced" ? core::settle_status::fenced
                                              : core::settle_status::failed);
    }
    return statuses;
  }

 protected:
  /// Consumes another queue, which makes the broker look for dead consumers, until nothing of this queue is running.
  void wait_returned() {
    side observer(harness_);
    const std::string elsewhere = harness_.unique("elsewhere");
    observer.must_declare(elsewhere);
    const consumer c(observer, elsewhere, {});
    EXPECT_TRUE(observer.stats_become(queue_, [](const core::queue_stats& q) { return q.running == 0u; }));
  }
  [[nodiscard]] core::queue_stats stats() { return side(harness_).must_stats(queue_); }

 private:
  // Short, because it is to lose what it holds. The tests' own sides have the usual one: a busy machine may keep their
  // threads from running for a second.
  static constexpr std::chrono::milliseconds kLease{1000};

  harness& harness_;
  const std::string queue_;
  test::puppet puppet_;
};

}  // namespace leveret::conformance
