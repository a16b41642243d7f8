/// Reads what the store knows of messages that have come back, so that none of their jobs runs or goes on twice. They
/// wait here until the store answers. Used on the loop only.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "transports/transport.hpp"
#include "transports/with_store/open_calls.hpp"
#include "transports/with_store/redis/successor_protocol.hpp"

namespace leveret::core {

class redeliveries {
 public:
  using receiver = std::shared_ptr<const subscriber>;
  struct returned {
    receiver to;
    delivery what;
    std::string move_marker{};   ///< the value of its marker `moved`
    std::string begin_marker{};  ///< that of its marker `begun`
  };
  struct listener {
    /// `what` has only the jobs that have not left `whole`, and says whether its only job may have begun.
    std::function<void(returned&&, message whole)> on_read;
    /// Whether a settlement of an earlier delivery of the message is on its way to the store.
    std::function<bool(const message&)> is_settling;
  };

  /// `broker` has the store's results. `sql` is the store itself, or null for Redis.
  redeliveries(transport& broker, transport* sql, const open_calls& calls, const transport_limits& lim,
               listener events);

  /// Whether the store may know something of a delivery. A first delivery asks it nothing.
  [[nodiscard]] bool has_past(const delivery& d) const;
  void check(receiver to, delivery d);
  /// Returns true if the delivery was waiting.
  bool on_lost(delivery_token token);
  /// Calls `then` when no delivery of `to` is here any more. Those that the store cannot tell about are released.
  void finish(const receiver& to, std::function<void()> then, bool has_failed = false);
  /// A job that was cancelled leaves its gate without what it has waited for. So if such a job was moved to the broker,
  /// the store's cancellations are read before it is delivered.
  void forward_cancellations(std::function<void(cancelled_job)> on_cancelled) {
    on_cancelled_ = std::move(on_cancelled);
  }
  [[nodiscard]] std::size_t count_of(const std::string& queue) const;

 private:
  struct checked : returned {
    bool lost = false;
    bool goes_on_elsewhere = false;
    bool is_void = false;
    std::string fresh_marker{};
    std::string left{};  ///< the ids of its jobs in the gate `parked`, or in valid successors
  };
  /// The answers for `checking_`.
  struct answers {
    open_calls::call open_call;
    std::size_t open = 1;
    maybe_failure why{};
    std::vector<result_chunk> chunks{};
    std::optional<std::vector<report>> workers{};
    std::optional<unix_ms> intact_since{};
    bool has_markers = false;  ///< all are read, and the requests that follow from them are made
  };
  using answers_ptr = std::shared_ptr<answers>;

  void check_waiting();
  void read_markers(checked& one, const answers_ptr& all);
  void read_move(checked& one, const answers_ptr& all);
  void exchange(exchanged_value what, const answers_ptr& all, std::function<void(std::string)> then);
  void read_parked(checked& one, const answers_ptr& all, std::string from);
  void prevent_retry(checked& one, const answers_ptr& all);
  void decide_successors(checked& one, const answers_ptr& all);
  void on_answer(const answers_ptr& all, const maybe_failure& why);
  void decide(checked&& one, const answers& all) const;
  void end_round(bool has_failed);

  transport& broker_;
  transport* const sql_;
  const open_calls& calls_;
  const std::function<void(const char*, const std::string&)> warn_;
  const listener listener_;
  const successor_protocol successors_{broker_};
  std::function<void(cancelled_job)> on_cancelled_;
  std::vector<checked> waiting_;
  std::vector<checked> checking_;  ///< stays as it is until all answers are there
  bool is_due_ = false;            ///< a round runs, or its task or timer is set
  bool has_failed_ = false;        ///< the last round has, and the log says so
  std::vector<std::pair<receiver, std::function<void()>>> finishing_;
};

}  // namespace leveret::core
