#include "transports/rabbitmq/streams/reports.hpp"

#include <algorithm>
#include <map>
#include <memory>
#include <utility>

#include "message/ids.hpp"
#include "transports/rabbitmq/publishing/fitting.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kIdHeader = "x-leveret-id";
constexpr const char* kTimeHeader = "x-leveret-time";
constexpr const char* kTtlHeader = "x-leveret-ttl";
constexpr const char* kLastMinute = "1m";  // reports are never valid for longer
constexpr const char* kLastHour = "1h";
constexpr std::chrono::seconds kPublishTimeout{10};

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
  std::vector<message> one;
  one.push_back(std::move(m));
  sender_.publish(std::move(one), reactor::clock::now() + kPublishTimeout,
                  [then](const std::vector<publish_outcome>& outcomes) {
                    const publish_outcome& only = outcomes.front();
                    then(only.status == publish_status::accepted ? maybe_failure() : only.why);
                  });
}

void stream_reports::push(const std::vector<result_chunk>& results, const std::function<void()>& then) {
  std::vector<outgoing> all;
  for (const result_chunk& chunk : results) {
    if (chunk.reply.empty() || is_group_reply(chunk.reply) || is_record(chunk)) continue;
    outgoing& one = all.emplace_back();
    one.routing_key = chunk.reply;
    one.props.message_id = chunk.id;
    one.props.correlation = chunk.correlation;
    one.props.content_type = kNdjson;
    one.props.type = kResultsType;
    one.props.headers = {{"first_line", std::to_string(chunk.first_line)},
                         {"last_line", std::to_string(chunk.last_line)}};
    one.data = body(chunk.data);
  }
  push_until(reactor::clock::now() + kPublishTimeout, std::move(all), then);
}

void stream_reports::push_until(reactor::clock::time_point deadline, std::vector<outgoing> all,
                                const std::function<void()>& then) {
  if (all.empty() || reactor::clock::now() >= deadline) return then();
  // Leveret's senders find a result in the store if it is too large for the broker. An RPC client needs an answer.
  const auto shorten = [this, deadline, all, then](const std::vector<publish_end>& ends) {
    const auto make_id = [this] { return make_message_id(loop_.wall(), system_random()); };
    std::vector<outgoing> again;
    for (std::size_t i = 0; i < ends.size(); ++i) {
      if (!ends[i].too_large || all[i].props.correlation.empty()) continue;
      for (outgoing& part : fit(all[i], publisher_.largest(), make_id)) again.push_back(std::move(part));
    }
    push_until(deadline, std::move(again), then);
  };
  const auto group = std::make_shared<publish_group>(reactor_, all.size(), shorten);
  publisher_.set_deadline(group, deadline);
  for (std::size_t i = 0; i < all.size(); ++i) {
    all[i].group = group;
    all[i].index = i;
  }
  publisher_.publish(std::move(all));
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
