/// The interface between Leveret and a broker. A transport stores and delivers messages, and keeps what belongs to
/// their jobs, such as results and dead records. It runs no task, and decides on no retry.
///
/// Threads: any thread may call any function. Only `open_transport` and `close` block. All other functions return
/// immediately, and finish with a callback on the loop. Every callback is called exactly once, even after a lost
/// connection and at `close` (with errc::closed). A callback may call the transport.
///
/// A transport must pass tests/conformance.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <leveret/error.hpp>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/loop.hpp"
#include "message/gates.hpp"
#include "message/large.hpp"
#include "message/message.hpp"

namespace leveret::core {

/// An error as a value, because code on the loop never throws. `text` gives the operation, the object, the cause and
/// the remedy.
struct failure {
  errc code = errc::storage;
  std::string text;
};
using maybe_failure = std::optional<failure>;

struct capabilities {
  bool delivery_count = true;  ///< `delivery::returns` is set
  bool fetch = false;          ///< any process can look up results by message id
  bool list_queues = false;
  bool browse_live = false;  ///< ready and delayed messages can be listed without consuming them
  bool job_reports = false;  ///< any process can read the progress of jobs with `known`
  /// A late settlement is rejected as fenced (RabbitMQ: the sender keeps the first result).
  bool exactly_one_end = false;
  bool claims = false;        ///< messages can claim keys (claim.hpp)
  bool facts = false;         ///< facts are stored, and each role has one leader
  bool transactions = false;  ///< messages can be stored in a transaction of the caller: see `query_to_publish`
  bool gates = false;         ///< jobs can be parked, and can keep steps (message/gates.hpp)
  bool records = false;       ///< records of finished jobs are wanted: see `limits::keep_finished`
  bool signs = false;         ///< it signs messages: see signing.hpp

  // How the broker behaves. Each is independent of the others.

