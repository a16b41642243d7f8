/// Sends jobs: publishes messages, waits for results, and queries queues. Blocking and thread-safe. The Python package
/// and the C++ producer use it.
#pragma once

#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <exception>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "base/action_progress.hpp"
#include "base/loop.hpp"
#include "sending/coalescer.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

struct client_options {
  transport_limits lim;
  std::chrono::milliseconds publish_deadline{30'000};
  std::size_t batch_bytes = 64u << 10;
  /// How long a single job waits for others that can share its message.
  std::chrono::microseconds linger{0};
  /// Whether the program will ask for results. If not, incoming results are dropped.
  bool takes_results = true;
  /// Called with every message before it is published, on the publishing thread. For a message that claims a key, it is
  /// called on the loop when the message is stored. For tests.
  std::function<void(const message&)> on_publish;
};

/// What a client can do with its broker. It follows from the transport's parts and behaviour.
struct abilities : broker_behaviour {
  bool keeps_results = false;     ///< any process can look them up by message id, and messages can claim keys
  bool keeps_records = false;     ///< of finished jobs: see `transport_limits::keep_finished`
  bool keeps_gates = false;       ///< jobs can be parked and keep steps, and any process can read their progress
  bool has_transactions = false;  ///< messages can be stored in a transaction of the caller: see `query_to_publish`
};

/// Where a job is that was sent alone. Its message may have other jobs too.
struct sent_job {
  published message;
  std::uint32_t line = 0;  ///< starting at 1
  /// If not empty, nothing was stored, because another job has the key. This is its id.
  std::string existing;
};

/// A job for `client::query_to_send`.
struct unsent_job {
  envelope to;
  std::string line;  ///< with its newline
};

/// A query that stores jobs in the transaction in which it runs.
struct sending_query {
  publish_query query;
  std::vector<published> messages;
  /// Two numbers for each job: its message, as an index into `messages`, and its line there, starting at 1.
  std::vector<std::uint32_t> places;
};

enum class erase_outcome {
  erased,
  unfinished,  ///< nothing was changed
  unknown,     ///< nothing is stored. On a broker without `is_database` the job may wait
  skipped      ///< the action was stopped first
};

class batch_publisher;
class child_sender;
class ordered_batch;

class client {
 public:
  using clock = std::chrono::steady_clock;
  /// How long a query waits before it throws broker_unavailable. Empty: until the transport gives up.
  using patience = std::optional<std::chrono::seconds>;

  /// Opens the transport. Throws as open_transport does.
  explicit client(const std::string& url, client_options options = {});
  ~client();
  client(const client&) = delete;
  client& operator=(const client&) = delete;

  [[nodiscard]] std::string where() const;
  [[nodiscard]] abilities get_abilities() const;
  [[nodiscard]] health how_it_is() const;

  /// Publishes `lines` (NDJSON with `jobs` lines, each with a newline) as one message, and waits until it is accepted.
  /// Declares the queue at first use. Throws broker_unavailable, publish_refused, publish_unknown, closed.
  published publish(const envelope& e, std::string_view lines, std::uint32_t jobs);

  /// Publishes one line with its newline, and waits until it is accepted. Jobs with the same queue and `group` that are
  /// sent at the same time share messages (coalescer.hpp). The first caller that asks for a message's results gets
  /// them. So if callers need results, choose groups whose members ask together. Throws as `publish`, and unsupported
  /// if a job claims a key and the broker cannot store keys.
  /// A long wait calls `check` now and then, without any lock. Its exception ends the wait, but not the send.
  sent_job send(const envelope& e, std::string_view group, std::string_view line,
                const std::function<void()>& check = {});
  /// As `send`, without waiting. Calls `then` on a thread of the client, with the exception that `send` would throw, or
  /// null. Throws closed.
  void send_soon(const envelope& e, std::string_view group, std::string_view line,
                 std::function<void(sent_job, std::exception_ptr)> then);

  [[nodiscard]] std::unique_ptr<batch_publisher> start_batch(const envelope& e);
  /// As `start_batch`, for jobs with ordering keys: sends to the ordered queues of `e.queue` (ordered_publisher.hpp).
  [[nodiscard]] std::unique_ptr<ordered_batch> start_ordered_batch(const envelope& e);

