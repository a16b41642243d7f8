/// The interface between Leveret and a broker. A transport stores, delivers and settles messages, and brings results to
/// their senders. All else is in its parts (parts/), some of which a broker may lack. It runs no task, and decides on
/// no retry.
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
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/loop.hpp"
#include "message/large.hpp"
#include "message/message.hpp"
#include "transports/parts/control.hpp"
#include "transports/parts/dead_jobs.hpp"
#include "transports/parts/fact_store.hpp"
#include "transports/parts/gate_store.hpp"
#include "transports/parts/hand_over_store.hpp"
#include "transports/parts/message_index.hpp"
#include "transports/parts/result_store.hpp"
#include "transports/parts/transaction_sender.hpp"

namespace leveret::core {

/// How a broker behaves. Each flag is independent of the others.
struct broker_behaviour {
  /// Its queues are tables: it can list them, its `index` has all messages, it stores the progress of jobs, and it
  /// rejects a late settlement as fenced (RabbitMQ: the sender keeps the first result).
  bool is_database = false;
  bool signs = false;  ///< it signs messages: see signing.hpp
  /// Requests cross a network, so workers ask the broker less often.
  bool remote = false;
  /// The broker sends each consumer up to `window::most` messages in advance, and chooses the consumer itself. A new
  /// `most` needs a new consumer, and a consumer with a window of 0 is not counted in `queue_stats::consumers`. False:
  /// consumers take messages when their window has room.
  bool pushes_messages = false;
  /// `release` increases `delivery::returns`, as a crash does.
  bool release_counts_as_return = false;
  /// A settlement that is not final replaces the content of its delivery, and the message keeps its place and its
  /// returns. So a message that comes back says whether its job has begun. False: the replacement is a new message.
  bool replaces_in_place = false;
  /// Also without `replaces_in_place`, it is cheap to replace a delivery's content by some of its lines.
  bool has_checkpoints = false;
  /// The broker takes back a delivery that a live consumer keeps for too long (RabbitMQ's consumer_timeout).
  bool delivery_timeout = false;
  /// A reply address is a queue of one client, which expires unless the client watches it.
  bool reply_queues = false;
};

enum class health_state { connected, connecting, blocked, failed, closed };
struct health {
  health_state state = health_state::connected;
  std::string detail;        ///< for people: what the transport waits for, and since when
  bool is_of_store = false;  ///< the broker is connected, and the state is that of the store next to it
  /// While `connecting`: the server refuses a password that this process cannot read again.
  bool is_password_refused = false;
};

struct transport_limits {
  std::uint32_t prefetch_messages = 64;
  std::uint64_t prefetch_bytes = 32ull << 20;
  /// Larger messages are refused when they are published. It leaves room for the id and the errors of a job.
  std::size_t max_message_bytes = kMaxValueBytes + kBatchBytes;
  std::uint32_t confirm_window_messages = 1000;
  std::uint64_t confirm_window_bytes = 4ull << 20;
  std::chrono::milliseconds heartbeat{10'000};
  std::chrono::milliseconds connect_timeout{10'000};
  /// How long a declaration or a change of facts waits for a locked SQLite file. Nullopt: until it is free.
  std::optional<std::chrono::milliseconds> lock_patience;
  std::chrono::milliseconds reconnect_min{100};
  std::chrono::milliseconds reconnect_max{10'000};
  /// How long RabbitMQ may need to save a new queue: see unsaved_queues.hpp.
  std::chrono::milliseconds new_queue_wait{1'200};
  /// RabbitMQ's default of consumer_timeout. A consumer that it applies to warns after two thirds of it.
  std::chrono::milliseconds consumer_timeout{1'800'000};
  std::chrono::milliseconds lease{30'000};
  std::chrono::milliseconds sending_lease{10'000};  ///< see store_claims.hpp
  std::chrono::milliseconds renew{10'000};
  std::chrono::milliseconds ack_flush{10};
  std::uint32_t ack_flush_messages = 32;  ///< for SQLite; on RabbitMQ an eighth of the prefetch, at most 128
  /// SQLite, if no other messages are held: acknowledgements wait no longer than this many synced commits take. 0: no
  /// such limit.
  std::uint32_t ack_flush_commits = 8;
  std::chrono::seconds result_ttl{86'400};
  std::uint64_t result_cap_bytes = 1ull << 30;  ///< for results and records together; see result_cap.hpp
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

enum class settle_status {
  settled,
  fenced,  ///< this consumer no longer has the delivery, and nothing was done (see broker_behaviour)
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
  /// With `pushes_messages`: the next worker takes each message that returns for begun, so none may come in advance, or
  /// while its consumer ends. Messages then come only with `transport::pull`, except those of an ordered queue.
  bool starts_once = false;
};

/// The events of a subscription, called on the loop.
struct subscriber {
  std::function<void(delivery)> on_delivery;
  /// This consumer no longer has these deliveries (lost connection, expired lease). Settling them answers `fenced`.
  std::function<void(std::vector<delivery_token>)> on_lost;
  /// The subscription has ended permanently: the transport was closed, or the queue was deleted and will not be
  /// declared again.
  std::function<void(failure)> on_ended;
  /// With `window::starts_once`: so many messages wait for `transport::pull`. Repeated while there are any.
  std::function<void(std::uint64_t)> on_ready = {};
};

/// An open broker, or the store next to one. Its parts live as long as it does.
class backend : public parts::part {
 public:
  [[nodiscard]] virtual health how_it_is() const = 0;
  /// The absolute path or host, for people. Never contains a password.
  [[nodiscard]] virtual std::string where() const = 0;
  /// Null for a broker that only brings results to their senders.
  [[nodiscard]] virtual parts::result_store* results() { return nullptr; }
  /// Null unless it can be the SQL store next to a broker.
  [[nodiscard]] virtual parts::hand_over_store* hand_overs() { return nullptr; }
  /// Blocks. Accepts no new work, waits until accepted work is done or until `deadline`, then ends all threads.
  /// Unsettled deliveries return to their queues. When it returns, every open callback has been posted. Idempotent. Do
  /// not call it on the loop's thread.
  virtual void close(loop::clock::time_point deadline) = 0;
};

class transport : public backend {
 public:
  [[nodiscard]] virtual broker_behaviour behaviour() const = 0;
  /// As `where`, without the store next to the broker.
  [[nodiscard]] virtual std::string where_broker() const { return where(); }

  [[nodiscard]] virtual parts::dead_jobs& dead() = 0;
  [[nodiscard]] virtual parts::control& control() = 0;
  [[nodiscard]] virtual parts::fact_store& facts() = 0;
  // The next three are null if the broker lacks them.
  [[nodiscard]] virtual parts::gate_store* gates() { return nullptr; }
  [[nodiscard]] virtual parts::transaction_sender* transactions() { return nullptr; }
  /// Without `is_database`, it has only the messages and queues of the store next to the broker.
  [[nodiscard]] virtual parts::message_index* index() { return nullptr; }

  /// Declares `queue` if it does not exist. An existing queue is used unchanged. `ours` is false if it has other
  /// properties than Leveret declares (RabbitMQ: a classic queue, or other arguments).
  struct declared {
    bool ours = true;
    /// If a job of this queue starts again after `transport_limits::consumer_timeout`: the remedy. Otherwise empty.
    std::string for_long_jobs = {};
  };
  virtual void declare(const std::string& queue, reply<declared> then) = 0;
  /// Calls `then` when the queues that were declared so far can be used. A new one may have to reach the disk first.
  virtual void await_declared(const done& then) { then({}); }

  /// An unknown queue gives errc::not_found. An empty name means all queues, which needs `is_database`.
  virtual void stats(const std::string& queue, reply<std::vector<queue_stats>> then) = 0;
  /// As `stats`, for callers that need only names, consumers, and whether `ready` is 0. It may leave out the rest.
  virtual void glance(const std::string& queue, reply<std::vector<queue_stats>> then) { stats(queue, std::move(then)); }
  /// Removes all waiting messages of `queue`: ready ones and, if the broker can, delayed ones. `queue`.dead means the
  /// dead jobs. Returns the number of removed messages or dead records. The jobs get no results: see `client::purge`.
  virtual void purge(const std::string& queue, reply<std::uint64_t> then) = 0;
  /// Checks whether this user may declare, publish to and consume a queue with this name, by a trial that leaves
  /// nothing behind. errc::refused names what is not allowed. Brokers without users always succeed.
  virtual void check_access(const std::string& queue, done then) = 0;

  /// Stores messages, each with an id. A message for a queue that does not exist is `refused`. Messages of one call to
  /// the same queue keep their order. Answers in the given order, at `deadline` at the latest. If there are
  /// `results`, a message that claims a key (claim.hpp) either gets the key, or is not stored and `existing` names the
  /// job that has it.
  virtual void publish(std::vector<message> messages, loop::clock::time_point deadline,
                       std::function<void(std::vector<publish_outcome>)> then) = 0;

  /// Calls `hand_over`, which publishes, for a caller that only waits for the answer. The transport may do the work on
  /// the caller's thread, including callbacks, instead of waking its own thread. Blocks until the work is done. The
  /// caller must not hold a lock that a callback takes.
  virtual void lend_thread(const std::function<void()>& hand_over) { hand_over(); }

  /// Delivers messages of `queue` in order, and never more than `w` at a time. An unknown queue leads to
  /// on_ended(not_found).
  virtual subscription_id subscribe(const std::string& queue, window w, subscriber events) = 0;
  virtual void resize(subscription_id id, window w) = 0;
  /// With `window::starts_once`: delivers the next message, if there is one and the window has room, and then calls
  /// `then`. errc::unsupported: the queue can only push its messages.
  virtual void pull(subscription_id /*id*/, const done& then) { then({}); }
  /// After `then`, on_delivery is not called any more. The consumer keeps its deliveries until it settles or releases
  /// them.
  virtual void unsubscribe(subscription_id id, done then) = 0;

  /// Settles deliveries. SQLite and PostgreSQL do each settlement in one transaction, also as a store. RabbitMQ alone
  /// publishes everything in it, waits for the confirmations, and then acknowledges. Answers in the given order. A
  /// settlement that is not final may publish too: its first message replaces the content of the delivery, which stays
  /// with the consumer, and the others are published.
  virtual void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) = 0;
  /// Returns deliveries to their places in the queue. See `broker_behaviour::release_counts_as_return`.
  virtual void release(std::vector<delivery_token> tokens, done then) = 0;

  /// Passes on result chunks for the address `reply`, starting with those that are already stored. Results that no
  /// program watches stay stored for `transport_limits::keep_results`. A chunk without lines (first_line 0) reports a
  /// job's progress, on brokers that do not store reports: `id` is the job's id, and `data` the report's body. The
  /// callback is called on the loop until `unwatch`.
  virtual void watch(const std::string& reply, std::function<void(result_chunk)> on_result, done then) = 0;
  virtual void unwatch(const std::string& reply, done then) = 0;
  /// Notes that a caller waits for results until then. A transport that polls looks more often.
  virtual void expect_results(loop::clock::time_point /*until*/) {}
  /// Creates a reply address, which is durable before `then` is called. On RabbitMQ it exists until this transport is
  /// closed.
  virtual void make_reply(reply<std::string> then) = 0;
  /// With `reply_queues`: sends results that no settlement has to the programs that watch their addresses. A failure is
  /// not reported, because such a program may be gone.
  virtual void push_results(const std::vector<result_chunk>& /*results*/, const std::function<void()>& then) { then(); }
};

/// A broker that has everything in its own tables.
class database_transport : public transport,
                           public parts::result_store,
                           public parts::message_index,
                           public parts::dead_jobs,
                           public parts::gate_store,
                           public parts::control,
                           public parts::fact_store {
 public:
  parts::result_store* results() final { return this; }
  parts::message_index* index() final { return this; }
  parts::dead_jobs& dead() final { return *this; }
  parts::gate_store* gates() final { return this; }
  parts::control& control() final { return *this; }
  parts::fact_store& facts() final { return *this; }
};

/// About what a database writes for a settlement.
[[nodiscard]] std::size_t bytes_to_store(const settlement& s);
/// Returns what is wrong with changes that were passed to `set_facts`, if anything.
[[nodiscard]] maybe_failure wrong_facts(const std::vector<fact>& changes, const transport_limits& lim);
/// Why the broker at `where` cannot do something, with the remedy.
[[nodiscard]] failure keeps_no_gates(const std::string& where, const std::string& doing);
[[nodiscard]] failure ends_no_delay(const std::string& where);

/// Opens `url`: `memory://[name]`, `sqlite:///path`, `postgresql://`, `amqp://` or `amqps://`. The last two may have
/// `?results=` with the URL of a store (results_store.hpp). Blocks until connected (RabbitMQ: at most
/// limits.connect_timeout). Throws `error` (broker_unavailable, storage), or std::invalid_argument for an invalid URL.
/// `loop` must outlive the transport.
[[nodiscard]] std::unique_ptr<transport> open_transport(const std::string& url, loop& l, const transport_limits& lim);

/// open_transport calls one of these.
[[nodiscard]] std::unique_ptr<transport> open_memory(const std::string& url, loop& l, const transport_limits& lim);
[[nodiscard]] std::unique_ptr<transport> open_sqlite(const std::string& url, loop& l, const transport_limits& lim);
[[nodiscard]] std::unique_ptr<transport> open_postgresql(const std::string& url, loop& l, const transport_limits& lim);
[[nodiscard]] std::unique_ptr<transport> open_rabbitmq(const std::string& url, loop& l, const transport_limits& lim);

/// The URL for people: the absolute path or host, never a password. Throws std::invalid_argument for an invalid URL.
[[nodiscard]] std::string display_url(const std::string& url);

}  // namespace leveret::core
