// The transport object of `memory://`. Decisions are made in broker.cpp.
#include <algorithm>
#include <atomic>
#include <charconv>
#include <map>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "message/queue_names.hpp"
#include "transports/memory/broker.hpp"
#include "transports/memory/faults.hpp"
#include "transports/memory/named_brokers.hpp"

namespace leveret::core {
namespace memory {
namespace {

class memory_transport final : public transport {
 public:
  memory_transport(const std::string& url, loop& l, const limits& lim)
      : broker_(join_broker(url)), c_(std::make_shared<connection>(broker_, l, lim)) {}

  ~memory_transport() override { end(fate::closed); }

  [[nodiscard]] capabilities get_capabilities() const override {
    capabilities can;
    can.fetch = true;
    can.records = c_->lim.keep_records().count() > 0;
    can.list_queues = true;
    can.browse_live = true;
    can.job_reports = true;
    can.exactly_one_end = true;
    can.claims = true;
    can.facts = true;
    can.gates = true;
    can.replaces_in_place = true;
    return can;
  }

  [[nodiscard]] health how_it_is() const override {
    const std::lock_guard lock(broker_->mutex);
    if (c_->open) return {health_state::connected, broker_->url + ", in this process"};
    return {health_state::closed, "closed"};
  }

  [[nodiscard]] std::string where() const override { return broker_->url; }

  void declare(const std::string& name, reply<declared> then) override {
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why;
    if (!c_->open) {
      why = is_closed(*broker_, "declare \"" + name + "\"");
    } else if (name.empty() || is_dead_queue(name)) {
      why = failure{
          errc::invalid_argument,
          "cannot declare queue \"" + name + "\": " +
              (name.empty() ? "it has no name; give one" : "names that end in '.dead' are dead lists; take another")};
    } else {
      make_queue(*broker_, name);
    }
    answer(std::move(then), declared{}, std::move(why));
  }

  void stats(const std::string& name, reply<std::vector<queue_stats>> then) override {
    const std::lock_guard lock(broker_->mutex);
    std::vector<queue_stats> all;
    maybe_failure why;
    const unix_ms now = c_->l.wall();
    if (!c_->open) {
      why = is_closed(*broker_, "look at queues");
    } else if (name.empty()) {
      for (auto& each : broker_->queues) all.push_back(stats_of(*broker_, each.second, now));
    } else if (queue* q = find_queue(*broker_, name)) {
      all.push_back(stats_of(*broker_, *q, now));
    } else {
      why = no_such_queue(*broker_, "look at queue", name);
    }
    answer(std::move(then), std::move(all), std::move(why));
  }

