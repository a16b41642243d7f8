// The defaults and checks of a worker's options. Part of worker.hpp.
#include <unistd.h>

#include <cstdio>
#include <random>
#include <set>
#include <stdexcept>
#include <utility>

#include "base/system.hpp"
#include "codec/notices.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"
#include "message/queue_names.hpp"
#include "worker/worker.hpp"

namespace leveret::core {

std::vector<std::string> queues_of(const registry& tasks) {
  std::set<std::string> names;
  for (const auto& task : tasks.tasks()) {
    if (task->name == kEndedTask) continue;  // its queue is in `first_queues`
    names.insert(task->queue.empty() ? std::string(kNativeQueue) : task->queue);
  }
  return {names.begin(), names.end()};
}

std::vector<std::string> subscribed_queues(const worker_options& options) {
  std::set<std::string> names(options.queues.begin(), options.queues.end());
  names.insert(options.first_queues.begin(), options.first_queues.end());
  for (const std::string& queue : options.ordered) {
    for (std::string& one : ordered_queues(queue)) names.insert(std::move(one));
  }
  return {names.begin(), names.end()};
}

namespace {

/// Refuses a default task that would make every object dead.
void check_default_task(const registered_task& task) {
  const std::string_view args = member_of(task.signature, "args");
  int unnamed = 0;
  for (json::element_scanner each(args); each.next();) {
    if (member_of(each.raw_value(), "name") == "null" && member_of(each.raw_value(), "required") == "true") ++unnamed;
  }
  if (unnamed < 2 && args != "[]") return;
  throw std::invalid_argument(
      "cannot start a worker: the default task \"" + task.name + "\" cannot take a JSON object; " +
      (unnamed < 2 ? "give it a parameter" : "name its parameters after the keys, with leveret::arg in tasks.add"));
}

}  // namespace

void check_worker_options(const worker_options& options, const registry& tasks) {
  if (tasks.tasks().empty()) {
    throw std::invalid_argument("cannot start a worker: no task is registered; name a plugin that registers some");
  }
  if (!options.default_task.empty() && tasks.find(options.default_task) == nullptr) {
    throw std::invalid_argument("cannot start a worker: the default task \"" + options.default_task +
                                "\" is not among its tasks: " + tasks.names());
  }
  if (!options.default_task.empty()) check_default_task(*tasks.find(options.default_task));
  for (const std::string& queue : options.queues) check_queue_name(queue);
  for (const std::string& queue : options.first_queues) check_queue_name(queue);
  if (options.max_memory > 0 && options.max_memory < kLeastMemory) {
    throw std::invalid_argument("cannot start a worker: " + std::to_string(options.max_memory) +
                                " bytes of memory; at least 16 MiB");
  }
  for (const std::string& queue : options.ordered) check_queue_name(ordered_queue(queue, kOrderedShards - 1));
  if (options.threads > 4'096) {
    throw std::invalid_argument("cannot start a worker: " + std::to_string(options.threads) + " threads; at most 4096");
  }
}

std::string default_worker_name() {
  char host[256] = {};
  if (gethostname(host, sizeof host - 1) != 0) host[0] = '?';
  // Containers may share a host name, and each has a process 1.
  static const std::string container = [] {
    if (os::has_machine_wide_pids()) return std::string();
    char text[16];
    std::snprintf(text, sizeof text, "-%06x", std::random_device()() & 0xffffffU);
    return std::string(text);
  }();
  return std::string(host) + ":" + std::to_string(getpid()) + container;
}

}  // namespace leveret::core
