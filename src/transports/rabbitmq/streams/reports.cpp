#include "transports/rabbitmq/streams/reports.hpp"

#include <algorithm>
#include <map>
#include <utility>

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kIdHeader = "x-leveret-id";
constexpr const char* kTimeHeader = "x-leveret-time";
constexpr const char* kTtlHeader = "x-leveret-ttl";
// kReportTtl of workers. The broker measures this age, so neither the worker's clock nor the reader's matters.
constexpr const char* kValidAge = "15s";
constexpr const char* kLastHour = "1h";

struct report_reading {
  std::map<std::string, report> latest;  // by id
  std::weak_ptr<stream_reader> reader;
};

report report_of(const incoming& m) {
  report one;
  one.kind = kReportWorker;
  one.id = text_header(m.props, kIdHeader);
  one.body = std::string(m.data.view());
  while (!one.body.empty() && one.body.back() == '\n') one.body.pop_back();
  // Any program with the permission may have written this, so the value is limited.
  constexpr unix_ms kMost = INT64_MAX / 2;
  one.time = std::clamp<unix_ms>(number_header(m.props, kTimeHeader), 0, kMost);
  one.ttl = std::chrono::milliseconds(number_header(m.props, kTtlHeader));
  return one;
}

}  // namespace

void stream_reports::publish(const report& r, const control::done& then) {
  message m;
  m.data = body(r.body + "\n");
  m.jobs = 1;
  if (r.kind != kReportProgress) {
    m.headers = {
        {kIdHeader, r.id}, {kTimeHeader, std::to_string(loop_.wall())}, {kTtlHeader, std::to_string(r.ttl.count())}};
    control_.tell(kWorkersStream, std::move(m), [this, then](maybe_failure why) {
      if (!why) clock_->start_if_due();
      then(std::move(why));
    });
    return;
  }
  if (r.reply.empty()) {
    then(failure{errc::unsupported, "cannot report the job's progress: it was sent without asking for results"});
    return;
  }
  if (is_group_reply(r.reply)) return then({});  // a child's parent reads no progress
  if (r.reply == kNoProgressAddress) return then({});
  m.queue = r.reply;
  m.headers.push_back({kProgressHeader, r.id});
  sender_.replies().send_progress(sender_.from_message(m), then);
}

void stream_reports::read(std::string id, bool past, std::function<void(std::vector<report>, maybe_failure)> then) {
  const auto reading = std::make_shared<report_reading>();
  const auto finish = [this, reading, past, then = std::move(then)](maybe_failure why) {
    control_.forget(reading->reader.lock());
    std::vector<report> found;
    for (auto& [name, entry] : reading->latest) {
      if (past || entry.ttl.count() > 0) found.push_back(std::move(entry));
    }
    then(std::move(found), std::move(why));
  };
  followed_stream s;
  s.name = kWorkersStream;
  s.age = past ? kLastHour : kValidAge;
  s.on_message = [reading, id = std::move(id)](const incoming& m, std::int64_t) {
    const std::string name(text_header(m.props, kIdHeader));
    if (!name.empty() && (id.empty() || name == id)) reading->latest[name] = report_of(m);
  };
  s.on_current = [finish] { finish({}); };
  s.on_late = finish;
  reading->reader = control_.follow(std::move(s));
}

}  // namespace leveret::core::rabbitmq
