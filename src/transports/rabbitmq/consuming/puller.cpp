#include "transports/rabbitmq/consuming/puller.hpp"

#include <algorithm>
#include <utility>

#include "transports/rabbitmq/consuming/subscription.hpp"

namespace leveret::core::rabbitmq {
namespace {

using std::chrono::milliseconds;

constexpr milliseconds kShortestPause{2};
constexpr milliseconds kLongestPause{50};
/// A worker with many such queues pauses this long for each, so that its idle queues cost the broker little.
constexpr milliseconds kPauseForEachQueue{10};
/// The pause is this part of the time for which the queue has been empty.
constexpr int kPausesInIdleTime = 8;
/// The subscriber knows that messages wait, and each pull tells it how many.
constexpr milliseconds kPauseWhileReady{250};
constexpr std::size_t kMaxChannels = 16;

}  // namespace

bool puller::may_pull() const {
  const channel_ptr& ch = of_.current();
  const subscription_state& is = of_.state();
  return is.is_pulled() && is.w.messages > 0 && !is.stopping && !context_.draining && ch && !ch->state().consuming;
}

void puller::start() {
  if (looks_since_ == reactor::clock::time_point()) look();
}

void puller::look() {
  context_.io.cancel(timer_);
  if (!may_pull()) return;
  looks_since_ = reactor::clock::now();
  of_.current()->count([this, keep = of_.shared_from_this()](const call_result& r, const queue_counts& found) {
    looks_since_ = {};
    if (!r.done()) return;  // the subscription's next channel starts it again
    of_.on_consuming();
    on_count(found.messages);
  });
}

void puller::on_count(std::uint64_t ready) {
  const auto now = reactor::clock::now();
  if (ready > 0) last_ready_ = now;
  if (!may_pull()) return;
  const bool has_room = of_.out().has_room(0);
  if (ready > 0 && has_room) context_.events.post([events = of_.out().events(), ready] { events->on_ready(ready); });
  const auto longest = std::max<milliseconds>(kLongestPause, kPauseForEachQueue * of_.pulled_queues());
  const auto idle = std::chrono::duration_cast<milliseconds>(now - last_ready_);
  const milliseconds pause = ready == 0 ? std::clamp(idle / kPausesInIdleTime, kShortestPause, longest)
                             : has_room ? kPauseWhileReady
                                        : kPauseForEachQueue;
  context_.io.cancel(timer_);
  timer_ = context_.io.after(pause, [this, keep = of_.shared_from_this()] { start(); });
}

channel_ptr puller::choose_channel() {
  open_.emplace(of_.current(), 0);
  const auto by_requests = [](const auto& one, const auto& other) { return one.second < other.second; };
  const auto [ch, requests] = *std::min_element(open_.begin(), open_.end(), by_requests);
  const channel_ptr another = requests > 0 && open_.size() < kMaxChannels ? of_.open_channel() : nullptr;
  return another ? another : ch;
}

void puller::pull(const transport::done& then) {
  if (!may_pull() || !of_.out().has_room(0)) {
    context_.events.post([then] { then({}); });
    return start();
  }
  const channel_ptr ch = choose_channel();
  ++open_[ch];
  ++requests_;
  amqp_basic_get_t get{};
  get.queue = as_bytes(of_.state().queue);
  ch->wire().call(AMQP_BASIC_GET_METHOD, &get, [this, ch, then](const call_result& r) { on_answer(ch, r, then); });
}

void puller::on_answer(const channel_ptr& ch, const call_result& answer, const transport::done& then) {
  --requests_;
  if (uses(ch)) --open_.at(ch);
  const std::uint64_t left = answer.message == nullptr ? 0 : answer.message->left;
  if (answer.message != nullptr) {
    last_ready_ = reactor::clock::now();
    ch->acks().count_pulls();
    ch->on_deliver(std::move(*answer.message));
    of_.out().post_batch();
  }
  maybe_failure why;
  if (answer.code == AMQP_RESOURCE_LOCKED) why = failure{errc::unsupported, answer.text};  // a single active consumer
  context_.events.post([then, why] { then(why); });
  if (answer.done()) on_count(left);
  if (stopped_ && requests_ == 0) stop(std::exchange(stopped_, nullptr));
}

void puller::stop(std::function<void()> then) {
  context_.io.cancel(timer_);
  if (requests_ > 0) {
    stopped_ = std::move(then);
    return;
  }
  const auto channels = std::exchange(open_, {});
  then();
  for (const auto& [ch, requests] : channels) {
    ch->give_back();
    ch->retire();
  }
}

void puller::watch() {
  if (looks_since_ == reactor::clock::time_point()) return;
  const auto waited = reactor::clock::now() - looks_since_;
  if (waited > context_.lim.heartbeat) of_.tell_problem("it has not answered for " + in_seconds(waited));
}

}  // namespace leveret::core::rabbitmq
