/// One call of the store: a command for each chunk or message id, and their replies. Used on the I/O thread only.
#pragma once

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <string>
#include <vector>

#include "net/reactor.hpp"
#include "transports/replayed.hpp"
#include "transports/stores/redis/resp.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core::redis {

// Everything that Leveret stores in Redis. The chunks of a message are the fields of one hash:
//
//   leveret:result:<message id>    "<first line>-<last line> <chunk>" -> its place, counted from 0
//
//   leveret:once:<key>             the job that has the key: see store_claims.hpp
//
// The chunk is the field and not the value, so that storing the same chunk again changes nothing. A range of lines
// alone does not identify a chunk, because an interrupted delivery leaves a chunk with only some of its lines. The
// places keep the order in which chunks came, for lines that ended twice. The key expires as a whole, `time_to_keep`
// after its newest chunk. See docs/adr/0017-results-in-redis.md.
inline constexpr const char* kKeyPrefix = "leveret:result:";
inline constexpr const char* kClaimPrefix = "leveret:once:";

class operation {
 public:
  operation(std::vector<result_chunk> chunks, results_store::kept then)
      : chunks_(std::move(chunks)), kept_(std::move(then)), outcomes_(chunks_.size()), answered_(chunks_.size()) {}
  operation(exchanged_value what, transport::reply<std::string> then)
      : exchanged_(std::move(what)), exchange_(std::move(then)), answered_(1) {}
  operation(std::vector<std::string> ids, transport::reply<std::vector<result_chunk>> then)
      : ids_(std::move(ids)), fetched_(std::move(then)), answered_(ids_.size()) {}
  operation(std::string cursor, transport::reply<record_page> then)
      : cursor_(std::move(cursor)), scanned_(std::move(then)), answered_(1) {}
  operation(std::vector<erasure::chunk> chunks, transport::done then)
      : erased_(std::move(chunks)), has_erased_(std::move(then)), answered_(erased_.size()) {}

  /// Returns the index of the next command to send, and counts it as sent. Only if `all_sent` is false.
  [[nodiscard]] std::size_t take_next();
  [[nodiscard]] bool all_sent() const noexcept { return next_ == answered_.size(); }
  [[nodiscard]] bool all_answered() const noexcept { return count_ == answered_.size(); }
  /// Marks sent commands without a reply as unsent. So a command may be sent twice.
  void unsend();

  template <class Send>
  void encode(std::size_t index, const limits& lim, Send&& send) const;
  void answer(std::size_t index, const reply& got, const std::string& where);
  /// Fails everything that has no reply.
  void fail(errc code, const std::string& why, const std::string& where);

  /// Calls back, on the loop.
  void tell(loop& to);

  net::reactor::timer_id deadline = 0;
  bool ended = false;

 private:
  [[nodiscard]] bool keeps() const noexcept { return kept_ != nullptr; }
  [[nodiscard]] bool exchanges() const noexcept { return exchange_ != nullptr; }
  void skip_answered();
  void set_failure(std::size_t index, errc code, const std::string& why, const std::string& where);

  std::vector<result_chunk> chunks_;
  results_store::kept kept_;
  std::vector<maybe_failure> outcomes_;

  std::vector<std::string> ids_;
  transport::reply<std::vector<result_chunk>> fetched_;
  std::vector<result_chunk> found_;
  maybe_failure not_found_;

  exchanged_value exchanged_;
  transport::reply<std::string> exchange_;
  std::string value_;

  std::string cursor_;
  transport::reply<record_page> scanned_;
  record_page page_;

  std::vector<erasure::chunk> erased_;
  transport::done has_erased_;

  std::vector<bool> answered_;
  std::size_t count_ = 0;  // replies received
  std::size_t next_ = 0;   // everything before it is sent or has a reply
};

// For Redis 2.6 and newer. A script, because a field must get its place in the step that stores it.
inline constexpr const char* kKeepScript =
    "if redis.call('HSETNX', KEYS[1], ARGV[1], redis.call('HLEN', KEYS[1])) == 1 then "
    "redis.call('EXPIRE', KEYS[1], ARGV[2]) end return 1";

