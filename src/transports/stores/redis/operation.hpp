/// One call of the store: a command for each chunk or message id, and their replies. Used on the I/O thread only.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "net/reactor.hpp"
#include "transports/stores/redis/resp.hpp"
#include "transports/transport.hpp"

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
  using sink = std::function<void(const command&)>;

  explicit operation(std::size_t commands) : outcomes_(commands), answered_(commands) {}

  /// Returns the index of the next command to send, and counts it as sent. Only if `all_sent` is false.
  [[nodiscard]] std::size_t take_next();
  [[nodiscard]] bool all_sent() const noexcept { return next_ == answered_.size(); }
  [[nodiscard]] bool all_answered() const noexcept { return count_ == answered_.size(); }
  /// Marks sent commands without a reply as unsent. So a command may be sent twice.
  void unsend();

  void answer(std::size_t index, const reply& got, const std::string& where);
  /// Fails everything that has no reply.
  void fail(errc code, const std::string& why, const std::string& where);

  /// The task that calls back, for the loop.
  [[nodiscard]] loop::task telling();

  // These get the index of a command.
  std::function<std::string(std::size_t)> doing;  ///< for errors
  std::function<void(std::size_t, const sink&)> encode;
  std::function<bool(std::size_t, const reply&)> read;  ///< may be null. False: Leveret has not written this
  /// Gets the outcome of each command.
  parts::result_store::kept then;

  net::reactor::timer_id deadline = 0;
  bool ended = false;

 private:
  void skip_answered();
  void set_failure(std::size_t index, errc code, const std::string& why, const std::string& where);

  std::vector<maybe_failure> outcomes_;
  std::vector<bool> answered_;
  std::size_t count_ = 0;  // replies received
  std::size_t next_ = 0;   // everything before it is sent or has a reply
};

using operation_ptr = std::shared_ptr<operation>;

// The calls of parts::result_store. `lim` must outlive the operation.
[[nodiscard]] operation_ptr keeping(std::vector<result_chunk> chunks, const transport_limits& lim,
                                    parts::result_store::kept then);
[[nodiscard]] operation_ptr fetching(std::vector<std::string> ids, transport::reply<std::vector<result_chunk>> then);
[[nodiscard]] operation_ptr scanning(const std::string& cursor, transport::reply<record_page> then);
[[nodiscard]] operation_ptr erasing(std::vector<erasure::chunk> chunks, transport::done then);
[[nodiscard]] operation_ptr exchanging(const exchanged_value& what, transport::reply<std::string> then);
[[nodiscard]] operation_ptr asking_for_losses(transport::reply<std::optional<unix_ms>> then);

[[nodiscard]] maybe_failure first_failure(const std::vector<maybe_failure>& all);

}  // namespace leveret::core::redis
