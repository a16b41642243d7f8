#include "transports/with_store/deduplication/deduplication.hpp"

#include <algorithm>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/rpc_replies.hpp"
#include "transports/with_store/deduplication/begin_protocol.hpp"
#include "transports/with_store/deduplication/broker_protocol.hpp"
#include "transports/with_store/deduplication/open_deliveries.hpp"
#include "transports/with_store/deduplication/redeliveries.hpp"
#include "transports/with_store/shared_answer.hpp"
#include "transports/with_store/sql/hand_over_protocol.hpp"
#include "transports/with_store/unawaited_results.hpp"

namespace leveret::core {
namespace {

class deduplicating_transport final : public forwarding_transport, parts::control {
 public:
  deduplicating_transport(std::unique_ptr<transport> storing, sql_context* sql, std::shared_ptr<const open_calls> calls,
                          const transport_limits& lim)
      : forwarding_transport(std::move(storing)),
        sql_(sql),
        calls_(std::move(calls)),
        deliveries_(*broker_, *calls_),
        redeliveries_(
            *broker_, sql == nullptr ? nullptr : &sql->store, *calls_, lim,
            {[this](redeliveries::returned&& one, message whole) { deliver(std::move(one), std::move(whole)); },
             [this](const message& m) { return deliveries_.is_settling(m); }}),
        begin_(*broker_, deliveries_, *calls_),
        hand_over_(sql, deliveries_),
        through_broker_(*broker_, sql, deliveries_, *calls_, lim),
        unawaited_(deliveries_, *calls_, lim.ack_flush,
                   [this](std::vector<routed_settlement> all) { through_broker_.settle(std::move(all)); }) {}

