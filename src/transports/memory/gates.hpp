/// The gates of the memory transport. src/gates/ has the rules. All functions need the broker's mutex.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "gates/rows.hpp"
#include "transports/transport.hpp"

namespace leveret::core::memory {

struct broker;
struct connection;
struct queue;
struct stored;
class touched_queues;

struct gate {
  gate_row saved;
  std::map<std::string, gate_entry> entries;
  std::map<std::string, permit_row> held;                            // by ticket
  std::map<std::pair<unix_ms, std::int64_t>, std::int64_t> resting;  // the counts, by `rests_until` and key
  std::set<std::uint64_t> waiting;                              // for a permit, by their numbers in `gates::parked`
  std::set<std::uint64_t> ahead;                                // some of these
  std::map<job_priority, std::set<std::uint64_t>> by_priority;  // all of these

  /// A purge removes waiting messages without the rules, so they are counted here.
  [[nodiscard]] gate_row row() const {
    gate_row g = saved;
    g.waiting = static_cast<std::int64_t>(waiting.size());
    return g;
  }
  void begin_wait(std::uint64_t number, const permit_wait& wait) {
    waiting.insert(number);
    if (wait.ahead) ahead.insert(number);
    by_priority[wait.priority].insert(number);
  }
  void end_wait(std::uint64_t number) {
    waiting.erase(number);
    ahead.erase(number);
    for (auto& each : by_priority) each.second.erase(number);
  }
};

/// It stays until its message has left the delayed ones.
struct parked_job : parked_row {
  memory::queue* in = nullptr;
  std::multimap<unix_ms, std::unique_ptr<stored>>::iterator place;  // among the queue's delayed messages
};

struct staged_group {
  std::map<std::uint64_t, message> messages;
  unix_ms expires = 0;
};

struct gates {
  std::map<std::string, gate> by_name;
  std::set<std::pair<std::string, std::string>> by_job;  // and name
  std::set<std::pair<unix_ms, std::string>> by_expiry;
  std::map<std::uint64_t, parked_job> parked;  // in the order of parking
  std::set<std::pair<std::string, std::uint64_t>> parked_by_job;
  std::set<std::pair<std::string, std::uint64_t>> conditions;  // by gate
  std::map<std::string, staged_group> staged;
  std::uint64_t last_parked = 0;
  std::int64_t last_key = 0;  // of gates and permits
};

gate_answer change_gates(connection& c, const gate_changes& changes, unix_ms now, touched_queues& touched);
/// Puts the entries for a result of children.
void note_ends(connection& c, const result_chunk& chunk, unix_ms now, touched_queues& touched);
[[nodiscard]] std::vector<gate_info> read_gates(broker& b, const gate_query& query, unix_ms now);
[[nodiscard]] entry_page read_entries(broker& b, const entry_query& query, unix_ms now);
/// As message_index::browse for parked messages. Of all queues if `in` is null.
[[nodiscard]] message_page browse_parked(broker& b, const queue* in, const browse_query& query, std::uint64_t after,
                                         unix_ms now);

void erase_gates(broker& b, const std::vector<std::string>& names);

/// Call it when a message leaves the delayed ones.
void forget_parking(broker& b, stored& s);
/// Lets a job that was cancelled at `time` leave its gate. Returns its message, or null if it was not parked.
const message* unpark(broker& b, const std::string& job, unix_ms time, bool awaits_turn, unix_ms now,
                      touched_queues& touched);
/// Gives back the permits of messages that were removed. `left`: the gates at which they have waited for one.
void return_permits(broker& b, const std::vector<permits>& removed, unix_ms now, touched_queues& touched,
                    const std::vector<std::string>& left = {});

}  // namespace leveret::core::memory
