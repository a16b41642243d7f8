#include "sending/store_looks.hpp"

#include <algorithm>
#include <functional>
#include <string>

namespace leveret::core {
namespace {

constexpr std::size_t kMaxSavedPushes = 10'000;
constexpr std::size_t kMaxMessagesOfALook = 10'000;
constexpr std::chrono::seconds kCompareAgain{10};

// The pause between two looks for a message is the sum of these.
constexpr std::chrono::milliseconds kShortestLookPause{2};
/// For each message before it. So 10,000 messages cause only ten times as many reads as a few.
constexpr std::chrono::milliseconds kPauseForAMessage{1};
/// For each known byte, which the store sends again.
constexpr std::chrono::nanoseconds kPauseForAByte{100};
/// If its results are pushed. A push is lost if the worker dies after it has stored them.
constexpr std::chrono::seconds kPauseForAPush{1};
/// If not: a hundredth of the time without news, up to this.
constexpr std::chrono::milliseconds kMaxQuietPause{50};

}  // namespace

bool store_looks::entry::add(const result_chunk& chunk) {
  const std::size_t hash = std::hash<std::string>()(chunk.data);
  if (std::find(seen.begin(), seen.end(), hash) != seen.end()) return false;
  seen.push_back(hash);
  bytes += chunk.data.size();
  return true;
}

bool store_looks::pass::take_turn(entry& message) {
  if (message.awaited == clock::time_point()) {
    message.awaited = now_;
    if (!message.is_waived) message.looked = now_;
    of_.pushes_ = std::min(of_.pushes_ + kPushesForAWait, kMaxSavedPushes);
  }
  const clock::duration quiet = now_ - std::max(message.awaited, of_.found);
  const clock::duration pause =
      kShortestLookPause + static_cast<clock::rep>(message.bytes) * kPauseForAByte +
      (message.is_waived ? waived_++ * kPauseForAMessage + std::min<clock::duration>(quiet / 100, kMaxQuietPause)
                         : pushed_++ * kPauseForAMessage + kPauseForAPush);
  const bool is_first = message.looked == clock::time_point();
  const bool is_due = (is_first || message.looked + pause <= now_) && !message.is_asked && asked_ < kMaxMessagesOfALook;
  if (is_due) {
    ++asked_;
    message.is_asked = true;
    message.looked = now_;
  }
  next_ = std::min(next_, (message.is_asked ? now_ : message.looked) + pause);
  return is_due;
}

store_looks::clock::time_point store_looks::pass::next_pass() const {
  // A pass takes time for each message.
  return std::max(next_, now_ + kShortestLookPause + std::chrono::microseconds(waived_ + pushed_));
}

bool store_looks::waive() {
  if (pushes_ == 0) return has_workers_store;
  --pushes_;
  return false;
}

bool store_looks::take_turn_to_compare() {
  if (has_workers_store || pushes_ > 0 || clock::now() < compares_at_) return false;
  compares_at_ = clock::now() + kCompareAgain;
  return true;
}

}  // namespace leveret::core