  /// Requests cross a network, so workers ask the broker less often.
  bool remote = false;
  /// The broker sends each consumer up to `window::most` messages in advance, and chooses the consumer itself. A new
  /// `most` needs a new consumer, and a consumer with a window of 0 is not counted in `queue_stats::consumers`. False:
  /// consumers take messages when their window has room.
  bool pushes_messages = false;
  /// `release` increases `delivery::returns`, as a crash does.
  bool release_counts_as_return = false;
  /// A settlement that is not final replaces the content of its delivery in one transaction, and the message keeps its
  /// place and its returns. False: the replacement is a new message.
  bool replaces_in_place = false;
  /// The broker takes back a delivery that a live consumer keeps for too long (RabbitMQ's consumer_timeout).
  bool delivery_timeout = false;
  /// A reply address is a queue of one client, which expires unless the client watches it.
  bool reply_queues = false;
};

enum class health_state { connected, connecting, blocked, failed, closed };
struct health {
  health_state state = health_state::connected;
  std::string detail;  ///< for people: what the transport waits for, and since when
};

struct limits {
  std::uint32_t prefetch_messages = 64;
  std::uint64_t prefetch_bytes = 32ull << 20;
  /// Larger messages are refused when they are published. It leaves room for the id and the errors of a job.
  std::size_t max_message_bytes = kMaxValueBytes + kBatchBytes;
  std::uint32_t confirm_window_messages = 1000;
  std::uint64_t confirm_window_bytes = 4ull << 20;
  std::chrono::milliseconds heartbeat{10'000};
  std::chrono::milliseconds connect_timeout{10'000};
  std::chrono::milliseconds reconnect_min{100};
  std::chrono::milliseconds reconnect_max{10'000};
  std::chrono::milliseconds lease{30'000};
  std::chrono::milliseconds sending_lease{10'000};  ///< see store_claims.hpp
  std::chrono::milliseconds renew{10'000};
  std::chrono::milliseconds ack_flush{10};
  std::uint32_t ack_flush_messages = 32;  ///< for SQLite; on RabbitMQ an eighth of the prefetch, at most 128
  /// SQLite, if no other messages are held: acknowledgements wait no longer than this many synced commits take. 0: no
  /// such limit.
  std::uint32_t ack_flush_commits = 8;
  std::chrono::seconds result_ttl{86'400};
  std::uint64_t result_cap_bytes = 1ull << 30;  ///< for results and records together; above it, records go first
  /// How long records stay. Results stay at least as long. 0: no records. Nullopt: `result_ttl`, but no records in
  /// Redis, which has them in memory.
  std::optional<std::chrono::seconds> keep_finished;
  std::uint64_t seed = 0;   ///< for jitter; 0: seeded by the system
  std::string client_name;  ///< shown to operators; empty: host and process id
  /// Called on the loop when the transport finds that the broker loses data, with the log's event and text. May be
  /// null.
  std::function<void(const char* event, const std::string& text)> warn;

  [[nodiscard]] std::chrono::seconds keep_records() const { return keep_finished.value_or(result_ttl); }
  [[nodiscard]] std::chrono::seconds keep_results() const {
    return keep_records() > result_ttl ? keep_records() : result_ttl;
  }
  [[nodiscard]] std::chrono::seconds time_to_keep(const result_chunk& chunk) const {
    return is_record(chunk) ? keep_records() : keep_results();
  }
};

struct queue_stats {
  std::string queue;
  std::uint64_t ready = 0;                  ///< waiting messages
  std::optional<std::uint64_t> ready_jobs;  ///< the jobs in them, if the broker knows
  std::optional<std::uint64_t> delayed;     ///< messages that are not due yet, without the parked ones
  std::optional<std::uint64_t> parked;      ///< jobs that wait at gates
  std::optional<std::uint64_t> running;     ///< messages that workers have
  std::optional<std::uint64_t> dead;        ///< dead jobs (RabbitMQ: messages in the dead queue)
  std::optional<std::uint64_t> consumers;
  bool approximate = false;                        ///< counts above 10,000 are from an earlier call
  std::optional<std::uint64_t> delayed_jobs = {};  ///< the jobs in the `delayed` messages, if the broker knows
  std::optional<std::uint64_t> held_jobs = {};     ///< the jobs in the `running` messages, started or not
};

/// The answer of `publish` for one message.
enum class publish_status {
  accepted,  ///< stored durably
  refused,   ///< certainly not stored
  unknown    ///< no answer before the deadline or before `close`; publish it again with the same id
};
struct publish_outcome {
  publish_status status = publish_status::unknown;
  failure why;  ///< only if the message was not accepted
  /// Only if accepted: another job has the key that the message claims. This is its id, and the message was not stored.
  std::string existing;
};

/// A query that stores messages, for a database connection of the caller. It returns one text: the id of the
/// transaction, a space, and the argument of `read_key_holders`. It returns null if that connection leads to another
/// database than the broker's.
struct publish_query {
  std::string sql;                      ///< has `$1`, `$2`, … in this order, and no other `$`, no `%` and no `:`
  std::vector<std::string> parameters;  ///< ASCII text
};
/// The messages that were not stored, by their index, with the job that has their key: see `publish_outcome::existing`.
[[nodiscard]] std::map<std::size_t, std::string> read_key_holders(std::string_view answer);

enum class settle_status {
  settled,
  fenced,  ///< this consumer no longer has the delivery, and nothing was done (see capabilities)
  failed   ///< not acknowledged, nothing else is certain; the consumer still has the delivery: settle it again or
           ///< release it
};
struct settle_outcome {
  settle_status status = settle_status::settled;
  std::string why;
  /// If set, the settlement will always fail: the broker does not accept this entry of its `publish`.
  std::optional<std::size_t> refused = {};
};

using subscription_id = std::uint64_t;

struct window {
  std::uint32_t messages = 64;        ///< 0: no more messages until `resize`
  std::uint64_t bytes = 32ull << 20;  ///< at least one message is always delivered
  /// The largest `messages` after any later resize. 0: the current value. A broker's prefetch is set to this number,
  /// because changing a prefetch returns messages, and RabbitMQ counts each return.
  std::uint32_t most = 0;
};

/// The events of a subscription, called on the loop.
struct subscriber {
  std::function<void(delivery)> on_delivery;
  /// This consumer no longer has these deliveries (lost connection, expired lease). Settling them answers `fenced`.
  std::function<void(std::vector<delivery_token>)> on_lost;
  /// The subscription has ended permanently: the transport was closed, or the queue was deleted and will not be
  /// declared again.
  std::function<void(failure)> on_ended;
};

/// One entry of `browse`: the record of a dead job, in the form of `dead_job::record`.
struct browse_entry {
  std::string cursor;  ///< pass the last one to continue behind it
  std::string id;
  std::string queue;
  std::string record;
};
struct browse_page {
  std::vector<browse_entry> entries;
  bool more = false;
};

/// The state of a message in `browse`. A parked message is not among the delayed ones.
enum class message_state { ready, delayed, running, parked };

struct browse_query {
  std::string queue;  ///< may be empty for a parked job with its `id`
  message_state state = message_state::ready;
  std::string id;      ///< only this message, or this job if it is parked; empty: all
  std::string cursor;  ///< of an earlier page's last entry; empty: start at the beginning
  std::size_t limit = 100;
  bool counts = true;     ///< false: `browsed_message::jobs_before` is not needed, which saves reading the queue
  bool in_store = false;  ///< next to a broker: the store's messages, which have left a gate and wait for a worker
};
struct browsed_message {
  std::string cursor;
  message msg;
  gate_condition until = {};  ///< parked: its gate, and what it waits for
  // Set if the query named the message by its id:
  std::optional<std::uint64_t> jobs_before;    ///< how many are in front of it: in its queue, or waiting for a permit
  bool more_before = false;                    ///< counting stopped there, and there are more
  std::int64_t holder = 0;                     ///< running: the process that has it; 0 if unknown
  std::string holder_name = {};                ///< its `limits::client_name`, if the broker serves several machines
  bool holder_gone = false;                    ///< that process has ended, and the next consumer gets the message
  message_state state = message_state::ready;  ///< set by `find_message`
};
/// A page may have fewer entries than `limit` if bodies are large. `more` says whether other entries follow.
struct message_page {
  std::vector<browsed_message> entries;
  bool more = false;
};

/// What to do with a dead job.
struct dead_fate {
  bool stays = true;
  /// Its replay, if it does not stay. Not published if the job's success is stored; then `if_succeeded` is called,
  /// under the rules of `dead_decision`.
  std::optional<message> publish;
  std::function<void()> if_succeeded = {};
  std::optional<result_chunk> result = {};  ///< in place of a replay: its new end
  std::optional<message> notice = {};       ///< of that end
  /// For a store next to the broker, which calls it before it changes anything for this job. The answer may come on any
  /// thread, and says whether to publish the replay.
  std::function<void(std::function<void(bool, maybe_failure)>)> prepare = {};
};
/// Called on a thread of the transport, and again for the same entry if a transaction is repeated. So it must not block
/// or count.
using dead_decision = std::function<dead_fate(const browse_entry&)>;

/// A job to cancel.
struct cancellation {
  std::string id;          ///< the job's id
  std::string message_id;  ///< the id of its first message, followed by its line there
  std::uint32_t line = 0;
  std::string result;      ///< the result line that says that the job is cancelled, as in the contract
  bool terminate = false;  ///< kill the process of a worker's pool that runs the job
  unix_ms not_before = 0;  ///< the cancellation gets this time if the clock is behind it
  /// For the store next to a broker that has this cancellation already. It gets exactly the time `not_before`, so it
  /// concerns no job that the broker's does not, and no id is freed.
  bool is_copy = false;
};
/// What workers learn about a cancelled job.
struct cancelled_job {
  std::string id;
  bool terminate = false;
  unix_ms time = 0;  ///< of the cancellation. It does not concern jobs that got the id later: see id_since.hpp
};
enum class cancel_outcome {
  ended,  ///< it was waiting: it is removed or will be skipped, and its result is stored
  asked   ///< workers are informed: one that has not started the job ends it as cancelled
};

/// What `find_message` looks for, in all queues.
struct message_search {
  std::vector<std::string> jobs = {};  ///< their parked messages, dead records and cancellations
  std::vector<std::string> message_ids = {};
  /// Also the messages whose bodies have one of `jobs` as a JSON string. This reads the running messages, the delayed
  /// ones and the newest ones, each up to kSoughtMessages and kSoughtBytes.
  bool seek = false;
  bool counts = false;  ///< as in `browse_query`
};
inline constexpr std::int64_t kSoughtMessages = 10'000;
inline constexpr std::int64_t kSoughtBytes = 64 << 20;

struct found_messages {
  std::vector<browsed_message> messages;  ///< each once, without a cursor. One whose time has come is ready
  std::vector<browse_entry> dead;         ///< oldest first
  std::vector<cancelled_job> cancelled;   ///< the latest of each job, if `watch_cancelled` has it
  bool more = false;                      ///< `seek` has not read all messages
};

/// Ends jobs of a message that no worker has: see `end_waiting`.
struct waiting_change {
  message seen;
  std::optional<message> rest = {};        ///< its other jobs, under the same id. Without any, the message is removed
  std::vector<result_chunk> results = {};  ///< and records
  std::vector<message> notices = {};
};

/// A page of the records of finished jobs, newest first. A store reads up to kRecordPageRows and kRecordPageBytes for
/// each page, so a page may be empty although more follow. Redis has no order and does not search: it gives only the
/// `message_id` of all records.
struct record_page {
  struct entry {
    std::string message_id;  ///< the first message of its jobs
    std::string cursor;      ///< of the page that starts with it
    std::string data;
  };
  std::vector<entry> entries;
  std::optional<std::string> next;  ///< the cursor of the next page
};
inline constexpr std::size_t kRecordPageRows = 5000;
inline constexpr std::size_t kRecordPageBytes = 2u << 20;

/// What `erase` takes out of a store.
struct erasure {
  /// Each result or record with this id and data gets other data. It keeps its place and its lifetime.
  struct chunk {
    std::string id;
    std::string data;
    std::string instead;
  };
  std::vector<chunk> chunks;
  std::vector<std::string> gates;     ///< of jobs; removed with their entries
  std::vector<std::string> progress;  ///< the ids of jobs
};

/// News for any process of the broker. Only the latest report of a kind and id is kept.
struct report {
  std::string kind;
  std::string id;
  std::string body;   ///< JSON
  std::string reply;  ///< progress: the address of the job's sender, for brokers that do not store reports
  unix_ms time = 0;   ///< when it was stored
  std::chrono::milliseconds ttl{60'000};
};
inline constexpr const char* kReportWorker = "worker";  ///< id: the worker's name
/// For `known`, on a broker that pushes messages: the last reports of all workers of the past hour, also expired ones.
inline constexpr const char* kReportPastWorker = "past worker";
inline constexpr const char* kReportProgress = "progress";  ///< id: the job's

/// A small durable value that all programs of the broker can read and change. The last write wins.
struct fact {
  std::string name;                  ///< 1 to 1000 bytes
  std::optional<std::string> value;  ///< nullopt: removed
  std::int64_t revision = 0;         ///< grows with every change of any fact
};
inline constexpr std::size_t kMaxFactName = 1000;
/// Returns what is wrong with changes that were passed to `set_facts`, if anything.
[[nodiscard]] maybe_failure wrong_facts(const std::vector<fact>& changes, const limits& lim);

struct changed_facts {
  std::int64_t revision = 0;  ///< the newest; pass it to the next call as `after`
  bool all = false;           ///< true: these are all facts; false: only the changes, including removed facts
  std::vector<fact> facts;    ///< ordered by revision
};

/// How `exchange` changes a key's value.
struct exchanged_value {
  std::string key;
  std::string expected;
  std::string value;
  std::chrono::milliseconds ttl{0};
};

class transport {
 public:
  template <class T>
  using reply = std::function<void(T, maybe_failure)>;
  using done = std::function<void(maybe_failure)>;

  transport() = default;
  transport(const transport&) = delete;
  transport& operator=(const transport&) = delete;
  virtual ~transport() = default;

  [[nodiscard]] virtual capabilities get_capabilities() const = 0;
  [[nodiscard]] virtual health how_it_is() const = 0;
  /// The absolute path or host, for people. Never contains a password.
  [[nodiscard]] virtual std::string where() const = 0;

  /// Declares `queue` if it does not exist. An existing queue is used unchanged. `ours` is false if it has other
  /// properties than Leveret declares (RabbitMQ: a classic queue, or other arguments).
  struct declared {
    bool ours = true;
  };
  virtual void declare(const std::string& queue, reply<declared> then) = 0;

  /// An unknown queue gives errc::not_found. An empty name means all queues, which needs the capability `list_queues`.
  virtual void stats(const std::string& queue, reply<std::vector<queue_stats>> then) = 0;
  /// As `stats`, for callers that need only names, consumers, and whether `ready` is 0. It may leave out the rest.
  virtual void glance(const std::string& queue, reply<std::vector<queue_stats>> then) { stats(queue, std::move(then)); }
  /// Dead jobs of `queue`, oldest first, behind `cursor` (empty: from the start). Except on RabbitMQ, the cursor "-"
  /// starts with the newest job. On RabbitMQ each page reads all jobs in front of it, and starts with the oldest one if
  /// the cursor's job is gone.
  virtual void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                           reply<browse_page> then) = 0;
  /// The dead jobs of `queue` with these ids, oldest first, with the cursors of `browse_dead`. A broker that must read
  /// them one by one stops when it has found `enough` different ids.
  virtual void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                         reply<browse_page> then) = 0;
  /// Removes all waiting messages of `queue`: ready ones and, if the broker can, delayed ones. `queue`.dead means the
  /// dead jobs. Returns the number of removed messages or dead records. The jobs get no results: see `client::purge`.
  virtual void purge(const std::string& queue, reply<std::uint64_t> then) = 0;
  /// Checks whether this user may declare, publish to and consume a queue with this name, by a trial that leaves
  /// nothing behind. errc::refused names what is not allowed. Brokers without users always succeed.
  virtual void check_access(const std::string& queue, done then) = 0;

  /// Stores messages, each with an id. A message for a queue that does not exist is `refused`. Messages of one call to
  /// the same queue keep their order. Answers in the given order, at `deadline` at the latest. With the capability
  /// `claims`, a message that claims a key (claim.hpp) either gets the key, or is not stored and `existing` names the
  /// job that has it.
  virtual void publish(std::vector<message> messages, loop::clock::time_point deadline,
                       std::function<void(std::vector<publish_outcome>)> then) = 0;

  /// Returns the query that does what `publish` does, in the transaction in which it runs. The queues must have been
  /// declared. Does not block. Throws as `publish` would refuse, and `unsupported` without the capability
  /// `transactions`.
  [[nodiscard]] virtual publish_query query_to_publish(std::vector<message> messages);

  /// Calls `hand_over`, which publishes, for a caller that only waits for the answer. The transport may do the work on
  /// the caller's thread, including callbacks, instead of waking its own thread. Blocks until the work is done. The
  /// caller must not hold a lock that a callback takes.
  virtual void lend_thread(const std::function<void()>& hand_over) { hand_over(); }

  /// Delivers messages of `queue` in order, and never more than `w` at a time. An unknown queue leads to
  /// on_ended(not_found).
  virtual subscription_id subscribe(const std::string& queue, window w, subscriber events) = 0;
  virtual void resize(subscription_id id, window w) = 0;
  /// After `then`, on_delivery is not called any more. The consumer keeps its deliveries until it settles or releases
  /// them.
  virtual void unsubscribe(subscription_id id, done then) = 0;

  /// Settles deliveries. SQLite and PostgreSQL do each settlement in one transaction. RabbitMQ publishes everything in
  /// it, waits for the confirmations, and then acknowledges. Answers in the given order. A settlement that is not final
  /// may publish too: its first message replaces the content of the delivery, which stays with the consumer, and the
  /// others are published.
  virtual void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) = 0;
  /// Returns deliveries to their places in the queue. See `capabilities::release_counts_as_return`.
  virtual void release(std::vector<delivery_token> tokens, done then) = 0;

  /// Passes on result chunks for the address `reply`, starting with those that are already stored. Results that no
  /// program watches stay stored for `limits::keep_results`. A chunk without lines (first_line 0) reports a job's
  /// progress, on brokers that do not store reports: `id` is the job's id, and `data` the report's body. The callback
  /// is called on the loop until `unwatch`.
  virtual void watch(const std::string& reply, std::function<void(result_chunk)> on_result, done then) = 0;
  virtual void unwatch(const std::string& reply, done then) = 0;
  /// Notes that a caller waits for results until then. A transport that polls looks more often.
  virtual void expect_results(loop::clock::time_point /*until*/) {}
  /// Creates a reply address, which is durable before `then` is called. On RabbitMQ it exists until this transport is
  /// closed.
  virtual void make_reply(reply<std::string> then) = 0;
  /// Looks up result chunks by message id, and records by `record_id`, from any process. Without the capability:
  /// errc::unsupported.
  virtual void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) = 0;

  /// Stores results that no program watches, for `fetch`. They are durable when `then` is called. Without the
  /// capability: errc::unsupported.
  virtual void keep_results(std::vector<result_chunk> results, done then) = 0;
  /// With `reply_queues`: sends results that no settlement has to the programs that watch their addresses. A failure is
  /// not reported, because such a program may be gone.
  virtual void push_results(std::vector<result_chunk> results, std::function<void()> then);
  /// For a transport that is, or has, the store next to a broker. If the key's value is `expected`, it becomes `value`;
  /// if it was empty before, it expires after `ttl`. An empty string means no value. Returns the value after this step.
  /// By default errc::unsupported.
  virtual void exchange(exchanged_value what, reply<std::string> then);

  // ---- for people and for other processes ----

  /// Waiting and running messages, in order. Without `browse_live`: errc::unsupported.
  virtual void browse(browse_query query, reply<message_page> then) = 0;
  /// Answers from one snapshot, and by index unless it must `seek`. Without `browse_live` it finds only what the store
  /// next to the broker has.
  virtual void find_message(message_search search, reply<found_messages> then);
  /// Makes each change whose message is still ready, delayed or parked, with as many jobs as were seen: all of the
  /// change or nothing. Answers which ones it made. A message that stays keeps its place, and one that is removed gives
  /// up its key and its permits. Finds the messages that `find_message` does. errc::unsupported if the broker cannot.
  virtual void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then);
  /// The records that contain `part`, which is lower-case ASCII without `%`, `_` and `\`, and matches upper case too.
  /// An empty cursor starts with the newest one. Without `fetch`: errc::unsupported, like the next function.
  virtual void read_records(const std::string& part, const std::string& cursor, reply<record_page> then);
  virtual void erase(erasure what, done then);
  /// Calls `decide` for each dead job of `queue`, oldest first. A job is removed in the transaction that publishes its
  /// replacement (RabbitMQ: after that is confirmed). Returns the number of removed jobs. With `ids`, only for
  /// the jobs that have one of them; a broker that must read them one by one stops when it has removed a job for each.
  virtual void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                           reply<std::uint64_t> then) = 0;
  /// Cancels jobs. Answers in the given order. The cancellation is durable when `then` is called, and the key of a
  /// chosen id is free (claim.hpp). A parked job leaves its gate, and ends like a waiting job that shares its message:
  /// its result is stored, and a worker drops it.
  virtual void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) = 0;
  /// Makes a delayed message ready now, behind the other ready ones. Returns false if `queue` has no such delayed
  /// message; a parked one is not delayed. By default errc::unsupported.
  virtual void end_delay(const std::string& queue, const std::string& message_id, reply<bool> then);
  /// Calls `on_cancelled` on the loop for every cancelled job: first for earlier ones, then for new ones. `then` is
  /// called in between. For a job that was cancelled before its delivery, it is called before on_delivery. It may be
  /// called twice for a job. After `then`, call this function again with the same `on_cancelled` to catch up: `then`
  /// follows all jobs that were cancelled before that call.
  virtual void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) = 0;
  /// Publishes a report, which may be lost in a crash.
  virtual void publish_report(report r, done then) = 0;
  /// The reports of a kind that have not expired. An empty `id` means all. RabbitMQ has only the reports of workers.
  virtual void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) = 0;

