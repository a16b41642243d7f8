#include "worker/intake/ready_queues.hpp"

#include <algorithm>
#include <memory>
#include <string_view>
#include <unordered_set>
#include <utility>

namespace leveret::core {
namespace {

struct ready_search {
  std::vector<consumed_queue*> queues;
  std::function<void(const std::vector<consumed_queue*>&)> then;
  std::vector<consumed_queue*> ready = {};
  std::size_t asked = 0;
  std::size_t answered = 0;
};

void ask_next(tracker_context& c, const std::shared_ptr<ready_search>& search) {
  consumed_queue* const queue = search->queues[search->asked++];
  c.broker.glance(queue->name, [&c, search, queue](const std::vector<queue_stats>& found, const maybe_failure& why) {
    if (why || found.empty() || found.front().ready > 0) search->ready.push_back(queue);
    if (++search->answered == search->queues.size()) {
      search->then(search->ready);
    } else if (search->asked < search->queues.size() && !c.stopping) {
      ask_next(c, search);
    }
  });
}

}  // namespace

void find_ready(tracker_context& c, std::vector<consumed_queue*> queues,
                std::function<void(const std::vector<consumed_queue*>&)> then) {
  // On RabbitMQ each open question takes a channel, and so does each subscription.
  constexpr std::size_t kOpenQuestions = 16;
  const auto search = std::make_shared<ready_search>(ready_search{std::move(queues), std::move(then)});
  if (search->queues.empty()) {
    c.events.post([search] { search->then({}); });
  } else if (c.can.is_database && search->queues.size() > kOpenQuestions) {
    c.broker.glance("", [search](const std::vector<queue_stats>& all, const maybe_failure&) {
      std::unordered_set<std::string_view> empty;
      for (const queue_stats& each : all) {
        if (each.ready == 0) empty.insert(each.queue);
      }
      for (consumed_queue* const queue : search->queues) {
        if (empty.count(queue->name) == 0) search->ready.push_back(queue);
      }
      search->then(search->ready);
    });
  } else {
    while (search->asked < std::min(search->queues.size(), kOpenQuestions)) ask_next(c, search);
  }
}

}  // namespace leveret::core
