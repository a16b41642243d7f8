#include "gates/children.hpp"

#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "gates/journal.hpp"

namespace leveret::core {
namespace {

std::pair<opening_status, std::string> check_opening(gate_transaction& t, const group_opening& opening,
                                                     const std::vector<staged_row>& staged) {
  if (const gate_row* const steps = t.find(opening.step.gate)) {
    std::optional<gate_entry> earlier = t.rows.gates.find_entry(*steps, opening.step.key);
    if (earlier) return {opening_status::earlier, std::move(earlier->value)};
  }
  if (t.rows.parked.was_cancelled(opening.ends.job, opening.since)) return {opening_status::cancelled, {}};
  if (staged.size() != opening.messages) return {opening_status::incomplete, {}};
  std::set<std::string_view> keys;
  for (const staged_row& row : staged) {
    if (row.claimed && (!keys.insert(row.claimed->key).second || t.rows.staged.is_claimed(row.claimed->key, t.now))) {
      return {opening_status::id_taken, row.claimed->job};
    }
  }
  return {opening_status::opened, {}};
}

}  // namespace

void stage_children(gate_transaction& t, const staged_message& one) {
  t.rows.staged.add(one, t.now + kStagedStay.count());
}

void open_group(gate_transaction& t, const group_opening& opening, gate_answer& answer) {
  const std::vector<staged_row> staged = t.rows.staged.of_group(opening.group);
  std::tie(answer.opening, answer.detail) = check_opening(t, opening, staged);
  const bool opens = answer.opening == opening_status::opened;
  // One by one, so that each message gets the pages that the one before it has freed.
  for (const staged_row& row : staged) {
    if (opens) t.rows.staged.publish(opening, row, t.now);
    t.rows.staged.drop(opening.group, row);
  }
  if (!opens) return;
  put_entry(t, opening.step);
  keep_gate(t, opening.ends).children = opening.children;
}

}  // namespace leveret::core
