#include "transports/with_store/deduplication.hpp"

#include <algorithm>
#include <iterator>
#include <map>
#include <optional>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "codec/child_ends.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/early_ends.hpp"
#include "transports/markers.hpp"
#include "transports/with_store/move_records.hpp"
#include "transports/with_store/redeliveries.hpp"
#include "transports/with_store/shared_answer.hpp"
#include "transports/with_store/successor_protocol.hpp"

namespace leveret::core {
namespace {

/// A message that comes back later than this parks its jobs again.
constexpr std::chrono::hours kParkedMarkerTtl{1};

/// A delivery that the consumer has.
struct carried {
  message whole;  ///< as the broker has it
  body left;      ///< its jobs that have not left it
  bool came_back = false;
  std::string move_marker{};   ///< the value of its marker `moved`
  std::string begin_marker{};  ///< the value of its marker `begun`, as far as this delivery knows it
  std::uint32_t moves = 0;
  bool is_settling = false;
  bool is_lost = false;
  bool is_overtaken = false;      ///< another delivery of the message has changed a marker, so this one stores nothing
  bool is_copy = false;           ///< that was a second message with the same id
  bool has_begin_marker = false;  ///< it has written the marker `begun`, or counts as begun without that
  bool has_gates_stored = false;  ///< by a settlement that failed later, and is repeated
  bool store_has_failed = false;
};

/// The ids of the jobs in `lines`. Nullopt if a line cannot carry its id into a smaller message.
std::optional<std::vector<std::string>> line_ids(const message& of, const body& lines) {
  message m;
  m.id = of.id;
  m.data = lines;
  std::vector<std::string> ids;
  for (const waiting_job& job : jobs_of(m)) {
    if (job.task.empty()) return std::nullopt;
    ids.push_back(job.line_id());
  }
  return ids;
}

/// A settlement on its way.
struct noted_settlement {
  settlement what;
  std::function<void(settle_outcome)> then;
  /// The content that replaces the delivery's, if a marker can say so. Then it is not in `what.publish`.
  std::optional<message> rest{};
  std::optional<result_chunk> ended{};      ///< that marker
  std::optional<result_chunk> published{};  ///< the marker that the broker has the next message of a job with a mark
  std::vector<std::string> successors{};    ///< their keys

