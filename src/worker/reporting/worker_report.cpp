#include "worker/reporting/worker_report.hpp"

#include <unistd.h>

#include <leveret/version.hpp>
#include <utility>

#include "codec/scanner.hpp"
#include "message/ids.hpp"

namespace leveret::core {

namespace {

std::string host_name() {
  char host[256] = {};
  if (gethostname(host, sizeof host - 1) != 0) host[0] = '?';
  return host;
}

}  // namespace

std::string worker_report(const worker_facts& facts) {
  json_writer out;
  const auto flag = [&out](const char* key, bool is_set) {
    if (is_set && out.key(key)) out.raw_trusted("true");
  };
  const auto names = [&out](const char* key, const std::vector<std::string>& all) {
    if (all.empty()) return;
    out.member(key).begin_array();
    for (const std::string& name : all) out.string_lossy(name);
    out.end_array();
  };
  out.begin_object();
  out.member("name").string_lossy(facts.name);
  out.member("host").string_lossy(host_name());
  out.member("pid").uinteger(static_cast<std::uint64_t>(getpid()));
  out.member("version").string_lossy(LEVERET_VERSION);
  flag("gates", true);   // older workers apply no limits, and do not count the ends of children
  flag("stacks", true);  // older workers do not answer requests for stacks
  flag("begins", facts.marks_begins);
  flag(kHasStore, facts.has_store);
  flag(kHasFreeThread, facts.has_free_thread);
  out.member("state").string_lossy(facts.stopped ? "stopped" : facts.stopping ? "stopping" : "running");
  out.member("queues").begin_array();
  for (const std::string& queue : facts.queues) out.string_lossy(queue);
  for (const std::string& queue : facts.former_queues) out.string_lossy(queue);
  out.end_array();
  names("former_queues", facts.former_queues);
  names("pulled_queues", facts.pulled_queues);
  out.member("tasks").string_lossy(facts.tasks);
  out.member("threads").uinteger(facts.threads);
  out.member("started").integer(facts.started);
  out.member("succeeded").uinteger(facts.counts.succeeded);
  out.member("retried").uinteger(facts.counts.retried);
  out.member("dead").uinteger(facts.counts.dead);
  out.member("cancelled").uinteger(facts.counts.cancelled);
  out.member("running").begin_array();
  for (const running_job& job : facts.running) {
    out.begin_object();
    out.member("id").string_lossy(job.id);
    out.member("task").string_lossy(job.task);
    out.member("since").integer(job.since);
    out.end_object();
  }
  out.end_array();
  out.member("held").begin_array();
  for (const held_jobs& each : facts.held) {
    out.begin_object();
    out.member("queue").string_lossy(each.queue);
    out.member("waiting").uinteger(each.waiting);
    out.member("cancelled").uinteger(each.cancelled);
    out.member("running").uinteger(each.running);
    out.end_object();
  }
  out.end_array();
  if (facts.cancellation != 0) out.member("last_cancellation").integer(facts.cancellation);
  if (facts.all_storing != 0) {
    out.member("all_storing").uinteger(facts.all_storing);
    out.member("storing").begin_array();
    for (const std::string& id : facts.storing) out.string_lossy(id);
    out.end_array();
  }
  if (!facts.measures.empty()) {
    out.member("measures").raw_trusted(facts.measures);
  }
  out.end_object();
  return out.text();
}

std::optional<std::string> tasks_of_live_worker(std::string_view report) {
  std::optional<std::string> tasks;
  for (json::member_scanner members(report); members.next();) {
    std::string text;
    if (!json::unescape(members.raw_value(), text)) continue;
    if (members.key() == "state" && text == "stopped") return std::nullopt;
    if (members.key() == "tasks") tasks = std::move(text);
  }
  return tasks;
}

std::set<std::string> queues_served_if(std::string_view report, std::string_view member) {
  std::set<std::string> queues;
  if (member_of(report, member) != "true" || member_of(report, "state") != R"("running")") return queues;
  for (json::element_scanner each(member_of(report, "queues")); each.next();) {
    if (std::string name; json::unescape(each.raw_value(), name)) queues.insert(std::move(name));
  }
  return queues;
}

std::string stack_answer(const std::string& worker, const std::optional<std::string>& stack) {
  json_writer out;
  out.begin_object();
  out.member("worker").string_lossy(worker);
  if (stack) {
    out.member("stack").string_lossy(*stack);
  }
  out.end_object();
  return out.text();
}

running_job line_reader::read(const std::string& message_id, std::string_view line, std::uint32_t index) {
  decoded_job job;
  refused_line why;
  running_job out;
  if (codec_.decode(line, job, why)) {
    out.task = job.task;
    if (!job.foreign) out.id = job.id;
  } else {
    out.task = why.task;
    out.id = why.id;
  }
  if (out.id.empty()) out.id = make_job_id(message_id, index + 1);
  return out;
}

}  // namespace leveret::core
