/// For unit tests of handlers that take a `leveret::context&`: a context without a worker, broker or libleveret.
///
///     leveret::fake_context about;
///     about.headers["tenant"] = "acme";
///     about.cancelled = true;
///     resize(about, "a.png");                      // call the handler like any function
///     assert(about.progress.back().fraction == 1);
///
/// `leveret::reject` throws leveret::rejected, and `leveret::retry_after` throws leveret::retry_requested. A test can
/// catch them.
#pragma once

#include <atomic>
#include <iterator>
#include <leveret/context.hpp>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// A substitute for a handler's `leveret::context&`. Set what the handler should see, and check what it has reported.
class LEVERET_VISIBLE_TYPE fake_context {
 public:
  struct LEVERET_VISIBLE_TYPE log_line {
    log_level level;
    std::string text;
  };
  struct LEVERET_VISIBLE_TYPE progress_line {
    std::optional<double> fraction;
    std::string text;
  };

  // What the handler sees.
  std::string job_id = "018f0000-0000-7000-8000-000000000000/1";
  std::string task = "test";
  std::string queue = "native";
  std::uint32_t retry_count = 0;
  bool last_attempt = false;
  std::optional<std::chrono::system_clock::time_point> deadline;
  std::map<std::string, std::string> headers;
  std::atomic<bool> stopping{false};  ///< another thread of the test may set it
  std::atomic<bool> cancelled{false};

  // What the handler has reported.
  std::vector<progress_line> progress;
  std::vector<log_line> logs;

  LEVERET_HIDDEN fake_context() : context_(&host(), to_call(this)) {}
  fake_context(const fake_context&) = delete;
  fake_context& operator=(const fake_context&) = delete;
  LEVERET_HIDDEN ~fake_context() = default;

  // NOLINTNEXTLINE(google-explicit-constructor,hicpp-explicit-conversions): a handler takes it as it is
  LEVERET_HIDDEN operator context&() noexcept { return context_; }

 private:
  // The handler's calls arrive here through the C ABI, whose leveret_call is this object.
  LEVERET_HIDDEN static leveret_call* to_call(fake_context* self) { return reinterpret_cast<leveret_call*>(self); }
  LEVERET_HIDDEN static fake_context& of(leveret_call* call) { return *reinterpret_cast<fake_context*>(call); }
  LEVERET_HIDDEN static leveret_string string_of(const std::string& text) { return {text.data(), text.size()}; }

  LEVERET_HIDDEN static const leveret_host& host() {
    static const leveret_host made = make_host();
    return made;
  }
  LEVERET_HIDDEN static leveret_host make_host() {
    leveret_host made{};
    made.abi_version = LEVERET_ABI_VERSION;
    made.size = sizeof made;
    made.job_id = [](leveret_call* call) { return string_of(of(call).job_id); };
    made.task_name = [](leveret_call* call) { return string_of(of(call).task); };
    made.queue = [](leveret_call* call) { return string_of(of(call).queue); };
    made.retry_count = [](leveret_call* call) { return of(call).retry_count; };
    made.last_attempt = [](leveret_call* call) { return of(call).last_attempt ? 1 : 0; };
    made.stopping = [](leveret_call* call) { return of(call).stopping ? 1 : 0; };
    made.cancelled = [](leveret_call* call) { return of(call).cancelled ? 1 : 0; };
    made.deadline_ms = [](leveret_call* call) -> std::int64_t {
      if (!of(call).deadline) return 0;
      return std::chrono::duration_cast<std::chrono::milliseconds>(of(call).deadline->time_since_epoch()).count();
    };
    made.log = [](leveret_call* call, leveret_log_level level, const char* text, std::size_t size) {
      of(call).logs.push_back({static_cast<log_level>(level), std::string(text, size)});
    };
    made.set_progress = [](leveret_call* call, double fraction, const char* text, std::size_t size) {
      if (fraction > 1) return 0;
      of(call).progress.push_back(
          {fraction < 0 ? std::nullopt : std::optional<double>(fraction), std::string(text, size)});
      return 1;
    };
    // The value of a header is its place in the map, which does not change while the handler reads it.
    made.headers = [](leveret_call* call, leveret_value* out) {
      *out = {&of(call), 0};
      return of(call).headers.empty() ? 0 : 1;
    };
    made.begin = [](leveret_value value, leveret_iterator* out) {
      *out = {{reinterpret_cast<std::size_t>(value.document), 0, 0, 0}};
    };
    made.next = [](leveret_iterator* at, leveret_string* key, leveret_value* out) {
      const auto& self = *reinterpret_cast<const fake_context*>(at->opaque[0]);
      if (at->opaque[1] == self.headers.size()) return 0;
      *out = {&self, at->opaque[1]++};
      *key = string_of(self.header(*out).first);
      return 1;
    };
    made.get_string = [](leveret_value value, leveret_string* out) {
      *out = string_of(static_cast<const fake_context*>(value.document)->header(value).second);
      return 1;
    };
    return made;
  }
  [[nodiscard]] LEVERET_HIDDEN const std::pair<const std::string, std::string>& header(leveret_value value) const {
    return *std::next(headers.begin(), static_cast<std::ptrdiff_t>(value.index));
  }

  context context_;
};

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
