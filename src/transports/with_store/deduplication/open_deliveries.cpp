#include "transports/with_store/deduplication/open_deliveries.hpp"

#include <algorithm>
#include <unordered_set>
#include <utility>
#include <vector>

#include "message/ids.hpp"
#include "transports/early_ends.hpp"
#include "transports/markers.hpp"

namespace leveret::core {
namespace {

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

}  // namespace

void routed_settlement::find_leavers(const open_delivery& from) {
  std::vector<message>& publish = what.publish;
  if (!what.final && publish.empty()) return;
  const auto before = line_ids(from.whole, from.left);
  const auto after = what.final ? std::vector<std::string>() : line_ids(from.whole, publish.front().data);
  if (!before || !after) return;
  if (!what.final) {
    rest = std::move(publish.front());
    publish.erase(publish.begin());
    what.keeps_content = true;
  }
  const std::unordered_set<std::string_view> staying(after->begin(), after->end());
  std::string ids;
  for (const std::string& id : *before) {
    if (staying.count(id) == 0) ids.append(id).push_back('\n');
  }
  if (!ids.empty()) ended = marker_chunk("ended", from.whole, std::move(ids));
}

open_deliveries::open_deliveries(transport& broker, const open_calls& calls)
    : broker_(broker), calls_(calls), id_(make_message_id(calls.events().wall(), system_random())) {}

open_delivery* open_deliveries::find(delivery_token token) {
  const auto found = all_.find(token);
  return found == all_.end() ? nullptr : &found->second;
}

void open_deliveries::remove(delivery_token token) {
  if (open_delivery* const d = find(token); d != nullptr && d->phase != delivery_phase::held) {
    d->phase = delivery_phase::lost_while_settling;
  } else {
    all_.erase(token);
  }
}

bool open_deliveries::is_settling(const message& m) const {
  return std::any_of(all_.begin(), all_.end(), [&m](const auto& each) {
    return each.second.phase != delivery_phase::held && each.second.whole.id == m.id;
  });
}

std::string open_deliveries::unique_value(delivery_token token) const {
  return make_job_id(id_, static_cast<std::uint32_t>(token));
}

void open_deliveries::begin_settling(routed_settlement& s) {
  const delivery_token token = s.what.token;
  open_delivery* const found = find(token);
  if (found == nullptr || found->phase == delivery_phase::lost_while_settling) {
    s.what = {};
    return;
  }
  found->phase = delivery_phase::settling;
  s.then = [this, token, final = s.what.final, then = std::move(s.then),
            open = calls_.begin()](settle_outcome outcome) {
    if (open_delivery* const d = calls_.has_ended() ? nullptr : find(token)) {
      const bool is_over = outcome.status != settle_status::failed;
      const bool is_lost = std::exchange(d->phase, delivery_phase::held) == delivery_phase::lost_while_settling;
      if (is_over && d->last_try == failed_try::gates_stored) d->last_try = failed_try::none;
      if (is_lost || (final && is_over)) all_.erase(token);
    }
    then(std::move(outcome));
  };
}

void open_deliveries::fence(routed_settlement&& s) {
  const open_delivery* const d = find(s.what.token);
  const auto answer = [then = std::move(s.then)](const auto&...) {
    then({settle_status::fenced, "this worker no longer holds the message, or another worker has gone on with it"});
  };
  if (d == nullptr || !s.what.final) return calls_.events().post(answer);
  if (d->standing != delivery_standing::duplicate) return broker_.release({s.what.token}, answer);
  settlement nothing;
  nothing.token = s.what.token;
  broker_.settle({std::move(nothing)}, answer);
}

}  // namespace leveret::core