// A job with a chosen id starts again, so everything stored belongs to an earlier job with that id.
inline constexpr const char* kRestartScript =
    "redis.call('DEL', KEYS[1]) redis.call('HSET', KEYS[1], ARGV[1], 0) redis.call('EXPIRE', KEYS[1], ARGV[2]) return "
    "1";

// The note of a replay. The job may die again with the same text, so its dead ends get other fields, with a 0 in front.
inline constexpr const char* kReplayScript =
    "if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 1 then return 1 end "
    "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do "
    "if field:sub(1, 1) ~= '0' and field:find(ARGV[3], 1, true) then local other = '0' .. field "
    "while redis.call('HSETNX', KEYS[1], other, redis.call('HGET', KEYS[1], field)) == 0 do other = '0' .. other end "
    "redis.call('HDEL', KEYS[1], field) end end "
    "redis.call('HSET', KEYS[1], ARGV[1], redis.call('HLEN', KEYS[1])) redis.call('EXPIRE', KEYS[1], ARGV[2]) return 1";

// Gives a chunk other data. The number of fields stays the same, because it is the next place.
inline constexpr const char* kEraseScript =
    "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do local space = field:find(' ', 1, true) "
    "if space and field:sub(space + 1) == ARGV[1] then local other = field:sub(1, space) .. ARGV[2] "
    "while redis.call('HSETNX', KEYS[1], other, redis.call('HGET', KEYS[1], field)) == 0 do other = '0' .. other end "
    "redis.call('HDEL', KEYS[1], field) end end return 1";

// A changed value keeps its time to live. Running the script twice changes nothing, because the marks differ.
inline constexpr const char* kExchangeScript =
    "local value = redis.call('GET', KEYS[1]) or '' if value ~= ARGV[1] then return value end "
    "if ARGV[2] == '' then redis.call('DEL', KEYS[1]) "
    "elseif value == '' then redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3]) "
    "else local left = redis.call('PTTL', KEYS[1]) "
    "if left > 0 then redis.call('SET', KEYS[1], ARGV[2], 'PX', left) end end return ARGV[2]";

template <class Send>
void operation::encode(std::size_t index, const limits& lim, Send&& send) const {
  if (keeps()) {
    const result_chunk& chunk = chunks_[index];
    const std::string key = kKeyPrefix + chunk.id;
    const std::string field =
        std::to_string(chunk.first_line) + "-" + std::to_string(chunk.last_line) + " " + chunk.data;
    const bool is_marked = chunk.data.find(R"(,"id_since":)") != std::string::npos;
    const char* const script = replayed_in(chunk.data).empty() ? kKeepScript
                               : is_marked                     ? kRestartScript
                                                               : kReplayScript;
    const std::string ttl = std::to_string(std::max<std::int64_t>(1, lim.time_to_keep(chunks_[index]).count()));
    const std::string dead = R"({"line":)" + std::to_string(chunk.first_line) + R"(,"state":"dead")";
    send(command{"EVAL", script, "1", key, field, ttl, dead});
  } else if (has_erased_) {
    const std::string key = kKeyPrefix + erased_[index].id;
    send(command{"EVAL", kEraseScript, "1", key, erased_[index].data, erased_[index].instead});
  } else if (exchanges()) {
    const std::string key = kClaimPrefix + exchanged_.key;
    const std::string ttl = std::to_string(exchanged_.ttl.count());
    send(command{"EVAL", kExchangeScript, "1", key, exchanged_.expected, exchanged_.value, ttl});
  } else if (scanned_) {
    const std::string cursor = cursor_.empty() ? "0" : cursor_;
    const std::string keys = kKeyPrefix + record_id("*");
    const std::string count = std::to_string(kRecordPageRows);
    send(command{"SCAN", cursor, "MATCH", keys, "COUNT", count});
  } else {
    const std::string key = kKeyPrefix + ids_[index];
    send(command{"HGETALL", key});
  }
}

}  // namespace leveret::core::redis
