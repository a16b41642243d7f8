#include "transports/rabbitmq/streams/leaders.hpp"

#include <algorithm>

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kRoleHeader = "x-leveret-role";
constexpr const char* kLeaderHeader = "x-leveret-leader";
constexpr const char* kReadHeader = "x-leveret-read";
constexpr const char* kPulseHeader = "x-leveret-pulse";
constexpr const char* kLastMinutes = "150s";  // the last two messages of a leader are never older
constexpr std::chrono::seconds kSaysSoWithPulse{60};
constexpr std::chrono::seconds kPulseAfter{3};
constexpr std::chrono::seconds kSameBeatsAfter{8};  // the number of a pulse may come again after this time
constexpr std::chrono::milliseconds kLeadsFor{2500};
constexpr std::chrono::milliseconds kSilent{2600};
constexpr std::chrono::milliseconds kSaysSo{600};  // leaders are asked about once a second
constexpr std::chrono::seconds kComesBy{2};        // for a confirmed message to be read back

}  // namespace

void leaders::follow() {
  if (reader_) return;
  followed_stream s;
  s.name = kLeadersStream;
  s.age = kLastMinutes;
  s.on_begin = [this] { begin(); };
  s.on_message = [this](const incoming& m, std::int64_t place) { take(m, place); };
  s.on_current = [this] {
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
  reader_ = control_.follow(std::move(s));
}

// What was written in the meantime is unknown, and the stream may be another one.
void leaders::begin() {
  if (std::exchange(current_, false)) late_ = failure{errc::broker_unavailable, "cannot lead: it reads who does"};
  read_up_to_ = -1;
  for (auto& [name, r] : roles_) {
    r.leader.clear();
    r.place = -1;
    r.led = {};
    r.sending = false;
  }
}

void leaders::take(const incoming& m, std::int64_t place) {
  read_up_to_ = std::max(read_up_to_, place);
  const std::string name(text_header(m.props, kRoleHeader));
  if (name.empty()) return;
  role& r = roles_[name];
  const std::string leader(text_header(m.props, kLeaderHeader));
  if (number_header(m.props, kReadHeader) >= r.place) {
    r.place = place;
    r.leader = leader;
    r.pulses = !text_header(m.props, kPulseHeader).empty();
    r.read = reactor::clock::now();
    if (leader == me_ && r.sending) r.led = std::max(r.led, r.sent);
  }
  if (leader != me_ || !current_) return;
  r.sending = false;
  answer(r);
}

bool leaders::leads(const role& r) const { return r.leader == me_ && reactor::clock::now() < r.led + kLeadsFor; }

void leaders::lead(const std::string& role_name, reply then) {
  follow();
  role& r = roles_[role_name];
  r.asked = reactor::clock::now();
  r.asking.push_back(std::move(then));
  if (current_) {
    ask(role_name, r);
  } else if (late_) {
    answer(r, late_);
  }
}

void leaders::ask(const std::string& name, role& r) {
  const time now = reactor::clock::now();
  if (r.leader.empty() || r.leader == me_ || !r.pulses) return decide(name, r, now);
  if (std::exchange(r.looking, true)) return;
  pulse_.read(r.leader, [this, name, &r, now](std::optional<std::uint32_t> beats) {
    r.looking = false;
    if (beats) {
      if (beats != r.beats || now > r.looked + kSameBeatsAfter) r.read = reactor::clock::now();
      r.beats = beats;
      r.looked = now;
    }
    if (current_) decide(name, r, now);
  });
}

void leaders::decide(const std::string& name, role& r, time known) {
  const time now = reactor::clock::now();
  if (!r.leader.empty() && r.leader != me_ && known < r.read + kSilent) return answer(r);
  const bool leading = leads(r);
  if (!leading) r.since = now;
  const bool pulses = now >= r.since + kPulseAfter && pulse_.works();
  const bool says_so = !leading || now >= r.sent + (pulses && r.pulses ? kSaysSoWithPulse : kSaysSo);
  if (says_so && !r.sending) {
    r.sending = true;
    r.sent = now;
    tell(name, me_, pulses, [this, name, now](const maybe_failure& why) { sent(name, now, why); });
  }
  if (pulses) beat();
  if (leading) answer(r);
}

// One pulse serves all roles of this transport.
void leaders::beat() {
  const time now = reactor::clock::now();
  if (now < last_beat_ + kSaysSo) return;
  last_beat_ = now;
  pulse_.beat(me_, [this, now] {
    for (auto& [name, r] : roles_) {
      if (r.pulses && leads(r)) r.led = std::max(r.led, now);
    }
  });
  if (!std::exchange(watches_pulse_, true)) watch_pulse();
}

// Gives up roles for which the program has stopped asking, because the pulse may go on for others.
void leaders::watch_pulse() {
  reactor_.after(kSaysSo, [this] {
    watches_pulse_ = false;
    for (auto& [name, r] : roles_) {
      if (r.leader != me_ || !r.pulses || !current_) continue;
      if (reactor::clock::now() < r.asked + kLeadsFor) {
        watches_pulse_ = true;
      } else {
        r.led = {};
        r.pulses = false;
        tell(name, {}, false, [](const maybe_failure&) {});
      }
    }
    watches_pulse_ ? watch_pulse() : pulse_.stop();
  });
}

void leaders::sent(const std::string& name, time when, const maybe_failure& why) {
  const auto give_up = [this, name, when](const maybe_failure& failed) {
    role& r = roles_[name];
    if (!r.sending || r.sent != when) return;
    r.sending = false;
    answer(r, failed);
    if (!failed) reader_->miss_message();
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

void leaders::tell(const std::string& name, const std::string& leader, bool pulses, control::done then) {
  message m;
  m.data = body(std::string_view("{}\n"));
  m.headers = {{kRoleHeader, name}, {kLeaderHeader, leader}, {kReadHeader, std::to_string(read_up_to_)}};
  if (pulses) m.headers.push_back({kPulseHeader, "1"});
  control_.tell(kLeadersStream, std::move(m), std::move(then));
}

void leaders::stop(const std::string& role_name, control::done then) {
  const auto found = roles_.find(role_name);
  if (found == roles_.end() || !leads(found->second)) {
    then({});
    return;
  }
  found->second.led = {};
  tell(role_name, {}, false, std::move(then));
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
