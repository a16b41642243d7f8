#include "transports/with_store/redis/successor_protocol.hpp"

#include <algorithm>
#include <memory>
#include <unordered_set>
#include <utility>

#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "transports/early_ends.hpp"
#include "transports/markers.hpp"

namespace leveret::core {

bool successor_protocol::applies(const message& m) const {
  return starts_once(m) || broker_.how_it_is().state != health_state::connecting;
}

std::string successor_protocol::key_of(const message& m) { return marker_name("valid", m); }

std::vector<std::string> successor_protocol::propose(settlement& s, const message& from, std::string_view leavers) {
  std::vector<std::string> keys;
  if (!is_unique_id(from.id) || leavers.empty()) return keys;
  const auto mark = [&](message& next, const std::string& jobs) {
    if (next.find_header(kHeaderFollows) == nullptr) next.headers.push_back({kHeaderFollows, "1"});
    keys.push_back(key_of(next));
    s.records.push_back(marker_chunk("successor", from, keys.back() + '\n' + jobs));
  };
  std::unordered_set<std::string_view> ended;
  add_marked(ended, leavers);
  for (message& next : s.publish) {
    if (next.id == from.id) continue;
    std::string jobs;
    for (const waiting_job& job : jobs_of(next)) {
      jobs.append(job.line_id()).push_back('\n');
      ended.erase(job.line_id());
    }
    mark(next, jobs);
  }
  // Jobs without results leave nothing but their notice. Of several notices, the broker may get only some.
  if (from.reply.empty() && s.notices.size() == 1 && !ended.empty()) {
    std::string jobs;
    for (const std::string_view id : ended) jobs.append(id).push_back('\n');
    mark(s.notices.front(), jobs);
  }
  return keys;
}

std::vector<successor> successor_protocol::proposed_for(const message& m, const std::vector<result_chunk>& chunks) {
  const std::string name = marker_name("successor", m);
  std::vector<successor> found;
  std::unordered_set<std::string> own;
  for (const result_chunk& chunk : chunks) {
    if (chunk.id != name) continue;
    if (own.empty()) {
      for (const waiting_job& job : jobs_of(m)) own.insert(job.line_id());
    }
    const std::size_t end = std::min(chunk.data.find('\n'), chunk.data.size() - 1);
    const std::string_view jobs = std::string_view(chunk.data).substr(end + 1);
    // A checkpoint may have replaced the message by one without these jobs. Then the successor is their only message.
    if (own.count(std::string(jobs.substr(0, jobs.find('\n')))) != 0)
      found.push_back({chunk.data.substr(0, end), jobs});
  }
  return found;
}

void successor_protocol::confirm(const std::vector<std::string>& keys, std::function<void()> if_valid) const {
  if (keys.empty()) return if_valid();
  const auto left = std::make_shared<std::pair<std::size_t, std::function<void()>>>(keys.size(), std::move(if_valid));
  for (const std::string& key : keys) {
    decide(key, kValidSuccessor, [left](bool is_valid, const maybe_failure&) {
      if (is_valid && --left->first == 0) left->second();
    });
  }
}

void successor_protocol::decide(const std::string& key, const char* wanted, transport::reply<bool> then) const {
  const auto on_value = [then = std::move(then)](const std::string& value, const maybe_failure& why) {
    then(!why && value == kValidSuccessor, why);
  };
  broker_.results()->exchange({key, {}, wanted, kMarkerTtl}, on_value);
}

}  // namespace leveret::core
