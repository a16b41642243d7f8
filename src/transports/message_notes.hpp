/// The notes about a message in the store next to its broker (contracts/README.md, Notes of workers).
#pragma once

#include <algorithm>
#include <string>
#include <string_view>
#include <unordered_set>
#include <vector>

#include "message/message.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

/// Another program may use an id for several messages, and send one message to several queues.
[[nodiscard]] inline std::string name_of_note(const char* kind, const message& m) {
  return kind + ("\t" + base_queue(m.queue) + "\t" + m.id);
}

/// Adds the ids of a note, which has one in each line.
inline void add_noted(std::unordered_set<std::string_view>& to, std::string_view ids) {
  while (!ids.empty()) {
    const std::size_t end = std::min(ids.find('\n'), ids.size() - 1);
    to.insert(ids.substr(0, end));
    ids.remove_prefix(end + 1);
  }
}

/// The ids of the jobs that have left the message. Valid as long as `chunks`.
[[nodiscard]] inline std::unordered_set<std::string_view> noted_as_ended(const message& m,
                                                                         const std::vector<result_chunk>& chunks) {
  const std::string name = name_of_note("ended", m);
  std::unordered_set<std::string_view> gone;
  for (const result_chunk& chunk : chunks) {
    if (chunk.id == name) add_noted(gone, chunk.data);
  }
  return gone;
}

}  // namespace leveret::core
