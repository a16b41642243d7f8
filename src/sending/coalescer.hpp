/// Puts jobs that many threads or coroutines send one by one into few messages.
///
/// If no message is on its way, a job is sent immediately, alone. If a message of the same kind is on its way, the job
/// waits for the broker's answer to it, and then shares a message with all others that wait. This is cheaper, because a
/// broker's cost depends on the number of messages, and a disk's on the number of commits. No job waits longer than
/// necessary, and a program with a single thread never shares a message.
///
/// An ordered queue has only one message on its way at a time, whatever the group, so that no answer or retry can
/// change the order of jobs. So has a key in strict order.
///
/// After the answer to a shared message, its senders are about to send again, one after another. So the next message
/// waits for the same number of jobs, for at most half of the last answer's time. Without this, there would be two
/// groups that wait for each other in turns. If that many jobs came the last time, the message waits as long as new
/// ones keep coming: until none has come for as long as the answer took, and for at most two milliseconds.
#pragma once

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <mutex>
#include <string>
#include <string_view>
#include <vector>

#include "base/loop.hpp"
#include "message/claim.hpp"
#include "message/large.hpp"
#include "message/queue_names.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

/// The idempotency key that a job claims: see claim.hpp.
struct wanted_claim {
  std::string key;  ///< empty: none
  held_until until = held_until::window;
  std::chrono::milliseconds window{0};  ///< starting when the job is sent
  bool replaces = false;                ///< a job that has the key and waits gets this one's arguments and time
};

/// The common properties of all messages in a batch of jobs.
struct envelope {
  std::string queue;
  unix_ms due = 0;
  std::uint8_t priority = 0;
  bool want_results = true;
  wanted_claim once{};            ///< only for messages with one job
  std::uint32_t shards = 1;       ///< the number of queues over which messages are spread (shards.hpp)
  std::string id{};               ///< of a message with one job; empty: a new id
  std::string ended{};            ///< the queue for notices of ended jobs; empty: none (kHeaderEnded)
  std::uint32_t max_crashes = 0;  ///< how often its jobs may crash a process; 0: the worker's limit
  /// The id that the application chose for the single job of the message. The job's line has it too (chosen_id.hpp).
  std::string chosen_id{};
  /// The number of jobs in one call, if they have a message of their own; then `id` is the id of that message.
  std::uint32_t jobs = 1;
  std::string turn{};  ///< the gate at which the single job of the message waits for its turn (turns.hpp); empty: none
  bool id_is_label = false;  ///< `chosen_id` is sent even if the broker cannot keep a second job from having it

  /// The same for a large message.
  [[nodiscard]] envelope for_large() const {
    envelope large = *this;
    large.queue = large_queue(queue);
    large.shards = 1;
    return large;
  }
  /// Whether a message with these lines needs `for_large`.
  [[nodiscard]] bool is_too_small_for(std::string_view lines) const {
    return is_large(lines) && large_queue(queue) != queue;
  }
};

/// When workers may start a job.
struct start_time {
  std::int64_t delay_ms = 0;
  unix_ms at = 0;  ///< replaces `delay_ms`. As a delay, this time would move by as long as the send takes

  /// For a job that is sent now. 0: immediately.
  [[nodiscard]] unix_ms due() const {
    if (at != 0) return at > wall_clock_now() ? at : 0;
    return delay_ms > 0 ? wall_clock_now() + delay_ms : 0;
  }
  bool operator==(const start_time& other) const { return delay_ms == other.delay_ms && at == other.at; }
};

/// A published message: its id and its number of jobs.
struct published {
  std::string id;          ///< or the id that the application chose for the job
  std::uint32_t jobs = 0;  ///< 0: its results are not sent, but looked up by that id
};

/// What a coalescer uses to publish: a client (client_messages.cpp) or a test. Both functions call `then` on the loop,
/// and never before they return.
class message_publisher {
 public:
  using on_answer = std::function<void(const published&, const publish_outcome&)>;

  message_publisher() = default;
  message_publisher(const message_publisher&) = delete;
  message_publisher& operator=(const message_publisher&) = delete;

