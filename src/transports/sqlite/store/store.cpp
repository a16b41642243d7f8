#include "transports/sqlite/store/store.hpp"

#include <sqlite3.h>

#include <algorithm>
#include <cstring>

#include "base/faults.hpp"
#include "base/system.hpp"
#include "gates/turns.hpp"
#include "message/queue_names.hpp"
#include "transports/sqlite/file/joined_writes.hpp"
#include "transports/sqlite/file/schema.hpp"
#include "transports/stored_headers.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr int kReadPatienceMs = 1000;
constexpr std::uint64_t kSmallCommit = 32u << 10;  // bytes in the log
/// The number of keys that are reserved at a time. A commit that reserves none does not write the page of `state`,
/// which is a fifth of what a small commit writes.
constexpr std::int64_t kReserve = 1024;
constexpr std::int64_t kLongLog = 8;  // this many times the size at which a checkpoint is due
// After an incomplete checkpoint, the next one is due when the log has grown by this fraction.
constexpr std::int64_t kCheckpointAgain = 8;

}  // namespace

std::string family_of(std::string_view queue) {
  return base_queue(unordered_queue(without_shard(without_large(base_queue(queue)))));
}

store::store(const location& at, store_options options)
    : db_(open_database(at, options.patience_ms)),
      second_(open_second(at)),
      options_(std::move(options)),
      boot_(os::boot_id()) {
  db_.busy_timeout(kReadPatienceMs);
  db_.count_wal_pages();
  page_size_ = db_.integer("PRAGMA page_size");
  path_ = at.path;
  room(0);
  const std::pair<statement*, const char*> all[] = {
      {&begin_, "BEGIN IMMEDIATE"},
      {&commit_, "COMMIT"},
      {&begin_read_, "BEGIN"},
      {&end_read_, "COMMIT"},
      {&load_state_, sql::kLoadState},
      {&save_state_, sql::kSaveState},
      {&find_queue_, sql::kFindQueue},
      {&add_queue_, sql::kAddQueue},
      {&count_, sql::kCount},
      {&add_body_, sql::kAddBody},
      {&add_ready_, sql::kAddReady},
      {&add_delayed_, sql::kAddDelayed},
      {&first_due_, sql::kFirstDue},
      {&due_, sql::kDue},
      {&drop_delayed_, sql::kDropDelayed},
      {&first_ready_, sql::kFirstReady},
      {&running_, sql::kRunning},
      {&ready_, sql::kReady},
      {&drop_ready_, sql::kDropReady},
      {&add_lease_, sql::kAddLease},
      {&has_lease_, sql::kHasLease},
      {&drop_lease_, sql::kDropLease},
      {&leases_of_, sql::kLeasesOf},
      {&drop_lease_of_, sql::kDropLeaseOf},
      {&drop_body_, sql::kDropBody},
      {&body_, sql::kBody},
      {&add_result_, sql::kAddResult},
      {&results_for_, sql::kResultsFor},
      {&results_of_, sql::kResultsOf},
      {&expired_results_, sql::kExpiredResults},
      {&drop_result_, sql::kDropResult},
      {&add_dead_, sql::kAddDead},
      {&dead_, sql::kDead},
      {&oldest_dead_, sql::kOldestDead},
      {&drop_dead_, sql::kDropDead},
      {&ready_up_to_, sql::kReadyUpTo},
      {&delayed_after_, sql::kDelayedAfter},
      {&add_owner_, sql::kAddOwner},
      {&move_owner_, sql::kMoveOwner},
      {&has_owner_, sql::kHasOwner},
      {&drop_owner_, sql::kDropOwner},
      {&owners_, sql::kOwners},
      {&set_consumer_, sql::kSetConsumer},
      {&drop_consumer_, sql::kDropConsumer},
      {&drop_consumers_of_, sql::kDropConsumersOf},
      {&consumers_, sql::kConsumers},
      {&all_queues_, sql::kQueues},
      {&one_queue_, sql::kOneQueue},
      {&held_jobs_, sql::kHeldJobs},
      {&due_jobs_, sql::kDueJobs},
      {&more_delayed_jobs_, sql::kMoreDelayedJobs},
      {&where_is_, sql::kWhereIs},
      {&is_leased_, sql::kIsLeased},
      {&ready_place_, sql::kReadyPlace},
      {&ready_search_, sql::kReadySearch},
      {&drop_one_ready_, sql::kDropOneReady},
      {&add_cancelled_, sql::kAddCancelled},
      {&cancelled_after_, sql::kCancelledAfter},
      {&last_cancelled_, sql::kLastCancelled},
      {&cancelled_until_, sql::kCancelledUntil},
      {&set_report_, sql::kSetReport},
      {&reports_, sql::kReports},
      {&one_report_, sql::kOneReport},
      {&ready_after_, sql::kReadyAfter},
      {&delayed_of_, sql::kDelayedOf},
      {&leased_after_, sql::kLeasedAfter},
      {&queue_name_, sql::kQueueName},
      {&holder_, sql::kHolder},
      {&add_claim_, sql::kAddClaim},
      {&change_claim_, sql::kChangeClaim},
      {&drop_claim_, sql::kDropClaim},
      {&drop_claim_of_job_, sql::kDropClaimOfJob},
      {&trim_claims_, sql::kTrimClaims},
      {&headers_, sql::kHeaders},
      {&set_fact_, sql::kSetFact},
      {&has_fact_, sql::kHasFact},
      {&facts_after_, sql::kFactsAfter},
      {&last_fact_, sql::kLastFact},
      {&forgotten_fact_, sql::kForgottenFact},
      {&removed_fact_, sql::kRemovedFact},
      {&forget_facts_, sql::kForgetFacts},
      {&leader_, sql::kLeader},
      {&set_leader_, sql::kSetLeader},
      {&drop_leader_, sql::kDropLeader},
  };
  for (const auto& [made, text] : all) {
    *made = statement(db_, text);
    statements_.push_back(made);
  }
}

