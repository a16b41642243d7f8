#include "settling/delays.hpp"

#include <string>

namespace leveret::core {
namespace {

/// Whether the list `tasks` ("a, b, c") contains the name in the error `unknown task "b"`.
bool names_task(const std::string& tasks, const std::string& error) {
  const std::size_t begin = error.find('"') + 1;
  const std::string name = error.substr(begin, error.rfind('"') - begin);
  for (std::size_t at = tasks.find(name); at != std::string::npos; at = tasks.find(name, at + 1)) {
    const std::size_t end = at + name.size();
    if ((at == 0 || tasks[at - 1] == ' ') && (end == tasks.size() || tasks[end] == ',')) return true;
  }
  return false;
}

}  // namespace

backoff_group backoff_group_of(const failed_line& line, const settling_settings& settings) {
  const registered_task* const task = settings.tasks != nullptr ? settings.tasks->find(line.task) : nullptr;
  if (task != nullptr && task->backoff_base.count() > 0)
    return {line.next_retry_count, task->backoff_base, task->backoff_cap};
  return {line.next_retry_count, settings.retries.backoff_base, settings.retries.backoff_cap};
}

/// Whether a running worker may know a job that was put back. Reports name tasks, but not their parameters.
bool is_known_elsewhere(const failed_line& line, const settling_settings& settings) {
  return line.reason != kReasonBadArguments && (!settings.known_tasks || names_task(*settings.known_tasks, line.error));
}

}  // namespace leveret::core
