/// Gives each queue a lane of the process pool (shared_state.hpp) while it has lines there. Afterwards another queue
/// may get the lane, so threads look at as many lanes as there are busy queues, however many idle ones a worker has.
#pragma once

#include <array>
#include <cstdint>
#include <string>
#include <unordered_map>
#include <vector>

#include "message/queue_names.hpp"
#include "pools/shared_state.hpp"

namespace leveret::core {

/// Used on the loop.
class queue_lanes {
 public:
  explicit queue_lanes(shared_header& header) : header_(header) {}

  void prioritize(const std::string& queue, job_priority priority);
  /// The lane for a work of this queue. Call `leave` when the work has ended. If all kQueueLanes of its priority are
  /// taken, the queue shares one, and its turns, with another queue.
  [[nodiscard]] std::uint32_t enter(const std::string& queue);
  void leave(std::uint32_t lane) noexcept;
  /// Tells the threads not to look at the last lanes any more, if they are unused.
  void trim() noexcept;

 private:
  struct known_queue {
    job_priority priority = job_priority::normal;
    std::uint32_t place = 0;  ///< of its last lane, among those of its priority
  };
  struct lane_use {
    const known_queue* queue = nullptr;  ///< the last one that got it
    std::uint32_t works = 0;
  };

  shared_header& header_;
  std::unordered_map<std::string, known_queue> queues_;
  std::array<std::vector<lane_use>, kPriorities> lanes_;
};

}  // namespace leveret::core
