/// Lists, finds and changes stored messages without consuming them.
#pragma once

#include <cstdint>
#include <vector>

#include "gates/waits.hpp"
#include "transports/parts/control.hpp"
#include "transports/parts/dead_jobs.hpp"
#include "transports/parts/part.hpp"

namespace leveret::core {

/// The state of a message in `browse`. A parked message is not among the delayed ones.
enum class message_state { ready, delayed, running, parked };

struct browse_query {
  std::string queue;  ///< may be empty for a parked job with its `id`
  message_state state = message_state::ready;
  std::string id;      ///< only this message, or this job if it is parked; empty: all
  std::string cursor;  ///< of an earlier page's last entry; empty: start at the beginning
  std::size_t limit = 100;
  bool counts = true;     ///< false: `browsed_message::jobs_before` is not needed, which saves reading the queue
  bool in_store = false;  ///< next to a broker: the store's messages are enough, also if it has only some in this state
};
struct browsed_message {
  std::string cursor;
  message msg;
  gate_condition until = {};  ///< parked: its gate, and what it waits for
  // Set if the query named the message by its id:
  std::optional<std::uint64_t> jobs_before;  ///< how many are in front of it: in its queue, or waiting for a permit
  bool more_before = false;                  ///< counting stopped there, and there are more
  std::int64_t holder = 0;                   ///< running: the process that has it; 0 if unknown
  std::string holder_name = {};  ///< its `transport_limits::client_name`, if the broker serves several machines
  bool holder_gone = false;      ///< that process has ended, and the next consumer gets the message
  message_state state = message_state::ready;  ///< set by `find_message`
  std::uint64_t cost_before = 0;               ///< parked: the permits that `jobs_before` need; 0 if unknown
  /// Running, set by `find_message`: its holder knew the cancellations up to this `number` when it got the message. 0
  /// if unknown.
  std::int64_t taken_after = 0;
};
/// A page may have fewer entries than `limit` if bodies are large. `more` says whether other entries follow.
struct message_page {
  std::vector<browsed_message> entries;
  bool more = false;
};

/// What `find_message` looks for, in all queues.
struct message_search {
  std::vector<std::string> jobs = {};  ///< their parked messages, dead records and cancellations
  std::vector<std::string> message_ids = {};
  /// Also the messages with a line whose `id` is one of `jobs`, unless that id names the message, and perhaps others.
  /// A database has an index for this. Where that is incomplete, it reads the running messages, the delayed ones and
  /// the newest ones, each up to kSoughtMessages and kSoughtBytes.
  bool seek = false;
  bool counts = false;  ///< as in `browse_query`
};
/// As the only one of `message_search::jobs`, it makes `seek` read all messages. Each job's line has this JSON string.
inline constexpr const char* kEveryJob = "task";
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

/// Gives a job that waits other arguments and another time: see `replace_waiting`.
struct job_replacement {
  message successor;            ///< its claim names the key and the job
  std::optional<message> seen;  ///< in which the job waits. None: it cannot be replaced
};

namespace parts {

class message_index : public part {
 public:
  /// Waiting and running messages, in order.
  virtual void browse(browse_query query, reply<message_page> then) = 0;
  /// Answers from one snapshot, and by index unless it must `seek`.
  virtual void find_message(message_search search, reply<found_messages> then) = 0;
  /// Makes each change whose message is still ready, delayed or parked, with as many jobs as were seen: all of the
  /// change or nothing. Answers which ones it made. A message that stays keeps its place, and one that is removed gives
  /// up its key and its permits. Finds the messages that `find_message` does. Callers get the results.
  virtual void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) = 0;
  /// Does nothing unless the job has its key. If `seen` still waits, it is removed as by `end_waiting`, the successor
  /// is published, and the job keeps the key until the successor's claim expires. Only then the answer is true. Without
  /// `seen`, the job gives up its key.
  virtual void replace_waiting(job_replacement what, reply<bool> then) = 0;
  /// Makes a delayed message ready now, behind the other ready ones. Returns false if `queue` has no such delayed
  /// message; a parked one is not delayed.
  virtual void end_delay(const std::string& queue, const std::string& message_id, reply<bool> then) = 0;
};

}  // namespace parts
}  // namespace leveret::core
