/// A settlement on its way to the broker, with what the worker needs to know when the answer comes.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>

#include "settling/settling.hpp"
#include "worker/intake/consumed_queue.hpp"

namespace leveret::core {

struct pending_settlement {
  planned plan;
  consumed_queue* queue = nullptr;
  std::string message_id{};  ///< set if a later message with this id is a copy
  std::size_t same = 0;      ///< see same_as
  std::uint32_t lines = 0;   ///< 0: did not run here, and says nothing about the speed
  loop::clock::time_point since{};
  std::size_t parks = 0;                       ///< jobs that wait for a permit afterwards
  std::shared_ptr<pending_settlement> next{};  ///< a failed checkpoint that is tried again after this one
  /// Its message, if late_successes.hpp applies to it.
  std::shared_ptr<const message> succeeded_once{};
  loop::clock::time_point succeeded_at{};
};

}  // namespace leveret::core
