/// What the tracker and its parts have in common. Used on the loop only.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "handlers/call_frame.hpp"
#include "pools/pool.hpp"
#include "settling/settling.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

struct tracker_settings {
  std::vector<std::string> queues;
  std::vector<std::string> first;       ///< those whose jobs start before all others
  std::vector<std::string> start_once;  ///< those of tasks whose jobs no fault may start twice
  window most;                          ///< messages and bytes at a time, for each queue
  settling_settings settling;
  std::string worker;               ///< its name in records
  const registry* tasks = nullptr;  ///< for their limits, batches and `catches_cancel`; null: none has any
  /// A rate's permit rests so much longer, because stores round their time down to milliseconds.
  std::chrono::milliseconds longer_rest{1};
  std::int32_t max_crashes = 3;
  bool burst = false;
  std::function<unix_ms()> last_erase;  ///< as `pauses::last_erase`; may be null
  /// The shortest and the longest time between two checkpoints of a message whose jobs end one by one.
  std::chrono::milliseconds result_flush{50};
  std::chrono::milliseconds checkpoint_every{500};
  /// How long a job may wait here for a thread while another worker may have a free one. The second value is for a
  /// remote broker.
  std::chrono::milliseconds patience{25};
  std::chrono::milliseconds remote_patience{200};
  /// How long a job may wait here behind long jobs while other workers are busy too, if it can return to its place.
  std::chrono::milliseconds long_job{2'000};
  /// If the broker has a delivery timeout, no message waits here longer than this. Nor does a large one for a free
  /// thread to start it, if another worker is free.
  std::chrono::milliseconds most_waiting{10'000};
  std::chrono::milliseconds burst_check{50};
  std::chrono::milliseconds remote_burst_check{250};
  std::chrono::milliseconds settle_retry{1'000};
  std::size_t large_settlement = 64u << 10;  ///< bytes; a smaller one does not count in settle_window.hpp
  /// That window has so many bytes, or as many as the broker takes in so long, if that is more.
  std::size_t settle_window = 1u << 20;
  std::chrono::milliseconds settle_window_time{250};
  std::chrono::milliseconds settle_stall{5'000};  ///< without an answer for so long, it lets all go
  std::chrono::milliseconds look_again{1'000};    ///< for shards, after a message has reported more of them
  std::chrono::milliseconds ask_again{1'000};     ///< for the tasks of other workers
  std::chrono::milliseconds unsubscribe_patience{2'000};
  std::chrono::milliseconds alone_patience{10'000};      ///< see quarantine.hpp
  std::chrono::milliseconds lost_outcomes_stay{60'000};  ///< see lost_deliveries.hpp
  std::size_t deduplication = 4'096;                     ///< the ids of this many settled messages are remembered
  std::chrono::minutes forgiven{5};  ///< a later loss counts as a crash, because the broker may have taken the job back
};

struct tracker_context {
  transport& broker;
  loop& events;
  pool& handlers;
  tracker_settings settings;
  random_source random;
  log_sink& log;

  const broker_behaviour can = broker.behaviour();
  const bool keeps_records = broker.results() != nullptr && broker.results()->wants_records();
  const std::chrono::milliseconds patience = can.remote ? settings.remote_patience : settings.patience;
  line_returner returner{};
  bool stopping = false;
};

}  // namespace leveret::core
