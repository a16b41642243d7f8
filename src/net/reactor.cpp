#include "net/reactor.hpp"

#include <unistd.h>

#include <algorithm>

#include "base/signals_blocked.hpp"
#include "base/system.hpp"

namespace leveret::core::net {
namespace {

// The reactor to which the current thread is lent, until a post would have woken it.
thread_local const reactor* lent_to = nullptr;

}  // namespace

reactor::reactor() : event_(os::make_event()) {}

reactor::~reactor() {
  stop();
  ::close(event_);
}

void reactor::start(const std::string& name) {
  // Signals belong to the program's own threads. This includes SIGPIPE, because OpenSSL writes without MSG_NOSIGNAL.
  const signals_blocked blocked;
  thread_ = std::thread([this, name] {
    os::name_thread(name);
    run();
  });
}

void reactor::post(task t) {
  {
    const std::lock_guard lock(mutex_);
    if (stopping_) return;
    posted_.push_back(std::move(t));
    if (posted_.size() > 1 || looks_away_) return;
  }
  if (lent_to == this) {
    lent_to = nullptr;
  } else {
    wake();
  }
}

void reactor::wake() const { os::set_event(event_); }

void reactor::lend_thread(const std::function<void()>& hand_over) {
  lent_to = this;
  try {
    hand_over();
    if (std::exchange(lent_to, nullptr) == this || run_in_place()) return;
  } catch (...) {
    lent_to = nullptr;
    wake();
    throw;
  }
  wake();
}

// Returns whether the thread can sleep on.
bool reactor::run_in_place() {
  const std::unique_lock in_round(round_mutex_, std::try_to_lock);
  if (!in_round.owns_lock() || !std::exchange(polls_, false)) return false;
  run_posted();
  run_round_end();
  std::vector<pollfd> descriptors;
  std::vector<pollable*> owners;
  prepare(descriptors, owners);
  const auto is_same = [](const pollfd& a, const pollfd& b) { return a.fd == b.fd && a.events == b.events; };
  polls_ = owners == owners_ && std::equal(descriptors.begin(), descriptors.end(), descriptors_.begin(), is_same);
  return polls_ && round_end_.empty() && (timers_.empty() || timers_.begin()->first.first >= polls_until_);
}

void reactor::stop() {
  {
    const std::lock_guard lock(mutex_);
    stopping_ = true;
  }
  wake();
  if (thread_.joinable()) thread_.join();
}

reactor::timer_id reactor::at(clock::time_point when, task t) {
  const timer_id id = ++last_timer_;
  timers_.emplace(std::make_pair(when, id), std::move(t));
  timer_times_.emplace(id, when);
  return id;
}

void reactor::cancel(timer_id id) {
  const auto found = timer_times_.find(id);
  if (found == timer_times_.end()) return;
  timers_.erase(std::make_pair(found->second, id));
  timer_times_.erase(found);
}

void reactor::remove(pollable* p) {
  // Replaced, not erased: the loop in `run` may be iterating over the list.
  std::replace(pollables_.begin(), pollables_.end(), p, static_cast<pollable*>(nullptr));
}

void reactor::run_posted() {
  std::vector<task> tasks;
  {
    const std::lock_guard lock(mutex_);
    tasks.swap(posted_);
  }
  for (task& t : tasks) {
    t();
    t = nullptr;
  }
}

void reactor::run_timers() {
  // Runs only timers that are due now and existed before: a timer that creates another one, due immediately, must not
  // starve the sockets.
  const clock::time_point now = clock::now();
  const timer_id newest = last_timer_;
  while (!timers_.empty() && timers_.begin()->first.first <= now && timers_.begin()->first.second <= newest) {
    auto node = timers_.extract(timers_.begin());
    timer_times_.erase(node.key().second);
    node.mapped()();
  }
}

void reactor::run_round_end() {
  for (std::size_t i = 0; i < round_end_.size(); ++i) {  // NOLINT(modernize-loop-convert): it grows meanwhile
    const task t = std::move(round_end_[i]);             // it may add more
    t();
  }
  round_end_.clear();
  if (round_hook_) round_hook_();
}

// Pauses and does not wait for events, because new input should wait. Returns false if no pause was due.
bool reactor::look_away() {
  if (moderated_.count() == 0) return false;
  clock::time_point until = clock::now() + std::exchange(moderated_, {});
  if (!round_end_.empty()) return false;
  if (!timers_.empty()) until = std::min(until, timers_.begin()->first.first);
  {
    const std::lock_guard lock(mutex_);
    looks_away_ = true;
  }
  std::this_thread::sleep_until(until);
  const std::lock_guard lock(mutex_);
  looks_away_ = false;
  return true;
}

void reactor::prepare(std::vector<pollfd>& descriptors, std::vector<pollable*>& owners) {
  pollables_.erase(std::remove(pollables_.begin(), pollables_.end(), nullptr), pollables_.end());
  descriptors.assign(1, pollfd{event_, POLLIN, 0});
  owners.assign(1, nullptr);
  for (std::size_t i = 0; i < pollables_.size(); ++i) {  // NOLINT(modernize-loop-convert): it may grow meanwhile
    pollable* const p = pollables_[i];
    if (p == nullptr) continue;
    const auto [descriptor, events] = p->prepare();
    if (descriptor < 0) continue;
    descriptors.push_back(pollfd{descriptor, events, 0});
    owners.push_back(p);
  }
}

void reactor::run() {
  std::unique_lock in_round(round_mutex_);
  while (true) {
    run_posted();
    run_timers();
    run_round_end();
    {
      const std::lock_guard lock(mutex_);
      if (stopping_ && posted_.empty()) break;
    }
    prepare(descriptors_, owners_);
    const bool looked_away = look_away();
    // `prepare` may have found work for this round (a lost connection), and other threads may have posted.
    int timeout = -1;
    if (looked_away || !round_end_.empty()) {
      timeout = 0;
    } else if (!timers_.empty()) {
      const auto wait =
          std::chrono::ceil<std::chrono::milliseconds>(timers_.begin()->first.first - clock::now()).count();
      timeout = static_cast<int>(std::clamp<std::int64_t>(wait, 0, 60'000));
    }
    polls_ = true;
    polls_until_ = timers_.empty() ? clock::time_point::max() : timers_.begin()->first.first;
    in_round.unlock();
    const int ready = ::poll(descriptors_.data(), descriptors_.size(), timeout);
    in_round.lock();
    if (!std::exchange(polls_, false) || ready <= 0) continue;
    if (descriptors_[0].revents != 0) {
      os::clear_event(event_);
    }
    for (std::size_t i = 1; i < descriptors_.size(); ++i) {
      if (descriptors_[i].revents == 0) continue;
      // Callbacks of an earlier one may have removed this one.
      if (std::find(pollables_.begin(), pollables_.end(), owners_[i]) == pollables_.end()) continue;
      owners_[i]->ready(descriptors_[i].revents);
    }
  }
  // Cleared here, because what the tasks own (connections, for example) removes itself from the list of pollables.
  round_end_.clear();
}

}  // namespace leveret::core::net
