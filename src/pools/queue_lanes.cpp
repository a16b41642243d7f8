#include "pools/queue_lanes.hpp"

#include <algorithm>

namespace leveret::core {

void queue_lanes::prioritize(const std::string& queue, job_priority priority) {
  queues_[queue].priority = priority;
  header_.prioritized.store(1, std::memory_order_release);
}

std::uint32_t queue_lanes::enter(const std::string& queue) {
  known_queue& known = queues_[queue];
  const auto priority = static_cast<std::size_t>(known.priority);
  std::vector<lane_use>& lanes = lanes_.at(priority);
  if (known.place >= lanes.size() || lanes[known.place].queue != &known) {
    const auto unused = std::find_if(lanes.begin(), lanes.end(), [](const lane_use& use) { return use.works == 0; });
    const auto place = static_cast<std::uint32_t>(unused - lanes.begin());
    if (place < kQueueLanes) {
      if (place == lanes.size()) lanes.emplace_back();
      lanes[place].queue = &known;
      known.place = place;
      header_.queues[priority].store(static_cast<std::uint32_t>(lanes.size()), std::memory_order_release);
    }
  }
  ++lanes[known.place].works;
  return queue_lane(known.priority, known.place);
}

void queue_lanes::leave(std::uint32_t lane) noexcept {
  if (lane >= kQueueLane) --lanes_[(lane - kQueueLane) / kQueueLanes][(lane - kQueueLane) % kQueueLanes].works;
}

void queue_lanes::trim() noexcept {
  for (std::size_t priority = 0; priority < kPriorities; ++priority) {
    std::vector<lane_use>& lanes = lanes_[priority];
    while (!lanes.empty() && lanes.back().works == 0) lanes.pop_back();
    header_.queues[priority].store(static_cast<std::uint32_t>(lanes.size()), std::memory_order_release);
  }
}

}  // namespace leveret::core
