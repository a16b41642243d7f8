// Keeps few jobs that may start only once waiting in this worker, if the broker cannot mark the ones that have begun:
// all of them are dead if the worker is killed. See docs/adr/0048.
#include <algorithm>
#include <utility>
#include <vector>

#include "message/crashes.hpp"
#include "worker/tracker.hpp"

namespace leveret::core {

void tracker::hear_of_start_once(consumed_queue& queue) {
  if (!broker_.pushes_messages || broker_.replaces_in_place) return;
  if (!std::exchange(queue.start_once, true)) queue.size.forget_pace();
  limit_start_once(queue, false);
}

// Publishes the waiting ones again if they are too many, and lowers the prefetch. `adapt` raises it if jobs are quick.
void tracker::limit_start_once(consumed_queue& queue, bool stuck) {
  if (!queue.start_once || queue.ordered || queue.suspects) return;
  const std::size_t threads = pool_.threads();
  // The new consumer brings a message for each thread. That must not be too many, or they would go round forever.
  const std::size_t allowed = stuck ? threads : 2 * std::max<std::size_t>(threads, queue.size.pace());
  if (queue.held <= allowed) return;
  std::vector<delivery_token> waiting;
  std::size_t started = 0;  // may be more than the threads, because coroutines wait without one
  for (const auto& [token, a] : active_) {
    if (a.queue != &queue || a.lost || a.shared) continue;
    if (a.running->started()) {
      ++started;
    } else if (starts_once(a.running->what().msg)) {
      waiting.push_back(token);
    }
  }
  if (waiting.size() <= std::max(allowed, stuck ? 0 : 2 * started)) return;
  queue.size.forget_pace();
  if (const std::uint32_t most = std::max(pool_.threads() / shards_of(queue), 1u); most < queue.most) {
    queue.most = most;
    resize(queue);
  }
  std::sort(waiting.begin(), waiting.end());
  // The first ones are about to start if threads are free.
  for (std::size_t i = stuck ? 0 : threads - std::min(threads, started); i < waiting.size(); ++i) {
    give_back_unstarted(waiting[i], true);
  }
}

}  // namespace leveret::core
