#include "worker/intake/consumed_queues.hpp"

#include <algorithm>
#include <stdexcept>
#include <unordered_set>
#include <utility>

#include "message/queue_names.hpp"
#include "message/shards.hpp"
#include "worker/intake/pauses.hpp"

namespace leveret::core {
namespace {

/// The queue's name as users know it.
std::string known_name(const std::string& queue) {
  return is_ordered(queue) ? std::string(unordered_queue(queue)) : base_queue(queue);
}

bool has_queue(const std::vector<std::unique_ptr<consumed_queue>>& queues, const std::string& name) {
  return std::any_of(queues.begin(), queues.end(), [&name](const auto& each) { return each->name == name; });
}

bool has_once_tasks(const tracker_context& c, const consumed_queue& queue) {
  const std::vector<std::string>& once = c.settings.start_once;
  return std::find(once.begin(), once.end(), known_name(queue.head().name)) != once.end();
}

/// How many messages a broker that pushes them may send in advance at first. If a store has lost its markers, all of
/// them count as begun when the worker is killed. `sharing::adapt` allows more if the jobs are quick.
std::uint32_t first_most(const tracker_context& c, const consumed_queue& queue) {
  // Jobs with permits come from the store, where the first workers would take all of them.
  const bool few = is_permit_queue(queue.name) || has_once_tasks(c, queue);
  const std::uint32_t most = few ? std::min(c.handlers.threads(), c.settings.most.messages) : c.settings.most.messages;
  return std::max(most / queue.window_shares(), 1u);
}

window size_of_window(const tracker_context& c, const consumed_queue& queue) {
  if (queue.suspects || queue.ordered) return {queue.throttled ? 0u : 1u, c.settings.most.bytes, 1};
  if (queue.large) {
    // None is taken in advance. For its bytes, one job needs a quarter of the memory that many small ones do.
    const std::uint32_t most = std::min(c.handlers.threads(), queue.most);
    return {queue.throttled ? 0 : most, 4 * c.settings.most.bytes, most};
  }
  // A worker takes the same number of messages in advance, however many shards a queue has. The queues for its
  // priorities share the bytes too.
  const std::uint32_t shards = queue.window_shares();
  const std::uint32_t family = queue.head().family;
  const std::uint32_t size = queue.size.size();
  std::uint32_t messages = std::max(size / shards, std::min(size, c.handlers.threads()));
  // If the broker pushes messages, the window is large anyway. Otherwise all of these jobs may be running, and a free
  // thread would find only jobs of other priorities.
  if (!c.can.pushes_messages && queue.rivals) {
    const std::uint32_t running = std::clamp(size, c.handlers.handler_threads(), c.handlers.threads());
    messages = std::min(messages + running, c.settings.most.messages);
  }
  return {queue.throttled ? 0 : std::max(messages, queue.collects),
          std::max<std::uint64_t>(c.settings.most.bytes / family, 1), std::max(queue.most, queue.collects)};
}

/// For tasks that expect to run for longer than the broker allows.
void warn_of_long_tasks(const tracker_context& c, const consumed_queue& queue, const std::string& remedy) {
  if (remedy.empty() || c.settings.tasks == nullptr || !queue.may_have_shards()) return;
  for (const auto& task : c.settings.tasks->tasks()) {
    const std::string_view its_queue = task->queue.empty() ? kNativeQueue : std::string_view(task->queue);
    if (its_queue != queue.name || task->hard_limit <= transport_limits{}.consumer_timeout) continue;
    c.log.log(LEVERET_WARNING, "job_too_long", {},
              "a job of task \"" + task->name +
                  "\" may run for over 30 minutes, after which RabbitMQ starts it again "
                  "by default: " +
                  remedy);
  }
}

}  // namespace

void consumed_queues::start(std::function<void(maybe_failure)> ready) {
  for (const std::string& name : c_.settings.queues) add_queue(name);
  starting_ = true;
  add_priorities();
  subscribe_next(0, [this, ready = std::move(ready)](maybe_failure why) {
    starting_ = false;
    if (why) return ready(std::move(why));
    follow_pauses();
    c_.broker.await_declared(ready);
  });
}

consumed_queue& consumed_queues::add_queue(std::string name, consumed_queue* shard_of, bool suspects) {
  auto queue = std::make_unique<consumed_queue>();
  queue->name = std::move(name);
  queue->ordered = is_ordered(queue->name);
  queue->shard_of = shard_of;
  queue->suspects = suspects;
  queue->large = is_large_queue(queue->name);
  // Messages that a broker pushes wait here, where they are visible, and nowhere else.
  queue->size = start_window(c_.settings.most.messages,
                             c_.can.pushes_messages ? c_.settings.most.messages : c_.handlers.threads(), c_.patience);
  queue->most = c_.settings.most.messages;
  const bool first =
      std::find(c_.settings.first.begin(), c_.settings.first.end(), queue->name) != c_.settings.first.end();
  queue->priority = first ? job_priority::high : priority_of(queue->name);
  if (queue->priority != job_priority::normal) {
    c_.handlers.prioritize(std::string(without_large(queue->name)), queue->priority);
  }
  if (queue->priority != job_priority::normal || is_permit_queue(queue->name) || queue->large) {
    const std::string_view name_of_base = without_priority(without_permit(queue->name));
    const auto base =
        std::find_if(queues_.begin(), queues_.end(), [&](const auto& each) { return each->name == name_of_base; });
    if (base != queues_.end()) queue->shard_of = base->get();
  }
  if (queue->shard_of != nullptr && !queue->large) ++queue->shard_of->family;
  for (const auto& each : queues_) {
    if (queue->goes_before(*each) || each->goes_before(*queue)) queue->rivals = each->rivals = true;
  }
  return *queues_.emplace_back(std::move(queue));
}

void consumed_queues::find_priorities(std::set<std::string> queues) {
  priorities_ = std::move(queues);
  if (!queues_.empty() && !c_.stopping) add_priorities();
}

void consumed_queues::set_former(const std::set<std::string>& queues) {
  const std::size_t before = queues_.size();
  for (const std::string& name : queues) {
    if (!has_queue(queues_, name)) former_.emplace(add_queue(name).name, true);
  }
  for (auto& [name, wanted] : former_) wanted = queues.count(name) != 0;
  const bool was_starting = std::exchange(starting_, true);
  add_priorities();
  if (was_starting) return;  // `subscribe_next` will handle them
  subscribe_next(before, [this](const maybe_failure&) {
    starting_ = false;
    if (!c_.stopping) follow_pauses();  // which tries again what has failed, and logs why
  });
}

// Any program may write this fact, so only queues that belong to one of this worker's queues are consumed.
void consumed_queues::add_priorities() {
  std::unordered_set<std::string_view> here;
  for (const auto& each : queues_) here.insert(each->name);
  const std::size_t before = queues_.size();
  for (const std::string& name : priorities_) {
    const bool suspects = is_suspects_queue(name);
    const bool belongs =
        here.count(base_queue(name)) != 0 || (is_permit_queue(name) && here.count(without_permit(name)) != 0);
    if (here.count(name) == 0 && belongs && (!suspects || is_strict_queue(name))) add_queue(name, nullptr, suspects);
  }
  if (starting_) return;  // `subscribe_next` will handle them
  const std::size_t after = queues_.size();
  for (std::size_t i = 0; i < after && after > before; ++i) i < before ? resize(*queues_[i]) : consume(*queues_[i]);
}

// A remote broker keeps the facts apart from the queues, so it may have lost them.
void consumed_queues::look_for_priorities(const consumed_queue& queue, const std::function<void()>& then) {
  std::vector<std::string> names;
  if (!c_.can.is_database && queue.priority == job_priority::normal && queue.may_have_shards()) {
    try {
      for (const char* const priority : {"low", "high"}) names.push_back(priority_queue(queue.name, priority));
    } catch (const std::invalid_argument&) {  // NOLINT(bugprone-empty-catch): no sender can use so long a name either
    }
    if (c_.broker.gates() != nullptr)
      names.insert(names.end(),
                   {permit_queue(queue.name), permit_queue(high_queue(queue.name)), strict_queue(queue.name)});
    for (std::size_t i = 0, small = names.size(); i < small; ++i) names.push_back(large_queue(names[i]));
    names.push_back(large_queue(queue.name));
  }
  if (names.empty()) then();
  const auto open = std::make_shared<std::size_t>(names.size());
  for (const std::string& name : names) {
    c_.broker.glance(name, [this, name, open, then](const std::vector<queue_stats>&, const maybe_failure& why) {
      if (!why && !has_queue(queues_, name)) add_queue(name);
      if (--*open == 0) then();
    });
  }
}

void consumed_queues::subscribe_next(std::size_t index, std::function<void(maybe_failure)> ready) {
  if (index == queues_.size()) {
    for (const auto& queue : queues_) {
      if (queue->subscription == 0 && !is_paused(*queue) && !c_.stopping) subscribe(*queue);
    }
    ready(std::nullopt);
    return;
  }
  const std::string name = queues_[index]->name;
  c_.broker.declare(
      name, [this, index, ready = std::move(ready)](const transport::declared& is, maybe_failure why) mutable {
        if (why) {
          ready(std::move(why));
          return;
        }
        consumed_queue& queue = *queues_[index];
        if (queue.ordered && !is.ours) {
          ready(failure{errc::refused, "cannot consume \"" + queue.name +
                                           "\" in order: there is a queue of that name with other properties than "
                                           "Leveret declares; delete it, or send to another queue"});
          return;
        }
        warn_of_long_tasks(c_, queue, is.for_long_jobs);
        const bool for_others = !c_.can.is_database && !c_.settings.settling.default_task.empty();
        if (for_others && is.ours && queue.may_have_shards()) {
          c_.log.log(LEVERET_INFO, "queue_of_leveret", {},
                     "Leveret has created \"" + queue.name +
                         "\"; other programs must declare it with passive=True, or RabbitMQ refuses them with 406");
        }
        const auto begin = [this, index, ready = std::move(ready)]() mutable {
          // The worker has stopped in the meantime. A new subscription would never end, and would return messages
          // forever.
          if (c_.stopping) {
            ready(std::nullopt);
            return;
          }
          subscribe_declared(*queues_[index]);
          subscribe_next(index + 1, std::move(ready));
        };
        const auto go_on = [this, &queue, begin] { look_for_priorities(queue, begin); };
        queue.may_have_shards() ? find_shards(queue, 1, go_on) : std::function<void()>(go_on)();
      });
}

void consumed_queues::find_shards(consumed_queue& queue, std::uint32_t shard, std::function<void()> then) {
  if (shard == kMaxShards || c_.stopping) {
    then();
    return;
  }
  c_.broker.glance(
      shard_queue(queue.name, shard),
      [this, &queue, shard, then = std::move(then)](const std::vector<queue_stats>&, const maybe_failure& why) mutable {
        if (!why) {
          std::string name = shard_queue(queue.name, shard);
          if (!has_queue(queues_, name)) add_queue(std::move(name), &queue);
          queue.shards = shard + 1;
          find_shards(queue, shard + 1, std::move(then));
          return;
        }
        if (why->code != errc::not_found) {
          c_.log.log(LEVERET_WARNING, "shards_unknown", {}, why->text);
          queue.heard = true;
        }
        then();
      });
}

void consumed_queues::hear_of_shards(consumed_queue& queue, const message& m) {
  if (!queue.may_have_shards() || shards_said(m) <= queue.shards) return;
  queue.heard = true;
  if (!queue.looking) look_for_shards(queue);
}

// Any program may announce more shards, so only existing ones are consumed, and none is declared. However many messages
// announce them, this happens only from time to time.
void consumed_queues::look_for_shards(consumed_queue& queue) {
  queue.looking = true;
  queue.heard = false;
  ++looking_;
  find_shards(queue, queue.shards, [this, &queue, before = queue.shards] {
    --looking_;
    c_.events.after(c_.settings.look_again, [this, &queue] {
      queue.looking = false;
      if (queue.heard && !c_.stopping) look_for_shards(queue);
    });
    if (queue.shards == before || c_.stopping) return;
    c_.log.log(
        LEVERET_INFO, "shards", {},
        "\"" + queue.name + "\" has " + std::to_string(queue.shards) + " shards; this worker consumes all of them");
    if (starting_) return;  // `subscribe_next` will handle them
    for (const auto& each : queues_) {
      resize(*each);
      if (each->shard_of == &queue && each->subscription == 0) consume(*each);
    }
  });
}

window consumed_queues::window_of(const consumed_queue& queue) const {
  window w = size_of_window(c_, queue);
  w.starts_once = queue.pulled;
  return w;
}

void consumed_queues::resize(const consumed_queue& queue) {
  if (queue.subscription != 0) c_.broker.resize(queue.subscription, window_of(queue));
}

void consumed_queues::start_pulling(consumed_queue& queue) {
  const bool marks_begins = !c_.can.pushes_messages || c_.can.has_checkpoints;
  if (marks_begins || queue.suspects || queue.only_pushes || std::exchange(queue.pulled, true)) return;
  resize(queue);
}

void consumed_queues::stop_pulling(consumed_queue& queue, const std::string& why) {
  if (std::exchange(queue.only_pushes, true)) return;
  c_.log.log(LEVERET_WARNING, "jobs_held_in_advance", {},
             "cannot take the jobs of \"" + queue.name + "\" one by one: " + why +
                 "; if this worker is killed, those with max_crashes=1 that wait in it are dead, so add a store");
  queue.pulled = false;
  resize(queue);
}

void consumed_queues::subscribe(consumed_queue& queue) {
  queue.most = first_most(c_, queue);
  if (has_once_tasks(c_, queue)) start_pulling(queue);
  subscriber events;
  events.on_delivery = [this, &queue](delivery d) { tell_.on_delivery(queue, std::move(d)); };
  events.on_lost = [this, &queue](const std::vector<delivery_token>& tokens) { tell_.on_lost(queue, tokens); };
  events.on_ended = [this, &queue](const failure& why) { on_subscription_ended(queue, why); };
  events.on_ready = [this, &queue](std::uint64_t messages) { tell_.on_ready(queue, messages); };
  queue.subscription = c_.broker.subscribe(queue.name, window_of(queue), std::move(events));
  ++subscribed_;
}

consumed_queue* consumed_queues::subscribe_declared(consumed_queue& queue) {
  consumed_queue* suspects = nullptr;
  if (queue.shard_of != nullptr) queue.isolate = queue.shard_of->isolate;  // with the suspects of that queue
  if (!queue.isolate && queue.may_have_shards()) {
    queue.isolate = true;
    suspects = &add_queue(suspects_queue(base_queue(queue.name)), nullptr, true);
  }
  // At the start, a queue comes after its jobs of high priority. Otherwise quick jobs would all overtake them.
  const consumed_queue* const family = &queue.head();
  const auto is_high = [family](const auto& each) {
    return each->shard_of == family && each->priority == job_priority::high;
  };
  const bool waits = starting_ && queue.priority != job_priority::high && queue.rivals &&
                     std::any_of(queues_.begin(), queues_.end(), is_high);
  if (queue.subscription == 0 && !is_paused(queue) && !waits) subscribe(queue);
  return suspects;
}

void consumed_queues::consume(consumed_queue& queue) {
  if (c_.stopping) return;
  c_.broker.declare(queue.name, [this, &queue](const transport::declared&, maybe_failure failed) {
    if (c_.stopping) return;
    if (failed) {
      ++subscribed_;  // on_subscription_ended subtracts it again
      on_subscription_ended(queue, *failed);
      return;
    }
    if (consumed_queue* const suspects = subscribe_declared(queue)) consume(*suspects);
  });
}

void consumed_queues::on_subscription_ended(consumed_queue& queue, const failure& why) {
  if (subscribed_ > 0) --subscribed_;
  queue.subscription = 0;
  if (c_.stopping || why.code == errc::closed) {
    tell_.on_unsubscribed();
    return;
  }
  c_.log.log(LEVERET_ERROR, "subscription_ended", {}, why.text);
  c_.events.after(std::chrono::seconds(1), [this, &queue] {
    if (!c_.stopping && queue.subscription == 0 && !is_paused(queue)) consume(queue);
  });
}

bool consumed_queues::is_paused(const consumed_queue& queue) const {
  if ((only_ != nullptr && &queue != only_) || is_yielded(queue)) return true;
  if (!former_.empty()) {
    const auto found = former_.find(queue.base_name());
    if (found != former_.end() && !found->second) return true;
  }
  if (paused_.empty()) return false;
  if (paused_.count(kEveryQueue) != 0) return true;
  return paused_.count(known_name(queue.head().name)) != 0;
}

bool consumed_queues::set_paused(std::set<std::string> queues) {
  const std::set<std::string> before = std::exchange(paused_, std::move(queues));
  if (c_.stopping) return false;
  bool has_new_pause = false;
  std::set<std::string> ours;
  for (const std::string& queue : c_.settings.queues) ours.insert(known_name(queue));
  for (const std::string& queue : ours) {
    const bool paused = paused_.count(queue) != 0;
    if (paused == (before.count(queue) != 0)) continue;
    if (paused) {
      has_new_pause = true;
      c_.log.log(LEVERET_INFO, "queue_paused", {},
                 "\"" + queue + "\" is paused" + (c_.settings.burst ? ": this burst leaves its jobs there" : ""));
    } else {
      c_.log.log(LEVERET_INFO, "queue_resumed", {}, "\"" + queue + "\" goes on");
    }
  }
  if (!starting_ && !queues_.empty()) follow_pauses();  // otherwise `start` does it at its end
  return has_new_pause;
}

bool consumed_queues::is_yielded(const consumed_queue& queue) const {
  if (yielded_.empty()) return false;
  const std::string name = known_name(queue.head().name);
  return yielded_.count(queue.ordered ? all_ordered(name) : name) != 0;
}

void consumed_queues::set_yielded(const std::set<std::string>& queues) {
  const std::set<std::string> before = std::exchange(yielded_, queues);
  for (const std::string& queue : c_.settings.queues) {
    if (yielded_.count(queue) > before.count(queue)) {
      c_.log.log(LEVERET_WARNING, "queue_yielded", {},
                 "this worker cannot reach the store, so it leaves \"" + queue + "\" to workers that can");
    } else if (yielded_.count(queue) < before.count(queue) && paused_.count(queue) == 0) {
      c_.log.log(LEVERET_INFO, "queue_resumed", {}, "\"" + queue + "\" goes on");
    }
  }
  if (!starting_ && !c_.stopping) follow_pauses();
}

void consumed_queues::consume_only(const consumed_queue* queue) {
  only_ = queue;
  if (!starting_ && !c_.stopping) follow_pauses();
}

void consumed_queues::follow_pauses() {
  std::size_t i = 0;
  while (i < queues_.size()) {  // more may be added meanwhile
    consumed_queue& queue = *queues_[i++];
    if (!is_paused(queue)) {
      if (queue.subscription == 0) consume(queue);
    } else if (queue.subscription != 0) {
      unsubscribe(queue);
      tell_.on_paused(queue);
    }
  }
  tell_.on_pauses_followed();
}

void consumed_queues::unsubscribe(consumed_queue& queue) {
  c_.broker.unsubscribe(queue.subscription, [this, &queue, left = queue.subscription](const maybe_failure&) {
    if (queue.subscription != left) return;  // it has ended in the meantime
    queue.subscription = 0;
    if (subscribed_ > 0) --subscribed_;
    if (!c_.stopping && !is_paused(queue)) consume(queue);
    tell_.on_unsubscribed();
  });
}

void consumed_queues::pass_turn(consumed_queue& queue) {
  const bool has_turn = queue.ordered && c_.can.pushes_messages && queue.subscription != 0;
  if (has_turn && !c_.stopping && !is_paused(queue)) unsubscribe(queue);  // which subscribes again
}

void consumed_queues::stop() {
  for (const auto& queue : queues_) {
    if (queue->subscription != 0) unsubscribe(*queue);
  }
  // If a queue does not answer, because it has no leader, it must not use up the grace period. Its messages return
  // without an answer too.
  c_.events.after(c_.settings.unsubscribe_patience, [this] {
    subscribed_ = 0;
    tell_.on_unsubscribed();
  });
}

bool consumed_queues::consuming() const {
  const auto is_consumed = [this](const auto& queue) { return queue->subscription != 0 || is_paused(*queue); };
  return !c_.stopping && !queues_.empty() && std::all_of(queues_.begin(), queues_.end(), is_consumed);
}

// Workers find the queue by a fact, as they find those of priorities. So do workers that no longer declare the limit.
void consumed_queues::announce(const std::string& name, const transport::done& then) {
  std::vector<transport::done>& callers = announcing_[name];
  callers.push_back(then);
  if (callers.size() > 1) return;
  const auto done = [this, name](const maybe_failure& why) {
    const std::vector<transport::done> waiting = std::move(announcing_.extract(name).mapped());
    if (!why) priorities_.insert(name);
    if (!why && needs_fact(name) && !c_.stopping) add_priorities();
    for (const transport::done& each : waiting) each(why);
  };
  c_.broker.declare(name, [this, name, done](const transport::declared&, const maybe_failure& why) {
    if (why) return done(why);
    c_.broker.facts().set_facts({fact{std::string(kPriorityFact) + name, "{}"}}, done);
  });
}

void consumed_queues::consume_too(const std::string& name) {
  if (c_.stopping || has_queue(queues_, name)) return;
  consumed_queue& queue = add_queue(name);
  if (!starting_) consume(queue);
}

}  // namespace leveret::core
