/// The one step by which jobs cross from the broker to its SQL store (docs/adr/0067-rabbitmq-carries-a-job-once.md).
/// Hand-overs that wait at the same time share a transaction. Used on the loop only.
#pragma once

#include <deque>
#include <memory>
#include <optional>
#include <vector>

#include "transports/signing.hpp"
#include "transports/transport.hpp"
#include "transports/with_store/open_calls.hpp"

namespace leveret::core {

class hand_overs {
 public:
  /// False: the marker has another value, and nothing was stored.
  using answer = transport::reply<bool>;

  /// `store` does not sign. `keys` may be null.
  hand_overs(parts::hand_over_store& store, std::shared_ptr<const signing_keys> keys, const open_calls& calls)
      : store_(store), keys_(std::move(keys)), calls_(calls) {}

  /// Stores all of `what` and changes the marker, or does nothing. A marker that has its new value already counts as
  /// stored, so a call may be repeated after a failure. A marker that expects "*" is changed whatever its value is.
  void add(settlement what, std::optional<exchanged_value> marker, answer then);

 private:
  struct waiting {
    settlement what;
    std::optional<exchanged_value> marker;
    answer then;
    bool overwrites = false;
  };

  void store_next();
  void on_answer(std::vector<waiting> batch, const std::vector<std::string>& others, const maybe_failure& why);

  parts::hand_over_store& store_;
  const std::shared_ptr<const signing_keys> keys_;
  const open_calls& calls_;
  std::deque<waiting> waiting_;
  bool is_storing_ = false;
};

}  // namespace leveret::core
