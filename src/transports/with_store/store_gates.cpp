#include "transports/with_store/store_gates.hpp"

#include <algorithm>
#include <atomic>
#include <chrono>
#include <future>
#include <iterator>
#include <map>
#include <string>
#include <unordered_set>
#include <utility>
#include <vector>

#include "codec/child_ends.hpp"
#include "message/queue_names.hpp"
#include "transports/consuming_purge.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/with_store/gate_leavers.hpp"
#include "transports/with_store/results_store.hpp"
#include "transports/with_store/store_claims.hpp"
#include "transports/with_store/store_relay.hpp"

namespace leveret::core {
namespace {

constexpr std::chrono::seconds kEndedLoopPatience{5};

/// The store makes the ends of children from their results. But results are stored after keys are released, and the
/// cancellation of a parent must not take the next job with a child's id for that child.
bool ends_child_with_key(const settlement& s) {
  const auto is_of_child = [](const result_chunk& chunk) { return is_group_reply(chunk.reply); };
  return !s.released.empty() && std::any_of(s.results.begin(), s.results.end(), is_of_child);
}

bool changes_gates(const settlement& s) { return s.gates || ends_child_with_key(s); }

template <class T>
void append_all(std::vector<T>& to, const std::vector<T>& more) {
  to.insert(to.end(), more.begin(), more.end());
}

/// A message that a worker moves to the broker counts as ready.
void add_stored(queue_stats& to, const queue_stats& stored) {
  to.ready += stored.ready + stored.running.value_or(0);
  to.parked = stored.parked.value_or(0);
  // The broker cannot count its own, so 0 would be wrong.
  if (stored.delayed.value_or(0) > 0) to.delayed = to.delayed.value_or(0) + stored.delayed.value_or(0);
  to.approximate = to.approximate || stored.approximate;
}

class gated_transport final : public forwarding_transport, parts::gate_store, parts::control {
 public:
  /// `storing` owns `store`, and the broker of `relay`.
  gated_transport(std::unique_ptr<transport> storing, transport& store, std::shared_ptr<store_relay> relay, loop& l)
      : forwarding_transport(std::move(storing)),
        store_(store),
        loop_(l),
        relay_(std::move(relay)),
        leavers_(std::make_shared<gate_leavers>(store)) {}
  ~gated_transport() override { end_relay(loop_.now()); }

  parts::gate_store* gates() override { return this; }
  parts::message_index* index() override { return store_.index(); }
  parts::control& control() override { return *this; }

