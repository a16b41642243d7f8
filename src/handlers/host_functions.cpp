/// The worker's part of the C ABI: what handlers can ask about their attempt (leveret_call), and how plugins register
/// tasks. The codec has the functions that read values.
#include <leveret/library.h>

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>
#include <limits>
#include <string>
#include <string_view>

#include "codec/codec.hpp"
#include "handlers/abi_text.hpp"
#include "handlers/batch_call.hpp"
#include "handlers/call_frame.hpp"
#include "handlers/plugin.hpp"
#include "handlers/registration.hpp"
#include "handlers/symbols.hpp"

namespace leveret::core {

namespace {

/// The largest error text of a handler. It is part of every retry and of the dead record, and long enough for an
/// exception.
constexpr std::size_t kMaxFailureBytes = 4096;
constexpr std::size_t kMaxProgressCharacters = 1000;

const char* add_task(leveret_registry* registry, const leveret_task* task) {
  static thread_local std::string why;
  why = registry->into->add(*task, registry->source);
  if (why.empty()) {
    ++registry->added;
    return nullptr;
  }
  return why.c_str();
}

leveret_string raw(leveret_call* call, leveret_value value) {
  return string_of(call->raws.emplace_back(to_json(value)));
}

/// Appends at most `most` bytes of `text`. If it is longer, ends with an ellipsis.
void append_cut(std::string& out, std::string_view text, std::size_t most) {
  std::size_t kept = text.size();
  if (kept > most) {
    kept = most;
    // Moves back to the first byte of a character, so that it is not cut.
    while (kept > most - 4 && (static_cast<unsigned char>(text[kept]) & 0xC0U) == 0x80U) --kept;
  }
  out += text.substr(0, kept);
  if (kept < text.size()) out += "…";
}

void fail(leveret_call* call, const char* text, std::size_t size, std::int64_t delay_ms) {
  call->failure.clear();
  append_cut(call->failure, {text, size}, kMaxFailureBytes);
  call->delay_ms = delay_ms;
}

/// Limits in bytes for an exception's text, the text of a nested exception, and the name of a type. A record has room
/// for several.
constexpr std::size_t kMaxExceptionBytes = 3000;
constexpr std::size_t kMaxCauseBytes = 200;
constexpr std::size_t kMaxTypeBytes = 300;

/// In the same form as Python's failures: type, message and causes.
int describe_exception(leveret_call* call, const char* type, const char* text, std::size_t size) {
  const std::string name = exception_name(type);
  const bool first = call->failure.empty();
  std::string& whole = call->failure;
  if (!first) whole += "\n\nCaused by ";
  append_cut(whole, name.empty() ? "unknown exception" : name, kMaxTypeBytes);
  if (size != 0) {
    whole += ": ";
    append_cut(whole, {text, size}, first ? kMaxExceptionBytes : kMaxCauseBytes);
  }
  if (first) {
    whole += "\n\nTraceback (most recent call last):\n  in a C++ task";
    if (!call->job->task.empty()) (whole += ": ") += call->job->task;  // a job from another program has no task
  }
  return whole.size() + kMaxTypeBytes + kMaxCauseBytes < kMaxFailureBytes ? 1 : 0;
}

void thrown_at(leveret_call* call, void* const* frames, std::size_t count) {
  std::string& whole = call->failure;
  for (const std::string& line : stack_lines(frames, count)) {
    if (whole.size() + line.size() + kMaxTypeBytes + kMaxCauseBytes > kMaxFailureBytes) return;
    (whole += "\n  ") += line;
  }
}

void log(leveret_call* call, leveret_log_level level, const char* text, std::size_t size) {
  if (call->log != nullptr) call->log->log(level, "task_log", call->job_id, std::string_view(text, size));
}

int write_float(leveret_call* call, float value) {
  if (!std::isfinite(value)) return 0;
  // The double next to the float's shortest text has the same text.
  std::array<char, 32> text{};
  double shortest = 0;
  std::from_chars(text.data(), std::to_chars(text.data(), text.data() + text.size(), value).ptr, shortest);
  // For the largest float it is larger than any float, and readers would refuse it.
  constexpr double kLargest = std::numeric_limits<float>::max();
  return call->result.real(std::clamp(shortest, -kLargest, kLargest)) ? 1 : 0;
}

std::string_view first_characters(std::string_view text, std::size_t most) {
  for (std::size_t at = 0; at < text.size(); ++at) {
    const bool begins = (static_cast<unsigned char>(text[at]) & 0xC0U) != 0x80U;
    if (begins && most-- == 0) return text.substr(0, at);
  }
  return text;
}

int set_progress(leveret_call* call, double fraction, const char* text, std::size_t size) {
  json_writer told;
  told.begin_object();
  (void)told.key("progress");
  if (fraction < 0) {
    told.null();
  } else if (!(fraction <= 1) || !told.real(fraction)) {
    return 0;
  }
  (void)told.key("text");
  if (!told.string(first_characters({text, size}, kMaxProgressCharacters))) return 0;
  told.end_object();
  if (call->control != nullptr) call->control->progress(call->job_id, call->progress_address(), told.text());
  return 1;
}

leveret_host make_host_functions() noexcept {
  leveret_host host{};
  host.abi_version = LEVERET_ABI_VERSION;
  host.size = sizeof(leveret_host);
  host.add_task = &add_task;
  host.refuse = [](leveret_registry* registry, const char* text, std::size_t n) { registry->refusal.assign(text, n); };

  host.args = [](leveret_call* call) { return call->job->args; };
  host.kwargs = [](leveret_call* call) { return call->job->kwargs; };
  host.foreign = [](leveret_call* call, leveret_value* whole) {
    if (!call->job->has_whole()) return 0;
    *whole = call->job->whole;
    return 1;
  };
  set_value_functions(host);
  host.raw = &raw;

  host.write_null = [](leveret_call* call) { call->result.null(); };
  host.write_boolean = [](leveret_call* call, int value) { call->result.boolean(value != 0); };
  host.write_integer = [](leveret_call* call, std::int64_t value) {
    call->wants_result ? call->result.integer(value) : call->result.unread_number();
  };
  host.write_unsigned = [](leveret_call* call, std::uint64_t value) { call->result.uinteger(value); };
  host.write_double = [](leveret_call* call, double value) { return call->result.real(value) ? 1 : 0; };
  host.write_float = &write_float;
  host.write_string = [](leveret_call* call, const char* data, std::size_t n) {
    return call->result.string(std::string_view(data, n)) ? 1 : 0;
  };
  host.write_raw = [](leveret_call* call, const char* data, std::size_t n) {
    return call->result.raw(std::string_view(data, n)) ? 1 : 0;
  };
  host.begin_array = [](leveret_call* call) { call->result.begin_array(); };
  host.end_array = [](leveret_call* call) { call->result.end_array(); };
  host.begin_object = [](leveret_call* call) { call->result.begin_object(); };
  host.write_key = [](leveret_call* call, const char* data, std::size_t n) {
    return call->result.key(std::string_view(data, n)) ? 1 : 0;
  };
  host.end_object = [](leveret_call* call) { call->result.end_object(); };
  host.fail = &fail;
  host.describe_exception = &describe_exception;
  host.thrown_at = &thrown_at;
  host.add_limited_task = &add_task;
  host.add_task_with_cost = &add_task;
  host.add_batch_task = &add_task;
  host.add_lifespan = [](leveret_registry* registry, const leveret_lifespan* lifespan) {
    registry->into->add_lifespan(*lifespan, registry->source);
  };
  host.batch_jobs = [](leveret_call* call, std::size_t* count) {
    *count = call->batch ? call->batch->frames().size() : 0;
    return call->batch ? call->batch->frames().data() : nullptr;
  };
  host.end_job = [](leveret_call* job, leveret_outcome outcome) { job->outcome = outcome; };
  host.hold_limit = [](leveret_call* call) { (call->next ? *call->next : call->next.emplace()).holds_rates = true; };
  host.hold_named_limit = [](leveret_call* call, const char* name, std::size_t size) {
    auto& next = call->next ? *call->next : call->next.emplace();
    next.holds_rates = true;
    next.held_name.emplace(name, size);
  };

  host.job_id = [](leveret_call* call) { return string_of(call->job_id); };
  host.task_name = [](leveret_call* call) { return string_of(call->job->task); };
  host.queue = [](leveret_call* call) { return string_of(call->queue); };
  host.retry_count = [](leveret_call* call) { return call->job->retry_count; };
  host.deadline_ms = [](leveret_call* call) { return call->deadline; };
  host.stopping = [](leveret_call* call) {
    return call->stopping != nullptr && call->stopping->load(std::memory_order_acquire) ? 1 : 0;
  };
  host.log = &log;
  host.cancelled = [](leveret_call* call) {
    return call->control != nullptr && call->control->is_cancelled(call->job_id, call->id_since) ? 1 : 0;
  };
  host.set_progress = &set_progress;
  host.arguments = [](leveret_call* call, leveret_value* values, std::size_t most, std::size_t* keywords) {
    return read_arguments(*call->job, values, most, keywords);
  };
  host.decoded_arguments = [](leveret_call* call, leveret_argument* arguments, std::size_t most,
                              std::size_t* keywords) {
    return decode_arguments(*call->job, arguments, most, keywords);
  };
  host.headers = [](leveret_call* call, leveret_value* out) {
    if (!call->job->headers) return 0;
    *out = *call->job->headers;
    return 1;
  };
  host.last_attempt = [](leveret_call* call) { return call->last_attempt() ? 1 : 0; };
  host.next_attempt = [](leveret_call* call, int charged, leveret_string args, leveret_string kwargs) {
    const bool others = args.data != nullptr || kwargs.data != nullptr;
    call->next = next_attempt{charged != 0, true, others, std::string(view(args)), std::string(view(kwargs)), {}, {}};
  };
  host.library = [] { return leveret_get_library(LEVERET_ABI_VERSION); };
  return host;
}

}  // namespace

const leveret_host& host_functions() {
  static const leveret_host host = make_host_functions();
  return host;
}

}  // namespace leveret::core
