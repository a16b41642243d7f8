/// Publishes messages to a broker, after it has reserved their idempotency keys in the store (store_claims.hpp).
#pragma once

#include <functional>
#include <memory>
#include <vector>

#include "transports/with_store/open_calls.hpp"
#include "transports/with_store/store_claims.hpp"

namespace leveret::core {

class keyed_publisher {
 public:
  keyed_publisher(transport& broker, store_claims& claims, loop& l) : broker_(broker), claims_(claims), calls_(l) {}

  /// As transport::publish.
  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then);
  /// Blocks until all calls with keys are answered.
  void wait_until(loop::clock::time_point deadline) const { calls_.wait_until(deadline); }

 private:
  struct sending;
  using sending_ptr = std::shared_ptr<sending>;

  void reserve_next(const sending_ptr& all);
  static void has_reserved(sending& all, std::size_t place, store_claims::reserved r);
  void published(const sending_ptr& all, const std::vector<publish_outcome>& outcomes);
  static void end_sending(const sending_ptr& all);

  transport& broker_;
  store_claims& claims_;
  const open_calls calls_;
};

}  // namespace leveret::core
