#include "transports/sqlite/writer/intake.hpp"

#include <utility>

#include "transports/replayed.hpp"

namespace leveret::core::sqlite {

bool intake::has_disk_for(std::uint64_t bytes) {
  const std::uint64_t room = file_.db.room(bytes + kRowBytes).for_sends();
  // The smaller last message of a `send_many` must not be stored behind a refused one. Nothing follows a large one.
  if (refused_at_ && room <= *refused_at_) return false;
  refused_at_.reset();
  if (published_bytes_ + 2 * bytes >= room) {
    if (bytes < limits_.confirm_window_bytes) refused_at_ = room;
    return false;
  }
  published_bytes_ += bytes;
  return true;
}

void intake::step(publish_op& op) {
  if (!has_disk_for(op.bytes)) {
    op.outcomes.assign(op.messages.size(), {publish_status::refused, no_room(file_.at.path), {}});
    return;
  }
  op.outcomes.assign(op.messages.size(), {publish_status::accepted, {}, {}});
  const unix_ms now = file_.events.wall();
  for (std::size_t i = 0; i < op.messages.size(); ++i) {
    const message& m = op.messages[i];
    publish_outcome& out = op.outcomes[i];
    const auto queue = file_.db.find_queue(m.queue);
    if (m.id.empty()) {
      out = {publish_status::refused,
             {errc::invalid_argument, "cannot publish to \"" + m.queue + "\": the message has no id"},
             {}};
    } else if (m.data.size() > limits_.max_message_bytes) {
      out = {publish_status::refused,
             {errc::refused, "cannot publish to \"" + m.queue + "\": the message has " + std::to_string(m.data.size()) +
                                 " bytes, the limit is " + std::to_string(limits_.max_message_bytes) +
                                 "; send fewer jobs in a message, or smaller arguments"},
             {}};
    } else if (!queue) {
      out = {publish_status::refused, no_queue("publish to", m.queue, file_.at.path), {}};
    } else if (m.has_its_key) {
      file_.db.publish(m, *queue, now);
    } else if (auto holder = file_.db.find_other_holder(m, now)) {
      out.existing = std::move(*holder);
    } else {
      file_.db.publish(m, *queue, now);
      if (const auto again = restarted_chunk(m)) file_.db.add_result(*again, now);
    }
  }
}

void intake::step(change_gates_op& op) {
  // Parking and giving back permits end deliveries, so they may use the space that is left for settlements.
  const std::uint64_t bytes =
      op.bytes + (op.changes.opening ? file_.db.gates().staged_bytes(op.changes.opening->group) : 0);
  op.refused = bytes > 0 && !has_disk_for(bytes);
  if (!op.refused) op.answer = file_.db.gates().change(op.changes, file_.events.wall());
}

}  // namespace leveret::core::sqlite
