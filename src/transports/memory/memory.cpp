// The transport object of `memory://`. Decisions are made in broker.cpp.
#include <algorithm>
#include <atomic>
#include <charconv>
#include <map>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>
#include <utility>
#include <vector>

#include "message/queue_names.hpp"
#include "transports/memory/broker.hpp"
#include "transports/memory/faults.hpp"
#include "transports/memory/named_brokers.hpp"

namespace leveret::core {
namespace memory {
namespace {

/// Where a page starts. A cursor that goes `backwards` has a sign in front of its number.
std::uint64_t number_of_cursor(const std::string& cursor, bool backwards, const std::string& doing,
                               const std::string& name) {
  std::uint64_t after = backwards ? UINT64_MAX : 0;
  const char* const place = cursor.c_str() + (backwards ? 1 : 0);
  const char* const end = cursor.c_str() + cursor.size();
  const auto [parsed, wrong] = std::from_chars(place, end, after);
  if (place == end || (wrong == std::errc() && parsed == end)) return after;
  throw error{errc::invalid_argument, "cannot " + doing + " \"" + name + "\" after \"" + cursor +
                                          "\": that is not a cursor; pass one of an earlier page, or none"};
}

class memory_transport final : public database_transport {
 public:
  memory_transport(const std::string& url, loop& l, const transport_limits& lim)
      : broker_(join_broker(url)), c_(std::make_shared<connection>(broker_, l, lim)) {}

  // NOLINTNEXTLINE(bugprone-exception-escape): it throws only without memory
  ~memory_transport() override { end(fate::closed); }

  [[nodiscard]] broker_behaviour behaviour() const override {
    broker_behaviour how;
    how.is_database = true;
    how.replaces_in_place = true;
    return how;
  }
  [[nodiscard]] bool wants_records() const override { return c_->lim.keep_records().count() > 0; }

  [[nodiscard]] health how_it_is() const override {
    const std::lock_guard lock(broker_->mutex);
    if (c_->open) return {health_state::connected, broker_->url + ", in this process"};
    return {health_state::closed, "closed"};
  }

  [[nodiscard]] std::string where() const override { return broker_->url; }

  void declare(const std::string& name, reply<declared> then) override {
    ask("declare \"" + name + "\"", std::move(then), [&](unix_ms, auto&) {
      if (name.empty() || is_dead_queue(name)) {
        const char* why =
            name.empty() ? "it has no name; give one" : "names that end in '.dead' are dead lists; take another";
        throw error{errc::invalid_argument, "cannot declare queue \"" + name + "\": " + why};
      }
      make_queue(*broker_, name);
      return declared{};
    });
  }

  void stats(const std::string& name, reply<std::vector<queue_stats>> then) override {
    // Each worker asks for missing queues. An exception would end one that runs under a preloaded AddressSanitizer.
    reply<std::vector<queue_stats>> answer = [name, at = broker_, then = std::move(then)](auto found,
                                                                                          maybe_failure why) {
      if (!why && !name.empty() && found.empty()) why = no_such_queue(*at, "look at queue", name);
      then(std::move(found), std::move(why));
    };
    ask("look at queues", std::move(answer), [&](unix_ms now, auto&) {
      std::vector<queue_stats> all;
      if (!name.empty()) {
        const auto one = broker_->queues.find(name);
        if (one != broker_->queues.end()) all.push_back(stats_of(*broker_, one->second, now));
        return all;
      }
      for (auto& each : broker_->queues) all.push_back(stats_of(*broker_, each.second, now));
      return all;
    });
  }

