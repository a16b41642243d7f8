#include "transports/memory/result_store.hpp"

#include <algorithm>
#include <charconv>
#include <utility>

namespace leveret::core::memory {
namespace {

constexpr std::size_t kOverheadBytes = 256;  // approximate size of the maps and strings for a chunk

std::uint64_t cost(const result_chunk& chunk) {
  return kOverheadBytes + chunk.data.size() + chunk.id.size() + chunk.reply.size();
}

// Chunks leave approximately in the order in which they came, so the search is short.
void forget(std::unordered_map<std::string, std::deque<std::uint64_t>>& index, const std::string& key,
            std::uint64_t number) {
  const auto found = index.find(key);
  if (found == index.end()) return;
  std::deque<std::uint64_t>& numbers = found->second;
  const auto place = std::lower_bound(numbers.begin(), numbers.end(), number);
  if (place != numbers.end() && *place == number) numbers.erase(place);
  if (numbers.empty()) index.erase(found);
}

bool has_part(const std::string& data, const std::string& part) {
  const auto is_same = [](char any, char lower) { return (any >= 'A' && any <= 'Z' ? any - 'A' + 'a' : any) == lower; };
  return std::search(data.begin(), data.end(), part.begin(), part.end(), is_same) != data.end();
}

}  // namespace

void result_store::add(result_chunk chunk, bool handed, unix_ms expires, std::uint64_t cap_bytes) {
  const sequence number = ++last_;
  bytes_ += cost(chunk);
  if (is_record(chunk)) record_bytes_ += cost(chunk);
  by_id_[chunk.id].push_back(number);
  if (!handed) waiting_[chunk.reply].push_back(number);
  kept& k = all_.emplace(number, kept{std::move(chunk), expires, false}).first->second;
  if (handed) hand(number, k);
  while (record_bytes_ > 0 && (bytes_ > cap_bytes || record_bytes_ > kHandedBytes)) drop(oldest_record());
  while (bytes_ > cap_bytes && !all_.empty()) drop(all_.begin());
}

std::vector<result_chunk> result_store::take(const std::string& reply) {
  std::vector<result_chunk> chunks;
  const auto found = waiting_.find(reply);
  if (found == waiting_.end()) return chunks;
  const std::deque<sequence> numbers = std::move(found->second);
  waiting_.erase(found);
  for (const sequence number : numbers) chunks.push_back(all_.at(number).chunk);
  for (const sequence number : numbers) {
    const auto which = all_.find(number);
    if (which != all_.end()) hand(number, which->second);  // may remove chunks that were delivered earlier
  }
  return chunks;
}

std::vector<result_chunk> result_store::find(const std::string& id) const {
  std::vector<result_chunk> chunks;
  const auto found = by_id_.find(id);
  if (found == by_id_.end()) return chunks;
  for (const sequence number : found->second) chunks.push_back(all_.at(number).chunk);
  return chunks;
}

record_page result_store::records(const std::string& part, const std::string& cursor) const {
  record_page page;
  const auto records = waiting_.find(std::string(kRecordAddress));
  if (records == waiting_.end()) return page;
  sequence before = UINT64_MAX;
  std::from_chars(cursor.data(), cursor.data() + cursor.size(), before);
  auto at = std::lower_bound(records->second.begin(), records->second.end(), before);
  for (std::size_t read = 0; read < kRecordPageRows && at != records->second.begin(); ++read) {
    const result_chunk& record = all_.at(*--at).chunk;
    if (!has_part(record.data, part)) continue;
    page.entries.push_back({record.id.substr(record_id({}).size()), std::to_string(*at + 1), record.data});
  }
  if (at != records->second.begin()) page.next = std::to_string(*at);
  return page;
}

void result_store::erase(const erasure::chunk& what) {
  const auto found = by_id_.find(what.id);
  if (found == by_id_.end()) return;
  const std::uint64_t growth = what.instead.size() - what.data.size();  // may wrap
  for (const sequence number : found->second) {
    kept& k = all_.at(number);
    if (k.chunk.data != what.data) continue;
    k.chunk.data = what.instead;
    bytes_ += growth;
    if (is_record(k.chunk)) record_bytes_ += growth;
    if (k.handed) handed_bytes_ += growth;
  }
}

void result_store::expire(unix_ms now) {
  // All records of a process have the same lifetime, and so have all results. So the oldest expire first.
  while (record_bytes_ > 0 && oldest_record()->second.expires <= now) drop(oldest_record());
  while (!all_.empty() && all_.begin()->second.expires <= now) drop(all_.begin());
}

std::map<result_store::sequence, result_store::kept>::iterator result_store::oldest_record() {
  return all_.find(waiting_.at(std::string(kRecordAddress)).front());
}

void result_store::hand(sequence number, kept& k) {
  k.handed = true;
  handed_.push_back(number);
  handed_bytes_ += cost(k.chunk);
  while (handed_bytes_ > kHandedBytes) {
    const auto oldest = all_.find(handed_.front());
    handed_.pop_front();
    if (oldest != all_.end()) drop(oldest);
  }
}

void result_store::drop(std::map<sequence, kept>::iterator which) {
  const kept& k = which->second;
  bytes_ -= cost(k.chunk);
  if (is_record(k.chunk)) record_bytes_ -= cost(k.chunk);
  if (k.handed) {
    handed_bytes_ -= cost(k.chunk);
    if (!handed_.empty() && handed_.front() == which->first) handed_.pop_front();
  } else {
    forget(waiting_, k.chunk.reply, which->first);
  }
  forget(by_id_, k.chunk.id, which->first);
  all_.erase(which);
}

}  // namespace leveret::core::memory
