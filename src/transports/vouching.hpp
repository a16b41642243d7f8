/// A store that a worker can lose while it still reaches the broker next to it. Other workers then *vouch* for that
/// worker, so that it keeps the begun jobs that must not start twice (docs/adr/0096-workers-that-only-seem-dead.md).
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "transports/parts/part.hpp"

namespace leveret::core {

struct living_worker {
  std::string name;
  std::int64_t pid = 0;
};

class vouching_store : public parts::part {
 public:
  /// Call it before the first subscription. `then` runs on the loop about once a second while a worker is missed.
  virtual void on_missed_worker(std::function<void()> then) = 0;
  /// Answers that call, also with no worker. It lasts for a few seconds.
  virtual void vouch(std::vector<living_worker> workers, done then) = 0;
};

}  // namespace leveret::core
