#include "worker/intake/pauses.hpp"

#include <algorithm>
#include <charconv>
#include <utility>

#include "handlers/limit_key.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

namespace {

/// The number behind "until". Nullopt: forever.
std::optional<unix_ms> until_of(std::string_view json) {
  constexpr std::string_view kKey = R"("until")";
  const std::size_t key = json.find(kKey);
  if (key == std::string_view::npos) return std::nullopt;
  json.remove_prefix(key + kKey.size());
  json.remove_prefix(std::min(json.find_first_not_of(" \t\r\n:"), json.size()));
  unix_ms until = 0;
  const auto read = std::from_chars(json.data(), json.data() + json.size(), until);
  return read.ec == std::errc() ? std::optional(until) : std::nullopt;
}

}  // namespace

std::string hold_fact(const std::string& gate, unix_ms until) {
  return std::string(kHoldFact) + std::to_string(until) + '/' + std::to_string(lasting_hash(gate));
}

void pauses::look(std::function<void(maybe_failure)> then) {
  auto on_facts = [this, then = std::move(then)](const changed_facts& found, maybe_failure why) {
    if (stopped_) return;
    if (!why) take(found);
    if (held_ && !why && transport_.how_it_is().state != health_state::connecting) held_ = false;
    apply();
    then(std::move(why));
  };
  transport_.facts().read_facts(revision_, std::move(on_facts));
}

void pauses::follow(std::chrono::milliseconds pause) {
  if (stopped_) return;
  loop_.after(pause, [this, pause] { look([this, pause](const maybe_failure&) { follow(pause); }); });
}

void pauses::hold() {
  held_ = true;
  apply();
}

bool pauses::has_fact(std::string_view prefix) const {
  const auto first = names_.lower_bound(prefix);
  return first != names_.end() && std::string_view(*first).substr(0, prefix.size()) == prefix;
}

unix_ms pauses::last_erase() const noexcept {
  std::int64_t nanoseconds = 0;
  std::from_chars(erasure_.data(), erasure_.data() + erasure_.size(), nanoseconds);
  return nanoseconds / 1'000'000;
}

void pauses::take(const changed_facts& found) {
  revision_ = found.revision;
  if (found.all) {
    names_.clear();
    all_.clear();
  }
  std::map<std::string, std::string>& declared = declared_ && !found.all ? *declared_ : declared_.emplace();
  bool priorities = found.all;
  for (const fact& f : found.facts) {
    priorities = priorities || f.name.compare(0, kPriorityFact.size(), kPriorityFact) == 0;
    f.value ? (void)names_.insert(f.name) : (void)names_.erase(f.name);
    if (f.value && f.name == "erased" && std::exchange(erasure_, *f.value) != *f.value) erased_at_ = loop_.wall();
    if (f.value && tell_request_ && f.name.compare(0, kStackRequestFact.size(), kStackRequestFact) == 0) {
      tell_request_(f.name.substr(kStackRequestFact.size()), *f.value);
    }
    if (f.value && tell_hold_ && f.name.compare(0, kHoldFact.size(), kHoldFact) == 0) {
      unix_ms until = 0;
      std::from_chars(f.name.data() + kHoldFact.size(), f.name.data() + f.name.size(), until);
      tell_hold_(*f.value, until);
    }
    if (f.name.compare(0, kDeclaredFact.size(), kDeclaredFact) == 0) {
      const std::string name = f.name.substr(kDeclaredFact.size());
      f.value ? (void)declared.insert_or_assign(name, *f.value) : (void)declared.erase(name);
    }
    if (f.name.compare(0, kPauseFact.size(), kPauseFact) != 0) continue;
    std::string queue = f.name.substr(kPauseFact.size());
    if (f.value) {
      all_[std::move(queue)] = until_of(*f.value);
    } else {
      all_.erase(queue);
    }
  }
  if (!priorities || !tell_priorities_) return;
  std::set<std::string> queues;
  for (auto name = names_.lower_bound(kPriorityFact); name != names_.end(); ++name) {
    if (name->compare(0, kPriorityFact.size(), kPriorityFact) != 0) break;
    queues.insert(name->substr(kPriorityFact.size()));
  }
  tell_priorities_(std::move(queues));
}

void pauses::apply() {
  const unix_ms now = loop_.wall();
  std::set<std::string> paused;
  if (held_) paused.insert(kEveryQueue);
  std::optional<unix_ms> next;
  for (const auto& [queue, until] : all_) {
    if (until && *until <= now) continue;
    paused.insert(queue);
    if (until) next = std::min(next.value_or(*until), *until);
  }
  // It ends before the next check, or there is no further check, because in tests the clock moves from timer to timer.
  if (next) {
    loop_.after(std::chrono::milliseconds(*next - now), [this, timer = ++timers_] {
      if (!stopped_ && timer == timers_) apply();
    });
  }
  if (paused == paused_) return;
  paused_ = std::move(paused);
  on_change_(paused_);
}

}  // namespace leveret::core
