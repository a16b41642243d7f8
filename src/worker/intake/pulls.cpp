#include "worker/intake/pulls.hpp"

#include <algorithm>
#include <chrono>
#include <vector>

namespace leveret::core {
namespace {

/// The jobs of other queues must run while this one does not answer.
constexpr std::chrono::seconds kPullPatience{1};

}  // namespace

void pulls::on_ready(consumed_queue& queue, std::uint64_t messages) {
  if (c_.stopping || queues_.is_paused(queue)) return;
  const auto is_its = [&queue](const auto& each) { return each.second.queue == &queue; };
  const auto has = static_cast<std::uint64_t>(std::count_if(places_.begin(), places_.end(), is_its));
  for (std::uint64_t i = has; i < std::min<std::uint64_t>(messages, c_.handlers.handler_threads()); ++i) {
    delivery empty;
    empty.msg.queue = without_large(queue.name);
    empty.msg.data = body("\n");
    empty.msg.jobs = 1;
    const auto then = [this](const std::shared_ptr<work>& line) { has_thread(line); };
    places_.emplace(c_.handlers.reserve(std::move(empty), then), place{&queue});
  }
}

void pulls::has_thread(const std::shared_ptr<work>& line) {
  const auto found = places_.find(line);
  if (found == places_.end() || std::exchange(found->second.has_thread, true)) return;
  consumed_queue& queue = *found->second.queue;
  if (c_.stopping || queues_.is_paused(queue) || queue.subscription == 0 || !line->unstarted().empty()) {
    return end(line);
  }
  const loop::timer_id patience = c_.events.after(kPullPatience, [this, line] { end(line); });
  c_.broker.pull(queue.subscription, [this, &queue, line, patience](const maybe_failure& why) {
    c_.events.cancel(patience);
    if (why) queues_.stop_pulling(queue, why->text);
    end(line);
  });
}

void pulls::end(const std::shared_ptr<work>& line) {
  line->release_thread();
  if (places_.erase(line) != 0 && places_.empty()) on_idle_();
}

bool pulls::expects(const consumed_queue& queue) const {
  const auto waits = [&queue](const auto& each) { return each.second.queue == &queue && each.second.has_thread; };
  return std::any_of(places_.begin(), places_.end(), waits);
}

std::vector<std::string> pulls::queues() const {
  std::vector<std::string> names;
  for (const auto& queue : queues_.all()) {
    if (queue->pulled && !queue->ordered && queue->subscription != 0) names.push_back(queue->name);
  }
  return names;
}

void pulls::stop() {
  for (const auto& [line, each] : places_) {
    if (!each.has_thread) line->stop_starting();
  }
}

}  // namespace leveret::core
