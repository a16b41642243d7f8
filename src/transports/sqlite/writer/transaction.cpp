// The transaction of a round: see writer.hpp.
#include <algorithm>
#include <iterator>
#include <utility>

#include "base/faults.hpp"
#include "message/queue_names.hpp"
#include "transports/join_notices.hpp"
#include "transports/replayed.hpp"
#include "transports/sqlite/file/bell_layout.hpp"
#include "transports/sqlite/file/fork.hpp"
#include "transports/sqlite/writer/writer.hpp"

namespace leveret::core::sqlite {

namespace {

// The bodies in one transaction, unless a single operation has more.
constexpr std::size_t kTransactionBytes = 8u << 20;
constexpr std::chrono::milliseconds kTurnPatience{1000};
constexpr std::chrono::milliseconds kSayLocked{50};
constexpr std::chrono::milliseconds kSayAgain{200};
constexpr std::size_t kDueAtOnce = 1000;

std::size_t bytes_of(const write_op& op) {
  if (const auto* gates = std::get_if<change_gates_op>(&op)) return gates->bytes;
  const auto* publish = std::get_if<publish_op>(&op);
  return publish == nullptr ? 0 : publish->bytes;
}

/// Whether losing the commit in a power cut does no harm, because the messages are where they were.
bool may_be_lost(const write_op& op) {
  return std::holds_alternative<release_op>(op) || std::holds_alternative<report_op>(op) ||
         std::holds_alternative<take_lead_op>(op) || std::holds_alternative<stop_leading_op>(op);
}

}  // namespace

bool writer::may_wait(const write_op& op) const {
  const auto* settle = std::get_if<settle_op>(&op);
  return settle != nullptr && limits_.ack_flush.count() > 0 && !blocked_ &&
         std::all_of(settle->settlements.begin(), settle->settlements.end(), [](const settlement& s) {
           return s.final && s.results.empty() && s.publish.empty() && s.dead.empty() && s.released.empty() &&
                  s.notices.empty() && !s.gates && s.records.empty();
         });
}

bool writer::is_full(const subscription& s) noexcept { return s.messages >= s.w.messages || s.bytes >= s.w.bytes; }

std::chrono::nanoseconds writer::ack_patience() const {
  // If the worker is killed, a job whose end is not stored runs again.
  if (acks_are_rare_) return std::chrono::nanoseconds(0);
  const std::chrono::nanoseconds most = limits_.ack_flush;
  if (limits_.ack_flush_commits == 0) return most;
  // No program learns of the last ends later because of it, and no free consumer waits for new messages.
  const bool may_take_long = held_.size() > acked_ && std::none_of(subs_.begin(), subs_.end(), [](const auto& each) {
                               return is_full(each.second);
                             });
  if (may_take_long) return most;
  return std::min(most, limits_.ack_flush_commits * commit_took_);
}

// Acknowledgements must be written now if anything else waits for them: another write, a consumer that leaves, a
// consumer with a full window that is about to run out of work, or `close`.
bool writer::acks_are_due() const {
  if (acks_.empty()) return false;
  if (!writes_.empty() || acked_ >= limits_.ack_flush_messages || closed()) return true;
  if (steady::now() >= acks_since_ + ack_patience()) return true;
  return std::any_of(subs_.begin(), subs_.end(), [this](const auto& each) {
    const subscription& s = each.second;
    return s.messages > 0 && (!s.active || !s.base.empty() || (is_full(s) && 8 * acked_ >= s.messages));
  });
}

void writer::join_acks() {
  writes_.insert(writes_.begin(), std::make_move_iterator(acks_.begin()), std::make_move_iterator(acks_.end()));
  acks_.clear();
  acked_ = 0;
}

bool writer::needs_transaction() {
  if (!writes_.empty()) return true;
  if (steady::now() < retry_at_) return false;
  if (!give_backs_.empty() || !gone_.empty() || trim_ || trim_gates_ || owner_moved_) return true;
  if (consumers_changed_ && owner_ == 0 && consumers_.empty()) consumers_changed_ = false;
  if (consumers_changed_) return true;
  if (active_subs_ == 0) return false;
  if (look_for_due_) {
    first_due_ = store_.first_due();
    look_for_due_ = false;
  }
  if (first_due_ && *first_due_ <= loop_.wall()) return true;
  // One query answers for all queues up to the next one with ready messages, so idle queues cost almost nothing.
  queue_key from = INT64_MAX;
  queue_key ready = 0;
  for (auto& [id, s] : subs_) {
    if (!s.maybe_ready) continue;
    if (s.base.empty() && !has_room(s)) continue;  // for an ordered queue this takes longer than the query
    if (s.key < from || s.key > ready) {
      from = s.key;
      ready = store_.next_ready(from);
    }
    if (s.key == ready && !has_room(s)) continue;
    if (s.key == ready && !store_.is_held_back(s.key)) return true;
    s.maybe_ready = false;
  }
  return false;
}

void writer::transact() {
  refuse_expired("its deadline had passed before it was begun");
  turn_watch watch(seat_.header());
  if (!has_only_a_send()) return transact_itself(watch);
  offers_.begin_send();
  if (!store_through_another(watch, kTurnPatience)) transact_itself(watch);
  offers_.end_send();
}

void writer::transact_itself(turn_watch& watch) {
  const auto attempt = [this, &watch]() -> std::optional<database_error> {
    try {
      {
        const outside_sqlite outside;
        offers_.take_turn(watch, kTurnPatience);
      }
      if (!wait_for_lock()) {
        withdraw_offer();
        seat_.end_turn();
        return std::nullopt;
      }
      end_offer();
      run_steps();
      faults::hit(faults::point::before_commit);
      const steady::time_point began = steady::now();
      store_.commit();
      if (store_.synced()) commit_took_ = steady::now() - began;
    } catch (const database_error& e) {
      return e;
    }
    faults::hit(faults::point::after_commit);
    committed();
    return std::nullopt;
  };
  std::optional<database_error> failed = attempt();
  if (!failed) return;
  rolled_back(*failed);
  if (!failed->disk_full()) return;
  // On a full disk, new messages are refused. Operations that end messages are tried again in the log's own space.
  store_.try_checkpoint();
  if (in_transaction_ == 0) return;
  in_transaction_ = 0;
  failed = attempt();
  if (!failed) return;
  rolled_back(*failed);
  for (std::size_t i = 0; i < in_transaction_; ++i) {
    refuse(writes_.front(), describe(*failed, "store it"), false);
    writes_.pop_front();
  }
  in_transaction_ = 0;
}

// Decided at every attempt, because operations that come in meanwhile join this transaction.
bool writer::needs_sync() const {
  if (offers_.any()) return true;
  return at_.how == durability::full && (trim_ || !std::all_of(writes_.begin(), writes_.end(), may_be_lost));
}

bool writer::wait_for_lock() {
  const steady::time_point start = steady::now();
  steady::time_point say_at = start + kSayLocked;
  std::chrono::microseconds pause(200);
  std::string text;
  while (!store_.begin(needs_sync())) {
    const steady::time_point now = steady::now();
    if (now >= say_at) {
      say_at = now + kSayAgain;
      const std::string holder = describe_lock_holder(at_.path, seat_.last_writer());
      const auto waited = std::chrono::duration_cast<std::chrono::milliseconds>(now - start).count();
      text = "the file " + at_.path + " has been locked for " + std::to_string(waited) + " ms by " +
             (holder.empty() ? "another program" : holder);
      set_health(health_state::blocked, text);
      blocked_ = true;
    }
    if (!text.empty()) {
      // While it waits, it does everything that needs no lock.
      seat_.beat();
      if (is_offered_ && offers_.is_stored()) withdraw_offer();
      take_inbox();
      serve_others();
      serve_watchers();
      refuse_expired(text + "; let that program go on (kill -CONT) or end it");
      flush();
      if (ending() || (writes_.empty() && !needs_transaction())) return false;
    }
    const outside_sqlite outside;
    std::this_thread::sleep_for(pause);
    pause = std::min(pause * 2, std::chrono::microseconds(5000));
  }
  seat_.note_writer();
  return true;
}

void writer::refuse_expired(const std::string& why) {
  const loop::clock::time_point now = loop_.now();
  if (is_offered_ && std::get<publish_op>(writes_.front()).deadline <= now) withdraw_offer();
  for (auto i = writes_.begin(); i != writes_.end();) {
    auto* publish = std::get_if<publish_op>(&*i);
    if (publish == nullptr || publish->deadline > now) {
      ++i;
      continue;
    }
    const std::string queue = publish->messages.empty() ? std::string() : publish->messages.front().queue;
    std::string text = "cannot publish to \"";
    text.append(queue).append("\": ").append(why);
    refuse(*i, {errc::broker_unavailable, std::move(text)}, false);
    i = writes_.erase(i);
  }
}

void writer::run_steps() {
  ended_.clear();
  replaced_.clear();
  leased_.clear();
  exhausted_.clear();
  new_owner_ = 0;
  gone_done_ = false;
  for (auto& [id, s] : subs_) s.freed_messages = s.freed_bytes = 0;
  in_transaction_ = 0;
  published_bytes_ = 0;
  if (file_replaced()) throw moved_error();
  step_offers();
  std::size_t bytes = 0;
  for (write_op& op : writes_) {
    bytes += bytes_of(op);
    if (in_transaction_ > 0 && bytes > kTransactionBytes) break;
    ++in_transaction_;
    std::visit([this](auto& one) { step(one); }, op);
  }
  for (const lease& l : give_backs_) store_.give_back(owner_, l, false);
  if (trim_) trim_ = store_.trim_results(loop_.wall(), kTrimAtOnce);
  if (trim_gates_ || store_.gates().were_changed()) trim_gates_ = store_.gates().trim(loop_.wall());
  step_owners();
  if (active_subs_ > 0 && first_due_ && *first_due_ <= loop_.wall()) {
    store_.move_due(loop_.wall(), kDueAtOnce);
    first_due_ = store_.first_due();
  }
  note_rings(store_.rings());
  step_leases();
}

bool writer::has_disk_for(std::uint64_t bytes) {
  if (bytes < disk_room_) {
    disk_room_ -= bytes;
    published_bytes_ += bytes;
    return true;
  }
  const std::uint64_t left = store_.room();
  disk_room_ = left / 64;  // until the next check; other processes may write as much in that time
  if (published_bytes_ + 2 * bytes > left) return false;
  published_bytes_ += bytes;
  return true;
}

void writer::step(publish_op& op) {
  if (!has_disk_for(op.bytes)) {
    op.outcomes.assign(op.messages.size(), {publish_status::refused, no_room(at_.path), {}});
    return;
  }
  op.outcomes.assign(op.messages.size(), {publish_status::accepted, {}, {}});
  const unix_ms now = loop_.wall();
  for (std::size_t i = 0; i < op.messages.size(); ++i) {
    const message& m = op.messages[i];
    publish_outcome& out = op.outcomes[i];
    const auto queue = store_.find_queue(m.queue);
    if (m.id.empty()) {
      out = {publish_status::refused,
             {errc::invalid_argument, "cannot publish to \"" + m.queue + "\": the message has no id"},
             {}};
    } else if (m.data.size() > limits_.max_message_bytes) {
      out = {publish_status::refused,
             {errc::refused, "cannot publish to \"" + m.queue + "\": the message has " + std::to_string(m.data.size()) +
                                 " bytes, the limit is " + std::to_string(limits_.max_message_bytes) +
                                 "; send smaller batches or arguments"},
             {}};
    } else if (!queue) {
      out = {publish_status::refused, no_queue("publish to", m.queue, at_.path), {}};
    } else if (auto holder = store_.find_other_holder(m, now)) {
      out.existing = std::move(*holder);
    } else {
      store_.publish(m, *queue, now);
      if (const auto again = restarted_chunk(m)) store_.add_result(*again, now);
    }
  }
}

void writer::step(declare_op& op) { store_.declare(op.queue); }

void writer::step(settle_op& op) {
  op.outcomes.clear();
  std::vector<message> notices;
  for (settlement& s : op.settlements) {
    op.outcomes.push_back(settle_one(s));
    if (op.outcomes.back().status != settle_status::settled) continue;
    notices.insert(notices.end(), s.notices.begin(), s.notices.end());
  }
  for (const message& m : join_notices(std::move(notices))) store_.publish(m, store_.declare(m.queue), loop_.wall());
}

settle_outcome writer::settle_one(settlement& s) {
  const auto found = held_.find(s.token);
  if (found == held_.end() || ended_.count(s.token) != 0) {
    return {settle_status::fenced, "the delivery was settled, released or lost before"};
  }
  const held& h = found->second;
  const auto end = [&](settle_status status, const std::string& why) -> settle_outcome {
    free_room(h);
    ended_.insert(s.token);
    return {status, why};
  };
  for (const message& m : s.publish) {
    // The consumer keeps the delivery and may settle it in another way. A message that grew past the limit (a retry
    // with its errors) is stored anyway, because its jobs would otherwise run again and again.
    if (m.id.empty()) return {settle_status::failed, "cannot settle: a message for \"" + m.queue + "\" has no id"};
    if (store_.find_queue(m.queue)) continue;
    return {settle_status::failed, no_queue("settle: cannot publish to", m.queue, at_.path).text};
  }
  lease l = h.l;
  const bool part = !s.final && !s.publish.empty();
  const bool ours = s.final ? store_.end(owner_, l)
                    : part  ? store_.replace(owner_, l, s.publish.front())
                            : store_.holds(owner_, l);
  if (!ours) return end(settle_status::fenced, "the delivery was lost and is another consumer's");
  const unix_ms now = loop_.wall();
  for (const claimed_key& key : s.released) store_.release_key(key);
  for (std::size_t i = part ? 1 : 0; i < s.publish.size(); ++i) {
    // NOLINTNEXTLINE(bugprone-unchecked-optional-access): each queue was found above
    store_.publish(s.publish[i], *store_.find_queue(s.publish[i].queue), now);
  }
  if (s.final || part) {
    for (const dead_job& d : s.dead) store_.add_dead(d);
  }
  if (s.gates) store_.gates().change(*s.gates, now);
  for (const result_chunk& r : s.results) store_.add_result(r, now);
  for (const result_chunk& r : s.records) store_.add_result(r, now);
  if (const std::size_t added = s.results.size() + s.records.size(); added > 0) {
    store_.trim_results(now, std::max(kTrimAtOnce, 2 * added));
  }
  if (part) replaced_.emplace_back(s.token, l);
  return s.final ? end(settle_status::settled, {}) : settle_outcome{settle_status::settled, {}};
}

void writer::step(release_op& op) {
  for (const delivery_token token : op.tokens) {
    const auto found = held_.find(token);
    if (found == held_.end() || ended_.count(token) != 0) continue;
    store_.give_back(owner_, found->second.l, false);
    free_room(found->second);
    ended_.insert(token);
  }
}

void writer::step(purge_op& op) {
  op.before = op.state;
  if (!op.found) {
    op.state.dead = op.before.dead = is_dead_queue(op.queue);
    const auto queue = store_.find_queue(std::string(without_dead(op.queue)));
    if (!queue) {
      op.finished = true;
      return;
    }
    op.found = true;
    op.state.queue = op.before.queue = *queue;
  }
  op.finished = !store_.purge_step(op.state, loop_.wall());
}

void writer::free_room(const held& h) {
  const auto found = subs_.find(h.sub);
  if (found == subs_.end()) return;
  found->second.freed_messages += 1;
  found->second.freed_bytes += static_cast<std::uint64_t>(h.l.bytes);
  found->second.maybe_ready = true;
}

void writer::committed() {
  offers_.answer(std::exchange(collected_, {}), offer_fate::stored, commit_took_);
  retry_at_ = {};
  if (blocked_) {
    blocked_ = false;
    set_health(health_state::connected, {});
  }
  const std::uint64_t rings = store_.take_rings();
  seat_.ring(rings);
  note_rings(rings);
  for (const auto& [token, l] : replaced_) {
    const auto found = held_.find(token);
    if (found == held_.end()) continue;
    if (const auto sub = subs_.find(found->second.sub); sub != subs_.end()) {
      sub->second.bytes += static_cast<std::uint64_t>(l.bytes) - static_cast<std::uint64_t>(found->second.l.bytes);
    }
    found->second.l = l;
  }
  replaced_.clear();
  for (const delivery_token token : ended_) forget(token);
  ended_.clear();
  for (auto& [id, s] : subs_) s.freed_messages = s.freed_bytes = 0;
  give_backs_.clear();
  if (gone_done_) gone_.clear();
  owner_moved_ = false;
  consumers_changed_ = false;
  for (const queue_key queue : std::exchange(recounted_, {})) {
    if (consumers_[queue] == 0) consumers_.erase(queue);
  }
  if (new_owner_ != 0) {
    if (owner_ != 0) lose_everything();
    owner_ = new_owner_;
    consumers_changed_ = false;
  }
  for (const subscription_id id : exhausted_) {
    if (const auto found = subs_.find(id); found != subs_.end()) found->second.maybe_ready = false;
  }
  // A job that was cancelled before its message was leased must be known before the delivery.
  if (!leased_.empty()) maybe_cancelled_ = true;
  for (leased& c : leased_) {
    c.token = ++last_token_;
    held_.emplace(c.token, held{c.l, c.sub});
    subscription& s = subs_.at(c.sub);
    ++s.messages;
    s.bytes += static_cast<std::uint64_t>(c.l.bytes);
    unread_.push_back(c);
  }
  leased_.clear();
  for (; in_transaction_ > 0; --in_transaction_) {
    const auto* purge = std::get_if<purge_op>(&writes_.front());
    const auto* revise = std::get_if<revise_op>(&writes_.front());
    if ((purge != nullptr && !purge->finished) || (revise != nullptr && !revise->finished)) {
      // The next step comes after the operations that have arrived since.
      writes_.push_back(std::move(writes_.front()));
    } else {
      answer(writes_.front());
    }
    writes_.pop_front();
  }
  flush();
  store_.checkpoint_if_needed();
  seat_.end_turn();
}

void writer::forget(delivery_token token) {
  const auto found = held_.find(token);
  if (found == held_.end()) return;
  if (const auto sub = subs_.find(found->second.sub); sub != subs_.end()) {
    --sub->second.messages;
    sub->second.bytes -= static_cast<std::uint64_t>(found->second.l.bytes);
    sub->second.maybe_ready = true;
    if (!sub->second.active && sub->second.messages == 0) subs_.erase(sub);
  }
  held_.erase(found);
}

void writer::give_back_later(delivery_token token) {
  const auto found = held_.find(token);
  if (found == held_.end()) return;
  give_backs_.push_back(found->second.l);
  forget(token);
}

void writer::rolled_back(const database_error& e) {
  const bool unknown = store_.failed_in_commit() && !e.disk_full();
  store_.rollback();
  withdraw_offer();
  offers_.answer(std::exchange(collected_, {}), unknown ? offer_fate::unknown : offer_fate::not_stored);
  seat_.end_turn();
  on_database_error(e);
  leased_.clear();
  for (auto& [id, s] : subs_) s.freed_messages = s.freed_bytes = 0;
  look_for_due_ = true;
  for (write_op& op : writes_) {
    if (auto* purge = std::get_if<purge_op>(&op)) purge->state = purge->before;
    if (auto* revise = std::get_if<revise_op>(&op)) revise->state = revise->before;
  }
  // The failure may have come before any operation was chosen.
  if (in_transaction_ == 0) in_transaction_ = writes_.size();
  // On a full disk, the caller tries settlements and releases once more.
  std::size_t kept = 0;
  for (std::size_t i = 0; i < in_transaction_; ++i) {
    write_op op = std::move(writes_[i]);
    const bool again =
        e.disk_full() && (std::holds_alternative<settle_op>(op) || std::holds_alternative<release_op>(op));
    if (again) {
      writes_[kept++] = std::move(op);
    } else {
      refuse(op, describe(e, "store it"), unknown);
    }
  }
  writes_.erase(writes_.begin() + static_cast<std::ptrdiff_t>(kept),
                writes_.begin() + static_cast<std::ptrdiff_t>(in_transaction_));
  in_transaction_ = kept;
}

}  // namespace leveret::core::sqlite