  void browse_dead(const std::string& name, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override {
    const std::lock_guard lock(broker_->mutex);
    browse_page page;
    const bool newest = cursor.rfind('-', 0) == 0;  // newest first; the sign is in front of the number
    std::uint64_t after = newest ? UINT64_MAX : 0;
    const char* const place = cursor.c_str() + (newest ? 1 : 0);
    const char* const end = cursor.c_str() + cursor.size();
    const auto [parsed, wrong] = std::from_chars(place, end, after);
    if (!c_->open) {
      answer(std::move(then), std::move(page), is_closed(*broker_, "list dead jobs"));
      return;
    }
    if (place != end && (wrong != std::errc() || parsed != end)) {
      answer(std::move(then), std::move(page),
             failure{errc::invalid_argument, "cannot list dead jobs of \"" + name + "\" after \"" + cursor +
                                                 "\": that is not a cursor; pass one of an earlier page, or none"});
      return;
    }
    const auto found = broker_->dead.find(name);
    if (found == broker_->dead.end()) {
      maybe_failure why;
      if (find_queue(*broker_, name) == nullptr) why = no_such_queue(*broker_, "list dead jobs of", name);
      answer(std::move(then), std::move(page), std::move(why));
      return;
    }
    answer(std::move(then), dead_page(found->second, newest, after, limit), std::nullopt);
  }

  void find_dead(const std::string& name, std::vector<std::string> ids, std::size_t, reply<browse_page> then) override {
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why;
    if (!c_->open) {
      why = is_closed(*broker_, "find dead jobs");
    } else if (broker_->dead.count(name) == 0 && find_queue(*broker_, name) == nullptr) {
      why = no_such_queue(*broker_, "find dead jobs of", name);
    }
    answer(std::move(then), why ? browse_page{} : dead_with_ids(*broker_, name, ids), why);
  }

  void purge(const std::string& name, reply<std::uint64_t> then) override {
    const std::lock_guard lock(broker_->mutex);
    std::uint64_t removed = 0;
    maybe_failure why;
    if (!c_->open) {
      why = is_closed(*broker_, "purge \"" + name + "\"");
    } else if (is_dead_queue(name)) {
      const std::string base(without_dead(name));
      const auto found = broker_->dead.find(base);
      if (found != broker_->dead.end()) {
        removed = found->second.size();
        broker_->dead.erase(found);
      } else if (find_queue(*broker_, base) == nullptr) {
        why = no_such_queue(*broker_, "purge the dead jobs of", base);
      }
    } else if (queue* q = find_queue(*broker_, name)) {
      removed = memory::purge(*broker_, *q, c_->l.wall());
    } else {
      why = no_such_queue(*broker_, "purge queue", name);
    }
    answer(std::move(then), removed, std::move(why));
  }

  void publish(std::vector<message> messages, loop::clock::time_point /*deadline: answered at once*/,
               std::function<void(std::vector<publish_outcome>)> then) override {
    const std::lock_guard lock(broker_->mutex);
    std::vector<publish_outcome> outcomes;
    outcomes.reserve(messages.size());
    touched_queues touched;
    const unix_ms now = c_->l.wall();
    for (message& m : messages) {
      outcomes.push_back(
          c_->open
              ? accept(*c_, std::move(m), now, touched)
              : publish_outcome{publish_status::refused, is_closed(*broker_, "publish to \"" + m.queue + "\""), {}});
    }
    c_->call([then = std::move(then), outcomes = std::move(outcomes)]() mutable { then(std::move(outcomes)); });
    hand_out(*broker_, touched, now);
  }

  subscription_id subscribe(const std::string& name, window w, subscriber events) override {
    const std::lock_guard lock(broker_->mutex);
    const subscription_id id = ++c_->last_subscription;
    auto s = std::make_shared<subscription>();
    s->owner = c_.get();
    s->most = w;
    s->events = std::move(events);
    s->from = find_queue(*broker_, name);
    if (!c_->open) {
      ended(std::move(s), is_closed(*broker_, "consume \"" + name + "\""));
    } else if (s->from == nullptr) {
      ended(std::move(s), no_such_queue(*broker_, "consume", name));
    } else {
      queue& q = *s->from;
      c_->subscriptions.emplace(id, s);
      broker_->holders.insert(c_.get());
      q.consumers.push_back(std::move(s));
      hand_out(*broker_, q, c_->l.wall());
    }
    return id;
  }

  void resize(subscription_id id, window w) override {
    const std::lock_guard lock(broker_->mutex);
    const auto found = c_->subscriptions.find(id);
    if (found == c_->subscriptions.end()) return;
    found->second->most = w;
    hand_out(*broker_, *found->second->from, c_->l.wall());
  }

  void unsubscribe(subscription_id id, done then) override {
    const std::lock_guard lock(broker_->mutex);
    subscription_ptr s;
    const auto found = c_->subscriptions.find(id);
    if (found != c_->subscriptions.end()) {
      s = std::move(found->second);
      c_->subscriptions.erase(found);
      remove_consumer(*s->from, *s);
      // Returns what the consumer has not received yet. It keeps the rest.
      for (auto each = c_->leases.begin(); each != c_->leases.end();) {
        const auto which = each++;
        if (which->second.by == s && !which->second.seen) give_back(*c_, which, false);
      }
    }
    queue* q = s == nullptr ? nullptr : s->from;
    c_->call([then = std::move(then), s = std::move(s)] { then(std::nullopt); });
    if (q != nullptr) hand_out(*broker_, *q, c_->l.wall());
  }

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    const std::lock_guard lock(broker_->mutex);
    std::vector<settle_outcome> outcomes;
    outcomes.reserve(settlements.size());
    touched_queues touched;
    const unix_ms now = c_->l.wall();
    broker_->results.expire(now);
    for (settlement& s : settlements) {
      outcomes.push_back(c_->open ? settle_one(*c_, s, now, touched)
                                  : settle_outcome{settle_status::failed, is_closed(*broker_, "settle").text});
    }
    c_->call([then = std::move(then), outcomes = std::move(outcomes)]() mutable { then(std::move(outcomes)); });
    hand_out(*broker_, touched, now);
  }

  void release(std::vector<delivery_token> tokens, done then) override {
    const std::lock_guard lock(broker_->mutex);
    touched_queues touched;
    for (const delivery_token token : tokens) {
      const auto found = c_->leases.find(token);
      if (found != c_->leases.end()) touched.add(give_back(*c_, found, false));
    }
    maybe_failure why;
    if (!c_->open) why = is_closed(*broker_, "release deliveries");
    c_->call([then = std::move(then), why = std::move(why)] { then(why); });
    hand_out(*broker_, touched, c_->l.wall());
  }