  /// Returns the query that stores jobs in a transaction of the caller. Jobs of one queue share messages, so their
  /// envelopes may differ only in claims and chosen ids. The client keeps nothing of them, because they may be rolled
  /// back: use `fetch_results`. Declares queues at first use, and returns nothing then unless it may `wait`. Throws as
  /// `publish`, and as transaction_sender::query_to_publish.
  [[nodiscard]] std::optional<sending_query> query_to_send(const std::vector<unsent_job>& jobs, bool wait);

  /// The result chunks of these messages that have come since the last call. Waits for the first one until `deadline`.
  /// Empty if the deadline has passed. Each chunk is returned once, unless it comes from RabbitMQ and its store: there,
  /// the first messages get their results soonest (store_looks.hpp). Throws broker_unavailable, closed.
  [[nodiscard]] std::vector<result_chunk> take_results(const std::vector<std::string>& message_ids,
                                                       clock::time_point deadline);
  /// The results of these messages are not needed any more. Drops those that have come, and those that will come.
  void forget_results(const std::vector<std::string>& message_ids);

  /// Looks up results by message id, from any process, if the transport supports `fetch`. Throws unsupported.
  [[nodiscard]] std::vector<result_chunk> fetch_results(const std::vector<std::string>& message_ids);
  /// Stores what `record_chunk` has made. Throws unsupported.
  void keep_record(result_chunk record);
  /// As in transports/parts/result_store.hpp. Throws unsupported.
  std::string exchange(const exchanged_value& what);
  /// Whether an unfinished job has this chosen id. Nullopt if the transport cannot tell.
  [[nodiscard]] std::optional<bool> is_id_held(const std::string& chosen_id);
  /// Whether the id is held by a send that has not finished, so that its job may not exist. Throws unsupported.
  [[nodiscard]] bool is_id_only_reserved(const std::string& chosen_id);

  /// Asks the broker even if this client has declared the queue before.
  void declare(const std::string& queue);
  [[nodiscard]] std::vector<queue_stats> stats(const std::string& queue);
  [[nodiscard]] std::vector<queue_stats> glance(const std::string& queue, patience at_most = {});
  [[nodiscard]] browse_page dead(const std::string& queue, const std::string& cursor, std::size_t limit);
  /// As dead_jobs::find_dead.
  [[nodiscard]] browse_page find_dead(const std::string& queue, const std::vector<std::string>& ids,
                                      std::size_t enough);
  /// Removes the waiting messages of a queue, and returns their number. Their jobs end as cancelled, without a record.
  /// On RabbitMQ not those of an ordered queue that a worker consumes: they only vanish. `queue`.dead: as `drop_dead`.
  [[nodiscard]] std::uint64_t purge(const std::string& queue,
                                    const shared_progress& progress = std::make_shared<action_progress>());
  /// Throws refused, with the reason, if the URL's user may not use a queue with this name.
  void check_access(const std::string& queue);
  /// Waiting and running messages. Throws unsupported, not_found.
  [[nodiscard]] message_page browse(const browse_query& query);
  /// As in transports/parts/, like the next two. A broker without an index finds nothing.
  [[nodiscard]] found_messages find_message(const message_search& search);
  [[nodiscard]] record_page read_records(const std::string& part, const std::string& cursor);
  [[nodiscard]] record_page find_without_record(const std::string& cursor);
  /// Returns dead jobs to `queue`: all of them, or those in `ids`. Each keeps its id, starts again with all its
  /// retries, does not expire, and sends its result to the same address. A job that no worker would accept (malformed)
  /// stays. Returns how many were replayed. Throws not_found.
  ///
  /// A job whose success is stored does not run. Its dead record is removed, and its id is added to `had_succeeded`.
  /// A job whose chosen id another job has (`dead_fate::if_id_taken`) stays dead, and `id_taken` lists it.
  ///
  /// Several dead jobs may have the same id. With `cursors`, only the jobs that were listed with them are meant,
  /// and `ids` may be empty.
  [[nodiscard]] std::uint64_t replay(const std::string& queue, const std::vector<std::string>& ids, bool all,
                                     const std::vector<std::string>& cursors = {},
                                     std::vector<std::string>* had_succeeded = nullptr,
                                     std::vector<std::string>* id_taken = nullptr,
                                     const shared_progress& progress = nullptr);
  /// Deletes dead jobs, chosen as for `replay`, with their lines in records, their steps and their progress. Their
  /// results stay. Returns how many. Throws not_found.
  [[nodiscard]] std::uint64_t drop_dead(const std::string& queue, const std::vector<std::string>& ids, bool all,
                                        const std::vector<std::string>& cursors = {},
                                        const shared_progress& progress = nullptr);
  /// Lets dead jobs, chosen as for `replay`, succeed without running. `result` is as for `append_result`. Returns how
  /// many. Throws not_found, and std::invalid_argument if the result is not JSON.
  [[nodiscard]] std::uint64_t mark_done(const std::string& queue, const std::vector<std::string>& ids,
                                        const std::string& result, const std::vector<std::string>& cursors = {},
                                        const shared_progress& progress = nullptr);
  /// Cancels jobs, their children and theirs. Returns, in the order of `job_ids`, whether each one has ended
  /// immediately. With `is_database`, a waiting job leaves its message. If no record says where a job has moved,
  /// `message_ids` must name that message. Throws std::invalid_argument for an invalid id, and unsupported.
  [[nodiscard]] std::vector<bool> cancel(const std::vector<std::string>& job_ids, bool terminate = false,
                                         const std::vector<std::string>& message_ids = {});
  /// The second half of `cancel`. Only `terminate` reaches the children of jobs that have begun their undo.
  void cancel_children(const std::vector<std::string>& parents, bool terminate);
  /// As `message_index::end_delay`.
  [[nodiscard]] bool end_delay(const std::string& queue, const std::string& message_id);
  /// The latest progress of a job, as a JSON object. Empty if unknown. On brokers that do not store reports, it is
  /// known only for jobs that this client sent, as far as it has arrived.
  [[nodiscard]] std::string progress(const std::string& job_id);
  /// The reports of a kind. An empty `id` means all.
  [[nodiscard]] std::vector<report> known(const std::string& kind, const std::string& id, patience at_most = {});

