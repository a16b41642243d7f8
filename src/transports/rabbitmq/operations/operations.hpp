/// Operations of the broker other than publishing and consuming: declare, count, purge, list dead jobs. Each operation
/// has its own channel on the consuming connection, because a broker with too little memory stops reading the
/// publishing one. After a lost connection the operation starts again. It ends if it makes no progress for
/// kOperationTimeout.
#pragma once

#include <functional>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/operations/queue_counts.hpp"
#include "transports/rabbitmq/operations/topology.hpp"
#include "transports/rabbitmq/operations/unsaved_queues.hpp"

namespace leveret::core::rabbitmq {

inline constexpr std::chrono::seconds kOperationTimeout{30};
/// Follows an error about a queue that does not answer.
inline constexpr const char* kWithoutLeader =
    "; the queue may have no leader: start all servers, and if one crashed in the queue's first second, run "
    "rabbitmqctl eval '[ra:trigger_election(amqqueue:get_pid(Q)) || Q <- rabbit_amqqueue:list_by_type(quorum)].'";

[[nodiscard]] inline errc error_of(const call_result& refusal) noexcept {
  return refusal.code == AMQP_NOT_FOUND ? errc::not_found : errc::refused;
}

class operations;

/// A running operation.
class operation final : public std::enable_shared_from_this<operation> {
 public:
  using step = std::function<void(const call_result&)>;

  /// Calls a method on the operation's channel. `then` is not called if the connection is lost, because the operation
  /// starts again.
  void call(amqp_method_number_t id, void* method, step then);
  void declare(declaration queue, step then) { call(AMQP_QUEUE_DECLARE_METHOD, queue.method(), std::move(then)); }
  /// As `call`, for the numbers of messages and consumers of a queue.
  void count(const std::string& queue, on_counts then);
  /// Calls `then` when the operation has the lock of the dead queue `dead`. It keeps the lock until it ends or starts
  /// again. See dead_lock.cpp.
  void lock_dead(const std::string& dead, std::function<void()> then);
  /// As `count`, for a dead queue. If the queue has messages, the operation takes its lock first.
  void count_dead_alone(const std::string& dead, const on_counts& then);
  /// Calls `declare_new`, which must send one declaration, so that other programs can wait for its end. It may be
  /// called twice. See new_queues.cpp.
  void create(const std::function<void(step)>& declare_new, const step& then);
  /// Waits some seconds for the queues that programs are creating. Then ends the operation, and calls `then`, with
  /// false if one of them may not run yet.
  void finish_after_creations(std::function<void(bool can_be_read)> then);
  void ack(std::uint64_t tag, bool multiple) {
    if (!ended_ && channel_) channel_->ack(tag, multiple);
  }
  /// Publishes an empty message through the default exchange.
  void publish(const std::string& queue);
  /// Opens a new channel, because the broker closes the channel with each refusal. `events` gets its deliveries.
  void fresh_channel(const std::weak_ptr<channel_events>& events = {});
  /// The permission that later calls need.
  void needs(const char* permission) { permission_ = permission; }
  /// Ends the operation with an error from the broker. `remedy` may be empty.
  void refuse(errc code, const call_result& answer, const std::string& remedy = {});
  void fail(failure why);
  /// Restarts the timeout, because the broker is answering. For operations whose duration depends on the length of the
  /// queue.
  void progressed();
  /// Calls `then` after `delay`, unless the operation has ended or started again.
  void later(std::chrono::milliseconds delay, std::function<void(operation&)> then);
  /// Ends the operation successfully, after the owner has passed on the result.
  void finish();
  [[nodiscard]] bool ended() const noexcept { return ended_; }
  /// Whether the transport waits for its operations, to close.
  [[nodiscard]] bool is_draining() const noexcept;

 private:
  friend class operations;
  class locking;
  void create_announced(const std::function<void(step)>& declare, const step& then);
  void call_on(const std::shared_ptr<channel>& on, amqp_method_number_t id, void* method, step then);
  /// Returns null without a connection, or if no channel is free. Then the operation starts again, or has failed.
  [[nodiscard]] std::shared_ptr<channel> open_channel(const std::weak_ptr<channel_events>& events = {});
  void close_channels();