  parts::control& control() override { return *this; }
  [[nodiscard]] broker_behaviour behaviour() const override {
    broker_behaviour how = broker_->behaviour();
    how.has_checkpoints = true;
    how.replaces_in_place = sql_ != nullptr;
    return how;
  }

  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    const auto to = std::make_shared<const subscriber>(std::move(events));
    subscriber own;
    own.on_delivery = calls_->guarded([this, to](delivery d) {
      if (redeliveries_.has_past(d)) return redeliveries_.check(to, std::move(d));
      if (!d.redelivered) begin_.note_first_delivery(d.msg);
      message whole = d.msg;
      deliver({to, std::move(d)}, std::move(whole));
    });
    own.on_lost = calls_->guarded([this, to](const std::vector<delivery_token>& tokens) { lose(*to, tokens); });
    own.on_ended = to->on_ended;
    const subscription_id id = broker_->subscribe(queue, w, std::move(own));
    calls_->on_loop([this, id, to, queue, w] {
      receivers_[id] = to;
      unawaited_.follow(id, queue, w);
    });
    return id;
  }
  void resize(subscription_id id, window w) override {
    broker_->resize(id, w);
    calls_->on_loop(calls_->guarded([this, id, w] { unawaited_.resize(id, w); }));
  }
  // The broker's last deliveries are those that must not return once more, so they are still passed on.
  void unsubscribe(subscription_id id, done then) override {
    calls_->on_loop(calls_->guarded([this, id] { unawaited_.unfollow(id); }));
    broker_->unsubscribe(id, [this, id, then = std::move(then), calls = calls_](const maybe_failure& why) {
      if (calls->has_ended()) return then(why);
      const auto ended = receivers_.extract(id);
      redeliveries_.finish(ended ? ended.mapped() : nullptr, [then, why, open = calls->begin()] { then(why); });
    });
  }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    broker_->glance(queue, [this, then = std::move(then), calls = calls_](auto found, const maybe_failure& why) {
      if (!why && !calls->has_ended()) found.front().ready += redeliveries_.count_of(found.front().queue);
      then(std::move(found), why);
    });
  }

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    if (settlements.empty()) return broker_->settle({}, std::move(then));
    calls_->on_loop([this, settlements = std::move(settlements), then = std::move(then)]() mutable {
      const shared_answer<settle_outcome> answer(settlements.size(), std::move(then));
      std::vector<routed_settlement> all;
      for (std::size_t i = 0; i < settlements.size(); ++i) {
        all.push_back({std::move(settlements[i]), answer.of(i)});
        deliveries_.begin_settling(all.back());
        mark_request(all.back().what);
      }
      const auto is_plain = [](const routed_settlement& s) { return s.has_only_results(); };
      // While a program consumes, store_queues keeps the owner recent.
      const bool knows_way = sql_ == nullptr || sql_->owner.hands_over();
      if (knows_way || std::all_of(all.begin(), all.end(), is_plain)) return route(std::move(all));
      sql_->owner.refresh([this, all = std::move(all)]() mutable { route(std::move(all)); });
    });
  }
  void release(std::vector<delivery_token> tokens, done then) override {
    calls_->on_loop([this, tokens = std::move(tokens), then = std::move(then)] {
      const shared_answer<maybe_failure> answer(tokens.size() + 1,
                                                [then, open = calls_->begin()](const auto& all) { then(all.back()); });
      std::vector<delivery_token> others;
      for (std::size_t i = 0; i < tokens.size(); ++i) {
        if (!begin_.pass_on(tokens[i], answer.of(i))) {
          others.push_back(tokens[i]);
          answer.of(i)({});
        }
        deliveries_.remove(tokens[i]);
      }
      broker_->release(std::move(others), answer.of(tokens.size()));
    });
  }
  void close(loop::clock::time_point deadline) override {
    const loop::clock::time_point now = calls_->events().now();
    calls_->wait_until(now + (deadline - now) / 2);  // an absent broker must leave time for the store
    broker_->close(deadline);
    calls_->wait_until(calls_->events().now() + std::chrono::seconds(1));  // their next steps fail immediately
    calls_->end_and_wait(std::max(deadline, calls_->events().now() + std::chrono::seconds(1)));
  }

  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    broker_->control().cancel(std::move(jobs), std::move(then));
  }
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    calls_->on_loop([this, on_cancelled] { redeliveries_.forward_cancellations(on_cancelled); });
    begin_.look_for_losses();  // a worker starts, and has no delivery yet
    broker_->control().watch_cancelled(std::move(on_cancelled), std::move(then));
  }
  void publish_report(report r, done then) override {
    // So that a loss of data is noticed within seconds, and later messages are known to be younger.
    if (r.kind == kReportWorker && how_it_is().state != health_state::connecting) begin_.look_for_losses();
    broker_->control().publish_report(std::move(r), std::move(then));
  }
  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    broker_->control().known(kind, id, std::move(then));
  }

 private:
  void deliver(redeliveries::returned&& one, message whole) {
    delivery& d = one.what;
    d.needs_new_ids = sql_ == nullptr ? is_unique_id(whole.id) : sql_->owner.hands_over() && !is_ordered(whole.queue);
    const bool is_redelivery = d.redelivered || whole.find_header(kHeaderCrashes) != nullptr;
    open_delivery open{std::move(whole), d.msg.data, is_redelivery, std::move(one.move_marker),
                       std::move(one.begin_marker)};
    if (d.refused || d.msg.find_header(kHeaderBegun) != nullptr) open.begin = begin_state::begun;
    deliveries_.add(d.token, std::move(open));
    one.to->on_delivery(std::move(d));
  }

  // The subscriber learns nothing of a delivery that it has never seen.
  void lose(const subscriber& to, const std::vector<delivery_token>& tokens) {
    unawaited_.flush();  // their next worker looks for the results
    std::vector<delivery_token> seen;
    for (const delivery_token token : tokens) {
      if (redeliveries_.on_lost(token)) continue;
      deliveries_.remove(token);
      seen.push_back(token);
    }
    if (to.on_lost && !seen.empty()) to.on_lost(std::move(seen));
  }

  void mark_request(settlement& s) {
    const open_delivery* const from = deliveries_.find(s.token);
    if (from == nullptr || !is_rpc_request(from->whole)) return;
    // An id that was made for one publication needs no marker next to its results. Nothing waits for the store only
    // because of this marker.
    const bool ends_jobs = !s.results.empty() && !s.results.front().is_stored && !is_unique_id(from->whole.id);
    const bool moves_jobs = !s.publish.empty() || (s.gates && !s.gates->parked.empty());
    if (ends_jobs || (moves_jobs && (!s.records.empty() || how_it_is().state != health_state::connecting))) {
      s.records.push_back(request_marker(from->whole));
    }
  }

  void route(std::vector<routed_settlement> all) {
    std::vector<routed_settlement> others;
    for (routed_settlement& s : all) {
      open_delivery* const from = deliveries_.find(s.what.token);
      if (from == nullptr || from->standing != delivery_standing::current) {
        deliveries_.fence(std::move(s));
      } else if (begin_protocol::applies(s, *from)) {
        begin_.mark(std::move(s), *from, [this](routed_settlement rest) { route({std::move(rest)}); });
      } else if (s.has_only_results()) {
        others.push_back(std::move(s));
      } else {
        s.find_leavers(*from);
        hand_over_.applies(s.what, *from) ? hand_over_.settle(std::move(s), *from) : others.push_back(std::move(s));
      }
    }
    unawaited_.settle(std::move(others));
  }

  sql_context* const sql_;
  const std::shared_ptr<const open_calls> calls_;
  // Used on the loop:
  open_deliveries deliveries_;
  redeliveries redeliveries_;
  begin_protocol begin_;
  hand_over_protocol hand_over_;
  broker_protocol through_broker_;
  unawaited_results unawaited_;
  std::map<subscription_id, redeliveries::receiver> receivers_;
};

}  // namespace

std::unique_ptr<transport> with_deduplication(std::unique_ptr<transport> storing, sql_context* sql,
                                              std::shared_ptr<const open_calls> calls, const transport_limits& lim) {
  return std::make_unique<deduplicating_transport>(std::move(storing), sql, std::move(calls), lim);
}

}  // namespace leveret::core
