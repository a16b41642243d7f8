#include "transports/sqlite/writer/shared_commits.hpp"

#include "gates/turns.hpp"

namespace leveret::core::sqlite {

namespace {

// Receipts are reports, which all releases leave alone until they expire.
constexpr const char* kReportReceipt = "receipt";
constexpr std::chrono::hours kKeepReceipts{24 * 30};

}  // namespace

void shared_commits::offer(const publish_op& op, turn_watch& watch, std::chrono::milliseconds patience) {
  const outside_sqlite outside;
  // A process of an older release would take a message that asks for its turn for a delayed one.
  is_offered_ = !asks_for_turn(op.messages.front()) && file_.offered.offer(op.messages.front(), watch, patience);
}

bool shared_commits::withdraw(publish_op& op, bool has_lock) {
  is_offered_ = false;
  const offer_fate fate = file_.offered.withdraw();
  op.may_be_stored = fate == offer_fate::unknown;
  if (!op.may_be_stored || !has_lock) return fate == offer_fate::stored;
  const receipt wanted = file_.offered.own_receipt();
  const std::vector<report> found = file_.db.reports(kReportReceipt, wanted.slot, 0);
  return !found.empty() && found.front().body == wanted.offer;
}

void shared_commits::store_offers(intake& into) {
  if (!file_.db.synced()) return;
  collected_ = file_.offered.collect();
  // After a failure of the disk, this transaction may be a last attempt to end jobs. More messages would spoil it.
  if (file_.status.is_paused()) return;
  for (collected_offer& one : collected_) {
    if (!one.msg) continue;
    publish_op publish;
    publish.bytes = one.msg->data.size();
    publish.messages.push_back(std::move(*one.msg));
    into.step(publish);
    const publish_outcome& outcome = publish.outcomes.front();
    one.stored = outcome.status == publish_status::accepted && outcome.existing.empty();
    if (!one.stored) continue;
    const receipt made = file_.offered.receipt_for(one.slot, one.word);
    file_.db.set_report({kReportReceipt, made.slot, made.offer, {}, 0, kKeepReceipts}, file_.events.wall());
  }
}

}  // namespace leveret::core::sqlite
