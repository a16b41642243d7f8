/// What the writer's parts work with: the database, its sidecars, and the way to the loop.
#pragma once

#include <chrono>
#include <mutex>
#include <string>

#include "transports/sqlite/file/offers.hpp"
#include "transports/sqlite/writer/mailboxes.hpp"

namespace leveret::core::sqlite {

/// Whether the file works. Any thread may call `get`.
class file_health {
 public:
  explicit file_health(const std::string& path) : path_(path) {}

  [[nodiscard]] health get() const;
  void set(health_state state, const std::string& detail);
  /// Reports the error, and begins a pause.
  void fail(const database_error& e);
  void committed();
  [[nodiscard]] bool is_blocked() const noexcept { return blocked_; }
  /// During the pause after a failure, the writer uses the file only for operations that were handed in.
  [[nodiscard]] bool is_paused() const { return std::chrono::steady_clock::now() < retry_at_; }
  [[nodiscard]] failure describe(const database_error& e, const std::string& doing) const;

 private:
  const std::string path_;
  bool blocked_ = false;
  std::chrono::steady_clock::time_point retry_at_;
  mutable std::mutex mutex_;
  health health_;
};

struct open_file {
  /// Throws as open_sqlite.
  open_file(const location& where, loop& l, const transport_limits& lim);
  /// Throws database_error if the file was removed or replaced.
  void check_identity() const;

  const location at;
  loop& events;
  store db;
  const file_identity identity;
  seat here{at.path};
  offers offered{here, at.path, identity};
  file_health status{at.path};
  outbox out{events};
};

}  // namespace leveret::core::sqlite
