/// The only source that differs between the package and the builds of tests, so ccache shares all others.
#include "base/faults.hpp"

#ifdef LEVERET_FAULT_POINTS
#include <signal.h>
#include <unistd.h>

#include <atomic>
#include <charconv>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <optional>
#include <system_error>
#include <thread>
#endif

namespace leveret::core::faults {

#ifdef LEVERET_FAULT_POINTS
namespace {

enum class action : std::uint8_t { stop, kill, pause, skip };

/// The content of LEVERET_FAULT_POINT.
struct wish {
  point where = point::after_delivery;
  action what = action::stop;
  std::uint64_t hit = 0;  ///< 0: every hit
};

[[noreturn]] void refuse(std::string_view text, const char* why) noexcept {
  std::fprintf(stderr, "leveret: LEVERET_FAULT_POINT=%.*s: %s (see src/base/faults.hpp)\n",
               static_cast<int>(text.size()), text.data(), why);
  std::abort();
}

/// Reads the environment variable on every call, because tests set it temporarily.
std::optional<wish> read_wish() noexcept {
  const char* variable = std::getenv("LEVERET_FAULT_POINT");
  if (variable == nullptr || *variable == 0) return std::nullopt;
  const std::string_view text = variable;
  const std::size_t colon = text.find(':');
  if (colon == std::string_view::npos) refuse(text, "no action is named");
  wish w;
  std::size_t index = 0;
  while (index < kPoints && kNames[index] != text.substr(0, colon)) ++index;
  if (index == kPoints) refuse(text, "there is no such point");
  w.where = static_cast<point>(index);
  std::string_view rest = text.substr(colon + 1);
  const std::string_view what = rest.substr(0, rest.find(':'));
  rest.remove_prefix(what.size());
  if (what == "STOP") {
    w.what = action::stop;
  } else if (what == "KILL") {
    w.what = action::kill;
  } else if (what == "PAUSE") {
    w.what = action::pause;
  } else if (what == "SKIP") {
    w.what = action::skip;
  } else {
    refuse(text, "there is no such action");
  }
  if ((w.what == action::skip) != (w.where == point::checkpoint_lock)) {
    refuse(text, "this action does nothing at this point");
  }
  if (w.what == action::stop || w.what == action::kill) w.hit = 1;
  if (!rest.empty()) {
    rest.remove_prefix(1);
    const auto end = std::from_chars(rest.data(), rest.data() + rest.size(), w.hit);
    if (end.ec != std::errc() || end.ptr != rest.data() + rest.size() || w.hit == 0) {
      refuse(text, "which hit is meant is a number from 1");
    }
  }
  return w;
}

/// Refuses a misspelt name even if its point is never reached.
const bool kReadAtStart = (static_cast<void>(read_wish()), true);

/// Counts a hit of `here` if the variable names it. Returns the action that is due now, if any.
std::optional<action> due(point here, std::uint64_t& number) noexcept {
  static std::atomic<std::uint64_t> hits[kPoints];
  const std::optional<wish> w = read_wish();
  if (!w || w->where != here) return std::nullopt;
  number = hits[static_cast<std::size_t>(here)].fetch_add(1, std::memory_order_relaxed) + 1;
  if (w->hit != 0 && w->hit != number) return std::nullopt;
  return w->what;
}

}  // namespace

void hit(point here) noexcept {
  std::uint64_t number = 0;
  const std::optional<action> what = due(here, number);
  if (what == action::pause) std::this_thread::sleep_for(std::chrono::milliseconds(50));
  if (what != action::stop && what != action::kill) return;
  const bool kill = what == action::kill;
  const std::string_view name = kNames[static_cast<std::size_t>(here)];
  std::fprintf(stderr, "leveret: %s at %.*s, hit %llu, process %d\n", kill ? "KILL" : "STOP",
               static_cast<int>(name.size()), name.data(), static_cast<unsigned long long>(number),
               static_cast<int>(::getpid()));
  ::raise(kill ? SIGKILL : SIGSTOP);
}

bool skips(point here) noexcept {
  std::uint64_t number = 0;
  return due(here, number) == action::skip;
}

std::int64_t threshold(const char* variable, std::int64_t usual) {
  const char* value = std::getenv(variable);
  return value == nullptr ? usual : std::strtoll(value, nullptr, 10);
}

#else
void hit(point /*here*/) noexcept {}
bool skips(point /*here*/) noexcept { return false; }
std::int64_t threshold(const char* /*variable*/, std::int64_t usual) { return usual; }
#endif

}  // namespace leveret::core::faults
