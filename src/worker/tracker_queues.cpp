// The queues that a tracker consumes: the given ones, their suspects, and the shards and priorities that it finds.

#include <algorithm>
#include <stdexcept>
#include <utility>

#include "message/ordered.hpp"
#include "message/queue_names.hpp"
#include "message/shards.hpp"
#include "worker/tracker.hpp"

namespace leveret::core {

void tracker::start(std::function<void(maybe_failure)> ready) {
  if (const registered_task* const task = limits_.any(); task != nullptr && !broker_.gates) {
    ready(keeps_no_gates(transport_, "apply the limit of \"" + task->name + "\""));
    return;
  }
  for (const std::string& name : settings_.queues) add_queue(name);
  starting_ = true;
  add_priorities();
  subscribe_next(0, [this, ready = std::move(ready)](maybe_failure why) {
    starting_ = false;
    if (!why) follow_pauses();
    ready(std::move(why));
  });
}

tracker::consumed_queue& tracker::add_queue(std::string name, consumed_queue* shard_of, bool suspects) {
  auto queue = std::make_unique<consumed_queue>();
  queue->name = std::move(name);
  queue->ordered = is_ordered(queue->name);
  queue->shard_of = shard_of;
  queue->suspects = suspects;
  // Messages that a broker pushes wait here, where they are visible, and nowhere else.
  queue->size = start_window(settings_.most.messages,
                             broker_.pushes_messages ? settings_.most.messages : pool_.threads(), patience_);
  queue->most = settings_.most.messages;
  const bool first = std::find(settings_.first.begin(), settings_.first.end(), queue->name) != settings_.first.end();
  queue->priority = first ? job_priority::high : priority_of(queue->name);
  if (queue->priority != job_priority::normal) pool_.prioritize(queue->name, queue->priority);
  if (queue->priority != job_priority::normal || is_permit_queue(queue->name)) {
    const std::string_view name_of_base = without_priority(without_permit(queue->name));
    const auto base =
        std::find_if(queues_.begin(), queues_.end(), [&](const auto& each) { return each->name == name_of_base; });
    if (base != queues_.end()) queue->shard_of = base->get();
  }
  if (queue->shard_of != nullptr) ++queue->shard_of->family;
  for (const auto& each : queues_) {
    if (goes_before(*queue, *each) || goes_before(*each, *queue)) queue->rivals = each->rivals = true;
  }
  return *queues_.emplace_back(std::move(queue));
}

void tracker::find_priorities(std::set<std::string> queues) {
  priorities_ = std::move(queues);
  if (!queues_.empty() && !stopping_) add_priorities();
}

// Any program may write this fact, so only queues that belong to one of this worker's queues are consumed.
void tracker::add_priorities() {
  std::unordered_set<std::string_view> here;
  for (const auto& each : queues_) here.insert(each->name);
  const std::size_t before = queues_.size();
  for (const std::string& name : priorities_) {
    if (here.count(name) == 0 && here.count(without_priority(without_permit(name))) != 0) add_queue(name);
  }
  if (starting_) return;  // `subscribe_next` will handle them
  const std::size_t after = queues_.size();
  for (std::size_t i = 0; i < after && after > before; ++i) i < before ? resize(*queues_[i]) : consume(*queues_[i]);
}

// A remote broker keeps the facts apart from the queues, so it may have lost them.
void tracker::look_for_priorities(const consumed_queue& queue, const std::function<void()>& then) {
  std::vector<std::string> names;
  if (!broker_.list_queues && queue.priority == job_priority::normal && may_have_shards(queue)) {
    try {
      for (const char* const priority : {"low", "high"}) names.push_back(priority_queue(queue.name, priority));
    } catch (const std::invalid_argument&) {  // NOLINT(bugprone-empty-catch): no sender can use so long a name either
    }
    if (broker_.gates) names.push_back(permit_queue(queue.name));
  }
  if (names.empty()) then();
  const auto open = std::make_shared<std::size_t>(names.size());
  for (const std::string& name : names) {
    transport_.glance(name, [this, name, open, then](const std::vector<queue_stats>&, const maybe_failure& why) {
      const auto is_it = [&name](const auto& each) { return each->name == name; };
      if (!why && std::none_of(queues_.begin(), queues_.end(), is_it)) add_queue(name);
      if (--*open == 0) then();
    });
  }
}

void tracker::subscribe_next(std::size_t index, std::function<void(maybe_failure)> ready) {
  if (index == queues_.size()) {
    for (const auto& queue : queues_) {
      if (queue->subscription != 0 || is_paused(*queue) || stopping_) continue;
      queue->most = first_most(*queue);
      subscribe(*queue);
    }
    ready(std::nullopt);
    return;
  }
  const std::string name = queues_[index]->name;
  transport_.declare(name, [this, index, ready = std::move(ready)](transport::declared is, maybe_failure why) mutable {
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
    const auto begin = [this, index, is, ready = std::move(ready)]() mutable {
      // The worker has stopped in the meantime. A new subscription would never end, and would return messages forever.
      if (stopping_) {
        ready(std::nullopt);
        return;
      }
      subscribe_declared(*queues_[index], is);
      subscribe_next(index + 1, std::move(ready));
    };
    const auto go_on = [this, &queue, begin] { look_for_priorities(queue, begin); };
    may_have_shards(queue) ? find_shards(queue, 1, go_on) : std::function<void()>(go_on)();
  });
}

std::uint32_t tracker::shards_of(const consumed_queue& queue) noexcept {
  if (queue.priority != job_priority::normal) return 1;
  return queue.shard_of == nullptr ? queue.shards : queue.shard_of->shards;
}

bool tracker::may_have_shards(const consumed_queue& queue) noexcept {
  return !queue.suspects && !queue.ordered && queue.shard_of == nullptr;
}

void tracker::find_shards(consumed_queue& queue, std::uint32_t shard, std::function<void()> then) {
  if (shard == kMaxShards || stopping_) {
    then();
    return;
  }
  transport_.glance(
      shard_queue(queue.name, shard),
      [this, &queue, shard, then = std::move(then)](const std::vector<queue_stats>&, const maybe_failure& why) mutable {
        if (!why) {
          add_shards(queue, shard + 1);
          find_shards(queue, shard + 1, std::move(then));
          return;
        }
        if (why->code != errc::not_found) {
          log_.log(LEVERET_WARNING, "shards_unknown", {}, why->text);
          queue.heard = true;
        }
        then();
      });
}

void tracker::add_shards(consumed_queue& queue, std::uint32_t shards) {
  for (; queue.shards < shards; ++queue.shards) {
    std::string name = shard_queue(queue.name, queue.shards);
    const bool told = std::any_of(queues_.begin(), queues_.end(), [&](const auto& each) { return each->name == name; });
    if (!told) add_queue(std::move(name), &queue);
  }
}

void tracker::hear_of_shards(consumed_queue& queue, const message& m) {
  if (!may_have_shards(queue) || shards_said(m) <= queue.shards) return;
  queue.heard = true;
  if (!queue.looking) look_for_shards(queue);
}

// Any program may announce more shards, so only existing ones are consumed, and none is declared. However many messages
// announce them, this happens only from time to time.
void tracker::look_for_shards(consumed_queue& queue) {
  queue.looking = true;
  queue.heard = false;
  ++looking_;
  find_shards(queue, queue.shards, [this, &queue, before = queue.shards] {
    --looking_;
    loop_.after(settings_.look_again, [this, &queue] {
      queue.looking = false;
      if (queue.heard && !stopping_) look_for_shards(queue);
    });
    if (queue.shards == before || stopping_) return;
    log_.log(
        LEVERET_INFO, "shards", {},
        "\"" + queue.name + "\" has " + std::to_string(queue.shards) + " shards; this worker consumes all of them");
    if (starting_) return;  // `subscribe_next` will handle them
    for (const auto& each : queues_) {
      resize(*each);
      if (each->shard_of == &queue && each->subscription == 0) consume(*each);
    }
  });
}

struct tracker::ready_search {
  std::vector<consumed_queue*> queues;
  std::function<void(const std::vector<consumed_queue*>&)> then;
  std::vector<consumed_queue*> ready = {};
  std::size_t asked = 0;
  std::size_t answered = 0;
};

void tracker::find_ready(std::vector<consumed_queue*> queues,
                         std::function<void(const std::vector<consumed_queue*>&)> then) {
  // On RabbitMQ each open question takes a channel, and so does each subscription.
  constexpr std::size_t kOpenQuestions = 16;
  const auto search = std::make_shared<ready_search>(ready_search{std::move(queues), std::move(then)});
  if (search->queues.empty()) {
    loop_.post([search] { search->then({}); });
  } else if (broker_.list_queues && search->queues.size() > kOpenQuestions) {
    transport_.glance("", [search](const std::vector<queue_stats>& all, const maybe_failure&) {
      std::unordered_set<std::string_view> empty;
      for (const queue_stats& each : all) {
        if (each.ready == 0) empty.insert(each.queue);
      }
      for (consumed_queue* const queue : search->queues) {
        if (empty.count(queue->name) == 0) search->ready.push_back(queue);
      }
      search->then(search->ready);
    });
  } else {
    while (search->asked < std::min(search->queues.size(), kOpenQuestions)) ask_next(search);
  }
}

void tracker::ask_next(const std::shared_ptr<ready_search>& search) {
  consumed_queue* const queue = search->queues[search->asked++];
  transport_.glance(queue->name,
                    [this, search, queue](const std::vector<queue_stats>& found, const maybe_failure& why) {
                      if (why || found.empty() || found.front().ready > 0) search->ready.push_back(queue);
                      if (++search->answered == search->queues.size()) {
                        search->then(search->ready);
                      } else if (search->asked < search->queues.size() && !stopping_) {
                        ask_next(search);
                      }
                    });
}

window tracker::window_of(const consumed_queue& queue) const {
  if (queue.suspects || queue.ordered) return {queue.throttled ? 0u : 1u, settings_.most.bytes, 1};
  // A worker takes the same number of messages in advance, however many shards a queue has. The queues for its
  // priorities share the bytes too.
  const std::uint32_t shards = shards_of(queue);
  const std::uint32_t family = queue.shard_of == nullptr ? queue.family : queue.shard_of->family;
  const std::uint32_t size = queue.size.size();
  std::uint32_t messages = std::max(size / shards, std::min(size, pool_.threads()));
  // If the broker pushes messages, the window is large anyway. Otherwise all of these jobs may be running, and a free
  // thread would find only jobs of other priorities.
  if (!broker_.pushes_messages && has_rivals(queue)) {
    messages = std::min(messages + pool_.threads(), settings_.most.messages);
  }
  return {queue.throttled ? 0 : messages, std::max<std::uint64_t>(settings_.most.bytes / family, 1), queue.most};
}

void tracker::resize(const consumed_queue& queue) {
  if (queue.subscription != 0) transport_.resize(queue.subscription, window_of(queue));
}

void tracker::subscribe(consumed_queue& queue) {
  subscriber events;
  events.on_delivery = [this, &queue](delivery d) { on_delivery(queue, std::move(d)); };
  events.on_lost = [this, &queue](const std::vector<delivery_token>& tokens) { on_lost(queue, tokens); };
  events.on_ended = [this, &queue](const failure& why) { on_subscription_ended(queue, why); };
  queue.subscription = transport_.subscribe(queue.name, window_of(queue), std::move(events));
  ++subscribed_;
}

// Without `replaces_in_place`, everything that was pushed in advance counts as begun if the worker is killed. `adapt`
// allows more if the jobs are quick.
std::uint32_t tracker::first_most(const consumed_queue& queue) const {
  const std::string name = queue.shard_of == nullptr ? base_queue(queue.name) : queue.shard_of->name;
  const bool once =
      std::find(settings_.start_once.begin(), settings_.start_once.end(), name) != settings_.start_once.end();
  const std::uint32_t most = once ? std::min(pool_.threads(), settings_.most.messages) : settings_.most.messages;
  return std::max(most / shards_of(queue), 1u);
}

tracker::consumed_queue* tracker::subscribe_declared(consumed_queue& queue, const transport::declared& is) {
  consumed_queue* suspects = nullptr;
  if (queue.shard_of != nullptr) queue.isolate = is.ours && queue.shard_of->isolate;  // with the suspects of that queue
  // A queue that was declared by others has no suspects queue. If the broker does not count deliveries, there is no
  // need for one.
  if (is.ours && !queue.isolate && may_have_shards(queue) && broker_.delivery_count) {
    queue.isolate = true;
    suspects = &add_queue(suspects_queue(base_queue(queue.name)), nullptr, true);
  }
  // At the start, a queue comes after its jobs of high priority. Otherwise quick jobs would all overtake them.
  const consumed_queue* const family = queue.shard_of == nullptr ? &queue : queue.shard_of;
  const auto is_high = [family](const auto& each) {
    return each->shard_of == family && each->priority == job_priority::high;
  };
  const bool waits = starting_ && queue.priority != job_priority::high && queue.rivals &&
                     std::any_of(queues_.begin(), queues_.end(), is_high);
  if (queue.subscription == 0 && !is_paused(queue) && !waits) {
    queue.most = first_most(queue);
    subscribe(queue);
  }
  return suspects;
}

void tracker::consume(consumed_queue& queue) {
  if (stopping_) return;
  transport_.declare(queue.name, [this, &queue](transport::declared is, maybe_failure failed) {
    if (stopping_) return;
    if (failed) {
      ++subscribed_;  // on_subscription_ended subtracts it again
      on_subscription_ended(queue, *failed);
      return;
    }
    if (consumed_queue* const suspects = subscribe_declared(queue, is)) consume(*suspects);
  });
}

void tracker::on_subscription_ended(consumed_queue& queue, const failure& why) {
  if (subscribed_ > 0) --subscribed_;
  queue.subscription = 0;
  if (stopping_ || why.code == errc::closed) {
    check_drained();
    return;
  }
  log_.log(LEVERET_ERROR, "subscription_ended", {}, why.text);
  loop_.after(std::chrono::seconds(1), [this, &queue] {
    if (!stopping_ && queue.subscription == 0 && !is_paused(queue)) consume(queue);
  });
}

}  // namespace leveret::core