void store::close() noexcept {
  for (statement* s : statements_) *s = statement();
  gates_.close();
  second_.close();
  db_.close();
}

bool store::begin(bool sync) {
  if (sync != synced_) {
    db_.execute(sync ? "PRAGMA synchronous = FULL" : "PRAGMA synchronous = NORMAL");
    synced_ = sync;
  }
  committing_ = false;
  queues_.clear();
  if (log_doubtful_ && !renew_log()) return false;
  // A log that has grown behind a reader keeps that space until it is emptied.
  if (room_.is_nearly_full() && room_.has_long_log() && empty_log()) check_disk_again();
  // The caller waits itself, so that it can name the process that it waits for. For reads SQLite waits, because the log
  // may be in recovery.
  db_.busy_timeout(0);
  const int code = begin_.try_run();
  db_.busy_timeout(kReadPatienceMs);
  if (is_busy(code)) return false;
  if (code != SQLITE_OK) db_.fail(code, "cannot begin a transaction");
  return true;
}

void store::commit() {
  for (const auto& [queue, t] : tallies_) count_.run(queue, t.ready, t.ready_jobs, t.delayed, t.running, t.dead);
  if (state_changed_) save_state_.run(seq_end_, result_bytes_);
  // If the log took the space by which the file must grow, it could never be emptied.
  if (room(kSmallCommit).has_long_log() && room_.free < room_.log) {
    throw database_error(SQLITE_FULL, "its log cannot be emptied, perhaps because a program keeps reading");
  }
  committing_ = true;
  try {
    if (synced_) {
      commit_with_joined_writes(db_, commit_, log_buffer_);
    } else {
      commit_.run();
    }
  } catch (const database_error& e) {
    log_doubtful_ = log_doubtful_ || e.sync_failed();
    throw;
  }
  committing_ = false;
  gates_.end_transaction(false);
  tallies_.clear();
  state_loaded_ = state_changed_ = false;
}

void store::rollback() noexcept {
  gates_.end_transaction(true);
  tallies_.clear();
  state_loaded_ = state_changed_ = false;
  seq_ = seq_end_ = token_ = token_end_ = -1;  // the reservations may have been rolled back too
  queues_.clear();
  check_disk_again();
  rings_ = 0;
  // After some errors, SQLite has already rolled back.
  if (db_.in_transaction()) sqlite3_exec(db_.handle(), "ROLLBACK", nullptr, nullptr, nullptr);
}