  // Gates: see gate_store.hpp. They throw the error in the transport's answer.
  /// Tries again until the deadline for publishing while the store is unavailable.
  gate_answer change_gates(const gate_changes& changes);
  [[nodiscard]] std::vector<gate_info> read_gates(const gate_query& query);
  [[nodiscard]] entry_page read_entries(const entry_query& query);
  /// Keeps a value for the job that has this id now, in its `told_gate`. The key is `name`, a line feed, and a time in
  /// 15 digits. The job takes the first entry of that name whose time is not before its `first_since`.
  void tell(const std::string& job_id, const std::string& name, std::string value);

  // Facts and leaders: see fact_store.hpp. They throw the error in the transport's answer.
  void set_facts(std::vector<fact> changes);
  [[nodiscard]] changed_facts facts(std::int64_t after);
  [[nodiscard]] bool lead(const std::string& role);
  void stop_leading(const std::string& role);

  /// Waits for messages that are being published, at most `grace`, and closes. Idempotent. Any thread.
  void close(std::chrono::milliseconds grace = std::chrono::milliseconds(5000));

 private:
  friend class batch_publisher;
  friend class child_sender;
  friend class early_ender;
  friend class job_eraser;
  friend class once_batch;

  struct state;
  std::unique_ptr<state> state_;
};

/// Publishes many jobs with limited memory. Packs lines into messages of up to batch_bytes, sends each when it is full,
/// and keeps at most a window of unconfirmed messages. Not thread-safe: only one thread may use a batch_publisher. Its
/// client must outlive it.
class batch_publisher {
 public:
  virtual ~batch_publisher() = default;

  /// Adds one line with its newline. May block while the window is full. After a message has failed, it throws what
  /// `finish` throws, and sends nothing more.
  virtual void add(std::string_view line) = 0;
  /// Adds `jobs` complete lines, each with a newline. Messages are cut only between lines.
  virtual void add_lines(std::string_view lines, std::uint32_t jobs) = 0;
  /// Sends the rest, and waits for all answers. Throws broker_unavailable, publish_refused, publish_unknown, closed.
  virtual void finish() = 0;
  /// The accepted messages in order, up to the first one that was not accepted.
  [[nodiscard]] virtual const std::vector<published>& accepted() const = 0;
  /// The jobs of accepted messages behind that one. They were on their way when it failed.
  [[nodiscard]] virtual std::uint64_t accepted_behind() const = 0;
};

}  // namespace leveret::core
