#include "worker/intake/former_queues.hpp"

#include <algorithm>
#include <memory>
#include <utility>

#include "codec/notices.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

/// Reading the reports of all workers is not cheap, so it is rare while no deployment is under way.
constexpr std::chrono::minutes kLookWhenSettled{1};
/// A deployment is taken to be under way for so long after the worker has found other former queues than before.
constexpr std::chrono::minutes kRollout{2};

std::set<std::string> strings_in(std::string_view array) {
  std::set<std::string> all;
  for (json::element_scanner each(array); each.next();) {
    if (std::string text; json::unescape(each.raw_value(), text)) all.insert(std::move(text));
  }
  return all;
}

/// The broker's queues for a noted one.
std::vector<std::string> noted_parts(const std::string& queue) {
  const std::string base = without_all_ordered(queue);
  return base == queue ? std::vector{queue} : ordered_queues(base);
}

}  // namespace

void former_queues::declare(const worker_options& options, const registry& tasks, bool has_given_queues) {
  application_ = options.application;
  stopped_ = application_.empty();
  has_given_queues_ = has_given_queues;
  for (const auto& task : tasks.tasks()) {
    if (task->name == kEndedTask) continue;
    tasks_.insert(task->name);
    const std::string queue = task->queue.empty() ? kNativeQueue : task->queue;
    declared_[queue].insert(task->name);
  }
  for (const std::string& queue : options.ordered_by_tasks) declared_[all_ordered(queue)] = declared_[queue];
  own_.insert(options.queues.begin(), options.queues.end());
  for (const std::string& queue : options.ordered) own_.insert(all_ordered(queue));
}

void former_queues::follow() {
  if (stopped_) return;
  look([this] { loop_.after(kReportEvery, [this] { follow(); }); });
}

void former_queues::look(const std::function<void()>& then) {
  const std::optional<notes>& noted = facts_.declared();
  if (stopped_ || !noted) return then();
  std::map<std::string, bool> queues = candidates(*noted);
  if (std::exchange(candidates_, queues) != queues) {
    rollout_ends_ = loop_.now() + kRollout;
  } else if (is_settled_ && loop_.now() < looked_ + kLookWhenSettled) {
    return then();
  }
  looked_ = loop_.now();
  note(*noted);
  is_settled_ = queues.empty() && read_.empty();
  if (is_settled_) return then();
  auto on_reports = [this, queues = std::move(queues), then](const auto& workers, const maybe_failure& why) {
    if (!why && !stopped_) decide(queues, workers);
    then();
  };
  broker_.control().known(kReportWorker, "", std::move(on_reports));
}

// If two versions write a note at the same time, the next look adds what was overwritten.
void former_queues::note(const notes& noted) {
  std::vector<fact> changes;
  for (const auto& [queue, tasks] : declared_) {
    const std::string name = queue + "/" + application_;
    const auto found = noted.find(name);
    std::set<std::string> all = found == noted.end() ? std::set<std::string>() : strings_in(found->second);
    if (std::includes(all.begin(), all.end(), tasks.begin(), tasks.end())) continue;
    all.insert(tasks.begin(), tasks.end());
    json_writer out;
    out.begin_array();
    for (const std::string& task : all) out.string_lossy(task);
    out.end_array();
    changes.push_back({std::string(kDeclaredFact) + name, out.text()});
  }
  if (changes.empty()) return;
  broker_.facts().set_facts(std::move(changes), [this](const maybe_failure& why) {
    if (!why || stopped_ || std::exchange(has_failed_, true)) return;
    log_.log(LEVERET_WARNING, "queues_not_noted", {},
             why->text + "; if a task gets another queue, name the old one with --queue too");
  });
}

std::map<std::string, bool> former_queues::candidates(const notes& noted) const {
  std::map<std::string, bool> found;
  std::set<std::string> of_others;
  for (const auto& [name, value] : noted) {
    const std::size_t slash = name.find('/');
    const std::string queue = name.substr(0, slash);
    if (name.substr(slash + 1) != application_) {
      of_others.insert(queue);
    } else if (declared_.count(queue) == 0 && own_.count(queue) == 0) {
      const std::set<std::string> tasks = strings_in(value);
      found[queue] =
          (!has_given_queues_ || own_.count(without_all_ordered(queue)) != 0) &&
          std::any_of(tasks.begin(), tasks.end(), [this](const auto& each) { return tasks_.count(each) != 0; });
    }
  }
  for (auto& [queue, may_read] : found) may_read = may_read && of_others.count(queue) == 0;
  return found;
}

