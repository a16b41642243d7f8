#include "sending/job_traces.hpp"

#include <utility>

#include "codec/record_lines.hpp"
#include "message/ids.hpp"
#include "transports/replayed.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kMessagesOfAPart = 200;

}  // namespace

void in_parts(const std::vector<std::string>& job_ids, const std::function<void(const job_places&)>& visit) {
  job_places all;
  for (const std::string& id : job_ids) {
    std::string_view root;
    std::uint32_t line = 0;
    if (split_job_id(id, root, line)) all[std::string(root)].insert(line);
  }
  while (!all.empty()) {
    job_places part;
    while (!all.empty() && part.size() < kMessagesOfAPart) part.insert(all.extract(all.begin()));
    visit(part);
  }
}

std::vector<std::string> job_ids_of(const job_places& jobs) {
  std::vector<std::string> ids;
  for (const auto& [root, lines] : jobs) {
    for (const std::uint32_t line : lines) ids.push_back(make_job_id(root, line));
  }
  return ids;
}

std::vector<std::string> chunk_ids_of(const job_places& jobs) {
  std::vector<std::string> ids;
  for (const auto& each : jobs) ids.insert(ids.end(), {each.first, record_id(each.first)});
  return ids;
}

std::string first_message_of(const result_chunk& chunk) {
  const std::string prefix = record_id({});
  return chunk.id.substr(chunk.id.rfind(prefix, 0) == 0 ? prefix.size() : 0);
}

std::vector<std::string> likely_messages(const job_places& jobs, const std::vector<result_chunk>& chunks) {
  std::set<std::string> ids;
  for (const auto& each : jobs) ids.insert(each.first);
  for (const result_chunk& chunk : chunks) {
    const std::string root = first_message_of(chunk);
    const std::set<std::uint32_t>& lines = jobs.at(root);
    const auto first = lines.lower_bound(chunk.first_line);
    if (first == lines.end() || *first > chunk.last_line) continue;
    std::string id = root == chunk.id ? replayed_in(chunk.data) : read_record(chunk.data).message;
    if (!id.empty()) ids.insert(std::move(id));
  }
  return {ids.begin(), ids.end()};
}

}  // namespace leveret::core