void store::begin_read() {
  queues_.clear();
  begin_read_.run();
}

void store::end_read() noexcept {
  gates_.end_transaction(false);
  if (db_.in_transaction()) static_cast<void>(end_read_.try_run());
}

void store::checkpoint_if_needed() {
  const std::int64_t bytes = db_.wal_pages() * page_size_;
  // The next transaction must fit into the space that the log has already.
  if (room_.is_nearly_full() && bytes >= room_.log / 2) return try_checkpoint();
  if (bytes < room_.log) {
    checkpointed_at_ = 0;
    return;
  }
  if (checkpointed_at_ != 0 && (db_.wal_pages() - checkpointed_at_) * page_size_ < room_.log / kCheckpointAgain &&
      db_.wal_pages() >= checkpointed_at_) {
    return;
  }
  try_checkpoint();
}

void store::try_checkpoint() noexcept {
  // The checkpoint rule: SQLite before 3.51.3 may corrupt the file if a checkpoint runs while another connection
  // restarts the log. So db_ holds the write lock, which keeps all writers out, while second_ copies.
  if (!faults::skips(faults::point::checkpoint_lock)) {
    db_.busy_timeout(0);
    const int code = begin_.try_run();
    db_.busy_timeout(kReadPatienceMs);
    if (code != SQLITE_OK) return;
  }
  try {
    second_.checkpoint();
  } catch (const database_error& e) {
    log_doubtful_ = log_doubtful_ || e.sync_failed();
    // The disk is full or failing. The log stays, and the next attempt comes when it has grown further.
  }
  checkpointed_at_ = db_.wal_pages();
  if (db_.in_transaction()) sqlite3_exec(db_.handle(), "ROLLBACK", nullptr, nullptr, nullptr);
}

const disk_room& store::room(std::uint64_t bytes) {
  unmeasured_ += bytes;
  if (!room_.is_nearly_full() && unmeasured_ < static_cast<std::uint64_t>(room_.log / 8)) return room_;
  room_ = measure_room(db_, path_, room_.log);
  unmeasured_ = 0;
  return room_;
}

bool store::renew_log() {
  // After an fsync has failed, Linux treats the data that it could not write as written. Commits that were not synced
  // may be missing on the disk, and after a power cut nothing behind them would be found, synced or not. So the whole
  // log is copied to the file, which is synced, and the log starts again.
  if (!second_.empty_log()) return false;
  log_doubtful_ = false;
  return true;
}

bool store::empty_log() noexcept {
  try {
    return second_.empty_log();
  } catch (const database_error&) {
    return true;  // the disk is full or failing, and the log keeps its content
  }
}

bool store::has_long_log() const noexcept { return db_.wal_pages() * page_size_ > kLongLog * room_.log; }

void store::load_state() {
  if (state_loaded_) return;
  rows r = load_state_.query();
  if (!r.next()) throw database_error(SQLITE_CORRUPT, "SQLite: the table state has no row");
  const std::int64_t end = r.integer(0);
  // New keys continue from this number, and no real file comes near half of the range.
  if (end < 0 || end > INT64_MAX / 2) throw database_error(SQLITE_CORRUPT, "SQLite: the table state has no counter");
  // Another process has reserved numbers since, and may have used them. Ours would be in front of them.
  if (end != seq_end_) seq_ = seq_end_ = end;
  result_bytes_ = r.count(1);
  state_loaded_ = true;
}

std::int64_t store::next_seq() {
  load_state();
  if (seq_ == seq_end_) reserve();
  return ++seq_;
}

std::int64_t store::last_seq() {
  load_state();
  const std::int64_t last = seq_end_;
  seq_ = seq_end_;
  reserve();
  return last;
}

std::int64_t store::next_token() {
  if (token_ == token_end_) {
    token_ = last_seq();
    seq_ = token_end_ = seq_end_;
  }
  return ++token_;
}

void store::reserve() {
  seq_end_ += kReserve;
  state_changed_ = true;
}

std::optional<queue_key> store::find_queue(const std::string& name) {
  if (const auto found = queues_.find(name); found != queues_.end()) return found->second;
  rows r = find_queue_.query(name);
  if (!r.next()) return std::nullopt;
  know(name, r.integer(0));
  return queues_[name];
}

