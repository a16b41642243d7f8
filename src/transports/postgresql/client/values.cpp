#include "transports/postgresql/client/values.hpp"

#include <algorithm>

namespace leveret::core::postgresql {
namespace {

constexpr std::uint32_t kBooleanType = 16;
constexpr std::size_t kArraySizeAt = 12;
constexpr std::size_t kArrayHead = 20;

void write_number(char* to, std::uint64_t number, std::size_t bytes) {
  for (std::size_t i = bytes; i-- > 0; number >>= 8) to[i] = static_cast<char>(number & 0xffu);
}

void append_number(std::string& out, std::uint64_t number, std::size_t bytes = 4) {
  out.resize(out.size() + bytes);
  write_number(out.data() + out.size() - bytes, number, bytes);
}

std::uint64_t read_number(std::string_view bytes) {
  std::uint64_t number = 0;
  for (const char byte : bytes) number = number << 8 | static_cast<unsigned char>(byte);
  return number;
}

std::string_view take_bytes(std::string_view& from, std::size_t size) {
  const std::string_view taken = from.substr(0, size);
  from.remove_prefix(size);
  return taken;
}

bool is_word_sign(char c) noexcept {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= ':') || c == '.' || c == '_' || c == '-';
}

void append_word(std::string& out, word name) {
  for (const char c : name.text) out += is_word_sign(c) ? c : '_';
}

/// A field inside a row inside an array. Each of the two doubles backslashes.
void append_literal(std::string& out, std::uint64_t type, std::string_view value) {
  if (type == static_cast<std::uint32_t>(array::of::words)) {
    out.append("\\\"").append(value).append("\\\"");
  } else if (type == static_cast<std::uint32_t>(array::of::bytes)) {
    out += R"(\\\\x)";
    for (const char c : value) {
      const auto byte = static_cast<unsigned char>(c);
      out += "0123456789abcdef"[byte >> 4];
      out += "0123456789abcdef"[byte & 15];
    }
  } else {
    out += std::to_string(static_cast<std::int64_t>(read_number(value)));
  }
}

}  // namespace

bool is_word(std::string_view text) noexcept { return std::all_of(text.begin(), text.end(), is_word_sign); }

array::array(of type) {
  // Dimensions, whether it has nulls, the type, the size, the first index.
  for (const std::uint32_t number : {1u, 0u, static_cast<std::uint32_t>(type), 0u, 1u}) append_number(data_, number);
}

array::array(const std::vector<std::int64_t>& numbers) : array(of::numbers) {
  for (const std::int64_t number : numbers) add(number);
}

array::array(const std::vector<std::string>& strings) : array(of::bytes) {
  for (const std::string& bytes : strings) add(bytes);
}

void array::put(std::int64_t number) {
  append_number(data_, 8);
  append_number(data_, static_cast<std::uint64_t>(number), 8);
}

void array::put(bool flag) { put(std::string_view(flag ? "\1" : "\0", 1)); }

void array::put(std::string_view bytes) {
  append_number(data_, bytes.size());
  data_ += bytes;
}

void array::put(word name) {
  append_number(data_, name.text.size());
  append_word(data_, name);
}

void array::put_type(std::int64_t) { append_number(data_, static_cast<std::uint32_t>(of::numbers)); }
void array::put_type(bool) { append_number(data_, kBooleanType); }
void array::put_type(std::string_view) { append_number(data_, static_cast<std::uint32_t>(of::bytes)); }
void array::put_type(word) { append_number(data_, static_cast<std::uint32_t>(of::words)); }
void array::put_type(const array&) { append_number(data_, static_cast<std::uint32_t>(of::rows)); }

void array::count() { write_number(data_.data() + kArraySizeAt, ++size_, 4); }

std::size_t array::begin_row(std::uint32_t fields) {
  const std::size_t start = data_.size();
  append_number(data_, 0);
  append_number(data_, fields);
  return start;
}

void array::end_row(std::size_t start) {
  write_number(data_.data() + start, data_.size() - start - 4, 4);
  count();
}

std::string array::literal() const {
  std::string out = "{";
  out.reserve(2 * data_.size());
  for (std::string_view rest = binary().substr(kArrayHead); !rest.empty();) {
    out += "\"(";
    for (std::uint64_t fields = read_number(take_bytes(rest, 8).substr(4)); fields > 0; --fields) {
      const std::uint64_t type = read_number(take_bytes(rest, 4));
      const std::uint64_t size = read_number(take_bytes(rest, 4));
      append_literal(out, type, take_bytes(rest, size));
      out += fields > 1 ? "," : ")\"";
    }
    if (!rest.empty()) out += ',';
  }
  return out += '}';
}

argument::argument(std::int64_t number) { append_number(own_, static_cast<std::uint64_t>(number), 8); }
argument::argument(word name) { append_word(own_, name); }

bool row::is_null(int column) const { return pq().is_null(result_, index_, column) != 0; }

std::string_view row::view(int column) const {
  return {pq().value(result_, index_, column), static_cast<std::size_t>(pq().length(result_, index_, column))};
}

std::int64_t row::number(int column) const { return static_cast<std::int64_t>(read_number(view(column))); }

rows::rows(pg_result* result) : result_(result, pq().clear) {
  const int count = pq().row_count(result);
  all_.reserve(static_cast<std::size_t>(count));
  for (int i = 0; i < count; ++i) all_.emplace_back(result, i);
}

}  // namespace leveret::core::postgresql