  void change_gates(gate_changes changes, reply<gate_answer> then) override {
    if (changes.opening) changes.opening->claim_prefix = std::string(1, store_claims::kSent);
    std::unordered_set<std::string> queues;
    for (const parked_message& each : changes.parked) queues.insert(each.msg.queue);
    store_.gates()->change_gates(std::move(changes), [relay = relay_, queues = std::move(queues),
                                                      then = std::move(then)](gate_answer answer, maybe_failure why) {
      if (!why) {
        for (const std::string& queue : queues) relay->found(queue);
      }
      then(std::move(answer), std::move(why));
    });
  }
  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    store_.gates()->read_gates(std::move(query), std::move(then));
  }
  void read_entries(entry_query query, reply<entry_page> then) override {
    store_.gates()->read_entries(std::move(query), std::move(then));
  }

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    if (std::none_of(settlements.begin(), settlements.end(), changes_gates)) {
      broker_->settle(std::move(settlements), std::move(then));
      return;
    }
    const auto call = std::make_shared<settling>(settling{std::move(settlements), std::move(then)});
    on_loop([this, call] { settle_in_store(call); });
  }

  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    has_subscribed_ = true;
    const auto to = std::make_shared<const subscriber>(std::move(events));
    const auto id = std::make_shared<subscription_id>(0);  // used on the loop
    const auto has_ended = std::make_shared<bool>(false);
    subscriber guarded;
    guarded.on_delivery = [leavers = leavers_, to](delivery d) { leavers->deliver(to, std::move(d)); };
    guarded.on_lost = [leavers = leavers_, to](std::vector<delivery_token> lost) {
      leavers->lose(to, std::move(lost));
    };
    guarded.on_ended = [relay = relay_, leavers = leavers_, to, id, has_ended](failure why) {
      *has_ended = true;
      relay->unfollow(*id);
      leavers->let_through(to);
      if (to->on_ended) to->on_ended(std::move(why));
    };
    const subscription_id made = broker_->subscribe(queue, w, std::move(guarded));
    on_loop([this, queue, to, id, has_ended, made] {
      if (*has_ended) return;
      *id = made;
      receivers_[made] = to;
      relay_->follow(made, queue);
    });
    return made;
  }
  void unsubscribe(subscription_id id, done then) override {
    on_loop([this, id, then = std::move(then)] {
      relay_->unfollow(id);
      const gate_leavers::receiver to = std::move(receivers_[id]);
      receivers_.erase(id);
      broker_->unsubscribe(id, [leavers = leavers_, to, then](maybe_failure why) {
        leavers->let_through(to);
        then(std::move(why));
      });
    });
  }

  // The broker comes first: the store lets parked jobs out, and they must not run.
  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    std::vector<cancellation> copies = jobs;
    for (cancellation& copy : copies) copy.is_copy = true;
    broker_->control().cancel(std::move(jobs), [this, copies = std::move(copies), then = std::move(then)](
                                                   const std::vector<cancel_outcome>&, const maybe_failure& why) {
      why ? then({}, why) : store_.control().cancel(copies, then);
    });
  }
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    on_loop([leavers = leavers_, on_cancelled] { leavers->tell(on_cancelled); });
    broker_->control().watch_cancelled(std::move(on_cancelled), std::move(then));
  }
  void publish_report(report r, done then) override {
    broker_->control().publish_report(std::move(r), std::move(then));
  }
  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    broker_->control().known(kind, id, std::move(then));
  }

  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    broker_->stats(queue, adding_stored(queue, false, std::move(then)));
  }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    broker_->glance(queue, adding_stored(queue, true, std::move(then)));
  }
  // The store comes first. Otherwise the permits of the broker's messages would let its parked jobs out.
  void purge(const std::string& queue, reply<std::uint64_t> then) override {
    if (is_dead_queue(queue)) return broker_->purge(queue, std::move(then));
    store_.purge(queue, [this, queue, then = std::move(then)](std::uint64_t stored, const maybe_failure& why) {
      if (why && !is_missing(why)) return then(0, why);
      const auto add = [stored, then](std::uint64_t removed, const maybe_failure& failed) {
        then(stored + removed, stored > 0 && is_missing(failed) ? std::nullopt : failed);
      };
      const bool has_permits = retry_queue(queue) != without_large(queue);
      has_permits ? purge_by_consuming(*this, loop_, queue, add) : broker_->purge(queue, add);
    });
  }

  void close(loop::clock::time_point deadline) override {
    end_relay(loop_.now() + (deadline - loop_.now()) / 2);  // an absent broker must leave time for the store
    broker_->close(deadline);
  }

 private:
  struct settling {
    std::vector<settlement> settlements;
    std::function<void(std::vector<settle_outcome>)> then;
    std::vector<settle_outcome> outcomes = {};
    int open = 2;  // those that change gates, and the others
  };
  using settling_ptr = std::shared_ptr<settling>;

  static bool is_missing(const maybe_failure& why) { return why && why->code == errc::not_found; }

  template <class F>
  void on_loop(F call) {
    loop_.on_loop() ? call() : loop_.post(std::move(call));
  }

  // All changes share a transaction. The other settlements do not wait for it.
  void settle_in_store(const settling_ptr& call) {
    call->outcomes.resize(call->settlements.size());
    gate_changes all;
    std::vector<std::size_t> with;
    std::vector<std::size_t> without;
    for (std::size_t i = 0; i < call->settlements.size(); ++i) {
      const settlement& s = call->settlements[i];
      (changes_gates(s) ? with : without).push_back(i);
      add_changes(all, s);
    }
    settle_at_broker(call, without);
    change_gates(std::move(all), [this, call, with](const gate_answer&, const maybe_failure& why) {
      if (!why) return settle_at_broker(call, with);
      for (const std::size_t i : with) call->outcomes[i] = {settle_status::failed, why->text};
      settle_at_broker(call, {});
    });
  }

  void add_changes(gate_changes& all, const settlement& s) const {
    if (s.gates) {
      append_all(all.kept, s.gates->kept);
      append_all(all.entries, s.gates->entries);
      append_all(all.sealed, s.gates->sealed);
      append_all(all.finished, s.gates->finished);
      append_all(all.returned, s.gates->returned);
      std::copy_if(s.gates->parked.begin(), s.gates->parked.end(), std::back_inserter(all.parked),
                   [this](const parked_message& p) { return parked_already_.count(p.msg.id) == 0; });
    }
    if (!ends_child_with_key(s)) return;
    for (const result_chunk& chunk : s.results) append_all(all.entries, ends_of_children(chunk));
  }

  void settle_at_broker(const settling_ptr& call, const std::vector<std::size_t>& places) {
    std::vector<settlement> going;
    for (const std::size_t i : places) {
      going.push_back(std::move(call->settlements[i]));
      call->settlements[i].gates = std::exchange(going.back().gates, nullptr);
    }
    const auto end = [this, call, places](std::vector<settle_outcome> outcomes) {
      for (std::size_t i = 0; i < places.size(); ++i) {
        if (const auto& gates = call->settlements[places[i]].gates) note_parked(*gates, outcomes[i].status);
        call->outcomes[places[i]] = std::move(outcomes[i]);
      }
      if (--call->open == 0) call->then(std::move(call->outcomes));
    };
    going.empty() ? end({}) : broker_->settle(std::move(going), end);
  }

  // A failed settlement is repeated, and its jobs may have left their gates by then.
  void note_parked(const gate_changes& stored, settle_status status) {
    for (const parked_message& p : stored.parked) {
      if (status == settle_status::failed) {
        parked_already_.insert(p.msg.id);
      } else {
        parked_already_.erase(p.msg.id);
      }
    }
  }

  /// If the store does not answer, `stats` has the broker's counts, and `glance` says that messages may be ready.
  reply<std::vector<queue_stats>> adding_stored(const std::string& queue, bool is_glance,
                                                reply<std::vector<queue_stats>> then) {
    return [this, queue, is_glance, then = std::move(then)](std::vector<queue_stats> found, const maybe_failure& why) {
      // A worker that starts asks for several queues that do not exist.
      const bool is_nowhere = is_glance && is_missing(why) && relay_->lacks(queue);
      const bool is_away = !is_glance && store_.how_it_is().state == health_state::connecting;
      if ((why && !is_missing(why)) || is_nowhere || is_away || is_dead_queue(queue))
        return then(std::move(found), why);
      queue_stats all = why ? queue_stats{} : std::move(found.front());
      all.queue = queue;
      store_.stats(queue, [relay = relay_, leavers = leavers_, all, why, is_glance, then](
                              const std::vector<queue_stats>& stored, const maybe_failure& failed) mutable {
        if (!failed) relay->found(all.queue);
        if (!failed || is_missing(failed)) add_stored(all, failed ? queue_stats{} : stored.front());
        if (why && all.ready == 0 && all.parked.value_or(0) == 0 && !all.delayed) return then({}, why);
        if (is_glance) all.ready += leavers->held_of(all.queue) + (failed && !is_missing(failed) ? 1 : 0);
        then({std::move(all)}, std::nullopt);
      });
    };
  }

  // Waits for the messages that are on their way, because another worker would publish them again.
  void end_relay(loop::clock::time_point deadline) {
    if (!has_subscribed_.exchange(false)) return;
    const auto wait_for = [this](loop::clock::duration patience, const auto& begin) {
      const auto ended = std::make_shared<std::promise<void>>();
      const std::future<void> end = ended->get_future();
      on_loop([begin, ended] { begin([ended] { ended->set_value(); }); });
      if (!loop_.on_loop()) end.wait_for(patience);
    };
    wait_for(deadline - loop_.now(), [relay = relay_](std::function<void()> then) { relay->stop(std::move(then)); });
    wait_for(kEndedLoopPatience, [relay = relay_, leavers = leavers_](const std::function<void()>& then) {
      relay->abandon();
      leavers->abandon();
      then();
    });
  }

  transport& store_;
  loop& loop_;
  std::atomic<bool> has_subscribed_{false};
  // Used on the loop:
  const std::shared_ptr<store_relay> relay_;
  const std::shared_ptr<gate_leavers> leavers_;
  std::map<subscription_id, gate_leavers::receiver> receivers_;
  std::unordered_set<std::string> parked_already_;  // the ids of messages whose settlements failed at the broker
};

}  // namespace

std::unique_ptr<transport> with_gates(std::unique_ptr<transport> broker, std::unique_ptr<transport> store,
                                      std::shared_ptr<const signing_keys> keys, loop& l, const transport_limits& lim) {
  auto relay = std::make_shared<store_relay>(*broker, *store, l, lim);
  if (keys) {
    broker = with_signatures(std::move(broker), keys);
    store = with_signatures(std::move(store), std::move(keys));
  }
  transport& gates = *store;
  return std::make_unique<gated_transport>(with_results(std::move(broker), std::move(store), l, lim), gates,
                                           std::move(relay), l);
}

}  // namespace leveret::core