void store::know(const std::string& name, queue_key queue) {
  queues_[name] = queue;
  ordered_.erase(queue);  // the key may have been that of a removed queue
  if (is_ordered(name)) ordered_.insert(queue);
}

queue_key store::declare(const std::string& name) {
  if (const auto found = find_queue(name)) return *found;
  add_queue_.run(name);
  know(name, sqlite3_last_insert_rowid(db_.handle()));
  // A sender stores this fact only once, and it may have been removed with the queue.
  if (needs_fact(name)) set_facts({{std::string(kPriorityFact) + name, "{}"}});
  return queues_[name];
}

void store::mark_as_used(const std::string& name) {
  statement(db_, "DELETE FROM report WHERE kind = ?1 AND id = ?2")
      .run(std::string_view(kIdleQueueReport), family_of(name));
}

bool store::add_body(message_key msg, queue_key queue, const message& m) {
  return add_body_.run(msg, queue, m.id, m.reply, std::int64_t{m.priority}, m.due, std::int64_t{m.jobs},
                       blob_view{encode_headers(m.headers)}, blob_view{m.data.view()}) != 0;
}

void store::add_ready(queue_key queue, std::int64_t seq, message_key msg, std::int64_t jobs, std::int64_t bytes) {
  add_ready_.run(queue, seq, msg, jobs, bytes, std::int64_t{0});
  tally& t = tallies_[queue];
  ++t.ready;
  t.ready_jobs += jobs;
  rings_ |= queue_interest(queue);
}

void store::add_delayed(unix_ms due, message_key msg, queue_key queue, std::int64_t jobs, std::int64_t bytes) {
  add_delayed_.run(due, msg, queue, jobs, bytes);
  ++tallies_[queue].delayed;
  rings_ |= queue_interest(queue);  // the consumer must set its timer
}

bool store::drop_delayed(unix_ms due, message_key msg, queue_key queue) {
  if (drop_delayed_.run(due, msg) == 0) return false;
  --tallies_[queue].delayed;
  return true;
}

void store::publish(const message& m, queue_key queue, unix_ms now, std::int64_t place) {
  if (asks_for_turn(m)) {
    gate_changes joining;
    joining.parked.push_back(waiting_for_turn(m));
    gates_.change(joining, now);
    return;
  }
  const message_key msg = next_seq();
  const auto bytes = static_cast<std::int64_t>(m.data.size());
  const auto jobs = static_cast<std::int64_t>(m.jobs);
  if (!add_body(msg, queue, m)) return;
  if (m.due > now) {
    add_delayed(m.due, msg, queue, jobs, bytes);
  } else {
    add_ready(queue, place != 0 ? place : msg, msg, jobs, bytes);
  }
}

std::size_t store::move_due(unix_ms now, std::size_t limit) {
  struct row {
    std::int64_t due, msg, queue, jobs, bytes;
  };
  std::vector<row> found;
  {
    rows r = due_.query(now, static_cast<std::int64_t>(limit));
    while (r.next()) found.push_back({r.integer(0), r.integer(1), r.integer(2), r.count(3), r.count(4)});
  }
  for (const row& d : found) {
    drop_delayed(d.due, d.msg, d.queue);
    add_ready(d.queue, next_seq(), d.msg, d.jobs, d.bytes);
  }
  return found.size();
}

std::optional<unix_ms> store::first_due() {
  rows r = first_due_.query();
  if (!r.next()) return std::nullopt;
  return r.integer(0);
}

// The counts are exact, because each changes in the transaction that it counts.
bool store::is_held_back(queue_key queue) {
  if (ordered_.count(queue) == 0) return false;
  const auto uncommitted = tallies_.find(queue);
  rows r = running_.query(queue);
  return (r.next() ? r.integer(0) : 0) + (uncommitted == tallies_.end() ? 0 : uncommitted->second.running) > 0;
}

queue_key store::next_ready(queue_key from) {
  rows r = first_ready_.query(from);
  return r.next() ? r.integer(0) : INT64_MAX;
}

