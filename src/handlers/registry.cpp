#include "handlers/registry.hpp"

#include <algorithm>
#include <cstddef>
#include <cstring>
#include <exception>
#include <functional>
#include <stdexcept>

#include "codec/codec.hpp"
#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"
#include "handlers/abi_text.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

namespace {

std::string name_problem(std::string_view name) {
  if (name.empty()) return "a task's name is empty";
  if (name.size() > kMaxTaskNameBytes) {
    return "a task's name has " + std::to_string(name.size()) + " bytes, at most " + std::to_string(kMaxTaskNameBytes) +
           " are allowed";
  }
  json_writer probe;
  if (!probe.string(name)) return "a task's name is not UTF-8";
  const auto control = [](char c) { return static_cast<unsigned char>(c) < 0x20 || c == 0x7f; };
  if (std::any_of(name.begin(), name.end(), control)) return "a task's name has control characters: " + probe.text();
  return {};
}

/// Why a task cannot have a limit, given the tasks that share it. Empty if it can.
std::string limit_problem(const task_limit& limit, const std::vector<std::unique_ptr<registered_task>>& tasks) {
  for (const auto& other : tasks) {
    for (const task_limit& same : other->limits) {
      if (same.gates != limit.gates || same.most == limit.most) continue;
      return "its limit allows " + std::to_string(limit.most) + " jobs, and the same limit of \"" + other->name +
             "\" allows " + std::to_string(same.most) + "; give both the same number, or different names";
    }
  }
  return {};
}

}  // namespace

task_key key_of(std::string_view task) noexcept {
  const std::uint64_t hash = std::hash<std::string_view>()(task);
  return hash == kNoTask || hash == kSeveralTasks ? 1 : hash;
}

registry::~registry() {
  for (auto each = lifespans_.rbegin(); each != lifespans_.rend(); ++each) each->first.destroy(each->first.state);
  for (auto task = tasks_.rbegin(); task != tasks_.rend(); ++task) {
    const leveret_task& abi = (*task)->abi;
    if (abi.destroy_state != nullptr) abi.destroy_state(abi.state);
  }
}

std::string registry::add(const leveret_task& given, std::string_view source, handler_context* context,
                          std::chrono::milliseconds hard_limit) {
  // Fields that were added after version 1 are optional, because plugins with older headers do not have them.
  if (given.size < offsetof(leveret_task, hard_limit_ms)) return "a task's description is too short";
  leveret_task task{};
  std::memcpy(&task, &given, std::min(given.size, sizeof task));
  const std::string_view name = view(task.name);
  if (std::string why = name_problem(name); !why.empty()) return why;
  const std::string quoted = '"' + std::string(name) + '"';
  if (const auto known = by_name_.find(name); known != by_name_.end()) {
    const std::string& first = known->second->source;
    return first == source ? "task " + quoted + " is registered twice; rename one"
                           : "task " + quoted + " is already registered by " + first + "; rename one";
  }
  if (task.max_retries < -1) return "task " + quoted + ": max_retries must be 0 or more";
  if (task.hard_limit_ms < 0) return "task " + quoted + ": hard_limit must be more than 0 seconds";
  if (task.call == nullptr || (task.per_thread != 0 && task.make == nullptr)) {
    return "task " + quoted + " has no function to call";
  }
  if (task.queue.size != 0) {
    try {
      check_queue_name(std::string(view(task.queue)));
    } catch (const std::exception& wrong) {
      return "task " + quoted + ": " + wrong.what();
    }
  }
  json_writer signature;
  if (task.signature.size != 0 && !signature.raw(view(task.signature))) {
    return "task " + quoted + ": its signature is not JSON";
  }

  auto added = std::make_unique<registered_task>();
  try {
    added->limits = read_limits(name, view(task.signature));
    added->batch = read_batch(view(task.signature));
  } catch (const std::exception& wrong) {
    return "task " + quoted + ": " + wrong.what();
  }
  for (const task_limit& limit : added->limits) {
    std::string why = limit_problem(limit, tasks_);
    if (!why.empty()) return why.insert(0, "task " + quoted + ": ");
  }
  added->catches_cancel = member_of(view(task.signature), "catch_cancel") == "true";
  added->defers = member_of(view(task.signature), "defers") == "true";
  const auto number = [&task](const char* key) {
    return json::number_of<std::uint64_t>(member_of(view(task.signature), key));
  };
  added->memory_limit = number("memory_limit");
  added->backoff_base = std::chrono::milliseconds(number("backoff_ms"));
  added->backoff_cap = std::chrono::milliseconds(number("longest_backoff_ms"));
  added->name = name;
  added->key = key_of(name);
  added->queue = view(task.queue);
  added->max_retries = task.max_retries;
  added->signature = view(task.signature);
  added->source = source;
  added->index = static_cast<std::uint32_t>(tasks_.size());
  added->context = context;
  added->hard_limit = hard_limit.count() > 0 ? hard_limit : std::chrono::milliseconds(task.hard_limit_ms);
  added->abi = task;
  added->abi.size = sizeof(leveret_task);
  added->abi.name = {added->name.data(), added->name.size()};
  added->abi.queue = {added->queue.data(), added->queue.size()};
  added->abi.signature = {added->signature.data(), added->signature.size()};
  if (tasks_.size() == tasks_.capacity()) tasks_.reserve(2 * tasks_.size() + 1);  // so that `push_back` cannot throw
  by_name_.emplace(added->name, added.get());
  tasks_.push_back(std::move(added));
  return {};
}

void registry::add_lifespan(const leveret_lifespan& lifespan, const std::string& source) {
  lifespans_.emplace_back(lifespan, source);
}

void registry::enter_lifespans() const {
  for (const auto& [lifespan, source] : lifespans_) {
    if (const char* const why = lifespan.enter(lifespan.state)) {
      throw std::invalid_argument("cannot start a worker: a lifespan of " + source + " threw: " + why);
    }
  }
}

const registered_task* registry::find(std::string_view name) const noexcept {
  const auto found = by_name_.find(name);
  return found == by_name_.end() ? nullptr : found->second;
}

std::string registry::names() const {
  std::vector<std::string_view> sorted;
  sorted.reserve(tasks_.size());
  for (const auto& task : tasks_) sorted.emplace_back(task->name);
  std::sort(sorted.begin(), sorted.end());
  std::string joined;
  for (const std::string_view name : sorted) {
    if (!joined.empty()) joined += ", ";
    joined += name;
  }
  return joined.empty() ? "none" : joined;
}

}  // namespace leveret::core