  void browse_dead(const std::string& name, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override {
    ask("list dead jobs", std::move(then), [&](unix_ms, auto&) {
      const bool newest = cursor.rfind('-', 0) == 0;  // newest first
      const std::uint64_t after = number_of_cursor(cursor, newest, "list dead jobs of", name);
      if (!has_dead("list dead jobs of", name)) return browse_page{};
      return dead_page(broker_->dead.at(name), newest, after, limit);
    });
  }

  void find_dead(const std::string& name, std::vector<std::string> ids, std::size_t, reply<browse_page> then) override {
    ask("find dead jobs", std::move(then), [&](unix_ms, auto&) {
      return has_dead("find dead jobs of", name) ? dead_with_ids(*broker_, name, ids) : browse_page{};
    });
  }

  void purge(const std::string& name, reply<std::uint64_t> then) override {
    ask("purge \"" + name + "\"", std::move(then), [&](unix_ms now, auto&) -> std::uint64_t {
      if (!is_dead_queue(name)) return memory::purge(*broker_, need_queue("purge queue", name), now);
      const std::string base(without_dead(name));
      return has_dead("purge the dead jobs of", base) ? broker_->dead.extract(base).mapped().size() : 0;
    });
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
    tell("release deliveries", std::move(then), [&](unix_ms, auto& touched) {
      for (const delivery_token token : tokens) {
        const auto found = c_->leases.find(token);
        if (found != c_->leases.end()) touched.add(give_back(*c_, found, false));
      }
    });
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
    ask("make a reply address", std::move(then),
        [](unix_ms, auto&) { return "memory-reply-" + std::to_string(++last); });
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
    tell("store results", std::move(then), [&](unix_ms now, auto& touched) {
      for (result_chunk& chunk : results) {
        note_ends(*c_, chunk, now, touched);
        store_result(*c_, std::move(chunk), now);
      }
    });
  }

  void browse(browse_query query, reply<message_page> then) override {
    const std::string what = "list the jobs of";
    ask(what + " \"" + query.queue + "\"", std::move(then), [&](unix_ms now, auto&) {
      const bool parked = query.state == message_state::parked;
      queue* const q = parked && query.queue.empty() ? nullptr : &need_queue(what, query.queue);
      const std::uint64_t after = number_of_cursor(query.cursor, false, what, query.queue);
      return parked ? browse_parked(*broker_, q, query, after, now) : memory::browse(*broker_, *q, query, after, now);
    });
  }

  void find_message(message_search search, reply<found_messages> then) override {
    ask("find jobs", std::move(then), [&](unix_ms now, auto&) { return memory::find_message(*broker_, search, now); });
  }

  void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) override {
    ask("end waiting jobs", std::move(then),
        [&](unix_ms now, auto& touched) { return memory::end_waiting(*c_, std::move(changes), now, touched); });
  }

  void replace_waiting(job_replacement what, reply<bool> then) override {
    ask("replace a waiting job", std::move(then),
        [&](unix_ms now, auto& touched) { return memory::replace_waiting(*c_, std::move(what), now, touched); });
  }

  void end_delay(const std::string& name, const std::string& message_id, reply<bool> then) override {
    ask("end a delay", std::move(then),
        [&](unix_ms now, auto& touched) { return memory::end_delay(*broker_, name, message_id, now, touched); });
  }

  void exchange(exchanged_value what, reply<std::string> then) override {
    then({},
         failure{errc::unsupported, "cannot change the key " + what.key + ": " + where() + " is not a results store"});
  }

  void read_records(const std::string& part, const std::string& cursor, reply<record_page> then) override {
    ask("read records", std::move(then), [&](unix_ms now, auto&) {
      broker_->results.expire(now);
      return broker_->results.records(part, cursor);
    });
  }

  void erase(erasure what, done then) override {
    tell("erase jobs", std::move(then), [&](unix_ms, auto&) {
      for (const erasure::chunk& chunk : what.chunks) broker_->results.erase(chunk);
      for (const std::string& job : what.progress) broker_->reports.erase({kReportProgress, job});
      erase_gates(*broker_, what.gates);
    });
  }