  void watch(const std::string& address, std::function<void(result_chunk)> on_result, done then) override {
    const std::lock_guard lock(broker_->mutex);
    if (!c_->open) {
      auto why = is_closed(*broker_, "watch results");
      c_->call([then = std::move(then), on_result = std::move(on_result), why = std::move(why)] { then(why); });
      return;
    }
    broker_->results.expire(c_->l.wall());
    const auto to = std::make_shared<std::function<void(result_chunk)>>(std::move(on_result));
    watcher before = std::exchange(broker_->watchers[address], watcher{c_.get(), to});
    c_->call([then = std::move(then), before = std::move(before.on_result)] { then(std::nullopt); });
    for (result_chunk& chunk : broker_->results.take(address)) {
      c_->call([to, chunk = std::move(chunk)] { (*to)(chunk); });
    }
  }

  void check_access(const std::string&, done then) override {
    c_->call([then = std::move(then)] { then(std::nullopt); });
  }

  void unwatch(const std::string& address, done then) override {
    const std::lock_guard lock(broker_->mutex);
    watcher before;
    const auto found = broker_->watchers.find(address);
    if (found != broker_->watchers.end() && found->second.owner == c_.get()) {
      before = std::move(found->second);
      broker_->watchers.erase(found);
    }
    c_->call([then = std::move(then), before = std::move(before.on_result)] { then(std::nullopt); });
  }

  void make_reply(reply<std::string> then) override {
    static std::atomic<std::uint64_t> last{0};  // this process never uses an address again
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why;
    if (!c_->open) why = is_closed(*broker_, "make a reply address");
    answer(std::move(then), "memory-reply-" + std::to_string(++last), std::move(why));
  }

  void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) override {
    ask("look up results", std::move(then), [&](unix_ms now, auto&) {
      std::vector<result_chunk> chunks;
      broker_->results.expire(now);
      for (const std::string& id : message_ids) {
        for (result_chunk& chunk : broker_->results.find(id)) chunks.push_back(std::move(chunk));
      }
      return chunks;
    });
  }

  void keep_results(std::vector<result_chunk> results, done then) override {
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why;
    if (!c_->open) {
      why = is_closed(*broker_, "store results");
    } else {
      const unix_ms now = c_->l.wall();
      touched_queues touched;
      for (result_chunk& chunk : results) {
        note_ends(*c_, chunk, now, touched);
        store_result(*c_, std::move(chunk), now);
      }
      hand_out(*broker_, touched, now);
    }
    c_->call([then = std::move(then), why = std::move(why)] { then(why); });
  }

  void browse(browse_query query, reply<message_page> then) override {
    const std::lock_guard lock(broker_->mutex);
    message_page page;
    std::uint64_t after = 0;
    const char* end = query.cursor.data() + query.cursor.size();
    const auto [parsed, wrong] = std::from_chars(query.cursor.data(), end, after);
    const std::string what = "list the jobs of";
    const bool parked = query.state == message_state::parked;
    queue* const q = find_queue(*broker_, query.queue);
    maybe_failure why;
    if (!c_->open) {
      why = is_closed(*broker_, what + " \"" + query.queue + "\"");
    } else if (q == nullptr && (!parked || !query.queue.empty())) {
      why = no_such_queue(*broker_, what, query.queue);
    } else if (!query.cursor.empty() && (wrong != std::errc() || parsed != end)) {
      why = failure{errc::invalid_argument, "cannot " + what + " \"" + query.queue + "\" after \"" + query.cursor +
                                                "\": that is not a cursor; pass one of an earlier page, or none"};
    } else if (parked) {
      page = browse_parked(*broker_, q, query, after, c_->l.wall());
    } else {
      page = memory::browse(*broker_, *q, query, after, c_->l.wall());
    }
    answer(std::move(then), std::move(page), std::move(why));
  }

  void find_message(message_search search, reply<found_messages> then) override {
    ask("find jobs", std::move(then), [&](unix_ms now, auto&) { return memory::find_message(*broker_, search, now); });
  }

  void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) override {
    ask("end waiting jobs", std::move(then),
        [&](unix_ms now, auto& touched) { return memory::end_waiting(*c_, std::move(changes), now, touched); });
  }

  void read_records(const std::string& part, const std::string& cursor, reply<record_page> then) override {
    ask("read records", std::move(then), [&](unix_ms now, auto&) {
      broker_->results.expire(now);
      return broker_->results.records(part, cursor);
    });
  }

