#include "transports/with_store/sql/sql_store.hpp"

#include <algorithm>
#include <atomic>
#include <functional>
#include <string>
#include <utility>
#include <vector>

#include "message/queue_names.hpp"
#include "transports/consuming_purge.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/with_store/deduplication/deduplication.hpp"
#include "transports/with_store/shared_answer.hpp"
#include "transports/with_store/sql/both_dead_jobs.hpp"
#include "transports/with_store/sql/move_records.hpp"
#include "transports/with_store/sql/replying_index.hpp"
#include "transports/with_store/sql/store_queues.hpp"
#include "transports/with_store/sql/stored_delays.hpp"
#include "transports/with_store/sql/witness.hpp"
#include "transports/with_store/store_claims.hpp"

namespace leveret::core {
namespace {

/// The consumer sees twice the token of a source, plus its number.
enum source_number : delivery_token { kFromBroker = 0, kFromStore = 1 };

subscriber with_tokens_of(source_number from, const std::shared_ptr<const subscriber>& to) {
  subscriber events;
  events.on_delivery = [from, to](delivery d) {
    d.token = 2 * d.token + from;
    to->on_delivery(std::move(d));
  };
  events.on_lost = [from, to](std::vector<delivery_token> tokens) {
    for (delivery_token& token : tokens) token = 2 * token + from;
    if (to->on_lost) to->on_lost(std::move(tokens));
  };
  return events;
}

class sql_store_transport final : public forwarding_transport, parts::gate_store, parts::control {
 public:
  /// `inner` owns the broker and the store of `sql`.
  sql_store_transport(std::unique_ptr<transport> inner, std::unique_ptr<sql_context> sql,
                      std::shared_ptr<const open_calls> calls, const transport_limits& lim)
      : forwarding_transport(std::move(inner)),
        calls_(std::move(calls)),
        sql_(std::move(sql)),
        queues_(*sql_, lim),
        dead_(broker_->dead(), *sql_) {}
  ~sql_store_transport() override { calls_->end(); }

  parts::dead_jobs& dead() override { return dead_; }
  parts::gate_store* gates() override { return this; }
  parts::message_index* index() override { return &index_; }
  parts::control& control() override { return *this; }

