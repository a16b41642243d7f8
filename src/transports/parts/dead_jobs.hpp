/// The jobs that have failed for good, by queue.
#pragma once

#include <cstdint>
#include <vector>

#include "message/message.hpp"
#include "transports/parts/part.hpp"

namespace leveret::core {

/// One entry of `browse_dead`: the record of a dead job, in the form of `dead_job::record`.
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

/// What a store says about a replay: publish it, remove the dead job without it, or leave the job dead.
enum class replay_verdict : std::uint8_t { publish, remove, stay };

/// What to do with a dead job.
struct dead_fate {
  bool stays = true;
  /// Its replay, if it does not stay. Not published if the job's success is stored; then `if_succeeded` is called,
  /// under the rules of `dead_decision`.
  std::optional<message> publish;
  std::function<void()> if_succeeded = {};
  std::optional<result_chunk> result = {};  ///< in place of a replay: its new end, which its caller gets too
  std::vector<message> notices = {};        ///< of that end
  std::string claim_prefix = {};  ///< what the replay's key has in front of the job's id: see store_claims.hpp
  /// For a store next to the broker, which calls it before it changes anything for this job. The answer may come on any
  /// thread.
  std::function<void(std::function<void(replay_verdict, maybe_failure)>)> prepare = {};
  /// Likewise, after the broker has confirmed the replay.
  std::function<void(std::function<void()>)> finish = {};
  /// Set if the replay claims a chosen id. The job stays dead while another job has that id, or the success of a later
  /// one is stored. Then this is called, like `if_succeeded`.
  std::function<void()> if_id_taken = {};
  bool is_last = false;  ///< `revise_dead` may end after this job. RabbitMQ finishes its round of 256 messages
};
/// Called on a thread of the transport, and again for the same entry if a transaction is repeated. So it must not block
/// or count.
using dead_decision = std::function<dead_fate(const browse_entry&)>;

namespace parts {

class dead_jobs : public part {
 public:
  /// Dead jobs of `queue`, oldest first, behind `cursor` (empty: from the start). Except on RabbitMQ, the cursor "-"
  /// starts with the newest job. On RabbitMQ each page reads all jobs in front of it, and starts with the oldest one if
  /// the cursor's job is gone.
  virtual void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                           reply<browse_page> then) = 0;
  /// The dead jobs of `queue` with these ids, oldest first, with the cursors of `browse_dead`. A broker that must read
  /// them one by one stops when it has found `enough` different ids.
  virtual void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                         reply<browse_page> then) = 0;
  /// Calls `decide` for each dead job of `queue`, oldest first. A job is removed in the transaction that publishes its
  /// replacement (RabbitMQ: after that is confirmed). Returns the number of removed jobs. With `ids`, only for
  /// the jobs that have one of them; a broker that must read them one by one stops when it has removed a job for each.
  virtual void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                           reply<std::uint64_t> then) = 0;
};

}  // namespace parts
}  // namespace leveret::core