  void erase(erasure what, done then) override {
    ask<bool>(
        "erase jobs", [then](bool, const maybe_failure& why) { then(why); },
        [&](unix_ms, auto&) {
          for (const erasure::chunk& chunk : what.chunks) broker_->results.erase(chunk);
          for (const std::string& job : what.progress) broker_->reports.erase({kReportProgress, job});
          erase_gates(*broker_, what.gates);
          return true;
        });
  }

  void revise_dead(const std::string& name, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override {
    const std::lock_guard lock(broker_->mutex);
    std::uint64_t left = 0;
    maybe_failure why;
    touched_queues touched;
    const unix_ms now = c_->l.wall();
    if (!c_->open) {
      why = is_closed(*broker_, "change the dead jobs of \"" + name + "\"");
    } else if (broker_->dead.count(name) == 0 && find_queue(*broker_, name) == nullptr) {
      why = no_such_queue(*broker_, "change the dead jobs of", name);
    } else {
      left = memory::revise_dead(*c_, name, ids, decide, now, touched);
    }
    answer(std::move(then), left, std::move(why));
    hand_out(*broker_, touched, now);
  }

  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    ask("cancel jobs", std::move(then), [&](unix_ms now, auto& touched) {
      std::vector<cancel_outcome> outcomes;
      outcomes.reserve(jobs.size());
      for (const cancellation& job : jobs) outcomes.push_back(memory::cancel(*c_, job, now, touched));
      return outcomes;
    });
  }

  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why;
    const auto to = std::make_shared<std::function<void(cancelled_job)>>(std::move(on_cancelled));
    if (!c_->open) {
      why = is_closed(*broker_, "watch for cancelled jobs");
    } else if (std::none_of(broker_->listeners.begin(), broker_->listeners.end(),
                            [this](const listener& l) { return l.owner == c_.get(); })) {
      c_->call([to, jobs = broker_->cancelled] {
        for (const cancelled_job& job : jobs) (*to)(job);
      });
      broker_->listeners.push_back({c_.get(), to});
    }
    c_->call([then = std::move(then), why = std::move(why)] { then(why); });
  }