  operations* owner_ = nullptr;
  std::string what_;
  reactor::clock::time_point since_ = reactor::clock::now();
  const char* permission_ = "configure and the read";
  std::function<void(operation&)> begin_;
  std::function<void(failure)> on_fail_;
  std::shared_ptr<channel> channel_;
  std::shared_ptr<channel> lock_;
  bool locked_out_ = false;  // waits for a lock that another operation has
  std::uint64_t attempt_ = 0;
  bool ended_ = false;
  reactor::timer_id timer_ = 0;
};

class operations {
 public:
  operations(reactor& r, link& l, unsaved_queues& unsaved);
  /// `what` describes the operation in errors: `declare queue "x"`. `begin` is called at each start, and must finally
  /// call `finish`, `refuse` or `fail` of the operation. `on_fail` is called at most once.
  void run(std::string what, std::function<void(operation&)> begin, std::function<void(failure)> on_fail);
  [[nodiscard]] bool idle() const noexcept { return running_.empty(); }
  [[nodiscard]] unsaved_queues& unsaved() const noexcept { return unsaved_; }
  void drain() noexcept { draining_ = true; }
  void close();

 private:
  friend class operation;
  void begin(const std::shared_ptr<operation>& op);
  void start_timer(const std::shared_ptr<operation>& op);

  reactor& reactor_;
  link& link_;
  unsaved_queues& unsaved_;
  std::set<std::shared_ptr<operation>> running_;
  bool draining_ = false;
  bool closed_ = false;
};

/// Whether a declaration was refused because there are too many queues. The broker uses the same code for a queue that
/// exists with other arguments.
[[nodiscard]] bool is_queue_limit(const call_result& answer);

/// The properties of an existing queue.
struct found_queue {
  bool ours = true;          ///< exactly as Leveret declares it
  bool classic = false;      ///< known not to count deliveries
  bool untimed = false;      ///< ours, but known to lack `kLongestJob`
  bool created = false;      ///< it did not exist before
  bool can_be_read = false;  ///< otherwise it may not run yet, so a reader must declare it again
};

/// As `transport::declared::for_long_jobs`.
[[nodiscard]] std::string remedy_for_long_jobs(const link& to, const std::string& queue, const found_queue& found);

struct declare_options {
  std::int64_t reply_expires_ms = 0;
  bool create = true;    ///< without it, a missing queue leads to not_found
  bool has_run = false;  ///< the caller has seen it run, so no program is creating it if it exists
};

/// Makes sure that `queue` and its dead queue exist. They may not be saved yet: see `operations::unsaved`.
void declare_queue(operations& ops, const std::string& queue, const declare_options& options,
                   std::function<void(found_queue, maybe_failure)> then);
void count_queue(operations& ops, const std::string& queue, std::function<void(queue_stats, maybe_failure)> then);
void purge_queue(operations& ops, const std::string& queue, std::function<void(std::uint64_t, maybe_failure)> then);
/// Tries what workers and clients do with `queue`, on a queue with that name and an ending. Only this connection can
/// use it, and it disappears with the connection. errc::refused names the missing permission. See access.cpp.
void check_queue_access(operations& ops, const std::string& queue, const std::string& ending,
                        std::function<void(maybe_failure)> then);
/// Declares the levels up to `level`, and binds `queue` behind them. Calls `then` when the broker has saved them all,
/// and `progressed` after each step on the way.
void declare_delay(operations& ops, const std::string& queue, std::uint32_t level, std::function<void()> progressed,
                   std::function<void(maybe_failure)> then);
/// What a pass through dead jobs needs from its transport.
struct replace_dead {
  /// Publishes the replacement for the dead jobs of a message (new messages, and the records that stay). Calls back
  /// when everything is confirmed; then the message is acknowledged.
  std::function<void(std::vector<message>, std::vector<dead_job>, std::function<void(maybe_failure)>)> publish;
  /// Any thread. Runs a task on the I/O thread, unless the transport is closing.
  std::function<void(std::function<void()>)> on_thread;
  /// Sends the new ends of jobs to their callers. Calls back when they are confirmed, or their queues refuse them.
  std::function<void(std::vector<result_chunk>, std::function<void(maybe_failure)>)> reply;
};
/// Lists dead records of `queue`, which is the name of the base queue. See dead.cpp.
void browse_dead_queue(operations& ops, const std::string& queue, const std::string& cursor, std::size_t limit,
                       replace_dead replace, std::function<void(browse_page, maybe_failure)> then);
/// As dead_jobs::find_dead.
void find_in_dead_queue(operations& ops, const std::string& queue, const std::vector<std::string>& ids,
                        std::size_t enough, replace_dead replace, std::function<void(browse_page, maybe_failure)> then);
/// As dead_jobs::revise_dead.
void revise_dead_queue(operations& ops, const std::string& queue, const std::vector<std::string>& ids,
                       dead_decision decide, replace_dead replace,
                       std::function<void(std::uint64_t, maybe_failure)> then);

}  // namespace leveret::core::rabbitmq