void former_queues::decide(const std::map<std::string, bool>& queues, const std::vector<report>& workers) {
  std::set<std::string> taken;
  std::set<std::string> read_by_any;
  for (const report& each : workers) {
    if (member_of(each.body, "state") != R"("running")") continue;
    const std::set<std::string> former = strings_in(member_of(each.body, "former_queues"));
    for (const std::string& queue : strings_in(member_of(each.body, "queues"))) {
      read_by_any.insert(queue);
      if (former.count(queue) == 0) taken.insert(queue);
    }
    taken.merge(strings_in(member_of(member_of(each.body, "measures"), "task_queues")));
  }
  const std::set<std::string> before = std::exchange(read_, {});
  std::set<std::string> parts;
  is_settled_ = true;
  for (const auto& [queue, may_read] : queues) {
    if (!may_read || taken.count(queue) != 0) {
      const bool may_warn_soon = silent_.count(queue) == 0 && loop_.now() < rollout_ends_;
      is_settled_ = is_settled_ && !may_read && !may_warn_soon;
      if (read_by_any.count(queue) == 0) warn_if_jobs_wait(queue);
      continue;
    }
    read_.insert(queue);
    for (std::string& part : noted_parts(queue)) parts.insert(std::move(part));
    if (before.count(queue) != 0) continue;
    log_.log(LEVERET_INFO, "former_queue", {},
             "this worker also reads \"" + queue + "\", which another version of its tasks has declared");
    warn_if_overtaken(queue);
  }
  if (read_ != before) decisions_.set_former(parts);
}

void former_queues::warn_if_overtaken(const std::string& queue) {
  const auto has_order = [](const auto& each) { return without_all_ordered(each.first) != each.first; };
  if (without_all_ordered(queue) == queue || std::none_of(declared_.begin(), declared_.end(), has_order)) return;
  const auto has_warned = std::make_shared<bool>(false);
  for (const std::string& part : noted_parts(queue)) {
    broker_.glance(part, [this, queue, has_warned](const std::vector<queue_stats>& found, const maybe_failure&) {
      if (found.empty() || found.front().ready == 0 || std::exchange(*has_warned, true)) return;
      log_.log(LEVERET_WARNING, "order_not_kept", {},
               "ordered jobs still wait in \"" + queue +
                   "\", and newer jobs of their tasks may overtake them; to prevent that, pause the new queue until "
                   "they have finished");
    });
  }
}

void former_queues::warn_if_jobs_wait(const std::string& queue) {
  if (silent_.count(queue) != 0) return;
  const std::string base = without_all_ordered(queue);
  std::vector<std::string> parts = noted_parts(queue);
  for (const std::string& part : {high_queue(queue), low_queue(queue), permit_queue(queue),
                                  permit_queue(high_queue(queue)), strict_queue(queue), large_queue(queue)}) {
    if (facts_.has_fact(std::string(kPriorityFact) + part)) parts.push_back(part);
  }
  const std::string text = "jobs wait in \"" + queue +
                           "\", which another version of the application has declared and no worker reads; start a "
                           "worker that has their tasks with " +
                           (base == queue ? "--queue " : "--ordered ") + base;
  for (const std::string& part : parts) {
    if (silent_.count(part) != 0) continue;
    broker_.stats(part, [this, queue, part, text](const std::vector<queue_stats>& found, const maybe_failure& why) {
      if (why && why->code == errc::not_found) silent_.insert(part);  // RabbitMQ logs each such question
      if (found.empty() || found.front().consumers.value_or(0) != 0) return;
      if (found.front().ready + found.front().delayed.value_or(0) + found.front().parked.value_or(0) == 0) return;
      if (silent_.insert(queue).second) log_.log(LEVERET_WARNING, "queue_not_read", {}, text);
    });
  }
}

}  // namespace leveret::core
