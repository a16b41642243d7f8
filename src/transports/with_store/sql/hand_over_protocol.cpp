#include "transports/with_store/sql/hand_over_protocol.hpp"

#include <algorithm>
#include <utility>
#include <vector>

#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/markers.hpp"
#include "transports/with_store/sql/move_records.hpp"

namespace leveret::core {

bool hand_over_protocol::applies(const settlement& s, const open_delivery& from) const {
  if (sql_ == nullptr || !sql_->owner.hands_over() || from.last_try == failed_try::gates_stored) return false;
  const bool needs_store = !s.results.empty() || !s.records.empty() || !s.released.empty() || s.gates;
  if (!needs_store && (from.last_try == failed_try::hand_over_failed || sql_->owner.is_store_down())) return false;
  // A marker applies to all messages with its id, so one that keeps the id stays with the broker.
  const auto stays = [&from](const message& m) { return is_ordered(m.queue) || m.id == from.whole.id; };
  return std::none_of(s.publish.begin(), s.publish.end(), stays);
}

void hand_over_protocol::settle(routed_settlement s, const open_delivery& from) {
  // The same for a settlement that is repeated.
  std::string value = deliveries_.unique_value(s.what.token) + " " + std::to_string(from.moves);
  if (s.what.final) value.insert(0, kAllMoved);
  // Another program may send an equal message again, and that is a new job.
  const bool may_be_new = !is_unique_id(from.whole.id) && !from.is_redelivery && from.move_marker.empty();
  exchanged_value marker{marker_name("moved", from.whole), may_be_new ? "*" : from.move_marker, value, kMarkerTtl};
  std::vector<message> replies = sql_->replies.add_to(s.what);
  settlement stored = s.what;
  if (s.ended) stored.records.push_back(*s.ended);
  record_moves_without_results(stored, sql_->store, sql_->calls.events().wall());
  auto on_answer = [this, value, s = std::move(s), replies = std::move(replies)](bool is_stored,
                                                                                 const maybe_failure& why) mutable {
    if (is_stored) sql_->replies.send(replies);
    open_delivery* const d = deliveries_.find(s.what.token);
    if (d == nullptr) return deliveries_.fence(std::move(s));
    if (is_stored) return acknowledge(s, value);
    if (why) {
      d->last_try = failed_try::hand_over_failed;
      return s.then({settle_status::failed, why->text});
    }
    const bool is_duplicate = d->begin == begin_state::left && !d->is_redelivery;  // see begin_protocol::mark
    d->standing = is_duplicate ? delivery_standing::duplicate : delivery_standing::overtaken;
    deliveries_.fence(std::move(s));
  };
  sql_->moves.add(std::move(stored), std::move(marker), std::move(on_answer));
}

// After a hand-over the jobs are safe, also if the delivery was lost.
void hand_over_protocol::acknowledge(const routed_settlement& s, const std::string& marker) {
  settlement last;
  last.token = s.what.token;
  last.final = s.what.final;
  last.results = to_push(s.what.results);
  const auto on_answer = [this, token = last.token, marker, rest = s.rest, then = s.then](const auto& outcomes) {
    open_delivery* const d = deliveries_.find(token);
    if (d == nullptr || (!rest && outcomes.front().status == settle_status::failed)) return then(outcomes.front());
    d->move_marker = marker;
    ++d->moves;
    if (rest) d->left = rest->data;
    then({});
  };
  sql_->broker.settle({std::move(last)}, on_answer);
}

}  // namespace leveret::core
