/// Takes a message only when a thread waits for it, from queues whose jobs would be dead if they waited in a worker
/// that is killed (docs/adr/0048). Used on the loop only.
///
/// For each message that the broker has, the pool gets an empty line in that queue's lane, so that turns and priorities
/// hold. The thread that takes the line waits while the message is pulled, and then runs it.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include "worker/intake/consumed_queues.hpp"

namespace leveret::core {

class pulls {
 public:
  pulls(tracker_context& context, consumed_queues& queues, std::function<void()> on_idle)
      : c_(context), queues_(queues), on_idle_(std::move(on_idle)) {}

  /// As `subscriber::on_ready`.
  void on_ready(consumed_queue& queue, std::uint64_t messages);
  /// Whether a thread waits for the next message of this queue.
  [[nodiscard]] bool expects(const consumed_queue& queue) const;
  /// The queues that it pulls at the moment.
  [[nodiscard]] std::vector<std::string> queues() const;
  /// Takes the lines from the pool that have no thread yet.
  void stop();
  [[nodiscard]] bool idle() const noexcept { return places_.empty(); }

 private:
  struct place {
    consumed_queue* queue = nullptr;
    bool has_thread = false;
  };

  void has_thread(const std::shared_ptr<work>& line);
  void end(const std::shared_ptr<work>& line);

  tracker_context& c_;
  consumed_queues& queues_;
  const std::function<void()> on_idle_;
  std::unordered_map<std::shared_ptr<work>, place> places_;
};

}  // namespace leveret::core