  // ---- for jobs that wait; without the capability `gates` errc::unsupported ----

  /// The changes are durable when `then` is called. After a failure they may have been made, and may be repeated.
  virtual void change_gates(gate_changes changes, reply<gate_answer> then);
  /// The answer is sorted by name. A gate that has expired may still be there.
  virtual void read_gates(gate_query query, reply<std::vector<gate_info>> then);
  virtual void read_entries(entry_query query, reply<entry_page> then);

  // ---- for programs that share a broker; without the capability `facts` errc::unsupported ----

  /// Makes all changes or none. They are durable when `then` is called.
  virtual void set_facts(std::vector<fact> changes, done then);
  /// The facts that changed after a revision. 0 means all facts. Cheap if nothing changed. Removed facts are forgotten
  /// after a while; a call with a revision older than that gets all facts.
  virtual void facts(std::int64_t after, reply<changed_facts> then);
  /// Whether this transport leads in `role`. Each role has one leading transport of the broker, which must call this
  /// function about once a second to stay the leader. If it dies or stops calling, another one replaces it within
  /// seconds. Any doubt or failure means false.
  virtual void lead(const std::string& role, reply<bool> then);
  /// Lets another transport lead immediately.
  virtual void stop_leading(const std::string& role, done then);

  /// Blocks. Accepts no new work, waits until accepted work is done or until `deadline`, then ends all threads.
  /// Unsettled deliveries return to their queues. When it returns, every open callback has been posted. Idempotent. Do
  /// not call it on the loop's thread.
  virtual void close(loop::clock::time_point deadline) = 0;
};

