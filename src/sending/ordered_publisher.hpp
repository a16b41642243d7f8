/// Publishes many jobs with ordering keys, each to its ordered queue, in messages with several jobs. Each queue has
/// only one message on its way at a time, so that no refusal or retry changes the order. The queues do not wait for
/// each other. The window of unconfirmed messages limits the memory.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <vector>

#include "message/ordered.hpp"
#include "sending/client.hpp"

namespace leveret::core {

/// Only one thread may use an ordered_batch. Its client must outlive it.
class ordered_batch {
 public:
  /// Prepares for publishing to a shard's queue. Blocks. Throws.
  using prepare_shard = std::function<void(std::uint32_t shard)>;
  /// Publishes lines as one message to a shard's queue. Returns its id, and calls `then` on the loop. Throws closed.
  using publish_shard = std::function<std::string(std::uint32_t shard, std::string_view lines, std::uint32_t jobs,
                                                  std::function<void(const publish_outcome&)> then)>;

  ordered_batch(std::size_t batch_bytes, std::uint64_t window_bytes, prepare_shard prepare, publish_shard publish);
  ordered_batch(const ordered_batch&) = delete;
  ordered_batch& operator=(const ordered_batch&) = delete;
  /// Waits for messages that are on their way.
  ~ordered_batch();

  /// The first message of each queue gets one job, and each further one twice as many, up to the usual number.
  void start_small();
  /// Adds one line with its newline. May block while the window is full. After a message has failed, it throws what
  /// `finish` throws, and sends nothing more.
  void add(std::uint32_t shard, std::string_view line);
  /// Sends the rest, and waits for all answers. Throws broker_unavailable, publish_refused, publish_unknown, closed.
  void finish();

  /// The place of a job, in the order added: its message, as an index into `messages`, and its line there, starting at
  /// 1.
  struct place {
    std::uint32_t message = 0;
    std::uint32_t line = 0;
  };
  /// What was accepted when no message is on its way any more: the jobs up to the first one that was not accepted, and
  /// their messages, which may also have later jobs.
  struct result {
    std::vector<published> messages;
    std::vector<place> jobs;
    std::uint64_t accepted_behind = 0;  ///< accepted jobs behind the first one that was not accepted
  };
  [[nodiscard]] result accepted() const;

 private:
  struct part {  // a message
    std::string lines;
    std::uint32_t jobs = 0;
    std::uint32_t number = 0;
    std::uint32_t most_jobs = 0;
  };
  struct shard_state {
    bool ready = false;
    bool busy = false;                       // one of its messages is on its way
    std::uint32_t most_jobs = kOrderedJobs;  // of its next message
    std::deque<part> waiting;
  };
  struct sent_message {
    published what;
    bool accepted = false;
  };
  struct shared_state;

  static void send_next(const std::shared_ptr<shared_state>& s, std::uint32_t shard,
                        std::unique_lock<std::mutex>& lock);
  void wait_idle(std::unique_lock<std::mutex>& lock) const;

  const std::size_t batch_bytes_;
  const prepare_shard prepare_;
  std::shared_ptr<shared_state> shared_;
  std::vector<place> jobs_;
};

}  // namespace leveret::core
