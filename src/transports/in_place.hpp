/// In a database, jobs that a worker returns in a new message keep their place in the queue (docs/adr/0033).
#pragma once

#include <cstddef>
#include <string_view>

#include "message/message.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

/// The new message that takes the place of a delivery from `queue`: the first one for that queue without a due time.
/// Null if there is none. Two messages cannot share a place, so a delivery that goes on gets a new one at the end.
[[nodiscard]] inline const message* message_in_place(const settlement& s, std::string_view queue) {
  for (std::size_t i = s.final ? 0 : 1; i < s.publish.size(); ++i) {
    if (s.publish[i].due == 0 && s.publish[i].queue == queue && !is_ordered(queue)) return &s.publish[i];
  }
  return nullptr;
}

}  // namespace leveret::core
