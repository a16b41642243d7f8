/// Decides when a worker publishes its report, and publishes it. Used on the loop only.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <string>
#include <utility>
#include <vector>

#include "transports/transport.hpp"
#include "worker/reporting/worker_report.hpp"

namespace leveret::core {

class reporter {
 public:
  /// The facts whose change brings the next report forward.
  struct summary {
    std::vector<held_jobs> held;
    bool has_store = false;
    std::int64_t cancellation = 0;
  };
  struct source {
    std::function<worker_facts()> facts;
    std::function<summary()> look;  ///< called about twice a second
  };

  reporter(transport& t, loop& l, log_sink& log, std::string id, source from)
      : transport_(t), loop_(l), log_(log), id_(std::move(id)), from_(std::move(from)) {}

  /// Reports now, and then at least this often.
  void start(std::chrono::milliseconds every);
  /// Reports that the worker has ended, and its last jobs, for programs that read reports only from time to time.
  void end();

 private:
  void publish();
  void publish_later(loop::clock::time_point due, std::vector<held_jobs> seen);

  transport& transport_;
  loop& loop_;
  log_sink& log_;
  const std::string id_;
  const source from_;
  std::chrono::milliseconds every_{0};
  summary reported_;
  bool has_ended_ = false;
  bool has_failed_ = false;  ///< the last report; only the first failure is logged
};

}  // namespace leveret::core
