// Reads the messages of a dead queue. There are two kinds: Leveret's own (type "leveret.dead", one record per line),
// and original messages that the broker dead-lettered (delivery limit reached, or rejected by another program). Each
// line of those becomes a record here.
#include <algorithm>
#include <string_view>
#include <utility>

#include "codec/id_since.hpp"
#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/rabbitmq/operations/dead_pass.hpp"
#include "transports/replayed.hpp"

namespace leveret::core::rabbitmq {
namespace {

std::string_view text_field(std::string_view record, std::string_view name) {
  // Leveret writes the records compactly, with the short fields first, so a full parse of each line is not necessary.
  const std::string key = "\"" + std::string(name) + "\":\"";
  const std::size_t at = record.find(key);
  if (at == std::string_view::npos) return {};
  const std::size_t begin = at + key.size();
  const std::size_t end = record.find('"', begin);
  return end == std::string_view::npos ? std::string_view() : record.substr(begin, end - begin);
}

std::string id_of_record(std::string_view record, line_codec& codec) {
  const std::string_view id = text_field(record, "id");
  if (id.find('\\') == std::string_view::npos) return std::string(id);
  // The codec reads escaped characters. It needs a job's line, and the id is the first field of a record.
  const std::string line =
      std::string(record.substr(0, record.find(R"(,"task":)"))) + R"(,"task":"t","retry_count":0})";
  decoded_job job;
  refused_line why;
  return codec.decode(line, job, why) ? std::string(job.id) : why.id;
}

std::vector<browse_entry> jobs_of_original(const incoming& message, const std::string& base, line_codec& codec) {
  const std::string_view data = message.data.view();
  const std::vector<std::uint32_t> offsets = split_lines(data);
  const std::string& queue = message.props.death_queue.empty() ? base : message.props.death_queue;
  std::string reason = message.props.death_reason == "delivery_limit" || message.props.death_reason.empty()
                           ? kReasonDelivery
                           : message.props.death_reason;
  std::string error = kDeadLettered;
  std::string claim;
  std::string ended;
  std::string max_crashes;
  std::string correlation = message.props.correlation;
  std::string headers = message.props.plain_headers;
  const std::string& reply = message.props.reply_to;
  if (!message.props.death_reason.empty()) error += " (" + message.props.death_reason + ")";
  for (const header& h : message.props.headers) {
    if (h.name == kHeaderReason) reason = h.value;
    if (h.name == kHeaderError) error = h.value;
    if (h.name == kHeaderPermit) error += "; it keeps the permits of its limits until you run leveret limits release";
    if (h.name == kHeaderClaim) claim = h.value;
    if (h.name == kHeaderEnded) ended = h.value;
    if (h.name == kHeaderMaxCrashes) max_crashes = h.value;
    if (h.name == kHeaderCorrelation && correlation.empty()) correlation = h.value;
    if (h.name == kHeaderPlain) headers = h.value;
  }
  std::vector<browse_entry> jobs;
  for (std::size_t i = 0; i + 1 < offsets.size(); ++i) {
    const std::string_view line = data.substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    decoded_job job;
    refused_line why;
    const bool good = codec.decode(line, job, why);
    const std::string_view task = good ? job.task : std::string_view(why.task);
    std::string id(good ? job.id : std::string_view(why.id));
    if (id.empty() || (good && job.foreign)) id = message.props.message_id + "/" + std::to_string(i + 1);
    std::string record = dead_record(id, task, queue, reason, error, nullptr, line);
    if (!claim.empty()) add_claim_to_record(record, claim);
    add_reply_to_record(record, reply);
    add_correlation_to_record(record, correlation);
    if (good && job.foreign && offsets.size() == 2) add_headers_to_record(record, headers);
    add_ended_to_record(record, ended);
    add_max_crashes_to_record(record, max_crashes);
    if (message.props.death_time != 0) add_time_to_record(record, message.props.death_time);
    jobs.push_back({{}, std::move(id), queue, std::move(record)});
  }
  return jobs;
}

}  // namespace

std::vector<browse_entry> dead_jobs_in(const incoming& message, const std::string& queue, line_codec& codec) {
  if (message.props.type != kDeadType) return jobs_of_original(message, queue, codec);
  std::vector<browse_entry> jobs;
  std::string_view rest = message.data.view();
  while (!rest.empty()) {
    const std::string_view record = json::take_line(rest);
    if (record.empty()) continue;
    const std::string_view own = text_field(record, "queue");
    jobs.push_back({{}, id_of_record(record, codec), own.empty() ? queue : std::string(own), std::string(record)});
  }
  return jobs;
}

// Each replay renews `id_since`, so a job dies once for each value of it.
std::optional<std::string> death_of(const browse_entry& job) {
  const std::string line = json::text_of(member_of(job.record, "body"));
  if (id_since(line) == 0 && !is_unique_id(std::string_view(job.id).substr(0, job.id.rfind('/')))) return std::nullopt;
  const std::string_view reason = text_field(job.record, "reason");
  // A forged job must not take the place of a real one, and a line without a task gets no `id_since`.
  if (reason == kReasonUnsigned || reason == kReasonBadSignature || member_of(line, "task").empty()) return job.record;
  std::string death;
  for (const char* name : {"id_since", "task", "args", "kwargs"}) death.append(member_of(line, name)).push_back('\n');
  return death;
}

}  // namespace leveret::core::rabbitmq
