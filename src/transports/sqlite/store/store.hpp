/// The database's content in terms of the transport interface. Each function is a step of a transaction that `writer`
/// begins and commits. One thread. Throws database_error.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "message/message.hpp"
#include "transports/sqlite/file/bell.hpp"
#include "transports/sqlite/file/database.hpp"
#include "transports/sqlite/file/disk_room.hpp"
#include "transports/sqlite/file/location.hpp"
#include "transports/sqlite/store/gates.hpp"
#include "transports/sqlite/store/job_index.hpp"
#include "transports/transport.hpp"

namespace leveret::core::sqlite {

using queue_key = std::int64_t;
using message_key = std::int64_t;
using owner_key = std::int64_t;

/// The largest count of returns that a delivery can have.
inline constexpr std::int64_t kMaxReturns = INT32_MAX;

inline constexpr std::size_t kTrimAtOnce = 128;  // results dropped in addition to another write

/// A row of `leased`, with everything that is needed to return the message without reading the database.
struct lease {
  message_key msg = 0;
  std::int64_t number = 0;  ///< the fencing token
  queue_key queue = 0;
  std::int64_t seq = 0;
  std::int64_t jobs = 0;
  std::int64_t bytes = 0;
  std::int64_t returns = 0;
};

struct store_options {
  std::chrono::milliseconds lease{30'000};
  std::chrono::seconds result_ttl{86'400};
  std::chrono::seconds record_ttl{86'400};
  std::uint64_t result_cap_bytes = 1ull << 30;
  std::string client_name;
  int patience_ms = 5000;  ///< for other processes while opening the file
};

/// Another transport with leases or subscriptions.
struct owner_row {
  owner_key owner = 0;
  std::string boot;
  seat_identity seat;
  std::chrono::milliseconds lease{0};
};

/// The remaining work of a purge, which runs in steps.
struct purge_state {
  queue_key queue = 0;
  bool dead = false;
  std::int64_t ready_up_to = -1;  ///< messages that are published during the purge stay
  bool parked_done = false;
  bool ready_done = false;
  std::int64_t delayed_due = INT64_MIN;
  std::int64_t delayed_msg = INT64_MIN;
  std::int64_t delayed_up_to = -1;  ///< messages with higher keys are newer than the purge
  std::uint64_t removed = 0;
};

/// A walk through the dead jobs of a queue, in steps.
struct revise_state {
  queue_key queue = 0;
  std::int64_t after = 0;   ///< the last job, or with ids the number of those that are done
  std::int64_t up_to = -1;  ///< jobs that die during the walk stay
  std::uint64_t left = 0;   ///< how many were removed
};

/// The start of a page of messages: behind these values in its table.
struct browse_place {
  std::int64_t first = INT64_MIN;
  std::int64_t second = INT64_MIN;
};

/// A row of `cancelled` expires so long after the cancellation. It stays longer while its job exists.
inline constexpr unix_ms kCancelledTtl = 30ll * 86'400'000;

/// The interest of transports that watch for cancelled jobs. No reply address has this name.
inline constexpr const char* kCancelledBell = "leveret.cancelled";

/// The kind of the report that marks an idle queue (expiry.hpp). Its id is `family_of` the queue.
inline constexpr const char* kIdleQueueReport = "idle queue";
/// The queue of which this one is a part, or else the queue itself.
[[nodiscard]] std::string family_of(std::string_view queue);

class store {
 public:
  store(const location& at, store_options options);

  /// Closes the connections. Call nothing else afterwards.
  void close() noexcept;
  [[nodiscard]] const std::string& path() const noexcept { return path_; }

  // Transactions.
  /// BEGIN IMMEDIATE. `sync`: the commit survives a power cut. Returns false if another connection has the lock.
  [[nodiscard]] bool begin(bool sync);
  void commit();
  void rollback() noexcept;
  /// Whether the commit of the running transaction will survive a power cut, or that of the last one did.
  [[nodiscard]] bool synced() const noexcept { return synced_; }
  /// Whether the last failure came from COMMIT itself. Then the changes may reappear after a crash.
  [[nodiscard]] bool failed_in_commit() const noexcept { return committing_; }
  /// The interests for which the committed transaction must ring.
  [[nodiscard]] std::uint64_t rings() const noexcept { return rings_; }
  [[nodiscard]] std::uint64_t take_rings() noexcept { return std::exchange(rings_, 0); }
  void begin_read();
  void end_read() noexcept;
  /// Copies the log to the file if it has reached a threshold. Call it while this process has its turn and no
  /// transaction.
  void checkpoint_if_needed();
  /// The same without a threshold. Never throws.
  void try_checkpoint() noexcept;
  /// Copies the whole log to the file and empties it. Returns false if another connection is writing or reading; then
  /// try again.
  [[nodiscard]] bool empty_log() noexcept;
  /// Whether that may take seconds, because readers have prevented complete checkpoints for a long time.
  [[nodiscard]] bool has_long_log() const noexcept;
  /// For a transaction that is about to write `bytes`. While the disk is not nearly full, it is measured only now and
  /// then.
  const disk_room& room(std::uint64_t bytes);
  void check_disk_again() noexcept { unmeasured_ = INT64_MAX; }

  // Queues.
  [[nodiscard]] std::optional<queue_key> find_queue(const std::string& name);
  queue_key declare(const std::string& name);
  /// Ends the time for which the queue has been idle.
  void mark_as_used(const std::string& name);

  // Messages.
  /// Ignores a message whose id already exists: it was sent again because its outcome was unknown.
  /// `place`: that of a lease which has given it up. 0: at the end.
  void publish(const message& m, queue_key queue, unix_ms now, std::int64_t place = 0);
  /// Moves up to `limit` due messages to their queues. Returns their number.
  std::size_t move_due(unix_ms now, std::size_t limit);
  [[nodiscard]] std::optional<unix_ms> first_due();
  /// The first queue from this key on that has ready messages; INT64_MAX if there is none.
  [[nodiscard]] queue_key next_ready(queue_key from);
  /// Whether no message can be leased from an ordered queue, because a consumer has one.
  [[nodiscard]] bool is_held_back(queue_key queue);
  /// Leases messages from the head of the queue: up to `messages`, with up to `bytes` in total. `one_at_least`: the
  /// first one whatever its size. `more`: there were others. From an ordered queue it leases one message, and none
  /// while any consumer has one.
  [[nodiscard]] std::vector<lease> lease_messages(owner_key owner, queue_key queue, std::size_t messages,
                                                  std::uint64_t bytes, bool one_at_least, bool& more);
  [[nodiscard]] bool holds(owner_key owner, const lease& l);
  /// Deletes the message. Returns false if the lease does not exist any more (fenced).
  [[nodiscard]] bool end(owner_key owner, const lease& l);
  /// Replaces the leased message with `m`. It stays leased. Returns false if the lease is lost.
  [[nodiscard]] bool replace(owner_key owner, lease& l, const message& m, bool gives_up_place = false);
  /// Returns the message to its old place. `charge`: counts as a crash. Returns false if fenced.
  bool give_back(owner_key owner, const lease& l, bool charge);
  /// Reads the messages of leases from their bodies, in a read transaction.
  [[nodiscard]] std::vector<message> read_bodies(const std::vector<lease>& leases);

  // Results and dead jobs.
  void add_result(const result_chunk& r, unix_ms now);
  /// Drops results and records that have expired, and above the cap the oldest ones, in limited steps
  /// (store_results.cpp). Returns true if there may be more.
  bool trim_results(unix_ms now, std::size_t limit);
  [[nodiscard]] bool results_to_trim(unix_ms now);
  /// Whether the cap has dropped something since the last call.
  [[nodiscard]] bool take_dropped_early() noexcept { return std::exchange(has_dropped_early_, false); }
  void add_dead(const dead_job& job);
  /// Results for an address behind `cursor`, up to about `bytes`. Moves the cursor.
  [[nodiscard]] std::vector<result_chunk> results_for(const std::string& reply, std::int64_t& cursor, std::size_t limit,
                                                      std::size_t bytes);
  [[nodiscard]] std::vector<result_chunk> results_of(const std::string& message_id);
  /// As in `transport`, like the next one.
  [[nodiscard]] record_page read_records(const std::string& part, const std::string& cursor);
  [[nodiscard]] record_page find_without_record(const std::string& cursor);
  void erase(const erasure& what);
  /// Dead jobs behind `after`. If it is negative: in front of that number, newest first.
  [[nodiscard]] browse_page dead_page(queue_key queue, const std::string& name, std::int64_t after, std::size_t limit);
  /// The dead jobs with these ids, oldest first.
  [[nodiscard]] browse_page dead_with_ids(queue_key queue, const std::string& name, const std::set<std::string>& ids);

  // Idempotency keys (store_claims.cpp).
  /// Reserves the key that a message claims. If another job has the key, returns that job.
  [[nodiscard]] std::optional<std::string> find_other_holder(const message& m, unix_ms now,
                                                             const std::string& claim_prefix = {});
  void release_key(const claimed_key& k);
  void add_claim(const std::string& key, const std::string& value, unix_ms expires, unix_ms now);
  /// As result_store::exchange.
  [[nodiscard]] std::string exchange(const exchanged_value& what, unix_ms now);

  [[nodiscard]] gate_store& gates() noexcept { return gates_; }
  [[nodiscard]] job_index& index() noexcept { return index_; }

  // Facts and leaders (store_facts.cpp).
  void set_facts(const std::vector<fact>& changes);
  /// In a read transaction.
  [[nodiscard]] changed_facts facts_after(std::int64_t after);
  [[nodiscard]] std::optional<seat_identity> leader(const std::string& role);
  void set_leader(const std::string& role, const seat_identity& seat);
  /// Has no effect if another transport leads.
  void drop_leader(const std::string& role, const seat_identity& seat);

  // Owners.
  [[nodiscard]] owner_key add_owner(const seat_identity& seat);
  void move_owner(owner_key owner, const seat_identity& seat);
  [[nodiscard]] bool has_owner(owner_key owner);
  [[nodiscard]] std::vector<owner_row> owners();
  /// Returns all messages that it has, and deletes it. `charge`: its process died or was stopped. Returns the number of
  /// messages.
  std::size_t remove_owner(owner_key owner, bool charge);
  void set_consumers(owner_key owner, queue_key queue, std::int64_t count);
  /// Identifies this boot of the machine, or of the container if it has its own boot id.
  [[nodiscard]] const std::string& boot() const noexcept { return boot_; }

  // Looking.
  /// An empty name means all queues. `here` shows which consumers are alive.
  [[nodiscard]] std::vector<queue_stats> stats(const std::string& name, const seat& here, unix_ms now);
  /// The number of living consumers of each queue that has any, among the keys from `first` to `last`.
  [[nodiscard]] std::map<queue_key, std::uint64_t> live_consumers(const seat& here, queue_key first = 0,
                                                                  queue_key last = INT64_MAX);

  // Purging.
  /// One limited step. Returns false at the end.
  [[nodiscard]] bool purge_step(purge_state& p, unix_ms now);

  // Queries and changes by people (store_control.cpp).
  /// One limited step. Returns false at the end.
  [[nodiscard]] bool revise_step(revise_state& r, const std::string& name, const std::vector<std::string>& ids,
                                 const dead_decision& decide, unix_ms now);
  [[nodiscard]] cancel_outcome cancel(const cancellation& job, unix_ms now);
  /// As `message_index::end_delay`.
  [[nodiscard]] bool end_delay(queue_key queue, const std::string& message_id, unix_ms now);
  /// Cancelled jobs behind `cursor`, at most `limit`. Moves the cursor.
  [[nodiscard]] std::vector<cancelled_job> cancelled_after(std::int64_t& cursor, std::size_t limit);
  void set_report(const report& r, unix_ms now);
  [[nodiscard]] std::vector<report> reports(const std::string& kind, const std::string& id, unix_ms now);
  /// In a read transaction.
  [[nodiscard]] message_page browse(const browse_query& query, queue_key queue, const browse_place& after, unix_ms now,
                                    std::size_t bytes, const seat& here);

  // As in `transport` (store_waiting.cpp).
  /// In a read transaction.
  [[nodiscard]] found_messages find_message(const message_search& search, const seat& here, unix_ms now);
  [[nodiscard]] std::vector<bool> end_waiting(const std::vector<waiting_change>& changes, unix_ms now);
  [[nodiscard]] bool replace_waiting(const job_replacement& what, unix_ms now);

 private:
  friend class expiry;
  friend class gate_store;

  /// Whether the job was cancelled at `since` or later.
  [[nodiscard]] bool was_cancelled(const std::string& job, unix_ms since);
  /// Frees the chosen id of a cancelled job that is still there.
  void release_id(const cancellation& job, unix_ms now);
  /// Adds the fields of `browsed_message` that are set for a message that was queried by its id.
  void describe(browsed_message& found, message_key msg, queue_key queue, message_state state, const seat& here);

  struct tally {
    std::int64_t ready = 0;
    std::int64_t ready_jobs = 0;
    std::int64_t delayed = 0;
    std::int64_t running = 0;
    std::int64_t dead = 0;
  };

  /// Secures everything that was committed before an fsync failed. Returns false if another connection is reading or
  /// writing; then try again.
  [[nodiscard]] bool renew_log();
  [[nodiscard]] std::int64_t result_cap(unix_ms now);
  /// Drops the results that a query finds as `n` and size, and returns their number.
  std::size_t drop_results(rows found);
  [[nodiscard]] bool drop_early(std::int64_t down_to, unix_ms now, std::size_t limit);
  void load_state();
  std::int64_t next_seq();
  /// The last number that any process has used. Every later number, of any process, is greater.
  std::int64_t last_seq();
  /// A fencing token. Tokens have a reservation of their own, which outlasts those of other processes, so that leasing
  /// a message rarely writes the state row.
  std::int64_t next_token();
  void reserve();
  void return_row(const lease& l, bool charge);
  void know(const std::string& name, queue_key queue);
  /// Returns false if the queue has a message with this id.
  bool add_body(message_key msg, queue_key queue, const message& m);
  void add_ready(queue_key queue, std::int64_t seq, message_key msg, std::int64_t jobs, std::int64_t bytes);
  void add_delayed(unix_ms due, message_key msg, queue_key queue, std::int64_t jobs, std::int64_t bytes);
  /// Returns false if the message is not there.
  bool drop_delayed(unix_ms due, message_key msg, queue_key queue);
  /// Deletes the body of a message that did not run, and releases its key. Adds its permits to `freed`.
  void drop_unrun(message_key msg, std::vector<permits>& freed);
  /// As `purge_step`, for the messages that are not parked.
  [[nodiscard]] bool purge_waiting(purge_state& p, std::vector<permits>& freed);
  bool remove_waiting(message_key msg, queue_key queue, unix_ms due, std::int64_t jobs, unix_ms now);
  /// The place of a message in its queue. Nullopt if it is not ready.
  [[nodiscard]] std::optional<std::int64_t> ready_place(message_key msg, queue_key queue);
  /// Adds the messages that `message_search::seek` finds. Returns whether it has not read all.
  [[nodiscard]] bool seek(const std::vector<std::string>& jobs, std::set<message_key>& found);

  connection db_;
  connection second_;
  store_options options_;
  std::string boot_;
  bool synced_ = true;  // the current value of PRAGMA synchronous
  bool committing_ = false;
  bool log_doubtful_ = false;  // an fsync has failed, and the log was not renewed since
  int checkpointed_at_ = 0;
  std::int64_t page_size_ = 4096;
  std::string log_buffer_;
  disk_room room_;
  std::uint64_t unmeasured_ = INT64_MAX;  // bytes that were written since `room_` was measured
  std::string path_;
  std::uint64_t rings_ = 0;
  bool finds_expired_fast_ = true;  // false: the file lacks the index, so only `results_to_trim` searches
  bool has_expired_results_ = false;
  bool has_dropped_early_ = false;

  // Changes that the running transaction writes at its end.
  bool state_loaded_ = false;
  bool state_changed_ = false;
  // This store may use the numbers above seq_ up to seq_end_, as long as the file also has seq_end_. -1: none.
  std::int64_t seq_ = -1;
  std::int64_t seq_end_ = -1;
  // It may use those above token_ up to token_end_ for leases, until a cancellation has a greater number.
  std::int64_t token_ = -1;
  std::int64_t token_end_ = -1;
  std::int64_t result_bytes_ = 0;
  std::map<queue_key, tally> tallies_;

  std::unordered_map<std::string, queue_key> queues_;  // for one transaction, because another may remove a queue
  std::unordered_set<queue_key> ordered_;              // of all queues that were found

  std::vector<statement*> statements_;  // all statements below
  statement begin_, commit_, begin_read_, end_read_;
  statement load_state_, save_state_, find_queue_, add_queue_, count_;
  statement add_body_, add_ready_, add_delayed_, first_due_, due_, drop_delayed_, first_ready_, ready_, drop_ready_,
      running_;
  statement add_lease_, has_lease_, drop_lease_, leases_of_, drop_lease_of_, drop_body_, body_;
  statement add_result_, results_for_, results_of_, expired_results_, drop_result_;
  statement add_dead_, dead_, oldest_dead_, drop_dead_, ready_up_to_, delayed_after_;
  statement add_owner_, move_owner_, has_owner_, drop_owner_, owners_, set_consumer_, drop_consumer_;
  statement drop_consumers_of_, consumers_, all_queues_, one_queue_, held_jobs_, more_delayed_jobs_, due_jobs_;
  statement where_is_, is_leased_, ready_place_, ready_search_, drop_one_ready_, add_cancelled_, cancelled_after_;
  statement set_report_, reports_, one_report_, ready_after_, delayed_of_;
  statement leased_after_, queue_name_, last_cancelled_, cancelled_until_;
  statement holder_, add_claim_, change_claim_, drop_claim_, drop_claim_of_job_, trim_claims_, headers_;
  statement set_fact_, has_fact_, facts_after_, last_fact_, forgotten_fact_, removed_fact_, forget_facts_;
  statement leader_, set_leader_, drop_leader_;
  gate_store gates_{*this};
  job_index index_{db_};
};

/// A read transaction: all queries see the same state of the file.
class snapshot {
 public:
  explicit snapshot(store& of) : of_(of) { of_.begin_read(); }
  ~snapshot() { of_.end_read(); }
  snapshot(const snapshot&) = delete;
  snapshot& operator=(const snapshot&) = delete;

 private:
  store& of_;
};

}  // namespace leveret::core::sqlite
