#include "jobs/live_workers.hpp"

#include <utility>

#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"

namespace leveret::core {
namespace {

void add_entry(live_worker& worker, std::string_view list, std::string_view entry) {
  const auto text = [entry](const char* name) { return json::text_of(member_of(entry, name)); };
  const auto number = [entry](const char* name) { return json::number_of<std::int64_t>(member_of(entry, name)); };
  if (list == "queues") worker.queues.push_back(json::text_of(entry));
  if (list == "pulled_queues") worker.pulled_queues.push_back(json::text_of(entry));
  if (list == "running") worker.running[text("id")] = {text("task"), number("since")};
  if (list == "storing") worker.storing.push_back(json::text_of(entry));
  if (list != "held") return;
  worker.all_running += static_cast<std::size_t>(number("running"));
  if (number("waiting") > 0) worker.queues_waiting.push_back(text("queue"));
}

}  // namespace

std::vector<live_worker> live_workers(client& broker, client::patience at_most) {
  std::vector<live_worker> workers;
  for (const report& each : broker.known(kReportWorker, {}, at_most)) {
    live_worker worker;
    worker.reported = each.time;
    bool has_stopped = false;
    for (json::member_scanner members(each.body); members.next();) {
      const std::string_view key = members.key();
      const std::string_view value = members.raw_value();
      if (key == "state") has_stopped = json::text_of(value) == "stopped";
      if (key == "name") worker.name = json::text_of(value);
      if (key == "pid") worker.pid = json::number_of<std::int64_t>(value);
      if (key == "tasks") worker.tasks = json::text_of(value);
      if (key == "threads") worker.threads = json::number_of<std::size_t>(value);
      if (key == "last_cancellation") worker.last_cancellation = json::number_of<std::int64_t>(value);
      if (key == "all_storing") worker.all_storing = json::number_of<std::size_t>(value);
      for (json::element_scanner entries(value); entries.next();) add_entry(worker, key, entries.raw_value());
    }
    if (!has_stopped) workers.push_back(std::move(worker));
  }
  return workers;
}

}  // namespace leveret::core
