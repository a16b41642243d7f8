#include "transports/rabbitmq/amqp/link.hpp"

#include <algorithm>

#include "base/text.hpp"
#include "transports/refused_login.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::chrono::seconds kFurtherAgain{1};

}  // namespace

link::link(reactor& r, std::vector<endpoint> servers, const transport_limits& lim, random_source random,
           std::string purpose)
    : reactor_(r),
      servers_(std::move(servers)),
      limits_(lim),
      random_(std::move(random)),
      purpose_(std::move(purpose)) {
  for (std::size_t left = servers_.size(); left > 1; --left) std::swap(servers_[left - 1], servers_[random_() % left]);
}

void link::need() {
  if (needed_ || closing_) return;
  needed_ = true;
  detail_ = "connecting";
  changed();
  connect();
}

void link::log_in_now() {
  if (connection_ || closing_ || refused_ == refusal::none) return;
  reactor_.cancel(timer_);
  connect();
}

void link::connect() {
  login_began_ = reactor::clock::now();
  connection_ = std::make_shared<connection>(reactor_, servers_[at_], limits_, purpose_);
  connection* const attempt = connection_.get();
  timer_ = reactor_.after(limits_.connect_timeout, [this, attempt] {
    attempt->cut("no answer within " + std::to_string(limits_.connect_timeout.count()) + " ms");
  });
  connection::events e;
  e.on_open = [this] {
    reactor_.cancel(timer_);
    up_ = true;
    failures_ = refusals_ = 0;
    refused_ = refusal::none;
    tried_ = 0;
    problems_.clear();
    detail_.clear();
    server_ = connection_->server();
    if (servers_.size() > 1) server_ += " at " + servers_[at_].where();
    changed();
    if (on_first_) std::exchange(on_first_, nullptr)({});
    for (const user& u : users_) {
      if (up_ && u.on_up) u.on_up();
    }
    if (up_) watch();
  };
  e.on_lost = [this](failure why) { lost(std::move(why)); };
  e.on_blocked = [this](bool blocked, const std::string& reason) {
    blocked_ = blocked;
    detail_ = blocked ? "the broker accepts no messages now (" + reason + ")" : "";
    changed();
  };
  connection_->open(std::move(e));
}

std::shared_ptr<channel> link::open_channel(const std::weak_ptr<channel_events>& events) {
  if (!up_ || !connection_->is_open()) return nullptr;
  if (auto opened = connection_->open_channel(events)) return opened;
  for (const auto& further : further_) {
    if (!further->is_open()) return nullptr;
    if (auto opened = further->open_channel(events)) return opened;
  }
  if (out_of_channels_.empty()) connect_further();
  return nullptr;
}

void link::connect_further() {
  const auto attempt = std::make_shared<connection>(reactor_, servers_[at_], limits_, purpose_);
  further_.push_back(attempt);
  const auto is_open = std::make_shared<bool>(false);
  reactor_.after(limits_.connect_timeout, [this, is_open, weak = std::weak_ptr(attempt)] {
    if (const auto late = weak.lock(); late && !*is_open) {
      late->cut("no answer within " + std::to_string(limits_.connect_timeout.count()) + " ms");
    }
  });
  connection::events e;
  e.on_open = [is_open] { *is_open = true; };
  e.on_lost = [this, is_open, which = attempt.get()](const failure& why) { lost_further(which, *is_open, why); };
  attempt->open(std::move(e));
}

void link::lost_further(const connection* which, bool was_open, const failure& why) {
  const auto found = std::find_if(further_.begin(), further_.end(), [&](const auto& c) { return c.get() == which; });
  reactor_.at_round_end([old = std::move(*found)] {});  // one of its functions has called this one
  further_.erase(found);
  if (!up_ || closing_) return;
  if (was_open) return connection_->cut(why.text);
  out_of_channels_ = "all channels of the connection are in use, and a further connection has failed: " + why.text;
  reactor_.after(kFurtherAgain, [this] { out_of_channels_.clear(); });
}

bool link::has_queue_timeouts() const {
  std::string_view words = server_;  // "RabbitMQ 3.10.8"
  take_until(words, ' ');
  const int major = parse_number<int>(take_until(words, '.')).value_or(0);
  return std::pair(major, parse_number<int>(take_until(words, '.')).value_or(0)) >= std::pair(3, 12);
}

void link::watch() {
  if (servers_.size() == 1) return;
  timer_ = reactor_.after(limits_.heartbeat, [this] {
    bool stuck = false;
    for (const user& u : users_) stuck = (u.is_stuck && u.is_stuck()) || stuck;
    if (stuck && !blocked_) leave("the server is connected and does not serve this client; it may be cut off");
    watch();
  });
}

bool link::leave(const std::string& why) {
  if (servers_.size() == 1) return false;
  reactor_.at_round_end([this, why, here = std::weak_ptr(connection_)] {
    // The connection may have been lost and replaced in the meantime.
    if (const auto c = here.lock(); c && c == connection_) c->cut(why);
  });
  return true;
}

void link::lost(failure why) {
  reactor_.cancel(timer_);
  const bool was_up = up_;
  up_ = false;
  blocked_ = false;
  if (!closing_) {
    for (const auto& further : std::vector(further_)) further->cut(why.text);
  }
  const std::string there = servers_[at_].where();
  detail_ = servers_.size() > 1 ? there + ": " + why.text : why.text;
  const bool is_refused = connection_->refused() != refusal::none;
  if (is_refused) refused_by_ = at_;
  if (refused_by_ == at_) refused_ = connection_->refused();
  // Destroyed later, because one of its functions may have called this one.
  reactor_.at_round_end([old = std::move(connection_)] {});
  connection_ = nullptr;
  changed();
  why.code = errc::broker_unavailable;
  why.text = there + ": " + why.text;
  at_ = (at_ + 1) % servers_.size();
  if (!was_up) {
    ++tried_;
    problems_ += (problems_.empty() ? "" : "; ") + why.text;
  }
  const bool round_over = tried_ % servers_.size() == 0;
  if (on_first_ && (round_over || closing_)) {
    failure all = why;
    all.text = problems_;
    std::exchange(on_first_, nullptr)(std::move(all));
  }
  if (round_over) problems_.clear();
  if (was_up) {
    for (const user& u : users_) {
      if (u.on_down) u.on_down(why);
    }
  }
  if (is_refused && refused_ == refusal::password && tried_ >= servers_.size()) {
    for (const auto& then : on_refused_) then(login_began_);
  }
  if (closing_) return;
  // Tries the next server of a round almost immediately. The small delay spreads the clients of a server that has just
  // failed.
  const std::uint32_t failures = round_over ? failures_++ : 0;
  const auto pause = is_refused && !on_first_
                         ? refusal_backoff(refusals_++, limits_)
                         : full_jitter(failures, limits_.reconnect_min, limits_.reconnect_max, random_);
  timer_ = reactor_.after(pause, [this] { connect(); });
}

void link::close() {
  if (closing_) return;
  closing_ = true;
  for (const auto& further : std::vector(further_)) further->close();
  if (connection_) {
    connection_->close();
  } else {
    reactor_.cancel(timer_);
  }
}

void link::cut() {
  closing_ = true;
  for (const auto& further : std::vector(further_)) further->cut("closed");
  if (connection_) {
    connection_->cut("closed");
  } else {
    reactor_.cancel(timer_);
  }
}

}  // namespace leveret::core::rabbitmq
