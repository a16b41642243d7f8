#include "transports/sqlite/writer/observer.hpp"

#include <time.h>

#include <algorithm>

namespace leveret::core::sqlite {

namespace {

// The most that one look may add to the time that an owner has been silent. It is longer than several polls.
constexpr std::chrono::milliseconds kLongestLook{1000};
// A living process takes a slot in a new sidecar, and stores that in the database, within one poll and one commit.
constexpr std::chrono::milliseconds kMove{5000};

/// How long an owner may be silent.
std::chrono::milliseconds patience(const owner_row& row, life how, const store& db) {
  // The machine was rebooted after a power cut that also removed the sidecar, or this is a container with its own boot
  // id.
  return how == life::unknown && row.boot != db.boot() ? std::min(row.lease, kMove) : row.lease;
}

}  // namespace

observer::time boot_time() {
  timespec now{};
  ::clock_gettime(CLOCK_BOOTTIME, &now);
  return std::chrono::milliseconds(static_cast<std::int64_t>(now.tv_sec) * 1000 + now.tv_nsec / 1'000'000);
}

life silence::look(const seat_identity& at, const seat& here, time now) {
  std::uint32_t beats = 0;
  const life how = here.judge(at, beats);
  unchanged_ = goes_on(at, beats) ? unchanged_ + std::min(now - looked_, kLongestLook) : time(0);
  at_ = at;
  beats_ = beats;
  looked_ = now;
  return how;
}

std::vector<owner_key> observer::look(store& db, const seat& here, owner_key me, time now) {
  std::vector<owner_key> gone;
  std::map<owner_key, silence> current;
  for (const owner_row& row : db.owners()) {
    if (row.owner == me) continue;
    silence s = seen_[row.owner];
    const life how = s.look(row.seat, here, now);
    if (how != life::dead) current[row.owner] = s;
    if (how == life::dead || s.lasted() >= patience(row, how, db)) gone.push_back(row.owner);
  }
  seen_ = std::move(current);
  return gone;
}

bool observer::still_gone(const owner_row& row, const store& db, const seat& here) const {
  std::uint32_t beats = 0;
  const life how = here.judge(row.seat, beats);
  if (how == life::dead) return true;
  const auto found = seen_.find(row.owner);
  return found != seen_.end() && found->second.goes_on(row.seat, beats) &&
         found->second.lasted() >= patience(row, how, db);
}

}  // namespace leveret::core::sqlite
