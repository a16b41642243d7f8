/// What a handler can learn about its job.
#pragma once

#include <leveret/abi.h>

#include <chrono>
#include <cstdint>
#include <leveret/version.hpp>
#include <map>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

enum class log_level : int {
  debug = LEVERET_DEBUG,
  info = LEVERET_INFO,
  warning = LEVERET_WARNING,
  error = LEVERET_ERROR
};

/// The current attempt. A handler gets it if its first parameter is `leveret::context&`. It is valid until the handler
/// returns, on the handler's thread. The same holds for the views that it returns.
class context {
 public:
  using clock = std::chrono::steady_clock;

  /// `soft_end`: when the handler should end by itself; `max`: no limit.
  context(const leveret_host* host, leveret_call* call, clock::time_point soft_end = clock::time_point::max()) noexcept
      : host_(host), call_(call), soft_end_(soft_end) {}
  context(const context&) = delete;
  context& operator=(const context&) = delete;

  [[nodiscard]] std::string_view job_id() const { return view(host_->job_id(call_)); }
  [[nodiscard]] std::string_view task() const { return view(host_->task_name(call_)); }
  [[nodiscard]] std::string_view queue() const { return view(host_->queue(call_)); }
  /// How often this job was retried. 0 in the first attempt.
  [[nodiscard]] std::uint32_t retry_count() const { return host_->retry_count(call_); }
  /// When the attempt should have ended, if the job has a deadline. It is not enforced.
  [[nodiscard]] std::optional<std::chrono::system_clock::time_point> deadline() const {
    const std::int64_t ms = host_->deadline_ms(call_);
    if (ms == 0) return std::nullopt;
    return std::chrono::system_clock::time_point(std::chrono::milliseconds(ms));
  }
  /// Whether the worker is stopping. A long handler should check this and end early, for example with retry_after.
  [[nodiscard]] bool stopping() const { return host_->stopping(call_) != 0; }
  /// Whether the job was cancelled, or its task's `soft_limit` has passed. A long handler should check this and end
  /// early. The job ends in the same way as its handler.
  [[nodiscard]] bool cancelled() const {
    return host_->cancelled(call_) != 0 || (soft_end_ != clock::time_point::max() && clock::now() >= soft_end_);
  }
  /// Whether the job will be dead if this attempt fails, so that the handler can clean up or send a notice.
  [[nodiscard]] bool last_attempt() const {
    return LEVERET_HOST_HAS(host_, last_attempt) && host_->last_attempt(call_) != 0;
  }

  /// The headers that the sender set in addition to the arguments, such as the tenant. Strings are returned as they
  /// are, and other values as JSON.
  [[nodiscard]] std::map<std::string, std::string> headers() const {
    std::map<std::string, std::string> all;
    leveret_value object{};
    if (!LEVERET_HOST_HAS(host_, headers) || host_->headers(call_, &object) == 0) return all;
    leveret_iterator at{};
    host_->begin(object, &at);
    leveret_string name{};
    leveret_value value{};
    while (host_->next(&at, &name, &value) != 0) {
      leveret_string text{};
      if (host_->get_string(value, &text) == 0) text = host_->raw(call_, value);
      all.emplace(view(name), view(text));
    }
    return all;
  }
  /// One header. Returns nullopt if the sender did not set it.
  [[nodiscard]] std::optional<std::string> header(std::string_view name) const {
    const std::map<std::string, std::string> all = headers();
    const auto found = all.find(std::string(name));
    return found == all.end() ? std::nullopt : std::optional<std::string>(found->second);
  }

  /// Reports the progress of the job, which its sender can read (`job.progress()` in Python). Cheap: only the latest
  /// report in each 100 ms is sent, and it may be lost if the worker crashes.
  ///
  /// `fraction`: from 0 to 1, or nullopt if unknown. `text`: for people, UTF-8; it is cut after 1,000 characters.
  /// Throws std::invalid_argument for other values.
  void set_progress(std::optional<double> fraction, std::string_view text = {}) const {
    if ((fraction && !(*fraction >= 0)) ||
        host_->set_progress(call_, fraction ? *fraction : -1.0, text.data(), text.size()) == 0) {
      throw std::invalid_argument("cannot set the job's progress: the fraction must be from 0 to 1, the text UTF-8");
    }
  }

  /// Writes a line to the worker's log, with the job's id. `text` must be UTF-8.
  void log(log_level level, std::string_view text) const {
    host_->log(call_, static_cast<leveret_log_level>(level), text.data(), text.size());
  }
  void log(std::string_view text) const { log(log_level::info, text); }

 private:
  static std::string_view view(leveret_string text) noexcept { return {text.data, text.size}; }

  const leveret_host* host_;
  leveret_call* call_;
  clock::time_point soft_end_;
};

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
