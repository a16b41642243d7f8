#include "sending/staggered_wakeup.hpp"

#include <algorithm>
#include <chrono>
#include <ctime>
#include <vector>

namespace leveret::core {
namespace {

constexpr std::chrono::milliseconds kLongestWaking{1};
constexpr std::chrono::milliseconds kCheckWaiterEvery{100};

bool is_posted_soon(sem_t& semaphore) {
  const std::chrono::nanoseconds at = std::chrono::system_clock::now().time_since_epoch() + kCheckWaiterEvery;
  const timespec until{at / std::chrono::seconds(1), (at % std::chrono::seconds(1)).count()};
  return ::sem_timedwait(&semaphore, &until) == 0;
}

}  // namespace

staggered_wakeup::waiter::waiter() { ::sem_init(&wake_, 0, 0); }
staggered_wakeup::waiter::~waiter() { ::sem_destroy(&wake_); }

void staggered_wakeup::answered(waiter& w) {
  waiter* first = nullptr;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    if (w.state_ == waiter::state::left) return;
    w.state_ = waiter::state::answered;
    next_.push_back(&w);
    if (!waking_) {
      first = take_next();
    } else if (!watching_) {
      watch();
    }
  }
  wake(first);
}

void staggered_wakeup::sleep(waiter& w, const std::function<void()>& check) {
  try {
    while (check ? !is_posted_soon(w.wake_) : ::sem_wait(&w.wake_) != 0) {
      if (check) check();
    }
  } catch (...) {
    std::unique_lock<std::mutex> lock(mutex_);
    if (w.state_ == waiter::state::waits) {
      w.state_ = waiter::state::left;
    } else {
      lock.unlock();
      wait(w);  // it has its answer, and may have to wake the next one
    }
    throw;
  }
}

void staggered_wakeup::wait(waiter& w, const std::function<void()>& check) {
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    if (w.state_ == waiter::state::answered) {  // the thread is running, and need not be woken
      next_.erase(std::find(next_.begin(), next_.end(), &w));
      return;
    }
  }
  sleep(w, check);
  waiter* behind = nullptr;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    waking_ = false;
    if (!next_.empty()) behind = take_next();
  }
  wake(behind);
}

void staggered_wakeup::release() {
  std::deque<waiter*> late;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    late.swap(next_);
    for (waiter* each : late) each->state_ = waiter::state::woken;
  }
  for (waiter* each : late) wake(each);
}

staggered_wakeup::waiter* staggered_wakeup::take_next() {
  waiter* const w = next_.front();
  next_.pop_front();
  waking_ = true;
  woken_ = loop_.now();
  w->state_ = waiter::state::woken;
  return w;
}

void staggered_wakeup::wake(waiter* w) {
  if (w != nullptr) ::sem_post(&w->wake_);
}

void staggered_wakeup::watch() {
  watching_ = true;
  loop_.after(kLongestWaking, [this] {
    std::vector<waiter*> late;
    {
      const std::lock_guard<std::mutex> lock(mutex_);
      watching_ = false;
      if (next_.empty()) return;
      if (loop_.now() - woken_ < kLongestWaking) {
        watch();
        return;
      }
      while (!next_.empty()) late.push_back(take_next());
    }
    for (waiter* each : late) wake(each);
  });
}

}  // namespace leveret::core
