/// The cap on the results and records in a SQL store: docs/adr/0083-results-go-with-their-records.md.
#pragma once

#include <chrono>

#include "transports/transport.hpp"

namespace leveret::core {

// Keys of `result_store::exchange`. results.sql and python/leveret/_admin/jobs/result_cap.py repeat them.
/// The cap in bytes. It replaces `transport_limits::result_cap_bytes`.
inline constexpr const char* kCapKey = "cap on results";
/// Three numbers: the bytes that the cap has dropped, the time of its last drop, and the last row that it has passed.
inline constexpr const char* kDroppedKey = "dropped results";
inline constexpr std::chrono::milliseconds kDroppedKeyStays = std::chrono::hours(7 * 24);

/// Logs that the cap drops results, at most once a minute. One thread.
class drop_warning {
 public:
  void log(loop& l, const transport_limits& lim) {
    if (!lim.warn || l.now() < next_) return;
    next_ = l.now() + std::chrono::minutes(1);
    l.post([warn = lim.warn] {
      warn("results_dropped",
           "the stored results have reached their cap, so the oldest finished jobs lose their results and arguments "
           "before their time; raise it with leveret retention --cap, or lower keep_finished");
    });
  }

 private:
  loop::clock::time_point next_ = loop::clock::time_point::min();
};

}  // namespace leveret::core
