#include "transports/rabbitmq/streams/leaders.hpp"

#include <algorithm>

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kRoleHeader = "x-leveret-role";
constexpr const char* kLeaderHeader = "x-leveret-leader";
constexpr const char* kReadHeader = "x-leveret-read";
constexpr const char* kLastSeconds = "3s";  // the last message of a leader is never older
constexpr std::chrono::milliseconds kLeadsFor{2500};
constexpr std::chrono::milliseconds kSilent{2600};
constexpr std::chrono::milliseconds kSaysSo{600};  // leaders are asked about once a second
constexpr std::chrono::seconds kComesBy{2};        // for a confirmed message to be read back

}  // namespace

void leaders::follow() {
  if (std::exchange(following_, true)) return;
  followed_stream s;
  s.name = kLeadersStream;
  s.offset = kLastSeconds;
  s.on_begin = [this] { begin(); };
  s.on_message = [this](const incoming& m) { take(m); };
  s.on_current = [this](const incoming& m) {
    read_up_to_ = number_header(m.props, kOffsetHeader);
    current_ = true;
    late_ = {};
    for (auto& [name, r] : roles_) {
      if (!r.asking.empty()) ask(name, r);
    }
  };
  s.on_late = [this](failure why) {
    late_ = std::move(why);
    for (auto& [name, r] : roles_) answer(r, late_);
  };
  control_.follow(std::move(s));
}

// What was written in the meantime is unknown, and the stream may be another one.
void leaders::begin() {
  if (std::exchange(current_, false)) late_ = failure{errc::broker_unavailable, "cannot lead: it reads who does"};
  read_up_to_ = -1;
  for (auto& [name, r] : roles_) {
    r.leader.clear();
    r.place = -1;
    r.led = {};
  }
}

void leaders::take(const incoming& m) {
  const std::int64_t place = number_header(m.props, kOffsetHeader);
  read_up_to_ = std::max(read_up_to_, place);
  const std::string name(text_header(m.props, kRoleHeader));
  if (name.empty()) return;
  role& r = roles_[name];
  const std::string leader(text_header(m.props, kLeaderHeader));
  if (number_header(m.props, kReadHeader) >= r.place) {
    r.place = place;
    r.leader = leader;
    r.read = reactor::clock::now();
    if (leader == me_ && r.sending) r.led = r.sent;
  }
  if (leader != me_) return;
  r.sending = false;
  answer(r);
}

bool leaders::leads(const role& r) const { return r.leader == me_ && reactor::clock::now() < r.led + kLeadsFor; }

void leaders::lead(const std::string& role_name, reply then) {
  follow();
  role& r = roles_[role_name];
  r.asking.push_back(std::move(then));
  if (current_) {
    ask(role_name, r);
  } else if (late_) {
    answer(r, late_);
  }
}

void leaders::ask(const std::string& name, role& r) {
  const time now = reactor::clock::now();
  const bool others = !r.leader.empty() && r.leader != me_ && now < r.read + kSilent;
  if (!others && !r.sending && (!leads(r) || now >= r.sent + kSaysSo)) {
    r.sending = true;
    r.sent = now;
    tell(name, me_, [this, name, now](const maybe_failure& why) { sent(name, now, why); });
  }
  if (others || leads(r)) answer(r);
}

void leaders::sent(const std::string& name, time when, const maybe_failure& why) {
  const auto give_up = [this, name, when](const maybe_failure& failed) {
    role& r = roles_[name];
    if (!r.sending || r.sent != when) return;
    r.sending = false;
    answer(r, failed);
    if (!failed) control_.read_again(kLeadersStream);
  };
  if (why) {
    give_up(why);
  } else {
    reactor_.after(kComesBy, [give_up] { give_up({}); });
  }
}

void leaders::answer(role& r, const maybe_failure& why) {
  const bool yes = !why && leads(r);
  for (const reply& then : std::exchange(r.asking, {})) then(yes, why);
}

void leaders::tell(const std::string& name, const std::string& leader, control::done then) {
  message m;
  m.data = body(std::string_view("{}\n"));
  m.headers = {{kRoleHeader, name}, {kLeaderHeader, leader}, {kReadHeader, std::to_string(read_up_to_)}};
  std::vector<message> one;
  one.push_back(std::move(m));
  control_.tell(kLeadersStream, std::move(one), std::move(then));
}

void leaders::stop(const std::string& role_name, control::done then) {
  const auto found = roles_.find(role_name);
  if (found == roles_.end() || !leads(found->second)) {
    then({});
    return;
  }
  found->second.led = {};
  tell(role_name, {}, std::move(then));
}

void leaders::stop_all() {
  for (const auto& [name, r] : roles_) {
    if (leads(r)) stop(name, [](const maybe_failure&) {});
  }
}

void leaders::close() {
  late_ = failure{errc::closed, "cannot lead: the transport is closed"};
  current_ = false;
  for (auto& [name, r] : roles_) answer(r, late_);
}

}  // namespace leveret::core::rabbitmq
