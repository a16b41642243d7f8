#include "handlers/call_line.hpp"

#include <algorithm>

namespace leveret::core {
namespace {

void write_number(std::string& to, std::int64_t number) {
  to.append(reinterpret_cast<const char*>(&number), sizeof number);
}

void write_text(std::string& to, std::string_view text) {
  write_number(to, static_cast<std::int64_t>(text.size()));
  to.append(text);
}

std::string_view take_bytes(std::string_view& from, std::size_t count) {
  const std::string_view bytes = from.substr(0, count);
  from.remove_prefix(bytes.size());
  return bytes;
}

template <class Number = std::int64_t>
Number take_number(std::string_view& from) {
  std::int64_t number = 0;
  const std::string_view bytes = take_bytes(from, sizeof number);
  std::copy(bytes.begin(), bytes.end(), reinterpret_cast<char*>(&number));
  return static_cast<Number>(number);
}

std::string take_text(std::string_view& from) { return std::string(take_bytes(from, take_number<std::size_t>(from))); }

constexpr std::int64_t kSucceeded = -1;  // in place of a fate

}  // namespace

void call_outcomes::succeeded(const job_identity& /*who*/, std::string_view json, unix_ms started) {
  for (const std::int64_t number : {std::int64_t{place_}, started, kSucceeded}) write_number(text_, number);
  write_text(text_, json);
}

void call_outcomes::failed(const job_identity& /*who*/, failed_line failure, std::string_view /*dead_reason*/,
                           std::uint32_t attempts) {
  for (const std::int64_t number :
       {std::int64_t{place_}, failure.started, static_cast<std::int64_t>(failure.fate), std::int64_t{attempts},
        std::int64_t{failure.next_retry_count}, std::int64_t{failure.delay.count()}}) {
    write_number(text_, number);
  }
  for (const std::string* each : {&failure.id, &failure.text, &failure.reason, &failure.error, &failure.task}) {
    write_text(text_, *each);
  }
  write_number(text_, static_cast<std::int64_t>(failure.holds.size()));
  for (const rate_hold& hold : failure.holds) {
    write_text(text_, hold.gate);
    write_number(text_, hold.until);
  }
}

std::vector<job_outcome> read_outcomes(std::string_view text) {
  std::vector<job_outcome> all;
  while (!text.empty()) {
    job_outcome& one = all.emplace_back();
    failed_line& failure = one.failure;
    one.place = take_number<std::uint32_t>(text);
    failure.started = take_number(text);
    const std::int64_t fate = take_number(text);
    one.succeeded = fate == kSucceeded;
    if (one.succeeded) {
      one.result = take_text(text);
      continue;
    }
    failure.fate = static_cast<line_fate>(fate);
    one.attempts = take_number<std::uint32_t>(text);
    failure.next_retry_count = take_number<std::uint32_t>(text);
    failure.delay = std::chrono::milliseconds(take_number(text));
    for (std::string* each : {&failure.id, &failure.text, &failure.reason, &failure.error, &failure.task}) {
      *each = take_text(text);
    }
    failure.holds.resize(std::min(take_number<std::size_t>(text), text.size()));
    for (rate_hold& hold : failure.holds) hold = {take_text(text), take_number(text)};
  }
  return all;
}

}  // namespace leveret::core
