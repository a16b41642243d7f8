/// At the cap, drops the arguments of the oldest records. `drop_arguments` in PostgreSQL's results.sql explains how.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "message/message.hpp"
#include "transports/sqlite/file/database.hpp"

namespace leveret::core::sqlite {

/// Has the `state` of the dropper. results.sql and python/leveret/_admin/jobs/result_cap.py repeat it.
inline constexpr const char* kDroppedArgumentsKey = "dropped arguments";

/// For one step in a transaction. Throws database_error.
class argument_dropper {
 public:
  /// `ever`: the bytes that are stored, and those that the cap has dropped.
  argument_dropper(connection& db, const std::string& state, std::int64_t ever);

  /// Takes a step to find the records that may lose their arguments, unless they are known.
  void measure(std::int64_t cap, unix_ms now);
  /// Frees about `excess` bytes in at most `limit` records, and returns how many it has freed.
  [[nodiscard]] std::int64_t drop(std::int64_t excess, std::size_t limit);
  /// Whether a further step may free more. If so, no job may be dropped yet.
  [[nodiscard]] bool has_more() const { return room_ > 0 || passed_ < edge_ || ever_ > level_; }
  [[nodiscard]] std::string state() const;

 private:
  connection& db_;
  std::int64_t ever_;
  std::int64_t passed_ = 0;
  std::int64_t edge_ = 0;
  std::int64_t room_ = 0;
  std::int64_t level_ = 0;
  unix_ms until_ = 0;
};

}  // namespace leveret::core::sqlite