/// Why a transport without the capability `gates` cannot do something, with the remedy.
[[nodiscard]] failure keeps_no_gates(const transport& t, const std::string& doing);
/// The same for `fetch`.
[[nodiscard]] failure keeps_no_results(const transport& t, const std::string& doing);

/// Opens `url`: `memory://[name]`, `sqlite:///path`, `postgresql://`, `amqp://` or `amqps://`. The last two may have
/// `?results=` with the URL of a store (results_store.hpp). Blocks until connected (RabbitMQ: at most
/// limits.connect_timeout). Throws `error` (broker_unavailable, storage), or std::invalid_argument for an invalid URL.
/// `loop` must outlive the transport.
[[nodiscard]] std::unique_ptr<transport> open_transport(const std::string& url, loop& l, const limits& lim);

/// open_transport calls one of these.
[[nodiscard]] std::unique_ptr<transport> open_memory(const std::string& url, loop& l, const limits& lim);
[[nodiscard]] std::unique_ptr<transport> open_sqlite(const std::string& url, loop& l, const limits& lim);
[[nodiscard]] std::unique_ptr<transport> open_postgresql(const std::string& url, loop& l, const limits& lim);
[[nodiscard]] std::unique_ptr<transport> open_rabbitmq(const std::string& url, loop& l, const limits& lim);

/// The URL for people: the absolute path or host, never a password. Throws std::invalid_argument for an invalid URL.
[[nodiscard]] std::string display_url(const std::string& url);

}  // namespace leveret::core
