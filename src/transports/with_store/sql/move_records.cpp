#include "transports/with_store/sql/move_records.hpp"

#include <algorithm>
#include <cstdint>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "transports/early_ends.hpp"

namespace leveret::core {
namespace {

void record_move_to(const message& to, std::vector<result_chunk>& records, unix_ms now) {
  // The job of an unknown task returns to its queue hundreds of times.
  if (!to.reply.empty() || to.find_header(kHeaderUnknownSince) != nullptr) return;
  std::map<std::string, std::pair<std::uint32_t, std::uint32_t>> lines;  // the first and the last, by first message
  for (const waiting_job& job : jobs_of(to)) {
    auto& [first, last] = lines.try_emplace(job.message_id, job.line, job.line).first->second;
    first = std::min(first, job.line);
    last = std::max(last, job.line);
  }
  lines.erase(to.id);
  json_writer head;
  head.begin_object();
  head.member("time").integer(now);
  head.member("message").string_lossy(to.id);
  head.end_object();
  for (const auto& [id, range] : lines) {
    records.push_back(record_chunk(id, range.first, range.second, std::string(head.text()) + '\n'));
  }
}

}  // namespace

void record_moves_without_results(settlement& s, transport& store, unix_ms now) {
  if (!store.results()->wants_records()) return;
  for (const message& to : s.publish) record_move_to(to, s.records, now);
  if (!s.gates) return;
  for (const parked_message& parked : s.gates->parked) record_move_to(parked.msg, s.records, now);
}

}  // namespace leveret::core
