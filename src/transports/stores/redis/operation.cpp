#include "transports/stores/redis/operation.hpp"

#include <algorithm>
#include <charconv>
#include <optional>
#include <utility>

#include "transports/markers.hpp"
#include "transports/replayed.hpp"
#include "transports/stores/redis/explain.hpp"

namespace leveret::core::redis {
namespace {

// For Redis 2.6 and newer. A script, because a field must get its place in the step that stores it.
constexpr const char* kKeepScript =
    "if redis.call('HSETNX', KEYS[1], ARGV[1], redis.call('HLEN', KEYS[1])) == 1 then "
    "redis.call('EXPIRE', KEYS[1], ARGV[2]) end return 1";

// A job with a chosen id starts again, so everything stored belongs to an earlier job with that id. Its records go too,
// because each later record would renew their lifetime.
constexpr const char* kRestartScript =
    "redis.call('DEL', KEYS[1], KEYS[2]) redis.call('HSET', KEYS[1], ARGV[1], 0) "
    "redis.call('EXPIRE', KEYS[1], ARGV[2]) return 1";

// The note of a replay. The job may die again with the same text, so its dead ends get other fields, with a 0 in front.
constexpr const char* kReplayScript =
    "if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 1 then return 1 end "
    "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do "
    "if field:sub(1, 1) ~= '0' and field:find(ARGV[3], 1, true) then local other = '0' .. field "
    "while redis.call('HSETNX', KEYS[1], other, redis.call('HGET', KEYS[1], field)) == 0 do other = '0' .. other end "
    "redis.call('HDEL', KEYS[1], field) end end "
    "redis.call('HSET', KEYS[1], ARGV[1], redis.call('HLEN', KEYS[1])) redis.call('EXPIRE', KEYS[1], ARGV[2]) return 1";

// Gives a chunk other data. The number of fields stays the same, because it is the next place.
constexpr const char* kEraseScript =
    "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do local space = field:find(' ', 1, true) "
    "if space and field:sub(space + 1) == ARGV[1] then local other = field:sub(1, space) .. ARGV[2] "
    "while redis.call('HSETNX', KEYS[1], other, redis.call('HGET', KEYS[1], field)) == 0 do other = '0' .. other end "
    "redis.call('HDEL', KEYS[1], field) end end return 1";

// A changed value keeps its time to live. Running the script twice changes nothing, because the marks differ.
constexpr const char* kExchangeScript =
    "local value = redis.call('GET', KEYS[1]) or '' if value ~= ARGV[1] then return value end "
    "if ARGV[2] == '' then redis.call('DEL', KEYS[1]) "
    "elseif value == '' then redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3]) "
    "else local left = redis.call('PTTL', KEYS[1]) "
    "if left > 0 then redis.call('SET', KEYS[1], ARGV[2], 'PX', left) end end return ARGV[2]";

// The key has what identifies the server's process and counts its evictions, and when that was first seen. A restart, a
// failover, an eviction and FLUSHALL each begin a new time. Redis before 6.2 does not tell its time.
constexpr const char* kIntactScript =
    "local info = redis.pcall('INFO') if type(info) ~= 'string' then return '' end "
    "local run, evicted = info:match('run_id:(%x+)'), info:match('evicted_keys:(%d+)') "
    "local now = info:match('server_time_usec:(%d+)%d%d%d') if not (run and evicted and now) then return '' end "
    "local state, known = run .. ' ' .. evicted .. ' ', redis.call('GET', KEYS[1]) or '' "
    "if known:sub(1, #state) == state then return known:sub(#state + 1) end "
    "redis.call('SET', KEYS[1], state .. now) return now";

template <class Number>
bool take_number(std::string_view& text, Number& out) {
  const auto parsed = std::from_chars(text.data(), text.data() + text.size(), out);
  if (parsed.ec != std::errc()) return false;
  text.remove_prefix(static_cast<std::size_t>(parsed.ptr - text.data()));
  return true;
}

bool take_sign(std::string_view& text, char sign) {
  if (text.empty() || text.front() != sign) return false;
  text.remove_prefix(1);
  return true;
}

// The chunks of one HGETALL, in order. Returns nullopt if they were not written by Leveret.
std::optional<std::vector<result_chunk>> chunks_of(const std::string& id, const reply& got) {
  std::vector<std::pair<std::uint64_t, result_chunk>> placed;
  for (std::size_t i = 0; i + 1 < got.items.size(); i += 2) {
    result_chunk chunk;
    chunk.id = id;
    std::uint64_t place = 0;
    std::string_view field = got.items[i].text;
    std::string_view value = got.items[i + 1].text;
    if (!take_number(field, chunk.first_line) || !take_sign(field, '-') || !take_number(field, chunk.last_line) ||
        !take_sign(field, ' ') || !take_number(value, place) || !value.empty()) {
      return std::nullopt;
    }
    chunk.data = field;
    placed.emplace_back(place, std::move(chunk));
  }
  std::sort(placed.begin(), placed.end(), [](const auto& a, const auto& b) { return a.first < b.first; });
  std::vector<result_chunk> out;
  out.reserve(placed.size());
  for (auto& [place, chunk] : placed) out.push_back(std::move(chunk));
  return out;
}

// The page of one SCAN, whose reply has the next cursor and the keys.
record_page record_ids_of(const reply& got) {
  const std::size_t prefix = (kKeyPrefix + record_id({})).size();
  record_page page;
  if (got.items.size() != 2) return page;
  for (const reply& key : got.items[1].items) {
    if (key.text.size() > prefix) page.entries.emplace_back().message_id = key.text.substr(prefix);
  }
  if (got.items[0].text != "0") page.next = got.items[0].text;
  return page;
}

/// Lets `op` answer with the value that this returns, unless a command fails.
template <class T>
std::shared_ptr<T> answer_of(operation& op, transport::reply<T> then) {
  auto value = std::make_shared<T>();
  op.then = [value, then = std::move(then)](const std::vector<maybe_failure>& all) {
    const maybe_failure why = first_failure(all);
    then(why ? T{} : std::move(*value), why);
  };
  return value;
}

}  // namespace

std::size_t operation::take_next() {
  const std::size_t index = next_++;
  skip_answered();
  return index;
}

void operation::skip_answered() {
  while (next_ < answered_.size() && answered_[next_]) ++next_;
}

void operation::unsend() {
  next_ = 0;
  skip_answered();
}

void operation::answer(std::size_t index, const reply& got, const std::string& where) {
  if (got.is_error()) {
    set_failure(index, errc::storage, explained(got.text), where);
  } else if (read && !read(index, got)) {
    set_failure(index, errc::storage, explained("WRONGTYPE it is not a result of Leveret"), where);
  }
  answered_[index] = true;
  ++count_;
}

void operation::fail(errc code, const std::string& why, const std::string& where) {
  for (std::size_t i = 0; i < answered_.size(); ++i) {
    if (!answered_[i]) set_failure(i, code, why, where);
  }
}

void operation::set_failure(std::size_t index, errc code, const std::string& why, const std::string& where) {
  outcomes_[index] = failure{code, "cannot " + doing(index) + " in " + where + ": " + why};
}

loop::task operation::telling() {
  return [answer = std::move(then), outcomes = std::move(outcomes_)]() mutable { answer(std::move(outcomes)); };
}

maybe_failure first_failure(const std::vector<maybe_failure>& all) {
  const auto failed = std::find_if(all.begin(), all.end(), [](const maybe_failure& why) { return why.has_value(); });
  return failed == all.end() ? std::nullopt : *failed;
}

operation_ptr keeping(std::vector<result_chunk> chunks, const transport_limits& lim, parts::result_store::kept then) {
  auto op = std::make_shared<operation>(chunks.size());
  const auto all = std::make_shared<std::vector<result_chunk>>(std::move(chunks));
  op->doing = [all](std::size_t i) { return "store results of message " + all->at(i).id; };
  op->encode = [all, &lim](std::size_t i, const operation::sink& send) {
    const result_chunk& chunk = all->at(i);
    const std::string field =
        std::to_string(chunk.first_line) + "-" + std::to_string(chunk.last_line) + " " + chunk.data;
    const bool is_marked = chunk.data.find(R"(,"id_since":)") != std::string::npos;
    const char* const script = replayed_in(chunk.data).empty() ? kKeepScript
                               : is_marked                     ? kRestartScript
                                                               : kReplayScript;
    const std::string ttl = std::to_string(std::max<std::int64_t>(1, lim.time_to_keep(chunk).count()));
    const std::string dead = R"({"line":)" + std::to_string(chunk.first_line) + R"(,"state":"dead")";
    if (script != kRestartScript) return send(command{"EVAL", script, "1", kKeyPrefix + chunk.id, field, ttl, dead});
    send(command{"EVAL", script, "2", kKeyPrefix + chunk.id, kKeyPrefix + record_id(chunk.id), field, ttl});
  };
  op->then = std::move(then);
  return op;
}

operation_ptr fetching(std::vector<std::string> ids, transport::reply<std::vector<result_chunk>> then) {
  auto op = std::make_shared<operation>(ids.size());
  const auto all = std::make_shared<std::vector<std::string>>(std::move(ids));
  op->doing = [all](std::size_t i) { return "look up results of message " + all->at(i); };
  op->encode = [all](std::size_t i, const operation::sink& send) { send(command{"HGETALL", kKeyPrefix + all->at(i)}); };
  op->read = [all, found = answer_of(*op, std::move(then))](std::size_t i, const reply& got) {
    auto chunks = got.what == reply::kind::list ? chunks_of(all->at(i), got) : std::nullopt;
    if (chunks) std::move(chunks->begin(), chunks->end(), std::back_inserter(*found));
    return chunks.has_value();
  };
  return op;
}

operation_ptr scanning(const std::string& cursor, transport::reply<record_page> then) {
  auto op = std::make_shared<operation>(1);
  op->doing = [](std::size_t) { return "read records"; };
  op->encode = [from = cursor.empty() ? "0" : cursor](std::size_t, const operation::sink& send) {
    send(command{"SCAN", from, "MATCH", kKeyPrefix + record_id("*"), "COUNT", std::to_string(kRecordPageRows)});
  };
  op->read = [page = answer_of(*op, std::move(then))](std::size_t, const reply& got) {
    *page = record_ids_of(got);
    return true;
  };
  return op;
}

operation_ptr erasing(std::vector<erasure::chunk> chunks, transport::done then) {
  auto op = std::make_shared<operation>(chunks.size());
  op->doing = [](std::size_t) { return "erase results"; };
  op->encode = [all = std::move(chunks)](std::size_t i, const operation::sink& send) {
    const std::string key = kKeyPrefix + all[i].id;
    if (all[i].id.rfind(kDyingMarker, 0) == 0) {
      return all[i].data.empty() ? send(command{"DEL", key}) : send(command{"HDEL", key, "1-1 " + all[i].data});
    }
    send(command{"EVAL", kEraseScript, "1", key, all[i].data, all[i].instead});
  };
  op->then = [then = std::move(then)](const std::vector<maybe_failure>& all) { then(first_failure(all)); };
  return op;
}

operation_ptr exchanging(const exchanged_value& what, transport::reply<std::string> then) {
  auto op = std::make_shared<operation>(1);
  op->doing = [key = what.key](std::size_t) { return "change the key " + key; };
  op->encode = [what](std::size_t, const operation::sink& send) {
    const std::string ttl = std::to_string(what.ttl.count());
    send(command{"EVAL", kExchangeScript, "1", kClaimPrefix + what.key, what.expected, what.value, ttl});
  };
  op->read = [value = answer_of(*op, std::move(then))](std::size_t, const reply& got) {
    *value = got.text;
    return true;
  };
  return op;
}

operation_ptr asking_for_losses(transport::reply<std::optional<unix_ms>> then) {
  auto op = std::make_shared<operation>(1);
  op->doing = [](std::size_t) { return "ask for the last loss of data"; };
  op->encode = [](std::size_t, const operation::sink& send) {
    send(command{"EVAL", kIntactScript, "1", kClaimPrefix + std::string("intact since")});
  };
  op->read = [since = answer_of(*op, std::move(then))](std::size_t, const reply& got) {
    std::string_view text = got.text;
    if (unix_ms time = 0; take_number(text, time)) *since = time;
    return true;
  };
  return op;
}

}  // namespace leveret::core::redis
