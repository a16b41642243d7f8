/// All that is known of one job. What is not known is empty or 0.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "jobs/job_id.hpp"
#include "message/job_state.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

struct job_view {
  job_id id;
  job_state state = job_state::unknown;
  /// Whether anything shows that there is such a job. If not, it is `pending` where the broker may hide it.
  bool traced = false;
  bool cut_short = false;  ///< too many messages wait to search all of them
  bool erased = false;
  bool undoes = false;  ///< it is cancelled, has caught that, and has not finished

  // Its result.
  std::string result;  ///< a JSON value
  std::string reason;
  std::string error;
  std::uint32_t attempts = 0;

  // From its message, or else from its records.
  std::string line;
  std::string queue;  ///< as the broker names it
  unix_ms due = 0;
  std::string worker;
  unix_ms started = 0;  ///< of its current or last attempt, if that was recorded
  unix_ms finished = 0;
  std::string interrupted;  ///< the error with which its handler ended after a cancellation

  // From the report of the worker that runs it.
  std::string task;
  unix_ms reported_start = 0;

  std::shared_ptr<const browsed_message> message;  ///< the one in which it waits or runs
  std::string dead_record;                         ///< not on RabbitMQ

  // What leads to its message.
  std::string sent_in;             ///< the message in which it was last replayed, or sent with a chosen id
  std::vector<std::string> moves;  ///< messages in which it may have continued, oldest first
  unix_ms recorded = 0;            ///< the time of its last record
};

}  // namespace leveret::core
