#include "worker/recovery/lost_deliveries.hpp"

#include <algorithm>
#include <iterator>

#include "codec/id_since.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "settling/redelivery.hpp"

namespace leveret::core {

void lost_deliveries::lose(held_delivery& a) {
  if (a.is_lost()) return;
  a.hold = hold_state::lost;
  ++running_;
  // Not while results are being stored, because they may be the reason for the lost connection, and would break the
  // next one too. Not after a long time either, because a broker that takes back messages after a timeout would do so
  // forever.
  const message& m = a.running->what().msg;
  const bool is_storing = a.checkpoint == checkpoint_state::unanswered;
  if (!is_storing && c_.events.now() - a.since < c_.settings.forgiven && !starts_once(m)) excuse(m.id);
  a.running->stop_starting();
}

void lost_deliveries::give_up(held_delivery& a) {
  lose(a);
  a.hold = hold_state::given_up;
}

void lost_deliveries::on_ended(held_delivery&& a) {
  --running_;
  const work& w = *a.running;
  if (w.unstarted().size() == w.lines()) {
    if (starts_once(w.what().msg) && !c_.stopping) excuse(w.what().msg.id);
    return;
  }
  // Another worker may have made it dead. A replay would then repeat its effects.
  if (starts_once(w.what().msg) && w.succeeded_lines() > 0) {
    c_.log.log(LEVERET_WARNING, "settle_fenced", c_.returner.identify(w.what().msg, w.line(0), 0).id,
               "the job has succeeded, but this worker no longer holds it; if it is dead as crashed, do not replay "
               "it, but use leveret dead done");
  }
  const delivery_token token = w.token();
  ended_.emplace(token, std::move(a));
  c_.events.after(c_.settings.lost_outcomes_stay, [this, token] { ended_.erase(token); });
}

void lost_deliveries::excuse(const std::string& message_id) {
  if (excused_.size() >= c_.settings.deduplication + held_.size()) excused_.clear();
  ++excused_[message_id];
}

void lost_deliveries::forget(const std::string& message_id) {
  if (!excused_.empty()) excused_.erase(message_id);
}

void lost_deliveries::forgive(delivery& d) const {
  if (d.returns <= 0 || excused_.empty()) return;
  const auto found = excused_.find(d.msg.id);
  if (found != excused_.end()) d.returns = std::max(d.returns - found->second, 0);
}

held_delivery* lost_deliveries::resume(const consumed_queue& queue, const delivery& d) {
  if (running_ == 0 && ended_.empty()) return nullptr;
  for (held_deliveries* const all : {&held_, &ended_}) {
    const auto found = std::find_if(all->begin(), all->end(), [&](const auto& each) {
      const held_delivery& a = each.second;
      return a.hold == hold_state::lost && is_as_left(a, queue, d) &&
             (all == &ended_ || !a.running->running_lines(1).empty());
    });
    if (found == all->end()) continue;
    auto node = all->extract(found);
    node.key() = d.token;
    held_delivery& a = held_.insert(std::move(node)).position->second;
    all == &ended_ ? ++a.queue->held : --running_;
    a.hold = hold_state::held;
    a.running->continue_as(d.token);
    return &a;
  }
  return nullptr;
}

bool lost_deliveries::is_as_left(const held_delivery& a, const consumed_queue& queue, const delivery& d) const {
  const message& m = a.running->what().msg;
  if (a.queue != &queue || m.id != d.msg.id || a.checkpoint != checkpoint_state::stored) return false;
  const bool is_whole = a.kept.empty() || a.kept.size() == a.running->lines();
  return d.msg.data.view() == (is_whole ? m : with_only(m, a.kept, c_.returner)).data.view();
}

bool lost_deliveries::keep_waiting(consumed_queue& queue, delivery& d) {
  if (running_ == 0) return false;
  const bool waits = std::any_of(held_.begin(), held_.end(), [&](const auto& each) {
    const held_delivery& a = each.second;
    return a.is_lost() && ((queue.ordered && a.queue == &queue) || runs_job_of(a, d.msg));
  });
  if (waits) waiting_.push_back({&queue, std::move(d)});
  return waits;
}

// Another worker may have put the job into a new message, where its line has its id.
bool lost_deliveries::runs_job_of(const held_delivery& a, const message& m) const {
  const work& w = *a.running;
  if (w.what().msg.id == m.id) return true;
  std::unordered_set<std::string> ids;
  const std::string_view data = m.data.view();
  const std::vector<std::uint32_t> starts = split_lines(data);
  for (std::uint32_t i = 0; i + 1 < starts.size(); ++i) {
    ids.emplace(c_.returner.identify(m, data.substr(starts[i], starts[i + 1] - 1 - starts[i]), i).id);
  }
  const std::vector<std::uint32_t> running = w.unended();
  return std::any_of(running.begin(), running.end(), [&](std::uint32_t i) {
    return ids.count(std::string(c_.returner.identify(w.what().msg, w.line(i), i).id)) != 0;
  });
}

std::size_t lost_deliveries::origin_of(const consumed_queue& queue, const message& m) const {
  if (c_.can.is_database || queue.ordered) return 0;  // ordered messages run one after another
  const std::string_view first = m.data.view().substr(0, m.data.view().find('\n'));
  const std::string_view root = c_.returner.identify(m, first, 0).result_id;
  if (is_unique_id(root)) return std::hash<std::string_view>()(root) | 1U;
  const auto since = static_cast<std::size_t>(id_since(first));  // other programs may use one id for many jobs
  return since == 0 ? 0 : (std::hash<std::string_view>()(root) + 2 * since) | 1U;
}

bool lost_deliveries::keep_behind_copy(consumed_queue& queue, delivery& d, std::size_t origin) {
  if (origin == 0) return false;
  std::uint32_t& count = origins_[origin];
  const auto has_copy = [&](const auto& each) {
    return each.second.origin == origin && runs_job_of(each.second, d.msg);
  };
  if (count > 0 && std::any_of(held_.begin(), held_.end(), has_copy)) {
    behind_copies_.insert(d.token);
    ++queue.held;  // so that the window grows if a thread is free
    waiting_.push_back({&queue, std::move(d)});
    return true;
  }
  ++count;
  return false;
}

bool lost_deliveries::forget_origin(held_delivery& a) {
  const auto found = origins_.find(std::exchange(a.origin, 0));
  if (found == origins_.end()) return false;
  if (--found->second == 0) origins_.erase(found);
  return !waiting_.empty();
}

void lost_deliveries::begin_move(delivery_token token) {
  if (!c_.can.is_database) moving_.insert(token);
}

void lost_deliveries::end_move(delivery_token token, std::function<void()> then) {
  constexpr std::chrono::milliseconds kAckLeaves{50};
  if (moving_.count(token) == 0) return;
  c_.events.after(kAckLeaves, [this, token, then = std::move(then)] {
    moving_.erase(token);
    if (moving_.empty()) then();
  });
}

bool lost_deliveries::keep_behind_moves(consumed_queue& queue, delivery& d) {
  if (moving_.empty() || (!queue.suspects && crashes_of(d) == 0)) return false;
  waiting_.push_back({&queue, std::move(d)});
  return true;
}

void lost_deliveries::log_copy(const std::string& message_id) {
  constexpr std::chrono::seconds kTogether{5};
  if (copies_++ > 0) return;
  c_.log.log(LEVERET_INFO, "duplicate_message", message_id, "its jobs have run already; acknowledged");
  c_.events.after(kTogether, [this] {
    const std::uint64_t more = std::exchange(copies_, 0) - 1;
    if (more > 0) c_.log.log(LEVERET_INFO, "duplicate_message", {}, "and " + std::to_string(more) + " more messages");
  });
}

std::vector<lost_deliveries::waiting_delivery> lost_deliveries::take_waiting(const consumed_queue* queue) {
  const auto stays = [queue](const waiting_delivery& each) { return queue != nullptr && each.queue != queue; };
  const auto first = std::stable_partition(waiting_.begin(), waiting_.end(), stays);
  std::vector<waiting_delivery> taken(std::make_move_iterator(first), std::make_move_iterator(waiting_.end()));
  waiting_.erase(first, waiting_.end());
  for (const waiting_delivery& each : taken) {
    if (behind_copies_.erase(each.what.token) != 0) --each.queue->held;
  }
  return taken;
}

bool lost_deliveries::drop_waiting(delivery_token token) {
  const auto is_it = [token](const waiting_delivery& each) { return each.what.token == token; };
  const auto found = std::find_if(waiting_.begin(), waiting_.end(), is_it);
  if (found == waiting_.end()) return false;
  if (behind_copies_.erase(token) != 0) --found->queue->held;
  waiting_.erase(found);
  return true;
}

}  // namespace leveret::core
