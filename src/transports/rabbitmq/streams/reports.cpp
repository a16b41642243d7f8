#include "transports/rabbitmq/streams/reports.hpp"

#include <algorithm>
#include <map>
#include <memory>
#include <utility>

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kIdHeader = "x-leveret-id";
constexpr const char* kTimeHeader = "x-leveret-time";
constexpr const char* kTtlHeader = "x-leveret-ttl";
constexpr const char* kLastMinute = "1m";  // reports are never valid for longer
constexpr const char* kLastHour = "1h";

struct report_reading {
  std::map<std::string, std::pair<report, unix_ms>> latest;  // by id, with the time at which each expires
  std::weak_ptr<stream_reader> reader;
};

std::pair<report, unix_ms> report_of(const incoming& m) {
  report one;
  one.kind = kReportWorker;
  one.id = text_header(m.props, kIdHeader);
  one.body = std::string(m.data.view());
  while (!one.body.empty() && one.body.back() == '\n') one.body.pop_back();
  // Any program with the permission may have written this, so the values are limited.
  constexpr unix_ms kMost = INT64_MAX / 2;
  one.time = std::clamp<unix_ms>(number_header(m.props, kTimeHeader), 0, kMost);
  const unix_ms over = one.time + std::clamp<unix_ms>(number_header(m.props, kTtlHeader), 0, kMost);
  return {std::move(one), over};
}

}  // namespace

void stream_reports::publish(const report& r, const control::done& then) {
  message m;
  m.data = body(r.body + "\n");
  m.jobs = 1;
  if (r.kind != kReportProgress) {
    m.headers = {
        {kIdHeader, r.id}, {kTimeHeader, std::to_string(loop_.wall())}, {kTtlHeader, std::to_string(r.ttl.count())}};
    control_.tell(kWorkersStream, std::move(m), then);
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
      if (past || entry.second > loop_.wall()) found.push_back(std::move(entry.first));
    }
    then(std::move(found), std::move(why));
  };
  followed_stream s;
  s.name = kWorkersStream;
  s.age = past ? kLastHour : kLastMinute;
  s.on_message = [reading, id = std::move(id)](const incoming& m, std::int64_t) {
    const std::string name(text_header(m.props, kIdHeader));
    if (!name.empty() && (id.empty() || name == id)) reading->latest[name] = report_of(m);
  };
  s.on_current = [finish] { finish({}); };
  s.on_late = finish;
  reading->reader = control_.follow(std::move(s));
}

}  // namespace leveret::core::rabbitmq
