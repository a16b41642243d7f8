#include "entry/stop_requests.hpp"

#include <poll.h>
#include <unistd.h>

#include <cerrno>

#include "base/system.hpp"

namespace leveret::core {
namespace {

std::atomic<stop_requests*> signalled{nullptr};

void on_signal(int) {
  if (stop_requests* const requests = signalled.load()) requests->add();
}

}  // namespace

stop_requests::stop_requests() : event_(os::make_event()) {}

stop_requests::~stop_requests() { ::close(event_); }

void stop_requests::add() noexcept {
  const int saved = errno;
  ++count_;
  wake();
  errno = saved;
}

void stop_requests::wait(int milliseconds) const {
  pollfd event{event_, POLLIN, 0};
  if (poll(&event, 1, milliseconds) > 0) os::clear_event(event_);
}

void stop_requests::wake() const noexcept { os::set_event(event_); }

signal_watch::signal_watch(stop_requests& requests) {
  signalled = &requests;
  struct sigaction action{};
  action.sa_handler = on_signal;
  sigemptyset(&action.sa_mask);
  action.sa_flags = SA_RESTART;
  for (std::size_t i = 0; i < kSignals.size(); ++i) {
    const int number = kSignals[i];
    sigaction(number, nullptr, &before_[i]);
    // `nohup` ignores SIGHUP, and a program with a worker inside may handle SIGUSR1 itself.
    if (number == SIGTERM || number == SIGINT || before_[i].sa_handler == SIG_DFL) sigaction(number, &action, nullptr);
  }
  // The program that started this one may ignore SIGCHLD. Then this worker and its handlers could not learn how a
  // process ended.
  struct sigaction children{};
  if (sigaction(SIGCHLD, nullptr, &children) == 0 && children.sa_handler == SIG_IGN) std::signal(SIGCHLD, SIG_DFL);
}

signal_watch::~signal_watch() {
  for (std::size_t i = 0; i < kSignals.size(); ++i) sigaction(kSignals[i], &before_[i], nullptr);
  signalled = nullptr;
}

}  // namespace leveret::core