  void change_gates(gate_changes changes, reply<gate_answer> then) override {
    if (changes.opening) changes.opening->claim_prefix = store_claims::kSent;
    if (changes.staged.empty() && changes.parked.empty()) {
      return sql_->store.gates()->change_gates(std::move(changes), std::move(then));
    }
    calls_->on_loop([this, changes = std::move(changes), then = std::move(then)]() mutable {
      change_store_gates(*sql_, std::move(changes), std::move(then));
    });
  }
  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    sql_->store.gates()->read_gates(std::move(query), std::move(then));
  }
  void read_entries(entry_query query, reply<entry_page> then) override {
    sql_->store.gates()->read_entries(std::move(query), std::move(then));
  }

  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    const auto to = std::make_shared<const subscriber>(std::move(events));
    const auto id = std::make_shared<subscription_id>(0);  // used on the loop
    const auto has_ended = std::make_shared<bool>(false);
    subscriber of_broker = with_tokens_of(kFromBroker, to);
    of_broker.on_ended = [this, calls = calls_, to, id, has_ended](failure why) {
      *has_ended = true;
      if (!calls->has_ended()) queues_.unfollow(*id);
      if (to->on_ended) to->on_ended(std::move(why));
    };
    const subscription_id made = broker_->subscribe(queue, w, std::move(of_broker));
    calls_->on_loop([this, queue, w, to, id, has_ended, made] {
      if (!*has_ended) queues_.follow(*id = made, queue, w, with_tokens_of(kFromStore, to));
    });
    return made;
  }
  void resize(subscription_id id, window w) override {
    broker_->resize(id, w);
    calls_->on_loop([this, id, w] { queues_.resize(id, w); });
  }
  void unsubscribe(subscription_id id, done then) override {
    calls_->on_loop([this, id, then = std::move(then)] {
      queues_.unfollow(id);
      broker_->unsubscribe(id, then);
    });
  }

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    const auto is_stored = [](const settlement& s) { return s.token % 2 == kFromStore; };
    if (std::none_of(settlements.begin(), settlements.end(), is_stored)) {
      for (settlement& s : settlements) s.token /= 2;
      return broker_->settle(std::move(settlements), std::move(then));
    }
    const shared_answer<settle_outcome> answer(settlements.size(), std::move(then));
    std::vector<settlement> parts[2];
    std::vector<std::size_t> places[2];
    for (std::size_t i = 0; i < settlements.size(); ++i) {
      const delivery_token from = settlements[i].token % 2;
      settlements[i].token /= 2;
      parts[from].push_back(std::move(settlements[i]));
      places[from].push_back(i);
    }
    // NOLINTNEXTLINE(clang-analyzer-cplusplus.NewDeleteLeaks): it loses track of a function that a lambda owns
    calls_->on_loop([this, stored = std::move(parts[kFromStore]), of = answer.of(places[kFromStore])]() mutable {
      settle_in_store(std::move(stored), std::move(of));
    });
    if (parts[kFromBroker].empty()) return;
    broker_->settle(std::move(parts[kFromBroker]), answer.of(std::move(places[kFromBroker])));
  }
  void release(std::vector<delivery_token> tokens, done then) override {
    std::vector<delivery_token> parts[2];
    for (const delivery_token token : tokens) parts[token % 2].push_back(token / 2);
    if (parts[kFromStore].empty()) return broker_->release(std::move(parts[kFromBroker]), std::move(then));
    const shared_answer<maybe_failure> answer(
        2, [then = std::move(then)](std::vector<maybe_failure> both) { then(std::move(both[0] ? both[0] : both[1])); });
    broker_->release(std::move(parts[kFromBroker]), answer.of(kFromBroker));
    sql_->store.release(std::move(parts[kFromStore]), answer.of(kFromStore));
  }

  // The broker comes first: the store lets parked jobs out, and they must not run. Both get the same time, or a job
  // that catches its cancellation could take them for two.
  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    const unix_ms now = calls_->events().wall();
    for (cancellation& job : jobs) {
      job.not_before = job.time_at(now);
      job.is_exact = true;
    }
    std::vector<cancellation> copies = jobs;
    for (cancellation& copy : copies) copy.is_copy = true;
    broker_->control().cancel(std::move(jobs), [this, copies = std::move(copies), then = std::move(then)](
                                                   const std::vector<cancel_outcome>&, const maybe_failure& why) {
      why ? then({}, why) : sql_->store.control().cancel(copies, then);
    });
  }
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    calls_->on_loop([this, on_cancelled] { queues_.forward_cancellations(on_cancelled); });
    broker_->control().watch_cancelled(std::move(on_cancelled), std::move(then));
  }
  void publish_report(report r, done then) override {
    if (r.kind == kReportProgress) {
      calls_->on_loop([this, r] {
        if (!sql_->owner.is_store_down()) sql_->store.control().publish_report(r, [](const maybe_failure&) {});
      });
    }
    broker_->control().publish_report(std::move(r), std::move(then));
  }
  // Older workers and those with a lower role keep only some progress, and under a key.
  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    if (kind != kReportProgress) return broker_->control().known(kind, id, std::move(then));
    sql_->store.control().known(kind, id, [this, kind, id, then](std::vector<report> found, maybe_failure why) {
      why || !found.empty() ? then(std::move(found), std::move(why)) : broker_->control().known(kind, id, then);
    });
  }

  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    broker_->stats(queue, adding_counts(queue, false, std::move(then)));
  }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    broker_->glance(queue, adding_counts(queue, true, std::move(then)));
  }
  // The store comes first. Otherwise the permits of the broker's messages would let its parked jobs out.
  void purge(const std::string& queue, reply<std::uint64_t> then) override {
    const auto purge_broker = [this, queue, then](std::uint64_t stored, const maybe_failure& why) {
      if (why && !is_missing(why)) return then(0, why);
      const auto add = [stored, then](std::uint64_t removed, const maybe_failure& failed) {
        then(stored + removed, stored > 0 && is_missing(failed) ? std::nullopt : failed);
      };
      const bool has_permits = !is_dead_queue(queue) && retry_queue(queue) != without_large(queue);
      has_permits ? purge_by_consuming(*this, calls_->events(), queue, add) : broker_->purge(queue, add);
    };
    calls_->on_loop([this, queue, purge_broker] {
      sql_->owner.refresh([this, queue, purge_broker] {
        sql_->owner.is_foreign() ? purge_broker(0, {}) : sql_->store.purge(queue, purge_broker);
      });
    });
  }

  void close(loop::clock::time_point deadline) override {
    if (!is_closed_.exchange(true)) calls_->on_loop([this] { queues_.unfollow_all(); });
    broker_->close(deadline);
  }

 private:
  // Leveret's own senders find a result in the store if it is not pushed after all. Other programs need the outbox.
  void settle_in_store(std::vector<settlement> all, std::function<void(std::vector<settle_outcome>)> then) {
    for (const settlement& s : all) {
      const auto is_new = [this](const message& m) { return !queues_.is_declared(m.queue); };
      const auto first = std::find_if(s.publish.begin(), s.publish.end(), is_new);
      if (first == s.publish.end()) continue;
      return queues_.declare(first->queue,
                             [this, all, then, calls = calls_, open = calls_->begin()](const maybe_failure& why) {
                               if (why || calls->has_ended())
                                 return then(std::vector<settle_outcome>(
                                     all.size(), {settle_status::failed, why ? why->text : "the transport is closed"}));
                               settle_in_store(all, then);
                             });
    }
    std::vector<std::vector<result_chunk>> results;
    std::vector<std::vector<message>> replies;
    results.reserve(all.size());
    replies.reserve(all.size());
    for (settlement& s : all) {
      replies.push_back(sql_->owner.hands_over() ? sql_->replies.add_to(s) : std::vector<message>());
      results.push_back(to_push(s.results));
      record_moves_without_results(s, sql_->store, calls_->events().wall());
    }
    sql_->store.settle(std::move(all),
                       [this, calls = calls_, results = std::move(results), replies = std::move(replies),
                        then = std::move(then)](std::vector<settle_outcome> outcomes) {
                         for (std::size_t i = 0; i < outcomes.size() && !calls->has_ended(); ++i) {
                           if (outcomes[i].status != settle_status::settled) continue;
                           sql_->replies.send(replies[i]);
                           if (!results[i].empty()) broker_->push_results(results[i], [] {});
                         }
                         then(std::move(outcomes));
                       });
  }

  /// If the store does not answer, `stats` has the broker's counts, and `glance` says that messages may be ready.
  reply<std::vector<queue_stats>> adding_counts(const std::string& queue, bool is_glance,
                                                reply<std::vector<queue_stats>> then) {
    if (is_dead_queue(queue)) return then;
    return [this, queue, is_glance, then = std::move(then), open = calls_->begin()](std::vector<queue_stats> found,
                                                                                    const maybe_failure& why) {
      if (why && !is_missing(why)) return then({}, why);
      const queue_stats of_broker = why ? queue_stats{} : std::move(found.front());
      const auto add = [=](const std::vector<queue_stats>& stored, const maybe_failure& failed) {
        queue_stats all = of_broker;
        all.queue = queue;
        if (!failed || is_missing(failed)) add_counts(all, failed ? queue_stats{} : stored[0]);
        const std::uint64_t others = all.parked.value_or(0) + all.delayed.value_or(0) + all.dead.value_or(0);
        if (why && all.ready + others == 0) return then({}, why);
        if (is_glance && failed && !is_missing(failed)) ++all.ready;
        if (!is_glance && failed && !is_missing(failed)) all.dead.reset();  // the store has most of them
        then({std::move(all)}, std::nullopt);
      };
      sql_->owner.refresh([=] {
        if (sql_->owner.is_store_down()) return add({}, failure{errc::broker_unavailable, {}});
        if (sql_->owner.is_foreign()) return add({}, failure{errc::not_found, {}});
        is_glance && !why && !queues_.publishes(queue) ? sql_->store.glance(queue, add) : sql_->store.stats(queue, add);
      });
    };
  }

  void add_counts(queue_stats& to, const queue_stats& stored) const {
    const bool is_passing = queues_.publishes(to.queue);
    // Workers report what they run. A message that one moves to the broker counts as ready. So does each of the
    // store's jobs, because only that count has the delayed ones that are due.
    to.ready += std::max(stored.ready, stored.ready_jobs.value_or(0)) + (is_passing ? stored.running.value_or(0) : 0);
    to.parked = stored.parked.value_or(0);
    if (stored.dead.value_or(0) > 0) to.dead = to.dead.value_or(0) + stored.dead.value_or(0);
    // The broker cannot count its own delayed messages, so 0 would be wrong if it may have some.
    if (!is_passing || stored.delayed.value_or(0) > 0) {
      to.delayed = stored.delayed.value_or(0);
      to.delayed_jobs = stored.delayed_jobs.value_or(0);
    }
    to.approximate = to.approximate || stored.approximate;
  }

  const std::shared_ptr<const open_calls> calls_;
  const std::unique_ptr<sql_context> sql_;
  store_queues queues_;  // used on the loop
  both_dead_jobs dead_;
  replying_index index_{*sql_, calls_};
  std::atomic<bool> is_closed_{false};
};

}  // namespace

std::unique_ptr<transport> with_sql_store(std::unique_ptr<transport> broker, std::unique_ptr<transport> store,
                                          const std::string& owner, const std::shared_ptr<const signing_keys>& keys,
                                          loop& l, const transport_limits& lim) {
  parts::hand_over_store& takes_jobs = *store->hand_overs();
  auto* const vouching = dynamic_cast<vouching_store*>(store.get());
  if (keys) {
    broker = with_signatures(std::move(broker), keys);
    store = with_signatures(std::move(store), keys);
  }
  const auto calls = std::make_shared<const open_calls>(l);
  if (vouching != nullptr) vouch_by_reports(*vouching, *broker, *calls);
  auto sql = std::make_unique<sql_context>(sql_context{
      *broker, *store, *calls, {*store, owner, *calls}, {takes_jobs, keys, *calls}, {*broker, *store, *calls, lim}});
  broker = with_results(with_stored_delays(std::move(broker), *sql, lim), std::move(store), l, lim);
  broker = with_deduplication(std::move(broker), sql.get(), calls, lim);
  return std::make_unique<sql_store_transport>(std::move(broker), std::move(sql), calls, lim);
}

}  // namespace leveret::core
