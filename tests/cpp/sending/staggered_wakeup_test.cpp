/// Threads that are woken one after another, on a loop whose time the test moves.
#include "sending/staggered_wakeup.hpp"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <deque>
#include <future>
#include <mutex>
#include <thread>
#include <vector>

#include "base/manual_loop.hpp"

namespace staggered_wakeup_test {

using namespace leveret::core;
using std::chrono::microseconds;
using std::chrono::milliseconds;

namespace {

/// Threads that wait, each for an answer of its own; made, they are all about to sleep.
class crowd {
 public:
  crowd(staggered_wakeup& r, std::size_t threads) : waiters(threads) {
    for (staggered_wakeup::waiter& each : waiters) {
      waits_.push_back(std::async(std::launch::async, [this, &r, &each] {
        ++there_;
        r.wait(each);
      }));
    }
    while (there_ < threads) std::this_thread::yield();
  }

  /// Whether all have been woken.
  bool gone() {
    return std::all_of(waits_.begin(), waits_.end(), [](std::future<void>& each) {
      return each.wait_for(std::chrono::seconds(120)) == std::future_status::ready;
    });
  }

  std::deque<staggered_wakeup::waiter> waiters;

 private:
  std::atomic<std::size_t> there_{0};
  std::vector<std::future<void>> waits_;
};

}  // namespace

TEST(staggered_wakeup, who_comes_when_the_answer_is_there_does_not_sleep) {
  manual_loop loop;
  staggered_wakeup r(loop);
  staggered_wakeup::waiter first;
  staggered_wakeup::waiter second;
  r.answered(first);   // to be woken
  r.answered(second);  // behind it
  r.wait(second);
  r.wait(first);
}

TEST(staggered_wakeup, each_wakes_the_next_without_the_loop) {
  manual_loop loop;  // which never runs
  staggered_wakeup r(loop);
  for (int times = 0; times < 20; ++times) {
    crowd threads(r, 4);
    staggered_wakeup::waiter first;
    r.answered(first);  // woken, so that all others are behind it
    for (staggered_wakeup::waiter& each : threads.waiters) r.answered(each);
    r.wait(first);
    ASSERT_TRUE(threads.gone());
  }
}

TEST(staggered_wakeup, nobody_waits_for_another_when_the_loop_has_ended) {
  manual_loop loop;
  staggered_wakeup r(loop);
  crowd others(r, 3);
  staggered_wakeup::waiter stuck;
  r.answered(stuck);  // woken, and no thread of it runs
  for (staggered_wakeup::waiter& each : others.waiters) r.answered(each);
  r.release();
  EXPECT_TRUE(others.gone());
  r.wait(stuck);
}

TEST(staggered_wakeup, who_is_woken_and_does_not_run_holds_up_nobody_for_long) {
  manual_loop loop;
  staggered_wakeup r(loop);
  for (int times = 0; times < 20; ++times) {
    crowd threads(r, 4);
    staggered_wakeup::waiter stuck;
    r.answered(stuck);  // woken, and no thread of it runs
    for (staggered_wakeup::waiter& each : threads.waiters) r.answered(each);
    loop.advance(milliseconds(1));
    ASSERT_TRUE(threads.gone());
    r.wait(stuck);
  }
}

TEST(staggered_wakeup, it_watches_for_as_long_as_somebody_is_to_be_woken) {
  manual_loop loop;
  staggered_wakeup r(loop);
  crowd threads(r, 4);
  staggered_wakeup::waiter first;
  staggered_wakeup::waiter second;
  r.answered(first);
  r.answered(second);
  loop.advance(microseconds(600));
  r.wait(first);  // which wakes the second, and no thread of that runs
  for (staggered_wakeup::waiter& each : threads.waiters) r.answered(each);
  loop.advance(microseconds(600));  // the first look: the second was woken just now
  loop.advance(milliseconds(1));
  EXPECT_TRUE(threads.gone());
  r.wait(second);
}

TEST(staggered_wakeup, threads_that_wait_again_and_again_all_get_their_answers) {
  constexpr int kThreads = 8;
  constexpr int kTimes = 2000;
  manual_loop loop;
  staggered_wakeup r(loop);
  std::mutex mutex;
  std::vector<staggered_wakeup::waiter*> asked;
  std::vector<std::thread> threads;
  threads.reserve(kThreads);
  for (int i = 0; i < kThreads; ++i) {
    threads.emplace_back([&] {
      for (int n = 0; n < kTimes; ++n) {
        staggered_wakeup::waiter mine;
        {
          const std::lock_guard<std::mutex> lock(mutex);
          asked.push_back(&mine);
        }
        r.wait(mine);
      }
    });
  }
  for (int answers = 0; answers < kThreads * kTimes;) {
    std::vector<staggered_wakeup::waiter*> now;
    {
      const std::lock_guard<std::mutex> lock(mutex);
      now.swap(asked);
    }
    for (staggered_wakeup::waiter* each : now) r.answered(*each);
    answers += static_cast<int>(now.size());
    loop.advance(milliseconds(1));
  }
  for (std::thread& each : threads) each.join();
}

}  // namespace staggered_wakeup_test
