/// Decides which other transports are gone, so that their deliveries can return to the queue.
///
/// A dead process is detected immediately by its lock, also after a reboot and from any container on the machine. Boot
/// ids alone are not enough, because containers may have their own. A process that is alive but stopped is detected by
/// its renewal counter, if this observer saw no change for the lease time. Only time in which the observer itself was
/// running counts, because the machine may have been suspended, or the observer stopped.
#pragma once

#include <chrono>
#include <cstdint>
#include <map>
#include <vector>

#include "transports/sqlite/store/store.hpp"

namespace leveret::core::sqlite {

/// How long a transport has been silent, as seen by an observer that looks from time to time.
class silence {
 public:
  /// CLOCK_BOOTTIME, or a test's clock.
  using time = std::chrono::milliseconds;

  /// Looks again, at the same transport or another one.
  life look(const seat_identity& at, const seat& here, time now);
  [[nodiscard]] time lasted() const noexcept { return unchanged_; }
  /// Whether it is the same transport, and its counter has not changed.
  [[nodiscard]] bool goes_on(const seat_identity& at, std::uint32_t beats) const noexcept {
    return at_ == at && beats_ == beats;
  }

 private:
  seat_identity at_;
  std::uint32_t beats_ = 0;
  time unchanged_{0};
  time looked_{0};
};

class observer {
 public:
  using time = silence::time;

  /// Checks every owner except `me`. Returns those that are gone.
  [[nodiscard]] std::vector<owner_key> look(store& db, const seat& here, owner_key me, time now);
  /// Checks an owner again, in the transaction that returns its deliveries. Returns false if it is back.
  [[nodiscard]] bool still_gone(const owner_row& row, const store& db, const seat& here) const;

 private:
  std::map<owner_key, silence> seen_;
};

[[nodiscard]] observer::time boot_time();

}  // namespace leveret::core::sqlite
