#include "transports/with_store/deduplication/broker_protocol.hpp"

#include <algorithm>
#include <chrono>
#include <memory>
#include <utility>

#include "codec/child_ends.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "transports/markers.hpp"

namespace leveret::core {
namespace {

/// A message that comes back later than this parks its jobs again.
constexpr std::chrono::hours kParkedMarkerTtl{1};

/// The store makes the ends of children from their results. But results are stored after keys are released, and the
/// cancellation of a parent must not take the next job with a child's id for that child.
bool ends_child_with_key(const settlement& s) {
  const auto is_of_child = [](const result_chunk& chunk) { return is_group_reply(chunk.reply); };
  return !s.released.empty() && std::any_of(s.results.begin(), s.results.end(), is_of_child);
}

template <class T>
void append_all(std::vector<T>& to, const std::vector<T>& more) {
  to.insert(to.end(), more.begin(), more.end());
}

/// The marker shares the transaction with the parked jobs, so it is there even if the broker gets no acknowledgement.
void add_gates(gate_changes& all, const settlement& s, const message& from) {
  if (ends_child_with_key(s)) {
    for (const result_chunk& chunk : s.results) append_all(all.entries, ends_of_children(chunk));
  }
  if (!s.gates) return;
  const gate_changes& own = *s.gates;
  append_all(all.kept, own.kept);
  append_all(all.entries, own.entries);
  append_all(all.sealed, own.sealed);
  append_all(all.finished, own.finished);
  append_all(all.permit_changes, own.permit_changes);
  append_all(all.parked, own.parked);
  if (own.parked.empty() || !is_unique_id(from.id)) return;
  const parked_message& first = own.parked.front();
  gate_entry marker{parked_gate(from), first.until.permit() == nullptr ? first.msg.id : first.acquire.ticket, {}};
  for (const parked_message& each : own.parked) marker.value.append(each.job).push_back('\n');
  all.kept.push_back({marker.gate, from.id, {}, kParkedMarkerTtl});
  all.entries.push_back(std::move(marker));
}

}  // namespace

void broker_protocol::settle(std::vector<routed_settlement> all) {
  std::vector<routed_settlement> plain;
  std::vector<routed_settlement> with_gates;
  gate_changes gates;
  for (routed_settlement& s : all) {
    const bool has_gates = sql_ != nullptr && !s.has_only_results() && (s.what.gates || ends_child_with_key(s.what));
    const open_delivery* const from = has_gates ? deliveries_.find(s.what.token) : nullptr;
    const bool needs_gates = from != nullptr && from->last_try != failed_try::gates_stored;
    if (needs_gates) add_gates(gates, s.what, from->whole);
    (needs_gates ? with_gates : plain).push_back(std::move(s));
  }
  if (!plain.empty()) settle_at_broker(std::move(plain));
  if (!with_gates.empty()) store_gates(std::move(gates), std::move(with_gates));
}

void broker_protocol::store_gates(gate_changes gates, std::vector<routed_settlement> all) {
  change_store_gates(*sql_, std::move(gates), [this, all](const gate_answer&, const maybe_failure& why) mutable {
    for (routed_settlement& s : all) {
      if (why) {
        s.then({settle_status::failed, why->text});
      } else if (open_delivery* const d = deliveries_.find(s.what.token)) {
        d->last_try = failed_try::gates_stored;  // its jobs may have left their gates when it is repeated
      }
    }
    if (!why) settle_at_broker(std::move(all));
  });
}

void broker_protocol::settle_at_broker(std::vector<routed_settlement> all) {
  const auto waiting = std::make_shared<std::vector<unconfirmed>>();
  std::vector<settlement> going;
  waiting->reserve(all.size());
  going.reserve(all.size());
  for (routed_settlement& each : all) {
    unconfirmed& s = waiting->emplace_back(unconfirmed{std::move(each)});
    s.what.gates = nullptr;
    if (const open_delivery* const from = deliveries_.find(s.what.token)) {
      if (!s.what.publish.empty()) prepare_messages(s, *from);
      if (s.ended && sql_ == nullptr && successors_.applies(from->whole)) {
        s.successors = successor_protocol::propose(s.what, from->whole, s.ended->data);
      }
    }
    going.push_back(std::exchange(s.what, {}));
    s.what.token = going.back().token;
    s.what.keeps_content = going.back().keeps_content;
  }
  broker_.settle(std::move(going), [this, waiting](std::vector<settle_outcome> outcomes) {
    for (std::size_t i = 0; i < outcomes.size(); ++i) {
      unconfirmed& s = (*waiting)[i];
      settle_outcome& outcome = outcomes[i];
      if (outcome.refused && s.what.keeps_content) ++*outcome.refused;  // the caller counts the replacement too
      if (outcome.status == settle_status::settled && !calls_.has_ended()) write_markers(s);
      std::exchange(s.then, nullptr)(std::move(outcome));
    }
  });
}

void broker_protocol::prepare_messages(unconfirmed& s, const open_delivery& from) const {
  std::vector<message>& publish = s.what.publish;
  const message& whole = from.whole;
  // The header makes the next worker read the marker `begun`. Otherwise that marker would make the message a duplicate.
  message& first = publish.front();
  if (first.id == whole.id && !from.begin_marker.empty() && first.find_header(kHeaderFollows) == nullptr) {
    first.headers.push_back({kHeaderFollows, "1"});
  }
  // Jobs that go to other workers must not come back with the message, whatever happens to the marker.
  const auto is_given_away = [](const message& m) { return m.due == 0; };
  if (s.rest && std::any_of(publish.begin(), publish.end(), is_given_away)) {
    publish.insert(publish.begin(), *s.rest);
    s.what.keeps_content = false;
  }
  // Among the records, because the store has those before the broker has the message. If the old one comes back all
  // the same, the job goes on in only one of them. With Redis, the markers of successors do that.
  const message& next = publish.front();
  if (sql_ != nullptr && s.what.final && publish.size() == 1 && starts_once(whole) && whole.jobs <= 1 &&
      is_unique_id(whole.id) && next.id != whole.id) {
    s.what.records.push_back(marker_chunk("retried", whole, marker_name("begun", next)));
    s.published = marker_chunk("published", whole, next.id);
  }
}

void broker_protocol::write_markers(const unconfirmed& s) {
  std::optional<result_chunk> ended;
  if (open_delivery* const from = deliveries_.find(s.what.token); from != nullptr && s.rest) {
    from->left = s.rest->data;
    if (is_unique_id(from->whole.id)) ended = s.ended;
  }
  // The jobs of a void successor have not left the message.
  successors_.confirm(s.successors, calls_.guarded([this, ended] {
    if (!ended) return;
    broker_.results()->keep_results({*ended}, [warn = warn_](const maybe_failure& why) {
      if (why && warn) warn("ends_not_noted", why->text + "; finished jobs may run again if this worker is killed");
    });
  }));
  if (s.published) broker_.results()->keep_results({*s.published}, [](const maybe_failure&) {});  // or it may be dead
}

}  // namespace leveret::core
