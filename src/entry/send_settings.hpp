/// Checks the options with which a caller of the C ABI (leveret/library.h) sends jobs.
#pragma once

#include <leveret/library.h>

#include <optional>
#include <string>
#include <string_view>

#include "codec/codec.hpp"
#include "sending/client.hpp"

namespace leveret::core {

/// The settings for one job, or for all jobs of a batch.
class send_settings {
 public:
  /// Options from older headers are shorter. Missing fields have their defaults. Throws std::invalid_argument, and
  /// unsupported if options from newer headers set an unknown field. `many`: for the jobs of a batch.
  explicit send_settings(const leveret_send_options& options, bool many = false);

  [[nodiscard]] const std::string& task() const noexcept { return task_; }
  [[nodiscard]] bool ordered() const noexcept { return ordered_; }
  [[nodiscard]] bool strict() const noexcept { return strict_; }
  /// Whether the jobs have idempotency keys, so that each needs a message of its own.
  [[nodiscard]] bool claims() const noexcept { return idempotency_key_ || to_.once.until != held_until::window; }
  /// The destination, without the keys of single jobs.
  [[nodiscard]] const envelope& to() const noexcept { return to_; }

  /// Throws std::invalid_argument if the jobs are not ordered, because an ordering key would have no effect.
  void check_takes_key() const;
  /// Throws std::invalid_argument if many jobs would have the same idempotency key.
  void check_many() const;

  /// Appends the job's line and a newline to `out`. Checks it in the same way as a worker, so that no job is sent that
  /// would be dead immediately. Throws std::invalid_argument.
  void append_line(std::string& out, std::string_view args, std::string_view kwargs, line_codec& codec) const;
  /// The ordering key of a job. `key` is the job's own key; without data, the key in the options applies. Throws
  /// std::invalid_argument.
  [[nodiscard]] std::string ordering_key(leveret_string key) const;
  /// The destination of one job, and its claim. `line` comes from `append_line`. Throws as `ordering_key`, and if an
  /// idempotency key is too long.
  [[nodiscard]] envelope place(leveret_string key, std::string_view line, line_codec& codec) const;

 private:
  std::string task_;
  std::optional<std::int32_t> max_retries_;
  std::string more_;  // more members for each line, each with a comma in front
  envelope to_;
  bool ordered_ = false;
  bool strict_ = false;
  std::optional<std::string> key_;
  std::optional<std::string> idempotency_key_;
};

}  // namespace leveret::core
