#include "worker/pauses.hpp"

#include <algorithm>
#include <charconv>
#include <utility>

#include "message/queue_names.hpp"
#include "worker/settling.hpp"
#include "worker/tracker.hpp"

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

/// The queue's name as users know it.
std::string known_name(const std::string& queue) {
  return is_ordered(queue) ? std::string(unordered_queue(queue)) : base_queue(queue);
}

}  // namespace

void pauses::look(std::function<void(maybe_failure)> then) {
  if (!transport_.get_capabilities().facts) {
    then({});
    return;
  }
  transport_.facts(revision_, [this, then = std::move(then)](const changed_facts& found, maybe_failure why) {
    if (stopped_) return;
    if (!why) take(found);
    if (held_ && !why && transport_.how_it_is().state != health_state::connecting) held_ = false;
    apply();
    then(std::move(why));
  });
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

void pauses::take(const changed_facts& found) {
  revision_ = found.revision;
  if (found.all) {
    names_.clear();
    all_.clear();
  }
  bool priorities = false;
  for (const fact& f : found.facts) {
    priorities = priorities || f.name.compare(0, kPriorityFact.size(), kPriorityFact) == 0;
    f.value ? (void)names_.insert(f.name) : (void)names_.erase(f.name);
    if (f.value && tell_request_ && f.name.compare(0, kStackRequestFact.size(), kStackRequestFact) == 0) {
      tell_request_(f.name.substr(kStackRequestFact.size()), *f.value);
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

// ---- how a tracker follows pauses ----

bool tracker::is_paused(const consumed_queue& queue) const {
  if (paused_.empty()) return false;
  if (paused_.count(kEveryQueue) != 0) return true;
  return paused_.count(known_name(queue.shard_of == nullptr ? queue.name : queue.shard_of->name)) != 0;
}

void tracker::set_paused(std::set<std::string> queues) {
  const std::set<std::string> before = std::exchange(paused_, std::move(queues));
  if (stopping_) return;
  std::set<std::string> ours;
  for (const std::string& queue : settings_.queues) ours.insert(known_name(queue));
  for (const std::string& queue : ours) {
    const bool paused = paused_.count(queue) != 0;
    if (paused == (before.count(queue) != 0)) continue;
    if (paused) {
      log_.log(LEVERET_INFO, "queue_paused", {},
               "\"" + queue + "\" is paused" + (settings_.burst ? ": this burst leaves its jobs there" : ""));
    } else {
      log_.log(LEVERET_INFO, "queue_resumed", {}, "\"" + queue + "\" goes on");
    }
  }
  if (!starting_ && !queues_.empty()) follow_pauses();  // otherwise `start` does it at its end
}

void tracker::follow_pauses() {
  std::size_t i = 0;
  while (i < queues_.size()) {  // more may be added meanwhile
    consumed_queue& queue = *queues_[i++];
    if (!is_paused(queue)) {
      if (queue.subscription == 0) consume(queue);
    } else if (queue.subscription != 0) {
      leave(queue);
    }
  }
  schedule_burst_check();
}

// Returns a message that was on its way. If a release counts as a return and the message already has one, it is
// published again instead, because the next return would look like a crash.
void tracker::give_back(consumed_queue& queue, const delivery& d) {
  if (!broker_.release_counts_as_return || queue.ordered || (d.returns <= 0 && !starts_once(d.msg))) {
    release(d.token);
    return;
  }
  pending back;
  back.queue = &queue;
  back.plan = plan_pass_on(d);
  settle(std::move(back));
}

void tracker::leave(consumed_queue& queue) {
  transport_.unsubscribe(queue.subscription, [this, &queue, left = queue.subscription](const maybe_failure&) {
    if (queue.subscription != left) return;  // it has ended in the meantime
    queue.subscription = 0;
    if (subscribed_ > 0) --subscribed_;
    if (!stopping_ && !is_paused(queue)) consume(queue);
    check_drained();
  });
  while (!queue.behind.empty()) {
    release(queue.behind.front().token);
    queue.behind.pop_front();
  }
  std::vector<delivery_token> tokens;
  for (const auto& [token, a] : active_) {
    if (a.queue == &queue && !a.lost && !a.shared && a.running->has_unstarted()) tokens.push_back(token);
  }
  // Starts with the last one, because RabbitMQ puts each released message in front.
  std::sort(tokens.rbegin(), tokens.rend());
  for (const delivery_token token : tokens) give_back_unstarted(token, false);
}

}  // namespace leveret::core
