// Messages that another process stores for this one, and that this one stores for others: see file/offers.hpp.
#include <chrono>
#include <utility>
#include <vector>

#include "transports/sqlite/file/fork.hpp"
#include "transports/sqlite/writer/writer.hpp"

namespace leveret::core::sqlite {

namespace {

// Receipts are reports, which all releases leave alone until they expire.
constexpr const char* kReportReceipt = "receipt";
constexpr std::chrono::hours kKeepReceipts{24 * 30};

}  // namespace

// With more to write, the transport needs a transaction anyway.
bool writer::has_only_a_send() const {
  if (writes_.size() != 1 || !only_publishes() || at_.how != durability::full || blocked_) return false;
  const auto* publish = std::get_if<publish_op>(&writes_.front());
  return publish != nullptr && publish->messages.size() == 1 && publish->bytes <= limits_.max_message_bytes;
}

bool writer::store_through_another(turn_watch& watch, std::chrono::milliseconds patience) {
  {
    const outside_sqlite outside;
    is_offered_ = offers_.offer(std::get<publish_op>(writes_.front()).messages.front(), watch, patience);
  }
  return is_offered_ && offers_.is_stored() && withdraw_offer();
}

bool writer::withdraw_offer() {
  if (!std::exchange(is_offered_, false)) return false;
  const offer_fate fate = offers_.withdraw();
  std::get<publish_op>(writes_.front()).may_be_stored = fate == offer_fate::unknown;
  if (fate == offer_fate::stored) accept_offered();
  return fate == offer_fate::stored;
}

void writer::end_offer() {
  if (!is_offered_ || withdraw_offer() || !std::get<publish_op>(writes_.front()).may_be_stored) return;
  const receipt wanted = offers_.own_receipt();
  const std::vector<report> found = store_.reports(kReportReceipt, wanted.slot, 0);
  if (!found.empty() && found.front().body == wanted.offer) accept_offered();
}

void writer::accept_offered() {
  std::get<publish_op>(writes_.front()).outcomes = {{publish_status::accepted, {}, {}}};
  answer(writes_.front());
  writes_.pop_front();
}

void writer::step_offers() {
  if (!store_.synced()) return;
  collected_ = offers_.collect();
  // After a failure of the disk, this transaction may be a last attempt to end jobs. More messages would spoil it.
  if (steady::now() < retry_at_) return;
  for (collected_offer& one : collected_) {
    if (!one.msg) continue;
    publish_op publish;
    publish.bytes = one.msg->data.size();
    publish.messages.push_back(std::move(*one.msg));
    step(publish);
    const publish_outcome& outcome = publish.outcomes.front();
    one.stored = outcome.status == publish_status::accepted && outcome.existing.empty();
    if (!one.stored) continue;
    const receipt made = offers_.receipt_for(one.slot, one.word);
    store_.set_report({kReportReceipt, made.slot, made.offer, {}, 0, kKeepReceipts}, loop_.wall());
  }
}

}  // namespace leveret::core::sqlite
