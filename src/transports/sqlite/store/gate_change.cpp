// The part of gates.hpp that changes gates, by the rules of src/gates/.
#include <cstddef>
#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "codec/child_ends.hpp"
#include "gates/apply.hpp"
#include "gates/parking.hpp"
#include "transports/sqlite/store/gate_tables.hpp"
#include "transports/sqlite/store/gates.hpp"

namespace leveret::core::sqlite {
namespace {

constexpr std::size_t kPurgeParkedRows = 1000;

}  // namespace

gate_answer gate_store::change(const gate_changes& changes, unix_ms now) {
  create_tables();
  gate_change step(*this, now);
  return apply_changes(step.t, changes);
}

void gate_store::note_ends(const result_chunk& chunk, unix_ms now) {
  gate_changes changes;
  changes.entries = ends_of_children(chunk);
  if (!changes.entries.empty() && exist()) change(changes, now);
}

std::optional<std::string> gate_store::unpark(const std::string& job, unix_ms time, bool awaits_turn, unix_ms now) {
  if (!exist()) return std::nullopt;
  gate_change step(*this, now);
  const std::optional<parked_row> left = let_out_cancelled(step.t, job, time, awaits_turn);
  if (!left) return std::nullopt;
  finish_changes(step.t);
  return step.parked.message_of(*left).reply;
}

bool gate_store::purge_step(purge_state& p, unix_ms now) {
  if (!exist()) return false;
  std::vector<parked_row> found;
  for (rows r = prepared(sql::kParkedIn).query(p.queue, std::int64_t{0});
       found.size() < kPurgeParkedRows && r.next() && r.integer(0) <= p.delayed_up_to;) {
    found.push_back(parked_of(r));
  }
  gate_change step(*this, now, &p);
  std::vector<permits> freed;
  for (const parked_row& each : found) {
    step.t.remove(each);
    if (!each.is_delayed) continue;
    s_.drop_unrun(each.msg, freed);
    ++p.removed;
  }
  finish_changes(step.t, freed);
  return found.size() == kPurgeParkedRows;
}

std::set<std::int64_t> gate_store::remove_parked(std::set<std::int64_t> msgs, unix_ms now) {
  if (!exist()) return msgs;
  gate_change step(*this, now);
  std::vector<permits> freed;
  for (auto msg = msgs.begin(); msg != msgs.end();) {
    const std::optional<parked_row> p = parked(*msg);
    if (!p || !p->is_delayed) {
      ++msg;
      continue;
    }
    step.t.remove(*p);
    s_.drop_unrun(*msg, freed);
    msg = msgs.erase(msg);
  }
  finish_changes(step.t, freed);
  return msgs;
}

void gate_store::return_permits(const std::vector<permits>& removed, unix_ms now) {
  if (removed.empty() || !exist()) return;
  gate_change step(*this, now);
  finish_changes(step.t, removed);
}

}  // namespace leveret::core::sqlite