  /// Prepares for publishing jobs of an envelope. Returns true if everything is ready; then `then` is dropped.
  virtual bool prepare(const envelope& e, const std::function<void(maybe_failure)>& then) = 0;
  /// Publishes lines as one message. `since`: when the first of them was sent.
  virtual void publish(const envelope& e, std::string_view lines, std::uint32_t jobs, loop::clock::time_point since,
                       const on_answer& then) = 0;
  /// Whether the server for these jobs refuses a password that cannot change.
  [[nodiscard]] virtual bool is_locked_out(const envelope& /*e*/) const { return false; }

 protected:
  ~message_publisher() = default;
};

/// Thread-safe. It must outlive its loop's tasks.
class coalescer {
 public:
  /// Called on the loop with the place of the job: the message, and the line in it, starting at 1. If it failed, the
  /// place where it would have been.
  using on_sent = std::function<void(const published&, std::uint32_t line, const publish_outcome&)>;

  /// `batch_bytes`: a message with this size does not wait. `linger`: how long a job may wait for others although no
  /// message is on its way.
  coalescer(loop& l, std::size_t batch_bytes, std::chrono::microseconds linger, message_publisher& to);

  /// Sends `line`, which ends with a newline. Jobs share a message only if they have the same queue, `group`, `ended`
  /// and `max_crashes`. A job has its own message if it has a due time, a priority, a claim or an id, or if it may
  /// never start twice. Jobs that a thread sends in one group keep their order. Returns false if the coalescer is
  /// closed; then `then` is dropped.
  [[nodiscard]] bool send(const envelope& e, std::string_view group, std::string_view line, on_sent then);
  /// Publishes everything that waits, and accepts nothing more.
  void close();

 private:
  struct batch {
    envelope to;
    std::string group;
    std::string lines;
    std::vector<on_sent> senders;
    loop::clock::time_point since;
  };
  struct outbox {
    bool ordered = false;
    std::deque<batch> waiting;
    std::size_t jobs = 0;            // in the message
    std::uint32_t on_their_way = 0;  // messages
    bool preparing = false;
    bool holding = false;           // until enough jobs have come, or until no more come
    std::size_t enough = 0;         // jobs
    loop::clock::duration quiet{};  // a hold ends if no job comes for this time
    loop::clock::time_point came;   // when the last job came since the hold began
    loop::clock::time_point until;  // when the hold ends at the latest
    bool same_again = false;        // the last hold ended because enough jobs had come
    std::uint64_t look_number = 0;  // identifies the timer that ends holds
    loop::clock::time_point looks_at = loop::clock::time_point::max();  // when that timer runs
    loop::clock::time_point since;                                      // when the last message was published

    [[nodiscard]] loop::clock::time_point end_of_hold() const { return std::min(came + quiet, until); }
  };
  using outboxes = std::map<std::string, outbox, std::less<>>;

  // Called with the lock.
  void add(outbox& box, const envelope& e, std::string_view group, std::string_view line, on_sent then);
  void publish_waiting(outboxes::iterator at, bool all = true);
  void publish_prepared(outboxes::iterator at, bool all);
  /// Whether the job of an envelope needs a message of its own.
  [[nodiscard]] static bool is_single(const envelope& e) noexcept {
    return !e.once.key.empty() || !e.id.empty() || !e.chosen_id.empty() || e.max_crashes == 1 || !e.turn.empty();
  }
  [[nodiscard]] bool has_full(const outbox& box) const noexcept;
  void hold(outboxes::iterator at, loop::clock::duration quiet, loop::clock::duration longest, std::size_t enough);
  void look(outboxes::iterator at, loop::clock::time_point when);
  // Called on the loop, without the lock.
  void prepared(const std::string& key, const maybe_failure& why);
  void answered(const std::string& key, const batch& sent, const published& message, const publish_outcome& outcome);

  loop& loop_;
  const std::size_t batch_bytes_;
  const std::chrono::microseconds linger_;
  message_publisher& to_;
  std::mutex mutex_;  // locked during `publish` and `prepare`, so that no message overtakes another
  outboxes outboxes_;
  std::string key_;  // of the outbox that `send` looks for; a member, to reuse its memory
  std::uint64_t alone_ = 0;
  std::uint64_t looks_ = 0;
  bool closed_ = false;
};

}  // namespace leveret::core
