/// A worker that reaches its broker but not the store next to it *yields* each queue that another worker with a working
/// store reads: it takes no jobs from it, and returns those that have not started. If the store is down for all
/// workers, none yields, and new jobs still start. Used on the loop only.
#pragma once

#include <functional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

class store_watch {
 public:
  /// `on_change` gets the queues to yield, as reports name them. They may include some that this worker does not read.
  store_watch(transport& t, loop& l, std::string report_id, std::function<void(const std::set<std::string>&)> on_change)
      : transport_(t), loop_(l), report_id_(std::move(report_id)), on_change_(std::move(on_change)) {}

  /// Whether the broker has a store next to it, and both answer.
  [[nodiscard]] bool has_store() const;
  /// Call it about twice a second.
  void check();

 private:
  void decide(const std::vector<report>& workers);
  void set_yielded(std::set<std::string> queues);

  transport& transport_;
  loop& loop_;
  const std::string report_id_;
  const std::function<void(const std::set<std::string>&)> on_change_;
  std::set<std::string> yielded_;
  bool has_lost_store_ = false;
  bool is_reading_ = false;
  loop::clock::time_point read_at_{};
};

}  // namespace leveret::core
