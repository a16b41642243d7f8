#include "entry/metrics.hpp"

#include <leveret/version.hpp>

#include "codec/notices.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"
#include "handlers/attempt_times.hpp"
#include "transports/transport.hpp"

namespace leveret::core {
namespace {

/// Whether a task or a queue carries notices, which are not users' jobs.
bool is_for_notices(const std::string& name) { return (name + '.').rfind(std::string(kEndedTask) + '.', 0) == 0; }

/// Adds the series of a histogram, whose buckets count all that is shorter.
void add_histogram(std::vector<metric_sample>& to, const metric_labels& labels, std::string_view row,
                   const std::string& key) {
  std::uint64_t total = 0;
  json::element_scanner counts(member_of(row, key));
  for (std::size_t i = 0; counts.next(); ++i) {
    total += std::stoull(std::string(counts.raw_value()));
    std::string bound;
    if (i < kDurationBounds.size()) json::append_double(bound, static_cast<double>(kDurationBounds[i]) / 1000);
    metric_labels with_bound = labels;
    with_bound.emplace_back("le", bound.empty() ? "+Inf" : bound);
    to.emplace_back("_bucket", with_bound, std::to_string(total));
  }
  to.emplace_back("_count", labels, std::to_string(total));
  to.emplace_back("_sum", labels, member_of(row, key + "_seconds"));
}

metric_family gauge(const char* name, const char* about, std::string_view value, const metric_labels& labels = {}) {
  return {name, "gauge", about, {metric_sample("", labels, value)}};
}

void add_measured(std::vector<metric_family>& to, std::string_view measured) {
  std::vector<metric_sample> jobs, retries, runs, waits, deaths;
  for (json::member_scanner task(member_of(measured, "tasks")); task.next();) {
    if (is_for_notices(task.key())) continue;
    for (const char* end : {"succeeded", "dead", "expired", "cancelled"}) {
      jobs.emplace_back("_total", metric_labels{{"task", task.key()}, {"end", end}}, member_of(task.raw_value(), end));
    }
    const metric_labels labels{{"task", task.key()}};
    retries.emplace_back("_total", labels, member_of(task.raw_value(), "retried"));
    add_histogram(runs, labels, task.raw_value(), "run");
  }
  for (json::member_scanner queue(member_of(measured, "queues")); queue.next();) {
    if (!is_for_notices(queue.key())) add_histogram(waits, {{"queue", queue.key()}}, queue.raw_value(), "wait");
  }
  for (json::member_scanner reason(member_of(measured, "child_deaths")); reason.next();) {
    deaths.emplace_back("_total", metric_labels{{"reason", reason.key()}}, reason.raw_value());
  }
  const auto add = [&to](const char* name, const char* kind, const char* about, std::vector<metric_sample>& samples) {
    to.emplace_back(name, kind, about, std::move(samples));
  };
  add("leveret_jobs", "counter", "Jobs that ended here.", jobs);
  add("leveret_retries", "counter", "Attempts that were followed by another.", retries);
  add("leveret_run_seconds", "histogram", "How long one attempt ran in its handler.", runs);
  add("leveret_wait_seconds", "histogram", "How long jobs were due before they started.", waits);
  if (deaths.empty()) return;  // the measures in a report say nothing about the pool
  to.push_back(gauge("leveret_running_jobs", "Jobs that run here now.", member_of(measured, "running")));
  to.push_back(gauge("leveret_threads", "Jobs that can run here at the same time.", member_of(measured, "threads")));
  add("leveret_child_deaths", "counter", "Processes for handlers that were killed or crashed.", deaths);
}

void append_labels(std::string& text, const metric_labels& labels) {
  char before = '{';
  for (const auto& [label, value] : labels) {
    ((text += std::exchange(before, ',')) += label) += "=\"";
    for (const char c : value) {
      if (c == '\\' || c == '"' || c == '\n') text += '\\';
      text += c == '\n' ? 'n' : c;
    }
    text += '"';
  }
  if (!labels.empty()) text += '}';
}

}  // namespace

std::vector<metric_family> worker_metrics(bool ready, std::string_view measured, const std::string& url) {
  std::vector<metric_family> all{
      gauge("leveret_ready", "1 while the worker reads all of its queues.", ready ? "1" : "0")};
  if (!measured.empty()) add_measured(all, measured);
  if (url.empty()) return all;
  const std::string shown = display_url(url);  // it has one scheme for all of PostgreSQL's
  const std::string broker = shown.rfind("amqp", 0) == 0 ? "rabbitmq" : shown.substr(0, shown.find(':'));
  all.push_back(gauge("leveret_build_info", "1; the labels tell what runs.", "1",
                      {{"version", LEVERET_VERSION}, {"broker", broker}}));
  return all;
}

std::pair<std::string, std::string> render_metrics(const std::vector<metric_family>& families, std::string_view accept,
                                                   const std::string& comment) {
  const bool is_open = accept.find("application/openmetrics-text") != std::string_view::npos;
  std::string text = comment.empty() || is_open ? "" : "# " + comment + '\n';
  for (const auto& [name, kind, about, samples] : families) {
    const std::string declared = name + (kind == "counter" && !is_open ? "_total " : " ");
    text.append("# HELP ").append(declared).append(about).append("\n# TYPE ").append(declared).append(kind) += '\n';
    for (const auto& [suffix, labels, value] : samples) {
      append_labels(text.append(name).append(suffix), labels);
      text.append(" ").append(value) += '\n';
    }
  }
  if (is_open) text += "# EOF\n";
  return {is_open ? kOpenMetricsType : kPrometheusType, std::move(text)};
}

}  // namespace leveret::core