  [[nodiscard]] bool has_only_results() const {
    return what.publish.empty() && what.dead.empty() && what.notices.empty() && !what.gates && !rest &&
           (what.released.empty() || !what.final);
  }
  [[nodiscard]] bool needs_store() const {
    return !what.results.empty() || !what.records.empty() || !what.released.empty() || what.gates;
  }
  /// The store makes the ends of children from their results. But results are stored after keys are released, and the
  /// cancellation of a parent must not take the next job with a child's id for that child.
  [[nodiscard]] bool ends_child_with_key() const {
    const auto is_of_child = [](const result_chunk& chunk) { return is_group_reply(chunk.reply); };
    return !what.released.empty() && std::any_of(what.results.begin(), what.results.end(), is_of_child);
  }
};

/// Finds the jobs that leave the message with this settlement.
void find_leavers(noted_settlement& s, const carried& from) {
  std::vector<message>& publish = s.what.publish;
  if (!s.what.final && publish.empty()) return;
  const auto before = line_ids(from.whole, from.left);
  const auto after = s.what.final ? std::vector<std::string>() : line_ids(from.whole, publish.front().data);
  if (!before || !after) return;
  if (!s.what.final) {
    s.rest = std::move(publish.front());
    publish.erase(publish.begin());
    s.what.keeps_content = true;
  }
  const std::unordered_set<std::string_view> staying(after->begin(), after->end());
  std::string ids;
  for (const std::string& id : *before) {
    if (staying.count(id) == 0) ids.append(id).push_back('\n');
  }
  if (!ids.empty()) s.ended = marker_chunk("ended", from.whole, std::move(ids));
}

template <class T>
void append_all(std::vector<T>& to, const std::vector<T>& more) {
  to.insert(to.end(), more.begin(), more.end());
}

/// The marker shares the transaction with the parked jobs, so it is there even if the broker gets no acknowledgement.
void add_gates(gate_changes& all, const noted_settlement& s, const message& from) {
  if (s.ends_child_with_key()) {
    for (const result_chunk& chunk : s.what.results) append_all(all.entries, ends_of_children(chunk));
  }
  if (!s.what.gates) return;
  const gate_changes& own = *s.what.gates;
  append_all(all.kept, own.kept);
  append_all(all.entries, own.entries);
  append_all(all.sealed, own.sealed);
  append_all(all.finished, own.finished);
  append_all(all.returned, own.returned);
  append_all(all.parked, own.parked);
  if (own.parked.empty() || !is_unique_id(from.id)) return;
  const parked_message& first = own.parked.front();
  gate_entry marker{parked_gate(from), first.ticket.empty() ? first.msg.id : first.ticket, {}};
  for (const parked_message& each : own.parked) marker.value.append(each.job).push_back('\n');
  all.kept.push_back({marker.gate, from.id, {}, kParkedMarkerTtl});
  all.entries.push_back(std::move(marker));
}

class deduplicating_transport final : public forwarding_transport, parts::control {
 public:
  deduplicating_transport(std::unique_ptr<transport> storing, sql_store* sql, std::shared_ptr<const open_calls> calls,
                          const transport_limits& lim)
      : forwarding_transport(std::move(storing)),
        sql_(sql),
        calls_(std::move(calls)),
        warn_(lim.warn),
        mark_(make_message_id(calls_->events().wall(), system_random())),
        returned_(*broker_, sql == nullptr ? nullptr : &sql->store, *calls_, lim,
                  {[this](redeliveries::returned&& one, message whole) { deliver(std::move(one), std::move(whole)); },
                   [this](const message& m) {
                     return std::any_of(held_.begin(), held_.end(), [&m](const auto& each) {
                       return each.second.is_settling && each.second.whole.id == m.id;
                     });
                   }}) {}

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
      if (redeliveries::has_past(d) || (redeliveries::is_successor(d) && decides_successors(d.msg)))
        return returned_.check(to, std::move(d));
      message whole = d.msg;
      deliver({to, std::move(d)}, std::move(whole));
    });
    own.on_lost = calls_->guarded([this, to](const std::vector<delivery_token>& tokens) { lose(*to, tokens); });
    own.on_ended = to->on_ended;
    const subscription_id id = broker_->subscribe(queue, w, std::move(own));
    calls_->on_loop([this, id, to] { receivers_[id] = to; });
    return id;
  }
  // The broker's last deliveries are those that must not return once more, so they are still passed on.
  void unsubscribe(subscription_id id, done then) override {
    broker_->unsubscribe(id, [this, id, then = std::move(then), calls = calls_](const maybe_failure& why) {
      if (calls->has_ended()) return then(why);
      const auto ended = receivers_.extract(id);
      returned_.finish(ended ? ended.mapped() : nullptr, [then, why, open = calls->begin()] { then(why); });
    });
  }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    broker_->glance(queue, [this, then = std::move(then), calls = calls_](auto found, const maybe_failure& why) {
      if (!why && !calls->has_ended()) found.front().ready += returned_.count_of(found.front().queue);
      then(std::move(found), why);
    });
  }

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    if (settlements.empty()) return broker_->settle({}, std::move(then));
    calls_->on_loop([this, settlements = std::move(settlements), then = std::move(then)]() mutable {
      const shared_answer<settle_outcome> answer(settlements.size(), std::move(then));
      std::vector<noted_settlement> all;
      for (std::size_t i = 0; i < settlements.size(); ++i) {
        all.push_back({std::move(settlements[i]), answer.of(i)});
        begin_settling(all.back());
      }
      const auto is_plain = [](const noted_settlement& s) { return s.has_only_results(); };
      // While a program consumes, store_queues keeps the owner recent.
      const bool knows_way = sql_ == nullptr || sql_->owner.hands_over();
      if (knows_way || std::all_of(all.begin(), all.end(), is_plain)) return route(std::move(all));
      sql_->owner.refresh([this, all = std::move(all)]() mutable { route(std::move(all)); });
    });
  }
  void release(std::vector<delivery_token> tokens, done then) override {
    calls_->on_loop([this, tokens = std::move(tokens), then = std::move(then)] {
      for (const delivery_token token : tokens) forget(token);
      broker_->release(tokens, then);
    });
  }
  void close(loop::clock::time_point deadline) override {
    const loop::clock::time_point now = calls_->events().now();
    calls_->wait_until(now + (deadline - now) / 2);  // an absent broker must leave time for the store
    broker_->close(deadline);
    calls_->wait_until(calls_->events().now() + std::chrono::seconds(1));  // their next steps fail immediately
    calls_->end();
  }

  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    broker_->control().cancel(std::move(jobs), std::move(then));
  }
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    calls_->on_loop([this, on_cancelled] { returned_.forward_cancellations(on_cancelled); });
    broker_->control().watch_cancelled(std::move(on_cancelled), std::move(then));
  }
  void publish_report(report r, done then) override {
    // So that a loss of data is marked within seconds, and later messages are known to be younger.
    if (r.kind == kReportWorker && !is_away()) broker_->results()->intact_since([](auto, const maybe_failure&) {});
    broker_->control().publish_report(std::move(r), std::move(then));
  }
  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    broker_->control().known(kind, id, std::move(then));
  }

 private:
  /// Whether the broker or the store cannot be reached.
  [[nodiscard]] bool is_away() const { return how_it_is().state == health_state::connecting; }
  [[nodiscard]] bool decides_successors(const message& m) const { return starts_once(m) || !is_away(); }

  void deliver(redeliveries::returned&& one, message whole) {
    delivery& d = one.what;
    d.needs_new_ids = sql_ == nullptr ? is_unique_id(whole.id) : sql_->owner.hands_over() && !is_ordered(whole.queue);
    const bool came_back = d.redelivered || whole.find_header(kHeaderCrashes) != nullptr;
    carried c{std::move(whole), d.msg.data, came_back, std::move(one.move_marker), std::move(one.begin_marker)};
    c.has_begin_marker = starts_once(c.whole) && (d.refused || d.msg.find_header(kHeaderBegun) != nullptr);
    held_.emplace(d.token, std::move(c));
    one.to->on_delivery(std::move(d));
  }

  // The subscriber learns nothing of a delivery that it has never seen.
  void lose(const subscriber& to, const std::vector<delivery_token>& tokens) {
    std::vector<delivery_token> seen;
    for (const delivery_token token : tokens) {
      if (returned_.on_lost(token)) continue;
      forget(token);
      seen.push_back(token);
    }
    if (to.on_lost && !seen.empty()) to.on_lost(std::move(seen));
  }

  void forget(delivery_token token) {
    const auto found = held_.find(token);
    if (found == held_.end()) return;
    found->second.is_lost = true;
    if (!found->second.is_settling) held_.erase(found);
  }

  /// Keeps the delivery until the settlement has its answer. Without one to keep, the settlement is fenced.
  void begin_settling(noted_settlement& s) {
    const delivery_token token = s.what.token;
    const auto found = held_.find(token);
    if (found == held_.end() || found->second.is_lost) {
      s.what = {};
      return;
    }
    found->second.is_settling = true;
    s.then = [this, token, final = s.what.final, then = std::move(s.then),
              open = calls_->begin()](settle_outcome outcome) {
      if (const auto ended = calls_->has_ended() ? held_.end() : held_.find(token); ended != held_.end()) {
        carried& c = ended->second;
        const bool is_over = outcome.status != settle_status::failed;
        c.is_settling = false;
        c.has_gates_stored = c.has_gates_stored && !is_over;
        if (c.is_lost || (final && is_over)) held_.erase(ended);
      }
      then(std::move(outcome));
    };
  }

  void route(std::vector<noted_settlement> all) {
    std::vector<noted_settlement> plain;
    std::vector<noted_settlement> with_gates;
    gate_changes gates;
    for (noted_settlement& s : all) {
      const auto found = held_.find(s.what.token);
      if (found == held_.end() || found->second.is_overtaken) {
        fence(std::move(s));
        continue;
      }
      carried& c = found->second;
      if (s.has_only_results()) {
        plain.push_back(std::move(s));
        continue;
      }
      if (marks_begin(s, c)) {
        s.what.publish.clear();
        note_begin(std::move(s), c, {});
      } else if (moves_unbegun(s, c)) {
        note_begin(std::move(s), c, kLeftUnbegun);
      } else if (find_leavers(s, c); may_hand_over(s, c)) {
        hand_over(std::move(s), c);
      } else if (sql_ != nullptr && !c.has_gates_stored && (s.what.gates || s.ends_child_with_key())) {
        add_gates(gates, s, c.whole);
        with_gates.push_back(std::move(s));
      } else {
        plain.push_back(std::move(s));
      }
    }
    settle_at_broker(std::move(plain));
    if (!with_gates.empty()) store_gates(std::move(gates), std::move(with_gates));
  }

  /// The last settlement of an overtaken delivery returns it, so that its markers are read again.
  void fence(noted_settlement&& s) {
    const auto found = held_.find(s.what.token);
    const auto answer = [then = std::move(s.then)](const auto&...) {
      then({settle_status::fenced, "this worker no longer holds the message, or another worker has gone on with it"});
    };
    if (found == held_.end() || !s.what.final) return calls_->events().post(answer);
    if (!found->second.is_copy) return broker_->release({s.what.token}, answer);
    settlement nothing;
    nothing.token = s.what.token;
    broker_->settle({std::move(nothing)}, answer);
  }

  [[nodiscard]] static bool marks_begin(const noted_settlement& s, const carried& c) {
    return !s.what.final && starts_once(c.whole) && s.what.publish.size() == 1 &&
           s.what.publish.front().find_header(kHeaderBegun) != nullptr;
  }

  /// Whether a job that must not start twice goes on in another message, whose marker `begun` has another name.
  [[nodiscard]] static bool moves_unbegun(const noted_settlement& s, const carried& c) {
    if (!s.what.final || c.has_begin_marker || !starts_once(c.whole) || c.whole.jobs > 1) return false;
    const auto is_new = [&c](const message& m) { return m.id != c.whole.id; };
    return std::any_of(s.what.publish.begin(), s.what.publish.end(), is_new) ||
           (s.what.gates && !s.what.gates->parked.empty());
  }

  // A key, because results may be dropped early, and because only one of two copies of a message gets it.
  void note_begin(noted_settlement s, const carried& c, const std::string& prefix) {
    const std::string own = make_job_id(mark_, static_cast<std::uint32_t>(s.what.token));
    const std::string mark = prefix + own;
    auto go_on = [this, own, mark, s](const std::string& value, const maybe_failure& why) mutable {
      if (why) return s.then({settle_status::failed, why->text});
      if (const auto found = held_.find(s.what.token); found != held_.end()) {
        carried& from = found->second;
        from.has_begin_marker = true;
        from.begin_marker = value;
        from.is_overtaken = value != mark && value != own;  // the answer to its own begin may have been lost
        // A copy can go, because the other message gives the job its end. One that has come back may be that message.
        from.is_copy = from.is_overtaken && !from.came_back;
      }
      route({std::move(s)});
    };
    // Other programs may use an id again, so a message of theirs that comes back always counts as begun.
    if (!is_unique_id(c.whole.id)) return go_on(mark, {});
    broker_->results()->exchange({marker_name("begun", c.whole), c.begin_marker, mark, kMarkerTtl}, go_on);
  }

  [[nodiscard]] bool may_hand_over(const noted_settlement& s, const carried& c) const {
    if (sql_ == nullptr || !sql_->owner.hands_over() || c.has_gates_stored) return false;
    if (!s.needs_store() && (c.store_has_failed || sql_->owner.is_store_down())) return false;
    // A marker applies to all messages with its id, so one that keeps the id stays with the broker.
    const auto stays = [&c](const message& m) { return is_ordered(m.queue) || m.id == c.whole.id; };
    return std::none_of(s.what.publish.begin(), s.what.publish.end(), stays);
  }

  void hand_over(noted_settlement s, const carried& c) {
    // The same for a settlement that is repeated.
    std::string mark = make_job_id(mark_, static_cast<std::uint32_t>(s.what.token)) + " " + std::to_string(c.moves);
    if (s.what.final) mark.insert(0, kAllMoved);
    // Another program may send an equal message again, and that is a new job.
    const bool may_be_new = !is_unique_id(c.whole.id) && !c.came_back && c.move_marker.empty();
    exchanged_value marker{marker_name("moved", c.whole), may_be_new ? "*" : c.move_marker, mark, kMarkerTtl};
    settlement stored = s.what;
    if (s.ended) stored.records.push_back(*s.ended);
    record_moves_without_results(stored, sql_->store, calls_->events().wall());
    sql_->moves.add(std::move(stored), std::move(marker),
                    [this, mark, s = std::move(s)](bool is_stored, const auto& why) mutable {
                      const auto found = held_.find(s.what.token);
                      if (found == held_.end()) return fence(std::move(s));
                      carried& from = found->second;
                      if (is_stored) return acknowledge(s, mark);
                      from.is_overtaken = !why;
                      if (!why) return fence(std::move(s));
                      from.store_has_failed = true;
                      s.then({settle_status::failed, why->text});
                    });
  }

  /// After a hand-over the jobs are safe, also if the delivery was lost.
  void acknowledge(const noted_settlement& s, const std::string& mark) {
    settlement last;
    last.token = s.what.token;
    last.final = s.what.final;
    last.results = to_push(s.what.results);
    const auto then = [this, token = last.token, mark, rest = s.rest, s_then = s.then](const auto& outcomes) {
      const auto found = held_.find(token);
      if (found != held_.end() && (rest || outcomes.front().status != settle_status::failed)) {
        found->second.move_marker = mark;
        ++found->second.moves;
        if (rest) found->second.left = rest->data;
        return s_then({});
      }
      s_then(outcomes.front());
    };
    sql_->broker.settle({std::move(last)}, then);
  }

  void store_gates(gate_changes gates, std::vector<noted_settlement> all) {
    change_store_gates(*sql_, std::move(gates), [this, all](const gate_answer&, const maybe_failure& why) mutable {
      for (noted_settlement& s : all) {
        if (why) {
          s.then({settle_status::failed, why->text});
        } else if (const auto found = held_.find(s.what.token); found != held_.end()) {
          found->second.has_gates_stored = true;  // its jobs may have left their gates when it is repeated
        }
      }
      if (!why) settle_at_broker(std::move(all));
    });
  }

  void settle_at_broker(std::vector<noted_settlement> all) {
    if (all.empty()) return;
    std::vector<settlement> going;
    going.reserve(all.size());
    for (noted_settlement& s : all) {
      going.push_back(std::exchange(s.what, {}));
      s.what.token = going.back().token;
      going.back().gates = nullptr;
      if (!going.back().publish.empty()) prepare_messages(going.back(), s);
      if (const auto from = held_.find(s.what.token);
          s.ended && sql_ == nullptr && from != held_.end() && decides_successors(from->second.whole)) {
        s.successors = note_successors(going.back(), from->second.whole, s.ended->data);
      }
      s.what.keeps_content = going.back().keeps_content;
    }
    const auto answered = std::make_shared<std::vector<noted_settlement>>(std::move(all));
    broker_->settle(std::move(going), [this, answered](std::vector<settle_outcome> outcomes) {
      for (std::size_t i = 0; i < outcomes.size(); ++i) on_settled((*answered)[i], std::move(outcomes[i]));
    });
  }

  void prepare_messages(settlement& going, noted_settlement& s) const {
    const auto found = held_.find(going.token);
    if (found == held_.end()) return;
    const message& from = found->second.whole;
    // The header makes the next worker read the marker `begun`. Otherwise that marker would make the message a copy.
    message& first = going.publish.front();
    if (first.id == from.id && !found->second.begin_marker.empty() && first.find_header(kHeaderFollows) == nullptr) {
      first.headers.push_back({kHeaderFollows, "1"});
    }
    // Jobs that go to other workers must not come back with the message, whatever happens to the marker.
    const auto is_given_away = [](const message& m) { return m.due == 0; };
    if (s.rest && std::any_of(going.publish.begin(), going.publish.end(), is_given_away)) {
      going.publish.insert(going.publish.begin(), *s.rest);
      going.keeps_content = false;
    }
    // Among the records, because the store has those before the broker has the message. If the old one comes back all
    // the same, the job goes on in only one of them. With Redis, the markers of successors do that.
    const message& next = going.publish.front();
    if (sql_ != nullptr && going.final && going.publish.size() == 1 && starts_once(from) && from.jobs <= 1 &&
        is_unique_id(from.id) && next.id != from.id) {
      going.records.push_back(marker_chunk("retried", from, marker_name("begun", next)));
      s.published = marker_chunk("published", from, next.id);
    }
  }

  void on_settled(noted_settlement& s, settle_outcome outcome) {
    if (outcome.refused && s.what.keeps_content) ++*outcome.refused;  // the caller counts the replacement too
    const auto found = s.rest && !calls_->has_ended() ? held_.find(s.what.token) : held_.end();
    if (outcome.status == settle_status::settled && !calls_->has_ended()) {
      if (s.rest && found != held_.end()) found->second.left = s.rest->data;
      const bool marks_ends = found != held_.end() && is_unique_id(found->second.whole.id);
      // The jobs of a void successor have not left the message.
      confirm_successors(*broker_->results(), s.successors,
                         calls_->guarded([this, ended = notes_ends ? s.ended : std::nullopt] {
                           if (ended) note_ended(*ended);
                         }));
      if (s.published) {
        broker_->results()->keep_results({*s.published}, [](const maybe_failure&) {});  // or the job may be dead
      }
    }
    std::exchange(s.then, nullptr)(std::move(outcome));
  }

  void note_ended(const result_chunk& marker) {
    broker_->results()->keep_results({marker}, [warn = warn_](const maybe_failure& why) {
      if (why && warn) warn("ends_not_noted", why->text + "; finished jobs may run again if this worker is killed");
    });
  }

  sql_store* const sql_;
  const std::shared_ptr<const open_calls> calls_;
  const std::function<void(const char*, const std::string&)> warn_;
  const std::string mark_;  // with a token, it tells this transport's markers from those of others
  // Used on the loop:
  redeliveries returned_;
  std::unordered_map<delivery_token, carried> held_;
  std::map<subscription_id, redeliveries::receiver> receivers_;
};

}  // namespace

std::vector<result_chunk> to_push(const std::vector<result_chunk>& results) {
  std::vector<result_chunk> pushed;
  std::copy_if(results.begin(), results.end(), std::back_inserter(pushed),
               [](const result_chunk& chunk) { return chunk.push && !is_group_reply(chunk.reply); });
  return pushed;
}

void change_store_gates(sql_store& sql, gate_changes changes, transport::reply<gate_answer> then) {
  if (changes.parked.empty() && changes.staged.empty()) {
    return sql.store.gates()->change_gates(std::move(changes), std::move(then));
  }
  const auto change = [&sql, changes = std::make_shared<gate_changes>(std::move(changes)),
                       then = std::move(then)](const maybe_failure& why) {
    why ? then({}, why) : sql.store.gates()->change_gates(std::move(*changes), then);
  };
  sql.owner.refresh([&sql, change] { sql.owner.is_foreign() ? sql.owner.share(change) : change({}); });
}

std::unique_ptr<transport> with_deduplication(std::unique_ptr<transport> storing, sql_store* sql,
                                              std::shared_ptr<const open_calls> calls, const transport_limits& lim) {
  return std::make_unique<deduplicating_transport>(std::move(storing), sql, std::move(calls), lim);
}

}  // namespace leveret::core
