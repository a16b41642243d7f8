#include "worker/starting/once_tasks.hpp"

#include <string_view>
#include <utility>

#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"

namespace leveret::core {

once_tasks::once_tasks(tracker_context& context) : c_(context) {
  if (c_.settings.tasks == nullptr) return;
  for (const auto& task : c_.settings.tasks->tasks()) {
    if (member_of(task->signature, "starts_once") != "true") continue;
    tasks_.insert(task.get());
    search_.add(task->name, c_.settings.settling.default_task);
  }
}

bool once_tasks::has_such_job(const message& m) {
  if (!search_.may_be_in(m.data.view())) return false;
  for (std::string_view rest = m.data.view(); !rest.empty();) {
    static_cast<void>(c_.returner.identify(m, json::take_line(rest), 0));
    const decoded_job* const job = c_.returner.identified();
    if (job == nullptr) continue;
    if (tasks_.count(c_.settings.tasks->find(job->task_with(c_.settings.settling.default_task))) != 0) return true;
  }
  return false;
}

std::optional<planned> once_tasks::protect(const consumed_queue& queue, delivery& d) {
  if (tasks_.empty() || d.msg.find_header(kHeaderMaxCrashes) != nullptr || !has_such_job(d.msg)) return std::nullopt;
  if (c_.can.is_database && split_lines(d.msg.data.view()).size() == 2) {
    set_header(d.msg.headers, kHeaderMaxCrashes, "1");
    return std::nullopt;
  }
  if (queue.ordered) {
    if (!std::exchange(order_wins_logged_, true)) {
      c_.log.log(LEVERET_WARNING, "max_crashes_not_applied", d.msg.id,
                 "an ordered job was sent without its task's max_crashes of 1, so a crash may start it twice; set "
                 "max_crashes=1 in its sender too");
    }
    return std::nullopt;
  }
  delivery marked = d;
  set_header(marked.msg.headers, kHeaderMaxCrashes, "1");
  planned plan = plan_return_as_new(marked, c_.events.wall(), c_.random, c_.returner);
  plan.counts.returned = 0;
  for (message& single : plan.what.publish) {
    if (!has_such_job(single)) remove_header(single.headers, kHeaderMaxCrashes);
  }
  return plan;
}

}  // namespace leveret::core