std::vector<lease> store::lease_messages(owner_key owner, queue_key queue, std::size_t messages, std::uint64_t bytes,
                                         bool one_at_least, bool& more) {
  std::vector<lease> out;
  more = false;
  if (is_held_back(queue)) return out;
  if (ordered_.count(queue) != 0) messages = std::min<std::size_t>(messages, 1);
  std::uint64_t taken = 0;
  {
    rows r = ready_.query(queue, static_cast<std::int64_t>(messages) + 1);
    while (r.next()) {
      lease l;
      l.queue = queue;
      l.seq = r.integer(0);
      l.msg = r.integer(1);
      l.jobs = r.count(2);
      l.bytes = r.count(3);
      l.returns = std::min<std::int64_t>(r.count(4), kMaxReturns);
      if (out.size() == messages ||
          ((!out.empty() || !one_at_least) && taken + static_cast<std::uint64_t>(l.bytes) > bytes)) {
        more = true;
        break;
      }
      taken += static_cast<std::uint64_t>(l.bytes);
      out.push_back(l);
    }
  }
  if (out.empty()) return out;
  drop_ready_.run(queue, out.back().seq);
  tally& t = tallies_[queue];
  if (rows last = last_cancelled_.query(); last.next() && last.integer(0) > token_) token_ = token_end_;
  for (lease& l : out) {
    l.number = next_token();
    add_lease_.run(owner, l.msg, l.number, queue, l.seq, l.jobs, l.bytes, l.returns);
    --t.ready;
    t.ready_jobs -= l.jobs;
    ++t.running;
  }
  return out;
}

bool store::holds(owner_key owner, const lease& l) {
  rows r = has_lease_.query(owner, l.msg, l.number);
  return r.next();
}

bool store::end(owner_key owner, const lease& l) {
  if (drop_lease_.run(owner, l.msg, l.number) == 0) return false;
  drop_body_.run(l.msg);
  --tallies_[l.queue].running;
  if (ordered_.count(l.queue) != 0) rings_ |= queue_interest(l.queue);  // it may be another consumer's turn
  return true;
}

bool store::replace(owner_key owner, lease& l, const message& m, bool gives_up_place) {
  if (drop_lease_.run(owner, l.msg, l.number) == 0) return false;
  if (gives_up_place) l.seq = next_seq();
  l.jobs = static_cast<std::int64_t>(m.jobs);
  l.bytes = static_cast<std::int64_t>(m.data.size());
  drop_body_.run(l.msg);
  add_body(l.msg, l.queue, m);
  add_lease_.run(owner, l.msg, l.number, l.queue, l.seq, l.jobs, l.bytes, l.returns);
  return true;
}

void store::return_row(const lease& l, bool charge) {
  add_ready_.run(l.queue, l.seq, l.msg, l.jobs, l.bytes, l.returns + (charge ? 1 : 0));
  tally& t = tallies_[l.queue];
  --t.running;
  ++t.ready;
  t.ready_jobs += l.jobs;
  rings_ |= queue_interest(l.queue);
}

bool store::give_back(owner_key owner, const lease& l, bool charge) {
  if (drop_lease_.run(owner, l.msg, l.number) == 0) return false;
  return_row(l, charge);
  return true;
}

std::vector<message> store::read_bodies(const std::vector<lease>& leases) {
  std::vector<message> out;
  out.reserve(leases.size());
  blob_reader data(db_, "body", "data");
  for (const lease& l : leases) {
    message m;
    std::size_t size = 0;
    {
      rows r = body_.query(l.msg);
      if (!r.next()) throw database_error(SQLITE_CORRUPT, "SQLite: a leased message has no body");
      m.id = r.text(0);
      m.reply = r.text(1);
      m.priority = static_cast<std::uint8_t>(r.integer(2));
      m.due = r.integer(3);
      m.jobs = static_cast<std::uint32_t>(std::min<std::int64_t>(r.count(4), UINT32_MAX));
      m.headers = decode_headers(r.blob(5));
      size = static_cast<std::size_t>(r.count(6));
    }
    m.data = body::uninitialized(size);
    if (size > 0) data.read(l.msg, m.data.writable(), size);
    out.push_back(std::move(m));
  }
  return out;
}

}  // namespace leveret::core::sqlite
