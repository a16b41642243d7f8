#include "transports/with_store/sql/hand_overs.hpp"

#include <iterator>
#include <string>
#include <unordered_set>
#include <utility>

namespace leveret::core {
namespace {

/// No more hand-overs join a transaction of this size.
constexpr std::size_t kHandedBytes = 2u << 20;

}  // namespace

void hand_overs::add(settlement what, std::optional<exchanged_value> marker, answer then) {
  if (keys_) keys_->sign_all(what);
  const bool overwrites = marker && marker->expected == "*";
  waiting_.push_back({std::move(what), std::move(marker), std::move(then), overwrites});
  // Posted, so that the hand-overs of one task share a transaction too.
  if (!std::exchange(is_storing_, true)) calls_.events().post([this, open = calls_.begin()] { store_next(); });
}

void hand_overs::store_next() {
  is_storing_ = !waiting_.empty();
  if (!is_storing_) return;
  const auto batch = std::make_shared<std::vector<waiting>>();
  handed_jobs jobs;
  std::unordered_set<std::string> keys;
  for (std::size_t bytes = 0; !waiting_.empty() && bytes < kHandedBytes; waiting_.pop_front()) {
    waiting& next = waiting_.front();
    if (next.marker && !keys.insert(next.marker->key).second) break;  // a copy must find the first one's marker
    if (next.marker) jobs.notes.push_back(*next.marker);
    bytes += bytes_to_store(next.what);
    jobs.settlements.push_back(next.what);
    batch->push_back(std::move(next));
  }
  store_.hand_over(std::move(jobs), [this, batch, open = calls_.begin()](const auto& others, const auto& why) {
    on_answer(std::move(*batch), others, why);
    store_next();
  });
}

void hand_overs::on_answer(std::vector<waiting> batch, const std::vector<std::string>& others,
                           const maybe_failure& why) {
  std::vector<waiting> again;
  auto other = others.begin();
  for (waiting& each : batch) {
    const std::string found = others.empty() || !each.marker ? std::string() : *other++;
    if (others.empty() || (each.marker && found == each.marker->value)) {
      each.then(!why, why);
    } else if (!found.empty() && !each.overwrites) {
      each.then(false, {});
    } else {
      if (each.marker && !found.empty()) each.marker->expected = found;
      again.push_back(std::move(each));
    }
  }
  waiting_.insert(waiting_.begin(), std::make_move_iterator(again.begin()), std::make_move_iterator(again.end()));
}

}  // namespace leveret::core
