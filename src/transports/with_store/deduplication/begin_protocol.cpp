#include "transports/with_store/deduplication/begin_protocol.hpp"

#include <algorithm>
#include <string>
#include <utility>

#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/markers.hpp"
#include "transports/with_store/redis/successor_protocol.hpp"

namespace leveret::core {
namespace {

bool begins_job(const settlement& s) {
  return !s.final && s.publish.size() == 1 && s.publish.front().find_header(kHeaderBegun) != nullptr;
}

/// Whether the job goes on in another message, whose marker `begun` has another name.
bool moves_unbegun_job(const settlement& s, const open_delivery& from) {
  if (!s.final || from.begin != begin_state::unmarked || from.whole.jobs > 1) return false;
  const auto is_new = [&from](const message& m) { return m.id != from.whole.id; };
  return std::any_of(s.publish.begin(), s.publish.end(), is_new) || (s.gates && !s.gates->parked.empty());
}

}  // namespace

void begin_protocol::look_for_losses() {
  broker_.results()->intact_since(calls_.guarded([this](std::optional<unix_ms> since, const maybe_failure&) {
    if (since > 0) intact_since_ = *since;
  }));
}

void begin_protocol::note_first_delivery(const message& m) {
  if (intact_since_ == 0 || !starts_once(m) || !is_unique_id(m.id) || time_of(m.id) >= intact_since_) return;
  broker_.results()->exchange({marker_name("fresh", m), {}, std::to_string(intact_since_), kMarkerTtl},
                              [](const std::string&, const maybe_failure&) {});
}

bool begin_protocol::applies(const routed_settlement& s, const open_delivery& from) {
  return starts_once(from.whole) && (begins_job(s.what) || moves_unbegun_job(s.what, from));
}

bool begin_protocol::has_left(const std::string& value) { return value.rfind(kLeftUnbegun, 0) == 0; }

std::string begin_protocol::successor_in(const std::string& value) {
  const std::size_t space = value.find(' ', std::string_view(kLeftUnbegun).size());
  return has_left(value) && space != std::string::npos ? value.substr(space + 1) : std::string();
}

bool begin_protocol::is_abandoned(const std::string& value, const message& m) {
  const std::string* const abandoned = m.find_header(kHeaderFollows);
  const std::size_t start = has_left(value) ? std::string_view(kLeftUnbegun).size() : 0;
  const std::string writer = value.substr(start, value.find(' ', start) - start);
  return abandoned != nullptr && (*abandoned + ' ').find(' ' + writer + ' ') != std::string::npos;
}

bool begin_protocol::pass_on(delivery_token token, const transport::done& then) {
  const open_delivery* const d = deliveries_.find(token);
  if (d == nullptr || d->begin == begin_state::begun || d->standing != delivery_standing::current) return false;
  if (!starts_once(d->whole) || d->whole.jobs > 1 || is_ordered(d->whole.queue)) return false;
  settlement s;
  s.token = token;
  message& again = s.publish.emplace_back(d->whole);
  if (again.find_header(kHeaderFollows) == nullptr) again.headers.push_back({kHeaderFollows, "1"});
  for (header& h : again.headers) {
    if (h.name == kHeaderFollows) h.value += ' ' + deliveries_.unique_value(token);
  }
  broker_.settle({std::move(s)}, [&broker = broker_, token, then](const std::vector<settle_outcome>& outcomes) {
    outcomes.front().status == settle_status::failed ? broker.release({token}, then) : then({});
  });
  return true;
}

void begin_protocol::mark(routed_settlement s, open_delivery& from,
                          const std::function<void(routed_settlement)>& go_on) {
  const std::string own = deliveries_.unique_value(s.what.token);
  std::string wanted = s.what.final ? kLeftUnbegun + own : own;
  if (s.what.final && !s.what.publish.empty()) wanted += ' ' + successor_protocol::key_of(s.what.publish.front());
  auto on_value = [this, own, wanted, s = std::move(s), go_on](const std::string& value,
                                                               const maybe_failure& why) mutable {
    if (why) return s.then({settle_status::failed, why->text});
    if (open_delivery* const d = deliveries_.find(s.what.token)) {
      d->begin_marker = value;
      if (is_abandoned(value, d->whole)) return mark(std::move(s), *d, go_on);  // it has reached the store late
      d->begin = s.what.final && value == wanted ? begin_state::left : begin_state::begun;
      // The answer to its own begin may have been lost. A duplicate can go, because the other message gives the job its
      // end. A redelivery may be that message.
      if (value != wanted && value != own) {
        d->standing = d->is_redelivery ? delivery_standing::overtaken : delivery_standing::duplicate;
      }
    }
    if (!s.what.final) s.what.publish.clear();
    go_on(std::move(s));
  };
  // Other programs may use an id again, so a redelivery of their messages always counts as begun.
  if (!is_unique_id(from.whole.id)) return on_value(wanted, {});
  broker_.results()->exchange({marker_name("begun", from.whole), from.begin_marker, wanted, kMarkerTtl},
                              std::move(on_value));
}

}  // namespace leveret::core
