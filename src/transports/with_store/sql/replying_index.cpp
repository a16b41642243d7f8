#include "transports/with_store/sql/replying_index.hpp"

#include <algorithm>
#include <cstddef>

namespace leveret::core {

void replying_index::end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) {
  const auto is_request = [](const waiting_change& change) { return is_rpc_address(change.seen.reply); };
  if (std::none_of(changes.begin(), changes.end(), is_request)) {
    return end_and_reply(std::move(changes), false, std::move(then));
  }
  calls_->on_loop([this, changes = std::move(changes), then = std::move(then)] {
    sql_.owner.refresh([this, changes, then] { end_and_reply(changes, sql_.owner.is_own(), then); });
  });
}

void replying_index::end_and_reply(std::vector<waiting_change> changes, bool has_outbox,
                                   reply<std::vector<bool>> then) {
  std::vector<pending_replies> replies;
  replies.reserve(changes.size());
  for (waiting_change& change : changes) {
    replies.push_back(sql_.replies.add_to(has_outbox ? &change.notices : nullptr, change.results));
  }
  auto on_made = [this, calls = calls_, open = calls_->begin(), replies = std::move(replies), then = std::move(then)](
                     const std::vector<bool>& made, const maybe_failure& why) mutable {
    if (why || calls->has_ended()) return then(made, why);
    for (std::size_t i = 0; i < made.size(); ++i) {
      if (!made[i]) replies[i] = {};
    }
    sql_.replies.send(replies, [then, made] { then(made, {}); });
  };
  sql_.store.index()->end_waiting(std::move(changes), std::move(on_made));
}

}  // namespace leveret::core
