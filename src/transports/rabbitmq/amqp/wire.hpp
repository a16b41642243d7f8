/// AMQP 0-9-1 frames as bytes, with rabbitmq-c's encoders and decoders. Only this file includes that library. It uses
/// none of its connection state (net/socket.hpp says why), so none of its calls to abort() can be reached.
///
/// A frame has a type (1 byte), channel (2), size (4), payload, and 0xCE. A message has a method frame, a header frame
/// (class, weight, body size, properties), and as many body frames as the agreed frame size requires. The frames of a
/// message are contiguous within a channel. Channels may interleave.
#pragma once

#if __has_include(<rabbitmq-c/amqp.h>)
#include <rabbitmq-c/amqp.h>
#include <rabbitmq-c/framing.h>
#else
#include <amqp.h>
#include <amqp_framing.h>
#endif

#include <sys/uio.h>

#include <cstdint>
#include <deque>
#include <string>
#include <string_view>
#include <vector>

#include "message/message.hpp"

namespace leveret::core::rabbitmq {

inline constexpr std::size_t kFrameOverhead = 8;
inline constexpr std::uint32_t kFrameMax = 131'072;  ///< RabbitMQ's default; never more, and 4.1 needs at least 8192

[[nodiscard]] inline amqp_bytes_t as_bytes(std::string_view text) {
  return {text.size(), const_cast<char*>(text.data())};
}
[[nodiscard]] inline std::string_view as_view(amqp_bytes_t bytes) {
  return {static_cast<const char*>(bytes.bytes), bytes.len};
}

[[nodiscard]] inline std::string text_of(amqp_bytes_t bytes) { return std::string(as_view(bytes)); }

/// A table of arguments, headers or client properties to write. Refers to names and texts, and does not copy them.
class table {
 public:
  table& text(std::string_view name, std::string_view value);
  table& integer(std::string_view name, std::int64_t value);
  table& timestamp(std::string_view name, std::int64_t seconds);
  table& boolean(std::string_view name, bool value);
  table& nested(std::string_view name, const table& value);
  [[nodiscard]] amqp_table_t raw() const;

 private:
  amqp_field_value_t& add(std::string_view name, amqp_field_value_kind_t kind);
  std::vector<amqp_table_entry_t> entries_;
};

/// The properties of a message that Leveret uses.
struct properties {
  std::string message_id;
  std::string content_type;  ///< only for sent messages
  std::string reply_to;
  std::string correlation;    ///< correlation_id, in the form of `kHeaderCorrelation`
  std::string plain_headers;  ///< as in `delivery`; only for received messages
  std::string type;
  std::vector<header> headers;  ///< without the broker's own headers (x-death …) and the ones below
  std::int64_t jobs = 0;        ///< x-leveret-jobs; 0: unknown
  std::int64_t due = 0;         ///< x-leveret-due, unix_ms; 0: none
  std::int64_t returns = -1;    ///< the larger of x-delivery-count and x-acquired-count; -1: both are absent
  std::string death_reason;     ///< of the last death (the first entry of x-death)
  std::string death_queue;
  std::int64_t death_time = 0;  ///< unix_ms in whole seconds; 0: unknown
};

/// The text of a header. Empty if the header is missing.
[[nodiscard]] std::string_view text_header(const properties& p, std::string_view name);
/// A header with a whole number, as a number or as text. 0 if it is missing or has another form.
[[nodiscard]] std::int64_t number_header(const properties& p, std::string_view name);

/// Decodes the properties of a content header. Returns false if they are malformed.
[[nodiscard]] bool decode_properties(std::string_view payload, properties& out);

/// Bytes to write. Small frames are copied to shared buffers, and large bodies are referenced.
class output {
 public:
  output();
  output(const output&) = delete;
  output& operator=(const output&) = delete;

  void protocol_header();
  void heartbeat();
  /// Adds a method frame. Returns false, and adds nothing, if the method does not fit.
  [[nodiscard]] bool method(std::uint16_t channel, amqp_method_number_t id, void* decoded);
  /// Adds a persistent basic.publish. Returns false, and adds nothing, if the properties do not fit into a frame.
  [[nodiscard]] bool publish(std::uint16_t channel, std::string_view exchange, std::string_view routing_key,
                             const properties& props, const body& data, std::uint32_t frame_max);

  [[nodiscard]] bool empty() const noexcept { return pieces_.empty(); }
  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  /// The next bytes, in at most `count` parts. Returns the number of parts.
  [[nodiscard]] int parts(iovec* out, int count) const;
  void consumed(std::size_t size);

 private:
  // Either a buffer, or the bytes of a body.
  struct piece {
    std::string bytes;
    body shared;
    std::size_t begin = 0;
    std::size_t end = 0;
    bool is_shared = false;
  };

  char* reserve(std::size_t size);
  void frame_head(char* to, std::uint8_t type, std::uint16_t channel, std::size_t size);

  std::deque<piece> pieces_;
  std::vector<std::string> spare_;
  std::string scratch_;
  std::size_t size_ = 0;
};

[[nodiscard]] std::uint16_t read_u16(const char* at);
[[nodiscard]] std::uint32_t read_u32(const char* at);
[[nodiscard]] std::uint64_t read_u64(const char* at);

/// The memory for the decoder's tables, valid until the next `fresh`. Each transport has one I/O thread.
class decode_pool {
 public:
  decode_pool() { ::init_amqp_pool(&value_, 4096); }
  ~decode_pool() { ::empty_amqp_pool(&value_); }
  amqp_pool_t* fresh() {
    ::recycle_amqp_pool(&value_);
    return &value_;
  }

 private:
  amqp_pool_t value_{};
};

}  // namespace leveret::core::rabbitmq
