/// Holds back deliveries that may have left a gate, until the worker has read the cancellations of the store. Used on
/// the loop only.
///
/// A cancelled job leaves its gate without what it has waited for, and the broker may deliver it before the news of its
/// cancellation. The store had that news before it let the job out.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

class gate_leavers : public std::enable_shared_from_this<gate_leavers> {
 public:
  using receiver = std::shared_ptr<const subscriber>;

  explicit gate_leavers(transport& store) : store_(&store) {}

  /// Without this call, nothing is held back.
  void tell(std::function<void(cancelled_job)> on_cancelled) { on_cancelled_ = std::move(on_cancelled); }
  void deliver(const receiver& to, delivery d);
  /// The subscriber learns nothing of a delivery that it has never seen.
  void lose(const receiver& to, std::vector<delivery_token> tokens);
  /// Passes on the deliveries of a subscription that ends, so that its subscriber can return them.
  void let_through(const receiver& to);
  [[nodiscard]] std::size_t held_of(const std::string& queue) const;
  /// After this, the store is not called.
  void abandon() { store_ = nullptr; }

 private:
  struct held {
    receiver to;
    delivery what;
    std::uint64_t reading = 0;  ///< the first that began after it came
  };

  void read();
  void pass_on(const std::function<bool(const held&)>& may_go);

  transport* store_;
  std::function<void(cancelled_job)> on_cancelled_;
  std::deque<held> held_;
  std::uint64_t readings_ = 0;
  bool reading_ = false;
};

}  // namespace leveret::core
