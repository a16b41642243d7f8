#include "transports/with_store/unawaited_results.hpp"

#include <algorithm>
#include <cstdint>
#include <iterator>

#include "message/crashes.hpp"

namespace leveret::core {
namespace {

bool has_pushed_result(const routed_settlement& s) {
  return std::any_of(s.what.results.begin(), s.what.results.end(), [](const result_chunk& each) { return each.push; });
}

}  // namespace

void unawaited_results::follow(subscription_id id, const std::string& queue, window w) {
  queues_[id] = queue;
  resize(id, w);
}

void unawaited_results::resize(subscription_id id, window w) {
  const auto found = queues_.find(id);
  if (found != queues_.end()) room_[found->second] = (w.most == 0 ? w.messages : std::min(w.messages, w.most)) / 2;
}

void unawaited_results::unfollow(subscription_id id) {
  if (const auto ended = queues_.extract(id)) room_.erase(ended.mapped());
  flush();
}

std::optional<std::size_t> unawaited_results::room_for(const routed_settlement& s) const {
  if (!s.what.final || !s.has_only_results() || s.what.results.empty() || has_pushed_result(s)) return std::nullopt;
  const open_delivery* const from = deliveries_.find(s.what.token);
  // A kill during the wait would make a finished job dead if it must not start twice.
  if (from == nullptr || starts_once(from->whole)) return std::nullopt;
  const auto found = room_.find(from->whole.queue);
  return found == room_.end() ? 0 : found->second;
}

void unawaited_results::settle(std::vector<routed_settlement> all) {
  if (all.empty()) return;
  if (std::any_of(all.begin(), all.end(), has_pushed_result)) in_a_row_ = 0;
  std::optional<std::size_t> room = SIZE_MAX;
  for (const routed_settlement& s : all) room = std::min(room, room_for(s));  // nullopt is the least
  if (!room) return store_(std::move(all));

  in_a_row_ += all.size();
  std::move(all.begin(), all.end(), std::back_inserter(waiting_));
  if (in_a_row_ <= kInARow || deliveries_.size() > *room || calls_.events().now() >= due_) return flush();
  if (timer_ != 0) return;
  timer_ = calls_.events().at(due_, calls_.guarded([this, first = waiting_.size()] {
    // None has joined. A program may look these results up before it sends its next job.
    if (waiting_.size() == first) in_a_row_ = 0;
    flush();
  }));
}

void unawaited_results::flush() {
  if (waiting_.empty()) return;
  if (timer_ != 0) calls_.events().cancel(std::exchange(timer_, 0));
  due_ = calls_.events().now() + pause_;
  store_(std::exchange(waiting_, {}));
}

}  // namespace leveret::core
