// Gates: see writer.hpp.
#include <utility>

#include "transports/sqlite/writer/writer.hpp"

namespace leveret::core::sqlite {

void writer::step(change_gates_op& op) {
  // Parking and giving back permits end deliveries, so they may use the space that is left for settlements.
  const std::uint64_t bytes =
      op.bytes + (op.changes.opening ? store_.gates().staged_bytes(op.changes.opening->group) : 0);
  op.refused = bytes > 0 && !has_disk_for(bytes);
  if (!op.refused) op.answer = store_.gates().change(op.changes, loop_.wall());
}

void writer::serve(read_gates_op& op) {
  const snapshot reading(store_);
  std::vector<gate_info> found = store_.gates().read(op.query);
  post([then = std::move(op.then), found = std::move(found)]() mutable { then(std::move(found), std::nullopt); });
}

void writer::serve(read_entries_op& op) {
  const snapshot reading(store_);
  entry_page page = store_.gates().read(op.query);
  post([then = std::move(op.then), page = std::move(page)]() mutable { then(std::move(page), std::nullopt); });
}

}  // namespace leveret::core::sqlite
