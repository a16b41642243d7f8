#include "transports/with_store/sql/sql_context.hpp"

#include <algorithm>
#include <iterator>
#include <memory>
#include <utility>

namespace leveret::core {

std::vector<result_chunk> to_push(const std::vector<result_chunk>& results) {
  std::vector<result_chunk> pushed;
  std::copy_if(results.begin(), results.end(), std::back_inserter(pushed),
               [](const result_chunk& chunk) { return chunk.push && !is_group_reply(chunk.reply); });
  for (result_chunk& each : pushed) each.is_stored = true;
  return pushed;
}

void change_store_gates(sql_context& sql, gate_changes changes, transport::reply<gate_answer> then) {
  if (changes.parked.empty() && changes.staged.empty()) {
    return sql.store.gates()->change_gates(std::move(changes), std::move(then));
  }
  const auto change = [&sql, changes = std::make_shared<gate_changes>(std::move(changes)),
                       then = std::move(then)](const maybe_failure& why) {
    why ? then({}, why) : sql.store.gates()->change_gates(std::move(*changes), then);
  };
  sql.owner.refresh([&sql, change] { sql.owner.is_foreign() ? sql.owner.share(change) : change({}); });
}

}  // namespace leveret::core