  void revise_dead(const std::string& name, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override {
    ask("change the dead jobs of \"" + name + "\"", std::move(then), [&](unix_ms now, auto& touched) {
      return has_dead("change the dead jobs of", name) ? memory::revise_dead(*c_, name, ids, decide, now, touched) : 0;
    });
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
    tell("watch for cancelled jobs", std::move(then), [&](unix_ms, auto&) {
      const auto is_own = [this](const listener& l) { return l.owner == c_.get(); };
      if (std::any_of(broker_->listeners.begin(), broker_->listeners.end(), is_own)) return;
      const auto to = std::make_shared<std::function<void(cancelled_job)>>(std::move(on_cancelled));
      c_->call([to, jobs = broker_->cancelled] {
        for (const cancelled_job& job : jobs) (*to)(job);
      });
      broker_->listeners.push_back({c_.get(), to});
    });
  }

  void publish_report(report r, done then) override {
    tell("publish a report", std::move(then), [&](unix_ms now, auto&) {
      drop_reports(*broker_, now);
      r.time = now;
      const unix_ms expires = now + r.ttl.count();
      auto place = std::make_pair(r.kind, r.id);
      broker_->reports[std::move(place)] = {std::move(r), expires};
    });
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
        [&](unix_ms now, auto& touched) { return memory::change_gates(*c_, changes, now, touched); });
  }

  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    ask("read gates", std::move(then), [&](unix_ms now, auto&) { return memory::read_gates(*broker_, query, now); });
  }

  void read_entries(entry_query query, reply<entry_page> then) override {
    ask("read gates", std::move(then), [&](unix_ms now, auto&) { return memory::read_entries(*broker_, query, now); });
  }

  void set_facts(std::vector<fact> changes, done then) override {
    tell("set shared state", std::move(then), [&](unix_ms, auto&) {
      if (const maybe_failure why = wrong_facts(changes, c_->lim)) throw error{why->code, why->text};
      broker_->facts.set(std::move(changes), broker_->facts.revision() + 1);
    });
  }

  void read_facts(std::int64_t after, reply<changed_facts> then) override {
    ask("read shared state", std::move(then), [&](unix_ms, auto&) { return broker_->facts.after(after); });
  }

  void lead(const std::string& role, reply<bool> then) override {
    ask("lead in \"" + role + "\"", std::move(then), [&](unix_ms, auto&) { return memory::lead(*c_, role); });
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

  /// Answers with what `work` returns, or with the `error` that it throws. It gets the time and the `touched_queues`,
  /// under the broker's mutex.
  template <class T, class Work>
  void ask(const std::string& doing, reply<T> then, const Work& work) {
    const std::lock_guard lock(broker_->mutex);
    touched_queues touched;
    const unix_ms now = c_->l.wall();
    T value{};
    maybe_failure why;
    try {
      if (!c_->open) throw closed(is_closed(*broker_, doing).text);
      value = work(now, touched);
    } catch (const error& e) {
      why = failure{e.code(), e.what()};
    }
    c_->call([then = std::move(then), value = std::move(value), why]() mutable { then(std::move(value), why); });
    hand_out(*broker_, touched, now);
  }

  /// The same for a call without a result.
  template <class Work>
  void tell(const std::string& doing, done then, const Work& work) {
    reply<bool> answer = [then = std::move(then)](bool, const maybe_failure& why) { then(why); };
    ask(doing, std::move(answer), [&work](unix_ms now, touched_queues& touched) {
      work(now, touched);
      return true;
    });
  }

  queue& need_queue(const std::string& doing, const std::string& name) {
    if (queue* const found = find_queue(*broker_, name)) return *found;
    throw not_found(no_such_queue(*broker_, doing, name).text);
  }

  /// Whether a queue has a list of dead jobs. Throws not_found if neither of them exists.
  bool has_dead(const std::string& doing, const std::string& name) {
    if (broker_->dead.count(name) != 0) return true;
    need_queue(doing, name);
    return false;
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

std::unique_ptr<transport> open_memory(const std::string& url, loop& l, const transport_limits& lim) {
  return std::make_unique<memory::memory_transport>(url, l, lim);
}

void kill_memory_transport(transport& t) { memory::memory_transport_of(t).kill(); }

void lose_memory_deliveries(transport& t) { memory::memory_transport_of(t).lose_deliveries(); }

}  // namespace leveret::core