  void publish_report(report r, done then) override {
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why;
    if (!c_->open) {
      why = is_closed(*broker_, "make a report known");
    } else {
      const unix_ms now = c_->l.wall();
      drop_reports(*broker_, now);
      r.time = now;
      const unix_ms expires = now + r.ttl.count();
      auto place = std::make_pair(r.kind, r.id);
      broker_->reports[std::move(place)] = {std::move(r), expires};
    }
    c_->call([then = std::move(then), why = std::move(why)] { then(why); });
  }

  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    ask("read reports", std::move(then), [&](unix_ms now, auto&) {
      std::vector<report> found;
      drop_reports(*broker_, now);
      for (const auto& [place, kept] : broker_->reports) {
        if (place.first == kind && (id.empty() || place.second == id)) found.push_back(kept.what);
      }
      return found;
    });
  }

  void change_gates(gate_changes changes, reply<gate_answer> then) override {
    ask("change gates", std::move(then),
        [&](unix_ms now, auto& touched) { return memory::change_gates(*c_, std::move(changes), now, touched); });
  }

  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    ask("read gates", std::move(then), [&](unix_ms now, auto&) { return memory::read_gates(*broker_, query, now); });
  }

  void read_entries(entry_query query, reply<entry_page> then) override {
    ask("read gates", std::move(then), [&](unix_ms now, auto&) { return memory::read_entries(*broker_, query, now); });
  }

  void set_facts(std::vector<fact> changes, done then) override {
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why = wrong_facts(changes, c_->lim);
    if (!c_->open) why = is_closed(*broker_, "set facts");
    if (!why) broker_->facts.set(std::move(changes), broker_->facts.revision() + 1);
    c_->call([then = std::move(then), why = std::move(why)] { then(why); });
  }

  void facts(std::int64_t after, reply<changed_facts> then) override {
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why;
    if (!c_->open) why = is_closed(*broker_, "read facts");
    answer(std::move(then), why ? changed_facts{} : broker_->facts.after(after), why);
  }

  void lead(const std::string& role, reply<bool> then) override {
    const std::lock_guard lock(broker_->mutex);
    maybe_failure why;
    if (!c_->open) why = is_closed(*broker_, "lead in \"" + role + "\"");
    answer(std::move(then), !why && memory::lead(*c_, role), why);
  }

  void stop_leading(const std::string& role, done then) override {
    const std::lock_guard lock(broker_->mutex);
    memory::stop_leading(*c_, role);
    c_->call([then = std::move(then)] { then(std::nullopt); });
  }

  void close(loop::clock::time_point /*deadline: nothing is ever under way*/) override { end(fate::closed); }

  void kill() { end(fate::killed); }

  void lose_deliveries() {
    const std::lock_guard lock(broker_->mutex);
    std::vector<std::pair<subscription_ptr, std::vector<delivery_token>>> lost;
    for (const auto& [token, held] : c_->leases) {
      if (!held.seen) continue;
      const auto place = std::find_if(lost.begin(), lost.end(), [&s = held.by](const auto& l) { return l.first == s; });
      if (place == lost.end()) {
        lost.push_back({held.by, {token}});
      } else {
        place->second.push_back(token);
      }
    }
    touched_queues touched;
    give_back_all(*c_, true, touched);
    for (auto& [s, tokens] : lost) {
      std::sort(tokens.begin(), tokens.end());
      c_->call([s = s, tokens = std::move(tokens)] {
        if (s->events.on_lost) s->events.on_lost(tokens);
      });
    }
    hand_out(*broker_, touched, c_->l.wall());
  }

 private:
  enum class fate { closed, killed };

  template <class T>
  void answer(reply<T> then, T value, maybe_failure why) {
    c_->call([then = std::move(then), value = std::move(value), why = std::move(why)]() mutable {
      then(std::move(value), std::move(why));
    });
  }

  /// Answers with what `work` returns. It gets the time and the `touched_queues`, under the broker's mutex.
  template <class T, class Work>
  void ask(const std::string& doing, reply<T> then, const Work& work) {
    const std::lock_guard lock(broker_->mutex);
    if (!c_->open) return answer(std::move(then), T{}, is_closed(*broker_, doing));
    touched_queues touched;
    const unix_ms now = c_->l.wall();
    answer(std::move(then), work(now, touched), std::nullopt);
    hand_out(*broker_, touched, now);
  }

  void ended(subscription_ptr s, failure why) {
    c_->call([s = std::move(s), why = std::move(why)] {
      if (s->events.on_ended) s->events.on_ended(why);
    });
  }

  void end(fate how) {
    // Callbacks that will not be called. They are destroyed without the mutex, because what they own may call this
    // object.
    std::vector<loop::task> dropped;
    std::map<subscription_id, subscription_ptr> subscriptions;
    std::vector<watcher> watchers;
    std::vector<listener> listeners;
    {
      const std::lock_guard lock(broker_->mutex);
      if (!c_->open) return;
      c_->open = false;
      broker_->holders.erase(c_.get());
      if (c_->timer_due != 0) c_->l.cancel(c_->timer);
      if (how == fate::killed) {
        c_->killed = true;
        dropped.swap(c_->outbox);
      }
      subscriptions.swap(c_->subscriptions);
      for (const auto& [id, s] : subscriptions) {
        remove_consumer(*s->from, *s);
        ended(s, is_closed(*broker_, "consume \"" + s->from->name + "\""));
      }
      for (auto each = broker_->watchers.begin(); each != broker_->watchers.end();) {
        if (each->second.owner == c_.get()) {
          watchers.push_back(std::move(each->second));
          each = broker_->watchers.erase(each);
        } else {
          ++each;
        }
      }
      for (auto each = broker_->listeners.begin(); each != broker_->listeners.end();) {
        if (each->owner == c_.get()) {
          listeners.push_back(std::move(*each));
          each = broker_->listeners.erase(each);
        } else {
          ++each;
        }
      }
      for (auto each = broker_->leaders.begin(); each != broker_->leaders.end();) {
        each = each->second.owner == c_.get() ? broker_->leaders.erase(each) : std::next(each);
      }
      touched_queues touched;
      give_back_all(*c_, how == fate::killed, touched);
      hand_out(*broker_, touched, c_->l.wall());
    }
    leave_broker(*broker_);
  }

  std::shared_ptr<broker> broker_;
  std::shared_ptr<connection> c_;
};

memory_transport& memory_transport_of(transport& t) {
  auto* found = dynamic_cast<memory_transport*>(&t);
  if (found == nullptr)
    throw std::invalid_argument("cannot fault the transport to " + t.where() + ": it is not memory://");
  return *found;
}

}  // namespace
}  // namespace memory

std::unique_ptr<transport> open_memory(const std::string& url, loop& l, const limits& lim) {
  return std::make_unique<memory::memory_transport>(url, l, lim);
}

void kill_memory_transport(transport& t) { memory::memory_transport_of(t).kill(); }

void lose_memory_deliveries(transport& t) { memory::memory_transport_of(t).lose_deliveries(); }

}  // namespace leveret::core
