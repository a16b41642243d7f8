#include "transports/sqlite/writer/transactions.hpp"

#include <algorithm>
#include <thread>

#include "base/faults.hpp"
#include "transports/sqlite/file/bell_layout.hpp"

namespace leveret::core::sqlite {

namespace {

// The bodies in one transaction, unless a single operation has more.
constexpr std::size_t kTransactionBytes = 8u << 20;
constexpr std::chrono::milliseconds kTurnPatience{1000};
constexpr std::chrono::milliseconds kSayLocked{50};
constexpr std::chrono::milliseconds kSayAgain{200};
/// Then a program's thread leaves the wait to the writer's, so that it can handle signals.
constexpr std::chrono::milliseconds kLentThreadWaits{250};
constexpr std::chrono::seconds kTrimLook{5};
constexpr std::chrono::minutes kWarnAgain{10};

std::size_t bytes_of(const write_op& op) {
  if (const auto* gates = std::get_if<change_gates_op>(&op)) return gates->bytes;
  const auto* publish = std::get_if<publish_op>(&op);
  return publish == nullptr ? 0 : publish->bytes;
}

/// Whether it could expire before another thread has learned who has the lock, which its error names.
bool expires_soon(const write_op& op, loop::clock::time_point now) {
  const auto* publish = std::get_if<publish_op>(&op);
  return publish != nullptr && publish->deadline < now + kTurnPatience;
}

/// Whether losing the commit in a power cut does no harm, because the messages are where they were.
bool may_be_lost(const write_op& op) {
  const auto* change = std::get_if<change_op>(&op);
  return change != nullptr ? change->may_be_lost : std::holds_alternative<release_op>(op);
}

}  // namespace

void transactions::add(write_op&& op) {
  if (rest_.is_on() && !rest_.may_wait(op)) end_rest();
  auto* settle = std::get_if<settle_op>(&op);
  if (settle != nullptr && !file_.status.is_blocked() && acks_.may_wait(*settle)) {
    acks_.add(std::move(*settle), steady::now());
  } else {
    writes_.push_back(std::move(op));
  }
}

void transactions::take_rings() {
  const std::uint64_t rung = file_.here.take_rung();
  subs_.note_rings(rung);
  watchers_.note_rings(rung);
  if (rung == 0 || !rest_.is_on()) return;
  end_rest();
  rest_.postpone_next(steady::now());
}

void transactions::note_read() {
  if (subs_.active() > 0) return;
  loop_.interrupt();
  ++file_.here.header().other_calls;
  file_.here.ring(kQueueInterests, ring_for::resting);
}

bool transactions::may_rest() const {
  if (subs_.active() == 0 || inbox_.closed() || subs_.has_backlog() || subs_.any_is_full()) return false;
  if (owner_.needs_transaction() || held_.needs_transaction()) return false;
  const std::optional<unix_ms> due = subs_.first_due();
  return !subs_.any_awaits_acks(0) && (!due || *due > file_.events.wall());
}

void transactions::end_rest() {
  if (!rest_.is_on()) return;
  rest_.end();
  subs_.note_rings(kQueueInterests);
}

bool transactions::run(bool is_lent) {
  is_lent_ = is_lent;
  if (rest_.is_on() && steady::now() < rest_.until() && may_rest()) return false;
  end_rest();
  bool needed = false;
  try {
    if (acks_are_due()) acks_.move_to_front_of(writes_);
    needed = is_needed();
    if (needed) transact();
  } catch (const database_error& e) {
    file_.status.fail(e);
  }
  return needed;
}

void transactions::tick(steady::time_point now) {
  file_.db.check_disk_again();
  expire_ = expiry_.is_due(file_.events.wall(), owner_.key() != 0);
  if (now < next_trim_look_) return;
  next_trim_look_ = now + kTrimLook;
  trim_ = file_.db.results_to_trim(file_.events.wall());
  trim_gates_ = file_.db.gates().has_expired_rows(file_.events.wall());
  file_.db.index().check();
}

transactions::steady::time_point transactions::acks_due() const {
  if (rest_.is_on()) return rest_.until();
  if (acks_.empty()) return steady::time_point::max();
  const bool are_the_last = held_.size() <= acks_.deliveries();
  return acks_.due(commit_took_, are_the_last || subs_.any_is_full());
}

bool transactions::acks_are_due() const {
  if (acks_.empty()) return false;
  return !writes_.empty() || inbox_.closed() || steady::now() >= acks_due() ||
         subs_.any_awaits_acks(acks_.deliveries());
}

bool transactions::is_needed() {
  if (!writes_.empty()) return true;
  if (file_.status.is_paused()) return false;
  if (file_.db.index().is_due()) return true;
  return trim_ || trim_gates_ || expire_ || held_.needs_transaction() || owner_.needs_transaction() ||
         subs_.needs_transaction();
}

// With more to write, the transport needs a transaction anyway.
bool transactions::has_only_a_send() const {
  if (writes_.size() != 1 || !only_publishes() || file_.at.how != durability::full || file_.status.is_blocked())
    return false;
  const auto* publish = std::get_if<publish_op>(&writes_.front());
  return publish != nullptr && publish->messages.size() == 1 && publish->bytes <= limits_.max_message_bytes;
}

void transactions::transact() {
  refuse_expired("its deadline had passed before it was begun");
  turn_watch watch(file_.here.header());
  sends_in_loop_ = false;
  if (!has_only_a_send()) {
    if (only_publishes() && !writes_.empty()) ++file_.here.header().other_calls;
    return transact_itself(watch);
  }
  file_.offered.begin_send();
  const auto& send = std::get<publish_op>(writes_.front());
  if (send.messages.front().jobs != 1 || watchers_.interest() != 0) loop_.interrupt();
  sends_in_loop_ = loop_.begin_send(steady::now());
  ++(sends_in_loop_ ? file_.here.header().sends_in_loops : file_.here.header().other_calls);
  shared_.offer(send, watch, kTurnPatience);
  if (!shared_.is_stored() || !withdraw_offer()) transact_itself(watch);
  file_.offered.end_send();
  loop_.end_send(steady::now());
}

bool transactions::withdraw_offer(bool has_lock) {
  if (!shared_.is_offered()) return false;
  auto& publish = std::get<publish_op>(writes_.front());
  if (!shared_.withdraw(publish, has_lock)) return false;
  // The process that stored it cannot know whether it may wait.
  if (!sends_in_loop_) file_.here.ring(kQueueInterests, ring_for::resting);
  publish.outcomes = {{publish_status::accepted, {}, {}}};
  answer(writes_.front());
  writes_.pop_front();
  return true;
}

std::optional<database_error> transactions::attempt(turn_watch& watch) {
  try {
    {
      const outside_sqlite outside;
      file_.offered.take_turn(watch, kTurnPatience);
    }
    if (!wait_for_lock()) {
      withdraw_offer();
      file_.here.end_turn();
      return std::nullopt;
    }
    withdraw_offer(true);
    run_steps();
    faults::hit(faults::point::before_commit);
    const steady::time_point began = steady::now();
    file_.db.commit();
    if (file_.db.synced()) commit_took_ = steady::now() - began;
  } catch (const database_error& e) {
    return e;
  }
  faults::hit(faults::point::after_commit);
  committed();
  return std::nullopt;
}

void transactions::transact_itself(turn_watch& watch) {
  std::optional<database_error> failed = attempt(watch);
  if (!failed) return;
  rolled_back(*failed);
  if (!failed->disk_full()) return;
  // On a full disk, new messages are refused. Operations that end messages are tried again in the log's own space.
  file_.db.try_checkpoint();
  if (in_transaction_ == 0) return;
  in_transaction_ = 0;
  failed = attempt(watch);
  if (!failed) return;
  rolled_back(*failed);
  for (std::size_t i = 0; i < in_transaction_; ++i) {
    refuse(writes_.front(), file_.status.describe(*failed, "store it"), false);
    writes_.pop_front();
  }
  in_transaction_ = 0;
}

// Decided at every attempt, because operations that come in meanwhile join this transaction.
bool transactions::needs_sync() const {
  if (file_.offered.any()) return true;
  return file_.at.how == durability::full && (trim_ || !std::all_of(writes_.begin(), writes_.end(), may_be_lost));
}

bool transactions::wait_for_lock() {
  const steady::time_point start = steady::now();
  steady::time_point say_at = start + kSayLocked;
  std::chrono::microseconds pause(200);
  std::string text;
  while (!file_.db.begin(needs_sync())) {
    const steady::time_point now = steady::now();
    if (now >= say_at) {
      say_at = now + kSayAgain;
      const std::string holder = describe_lock_holder(file_.at.path, file_.here.last_writer());
      const auto waited = std::chrono::duration_cast<std::chrono::milliseconds>(now - start).count();
      text = "the file " + file_.at.path + " has been locked for " + std::to_string(waited) + " ms by " +
             (holder.empty() ? "another program" : holder);
      file_.status.set(health_state::blocked, text);
    }
    if (!text.empty()) {
      file_.here.beat();
      if (shared_.is_stored()) withdraw_offer();
      while_locked_();
      const std::string why = text + "; let that program go on (kill -CONT) or end it";
      refuse_expired(why);
      refuse_late_changes(why);
      file_.out.flush();
      if (inbox_.is_overdue(file_.events.now()) || (writes_.empty() && !is_needed())) return false;
      const bool may_leave = is_lent_ && (writes_.empty() || !expires_soon(writes_.back(), file_.events.now()));
      if (may_leave && now - start >= kLentThreadWaits && shared_.withdraw_unstored()) return false;
    }
    const outside_sqlite outside;
    std::this_thread::sleep_for(pause);
    pause = std::min(pause * 2, std::chrono::microseconds(5000));
  }
  file_.here.note_writer();
  return true;
}

void transactions::run_steps() {
  in_transaction_ = 0;
  intake_.begin_transaction();
  file_.check_identity();
  take_rings();
  shared_.store_offers(intake_);
  offered_rings_ = file_.db.take_rings();
  std::size_t bytes = 0;
  for (write_op& op : writes_) {
    bytes += bytes_of(op);
    if (in_transaction_ > 0 && bytes > kTransactionBytes) break;
    ++in_transaction_;
    step(op);
  }
  held_.give_back();
  if (trim_) trim_ = file_.db.trim_results(file_.events.wall(), kTrimAtOnce);
  if (trim_gates_ || file_.db.gates().were_changed()) trim_gates_ = file_.db.gates().trim(file_.events.wall());
  file_.db.index().step(bytes);
  owner_.step();
  if (std::exchange(expire_, false)) expiry_.step(file_.events.wall(), file_.here.all_expect_removed_queues());
  warn_of_disk();
  subs_.move_due();
  subs_.note_rings(file_.db.rings() | offered_rings_);
  if (!inbox_.closed()) subs_.lease_messages();
}

void transactions::warn_of_disk() {
  if (!limits_.warn || steady::now() < next_warning_ || file_.db.room(0).has_room_for_records()) return;
  next_warning_ = steady::now() + kWarnAgain;
  file_.out.post([warn = limits_.warn, path = file_.at.path] {
    warn("disk_nearly_full", "the disk of " + path +
                                 " is nearly full, so jobs that return nothing are not listed after their end, and "
                                 "sends may be refused; free some space");
  });
}

void transactions::step(write_op& op) {
  if (auto* publish = std::get_if<publish_op>(&op)) return intake_.step(*publish);
  if (auto* settle = std::get_if<settle_op>(&op)) return held_.step(*settle);
  if (auto* release = std::get_if<release_op>(&op)) return held_.step(*release);
  if (auto* gates = std::get_if<change_gates_op>(&op)) return intake_.step(*gates);
  if (auto* change = std::get_if<change_op>(&op)) return change->run(file_.db, file_.here, file_.events.wall());
  auto& removal = std::get<removal_op>(op);
  removal.made = removal.step(file_.db, file_.events.wall());
}

void transactions::committed() {
  shared_.answer(offer_fate::stored, commit_took_);
  file_.status.committed();
  if (file_.db.take_dropped_early()) drop_warning_.log(file_.events, limits_);
  const std::uint64_t own_rings = file_.db.take_rings();
  const std::uint64_t rings = own_rings | offered_rings_;
  const std::uint64_t urgent = (sends_in_loop_ ? 0 : own_rings) | (rings & ~kQueueInterests);
  file_.here.ring(urgent);
  file_.here.ring(rings & ~urgent, ring_for::not_resting);
  subs_.note_rings(rings);
  watchers_.note_rings(rings);
  held_.committed();
  if (owner_.committed()) held_.lose_everything();
  subs_.committed([this](const leased& one) {
    held_.add(one);
    // A job that was cancelled before its message was leased must be known before the delivery.
    watchers_.look_for_cancelled();
  });
  for (; in_transaction_ > 0; --in_transaction_) {
    auto* removal = std::get_if<removal_op>(&writes_.front());
    if (removal != nullptr) removal->committed = removal->made.removed;
    if (removal != nullptr && !removal->made.finished) {
      // The next step comes after the operations that have arrived since.
      writes_.push_back(std::move(writes_.front()));
    } else {
      answer(writes_.front());
    }
    writes_.pop_front();
  }
  rest_.committed(writes_.empty() && may_rest(), steady::now());
  file_.out.flush();
  file_.db.checkpoint_if_needed();
  file_.here.end_turn();
}

void transactions::rolled_back(const database_error& e) {
  const bool unknown = file_.db.failed_in_commit() && !e.disk_full();
  file_.db.rollback();
  withdraw_offer();
  shared_.answer(unknown ? offer_fate::unknown : offer_fate::not_stored);
  file_.here.end_turn();
  file_.status.fail(e);
  held_.rolled_back();
  subs_.rolled_back();
  // The failure may have come before any operation was chosen.
  if (in_transaction_ == 0) in_transaction_ = writes_.size();
  // On a full disk, the caller tries settlements, releases and small changes once more.
  std::size_t kept = 0;
  for (std::size_t i = 0; i < in_transaction_; ++i) {
    write_op op = std::move(writes_[i]);
    const bool again =
        e.disk_full() && (std::holds_alternative<settle_op>(op) || std::holds_alternative<release_op>(op) ||
                          std::holds_alternative<change_op>(op));
    if (again) {
      writes_[kept++] = std::move(op);
    } else {
      refuse(op, file_.status.describe(e, "store it"), unknown);
    }
  }
  writes_.erase(writes_.begin() + static_cast<std::ptrdiff_t>(kept),
                writes_.begin() + static_cast<std::ptrdiff_t>(in_transaction_));
  in_transaction_ = kept;
}

void transactions::answer(write_op& op) {
  if (const auto* publish = std::get_if<publish_op>(&op)) {
    published_ = true;
    if (publish->may_be_stored && publish->outcomes.front().status == publish_status::refused) {
      return refuse(op, publish->outcomes.front().why, true);
    }
    return file_.out.post_short(success(op));
  }
  if (std::holds_alternative<settle_op>(op)) return file_.out.post_short(success(op));
  const auto* gates = std::get_if<change_gates_op>(&op);
  if (gates != nullptr && gates->refused) return refuse(op, no_room(file_.at.path), false);
  const auto* change = std::get_if<change_op>(&op);
  if (change != nullptr && change->on_commit) change->on_commit();
  file_.out.post(success(op));
}

void transactions::refuse(write_op& op, const failure& why, bool unknown) {
  if (const auto* release = std::get_if<release_op>(&op)) {
    for (const delivery_token token : release->tokens) held_.give_back_later(token);
  }
  file_.out.post(why_refused(op, why, unknown));
}

void transactions::refuse_all(const failure& why) {
  acks_.move_to_front_of(writes_);
  for (write_op& op : writes_) refuse(op, why, false);
  writes_.clear();
}

void transactions::refuse_expired(const std::string& why) {
  const loop::clock::time_point now = file_.events.now();
  if (shared_.is_offered() && std::get<publish_op>(writes_.front()).deadline <= now) withdraw_offer();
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

void transactions::refuse_late_changes(const std::string& why) {
  for (auto i = writes_.begin(); i != writes_.end();) {
    const auto* change = std::get_if<change_op>(&*i);
    if (change == nullptr || change->deadline > file_.events.now()) {
      ++i;
      continue;
    }
    refuse(*i, {errc::broker_unavailable, "cannot " + change->doing + ": " + why}, false);
    i = writes_.erase(i);
  }
}

}  // namespace leveret::core::sqlite
