#include "transports/rabbitmq/publishing/fitting.hpp"

#include <algorithm>
#include <string_view>
#include <utility>

#include "codec/codec.hpp"
#include "codec/notices.hpp"
#include "codec/result_lines.hpp"
#include "codec/scanner.hpp"
#include "message/claim.hpp"
#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::size_t kMaxHeader = 2048;  // headers share a frame of at least 8 KiB
constexpr std::size_t kMaxEscaped = 6;    // the most bytes of JSON for one byte of text

/// Splits text between lines into parts of at most `most` bytes. A longer line becomes a part of its own.
std::vector<std::string_view> parts_of(std::string_view lines, std::size_t most) {
  std::vector<std::string_view> parts;
  while (!lines.empty()) {
    std::size_t end = lines.size();
    if (end > most) end = lines.rfind('\n', most - 1) + 1;  // 0 if there is no newline
    if (end == 0) end = std::min(lines.find('\n'), lines.size() - 1) + 1;
    parts.push_back(lines.substr(0, end));
    lines.remove_prefix(end);
  }
  return parts;
}

std::string limit_text(std::size_t size, std::size_t most) {
  return std::to_string(size) + " bytes, and RabbitMQ takes at most " + std::to_string(most) +
         " in a message; raise max_message_size in rabbitmq.conf";
}

std::string too_large_result(std::string_view line, std::size_t most) {
  result_line read = read_result_line(line);
  job_result& job = read.job;
  if (job.reason.empty()) job.reason = kReasonBadResult;
  if (job.error.empty()) job.error = "the result has " + limit_text(line.size(), most) + ", or return less";
  job.error.resize(std::min(job.error.size(), most / (kMaxEscaped + 1)));
  std::string failure;
  append_dead_result(failure, read.number, job.reason, job.error, std::max(job.attempts, 1u));
  return failure;
}

/// A job that is alone in its message, without what workers have added. The id of the message then gives its own.
std::string as_first_sent(std::string_view line) {
  std::string sent;
  for (json::member_scanner members(line); members.next();) {
    if (members.key() == "id" || members.key() == "errors") continue;
    sent.append(sent.empty() ? "{" : ",").append(members.raw_key()).append(":").append(members.raw_value());
  }
  return sent + '}';
}

outgoing too_large_record(const outgoing& pack, std::string_view record, std::size_t most) {
  std::string id;
  std::string reason;
  std::string error;
  std::string line;
  std::string claim;
  std::string ended;
  std::string max_crashes;
  outgoing o = pack;
  for (json::member_scanner members(record); members.next();) {
    if (members.key() == "id") (void)json::unescape(members.raw_value(), id);
    if (members.key() == "reason") (void)json::unescape(members.raw_value(), reason);
    if (members.key() == "error") (void)json::unescape(members.raw_value(), error);
    if (members.key() == "body") (void)json::unescape(members.raw_value(), line);
    if (members.key() == "once") (void)json::unescape(members.raw_value(), claim);
    if (members.key() == "ended") (void)json::unescape(members.raw_value(), ended);
    if (members.key() == "max_crashes") (void)json::unescape(members.raw_value(), max_crashes);
    if (members.key() == "reply") (void)json::unescape(members.raw_value(), o.props.reply_to);
    if (members.key() == "correlation_id") (void)json::unescape(members.raw_value(), o.props.correlation);
  }
  if (std::optional<replayed_job> job = replay_record(record)) {
    line = std::move(job->line);
    if (line.size() > most && id == id.substr(0, id.find('/')) + "/1") {
      if (const std::string last = last_error(line); !last.empty()) error += "; it had failed with " + last;
      line = as_first_sent(line);
    }
  }
  if (line.size() > most) {
    error.insert(0, "(the job has " + limit_text(line.size(), most) + "; its first bytes are kept) ");
    line.resize(most);
  }
  error.resize(std::min(error.size(), kMaxHeader));
  o.props.message_id = id.substr(0, id.find('/'));
  o.props.content_type = "application/json";
  o.props.type.clear();
  o.props.jobs = 1;
  o.props.headers = {{kHeaderReason, reason}, {kHeaderError, error}};
  if (!claim.empty()) o.props.headers.push_back({kHeaderClaim, claim});
  if (!ended.empty()) o.props.headers.push_back({kHeaderEnded, ended});
  if (!max_crashes.empty()) o.props.headers.push_back({kHeaderMaxCrashes, max_crashes});
  o.data = body(line);
  return o;
}

}  // namespace

std::vector<outgoing> fit(const outgoing& large, std::size_t most, const std::function<std::string()>& make_id) {
  const bool results = large.props.type == kResultsType;
  std::vector<outgoing> all;
  const auto add = [&](std::string_view part) {
    outgoing& o = all.emplace_back(large);
    o.data = body(part);
    if (results) return;  // they keep the id of their jobs' message
    o.props.message_id = make_id();
    o.props.jobs = std::count(part.begin(), part.end(), '\n');
  };
  for (const std::string_view part : parts_of(large.data.view(), most)) {
    const std::string_view line = part.substr(0, part.size() - 1);
    if (part.size() <= most) {
      add(part);
    } else if (results) {
      add(too_large_result(part, most));
    } else {
      const std::vector<std::string> notices = notices_within(line, most - 1);
      for (const std::string& notice : notices) add(notice + '\n');
      if (notices.empty()) all.push_back(too_large_record(large, line, most));
    }
  }
  return all;
}

}  // namespace leveret::core::rabbitmq
