#include "pools/crash_report.hpp"

#include <sys/wait.h>

#include <algorithm>
#include <csignal>
#include <sstream>

#include "base/system.hpp"
#include "handlers/symbols.hpp"

namespace leveret::core {
namespace {

/// The complete lines of a part of a record, which the child may have damaged.
template <std::size_t Bytes>
std::istringstream whole_lines(const char (&text)[Bytes], std::size_t size) {
  const std::string_view all(text, std::min(size, Bytes));
  return std::istringstream(std::string(all.substr(0, all.rfind('\n') + 1)));
}

/// What `faulthandler` has written, in the order and form of a traceback, without the frames that call a handler.
std::string python_frames(const shared_crash& record) {
  std::istringstream lines = whole_lines(record.python, record.python_size);
  std::string frames;
  std::size_t of_application = 0;  // the bytes from its outermost frame on
  for (std::string line; std::getline(lines, line);) {
    const std::size_t function = line.rfind(" in ");
    if (line.rfind("  File ", 0) != 0 || function == std::string::npos) continue;
    frames.insert(0, line.insert(function, ",") + '\n');
    const auto has = [&line](const char* part) { return line.find(part) != std::string::npos; };
    if (has("/leveret/_programs/child.py")) break;  // its callers have started the process
    if (!has("/leveret/_")) of_application = frames.size();
  }
  return frames.substr(frames.size() - of_application);
}

std::string recorded_stack(const shared_crash& record) {
  std::istringstream lines = whole_lines(record.native, record.native_size);
  std::vector<code_address> frames;
  for (code_address frame; lines >> frame.offset && lines.ignore() && std::getline(lines, frame.file);) {
    frames.push_back(frame);
  }
  std::string stack = python_frames(record);
  for (const std::string& line : crash_lines(frames)) stack += "  " + line + '\n';
  if (!stack.empty()) stack.pop_back();
  return stack;
}

}  // namespace

std::vector<crashed_thread> take_crashes(const shared_state& state, const child_end& end) {
  std::vector<crashed_thread> found;
  const auto add = [&](const shared_crash& record, int status) {
    found.push_back({record.line, end});
    found.back().end.status = status;
    found.back().end.stack = recorded_stack(record);
  };
  const shared_crash* last = nullptr;
  std::uint64_t last_number = 0;
  for (std::uint32_t t = 0; t < state.writers_per_child(); ++t) {
    const std::uint32_t writer = state.first_writer(end.child) + t;
    shared_crash& record = state.crash(writer);
    if (const int signal = record.fatal_signal.exchange(0)) add(record, os::status_for_signal(signal));
    const std::uint64_t number = record.unhandled.exchange(0);
    if (number > last_number && record.line == state.writer(writer).running) {
      last = &record;
      last_number = number;
    }
  }
  // A handler that has not returned may have recovered by `siglongjmp`. So only the last one can have ended the
  // process.
  const bool was_killed = WIFSIGNALED(end.status) && WTERMSIG(end.status) == SIGKILL;
  if (found.empty() && last != nullptr && !was_killed) add(*last, end.status);
  for (std::uint32_t t = 0; t < state.writers_per_child(); ++t) {
    shared_crash& record = state.crash(state.first_writer(end.child) + t);
    record.native_size = record.python_size = 0;
  }
  return found;
}

}  // namespace leveret::core
