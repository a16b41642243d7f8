/// Decides from notifications when a consumer looks for news. sql/waking.sql sends them. Times are passed in.
///
/// A notification is `<queue> <owner> <passes> [<main queue>]`. Only that owner looks, or all of the queue if it is 0.
/// An owner that was named, and leaves messages in the queue, *passes* the notification on. With a main queue, senders
/// leave out further notifications for 20 ms, so the owner *follows* that queue: it looks again, less and less often.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "transports/postgresql/driver/driver.hpp"

namespace leveret::core::postgresql {

struct wakeup {
  /// A text that it cannot read means that all owners follow all queues.
  explicit wakeup(const std::string& text);

  std::string queue;
  std::int64_t owner = 0;
  std::int64_t passes = 0;
  std::string followed;
};

class wakeups {
 public:
  struct pass {
    std::string queue;
    std::int64_t passes = 0;
    time_point at;
  };

  explicit wakeups(std::int64_t me) : me_(me) {}

  /// Takes a notification that names this owner or one of its queues. Returns whether it is meant.
  bool hear(const wakeup& w, time_point now);
  /// A look has found new messages in one of its queues.
  void on_news(const std::string& queue, time_point now);
  /// When it was last asked to follow a queue; long ago if it follows none.
  [[nodiscard]] time_point follows_since() const;
  [[nodiscard]] time_point next_pass() const;
  /// Removes a notification that is to be passed on now, unless its queue is empty.
  [[nodiscard]] std::optional<pass> take_pass(time_point now);

 private:
  struct following {
    time_point since;
    bool is_alone = false;
  };

  void answer_for(const std::string& queue, std::int64_t passes, time_point now);

  const std::int64_t me_;
  std::map<std::string, following> followed_;  // by main queue
  std::map<std::string, pass> passes_;
  std::map<std::string, time_point> all_woken_;
};

}  // namespace leveret::core::postgresql
