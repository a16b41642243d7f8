#include "codec/packed_array.hpp"

#include <cmath>
#include <cstdint>
#include <cstring>
#include <leveret/base64.hpp>

#include "codec/scanner.hpp"
#include "codec/values.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kLevel = std::size_t{1} << packed_part::kTapeBits;
constexpr std::size_t kMaxDimensions = 64;
static_assert(kMaxNoticeBytes < kLevel / 2, "a tape has at most a word for each byte of its line");
static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__);

bool is_number_type(std::string_view dtype) noexcept {
  if (dtype.size() != 3) return false;
  const bool is_integer = dtype[1] == 'i' || dtype[1] == 'u';
  if (dtype[0] == '|') return dtype[2] == '1' && (is_integer || dtype[1] == 'b');
  const bool is_wide = dtype[2] == '4' || dtype[2] == '8';
  return dtype[0] == '<' && (is_integer ? is_wide || dtype[2] == '2' : is_wide && dtype[1] == 'f');
}

template <class Number>
Number from_bits(std::uint64_t bits) noexcept {
  Number number;
  std::memcpy(&number, &bits, sizeof number);
  return number;
}

}  // namespace

std::optional<packed_part> packed_part::of(leveret_value value) noexcept {
  if (value.document == nullptr) return std::nullopt;
  const tape nodes(*static_cast<const simdjson::dom::document*>(value.document));
  const std::size_t at = value.index % kLevel;
  const auto is_member = [&nodes](std::size_t key, std::string_view name, char type) {
    return nodes.string(key) == name && nodes.type(key + 1) == type;
  };
  if (nodes.type(at) != '{' || nodes.count(at) != 3 || !is_member(at + 1, "leveret.array", '"') ||
      !is_member(at + 3, "shape", '[')) {
    return std::nullopt;
  }
  const std::string_view dtype = nodes.string(at + 2);
  const std::size_t shape = at + 4;
  const std::size_t dimensions = nodes.count(shape);
  if (!is_number_type(dtype) || dimensions == 0 || dimensions > kMaxDimensions ||
      !is_member(nodes.behind(shape), "base64", '"')) {
    return std::nullopt;
  }
  packed_part part;
  part.value_ = value;
  part.base64_ = nodes.string(nodes.behind(shape) + 1);
  part.kind_ = dtype[1];
  part.width_ = static_cast<std::size_t>(dtype[2] - '0');
  const std::size_t level = value.index % kNext / kLevel;
  part.levels_below_ = dimensions - level;
  std::size_t bytes = part.width_;
  for (std::size_t i = 0, each = shape + 1; i < dimensions; ++i, each += 2) {
    if (nodes.type(each) != 'l' || nodes.integer(each) < 1) return std::nullopt;
    if (__builtin_mul_overflow(bytes, nodes.uinteger(each), &bytes)) return std::nullopt;
    if (i == level) part.size_ = nodes.uinteger(each);
  }
  return bytes == leveret::detail::decoded_size(part.base64_) ? std::optional(part) : std::nullopt;
}

leveret_argument packed_part::decoded() const noexcept {
  leveret_argument out{};
  out.value = value_;
  std::uint64_t bits = 0;
  if (levels_below_ > 0) {
    out.kind = LEVERET_ARRAY;
  } else if (!leveret::detail::read_base64(base64_, place() * width_, width_, &bits)) {
    out.kind = LEVERET_NULL;
  } else if (kind_ == 'b') {
    out.kind = LEVERET_BOOLEAN;
    out.as.truth = bits != 0 ? 1 : 0;
  } else if (kind_ == 'f') {
    out.kind = LEVERET_DOUBLE;
    out.as.real = width_ == sizeof(float) ? static_cast<double>(from_bits<float>(bits)) : from_bits<double>(bits);
  } else if (kind_ == 'u' && bits > INT64_MAX) {
    out.kind = LEVERET_UNSIGNED;
    out.as.wide = bits;
  } else {
    const std::uint64_t sign = kind_ == 'i' ? std::uint64_t{1} << (8 * width_ - 1) : 0;
    out.kind = LEVERET_INTEGER;
    out.as.integer = from_bits<std::int64_t>((bits ^ sign) - sign);  // repeats the sign in the higher bits
  }
  return out;
}

leveret_value packed_part::element(std::size_t i) const noexcept {
  return {value_.document, value_.index % kNext + kLevel + (place() * size_ + i) * kNext};
}

bool packed_part::copy(char kind, std::size_t width, void* out) const noexcept {
  if (levels_below_ != 1 || kind != kind_ || width != width_) return false;
  return out == nullptr || leveret::detail::read_base64(base64_, place() * size_ * width_, size_ * width_, out);
}

void packed_part::append_json(std::string& out) const {
  const leveret_argument content = decoded();
  if (content.kind == LEVERET_ARRAY) {
    for (std::size_t i = 0; i < size_; ++i) {
      out.push_back(i == 0 ? '[' : ',');
      if (const std::optional<packed_part> each = of(element(i))) each->append_json(out);
    }
    out.push_back(']');
  } else if (content.kind == LEVERET_BOOLEAN) {
    out.append(content.as.truth != 0 ? "true" : "false");
  } else if (content.kind == LEVERET_INTEGER) {
    json::append_integer(out, content.as.integer);
  } else if (content.kind == LEVERET_UNSIGNED) {
    json::append_unsigned(out, content.as.wide);
  } else if (content.kind == LEVERET_DOUBLE && std::isfinite(content.as.real)) {
    json::append_double(out, content.as.real);
  } else {
    out.append("null");
  }
}

}  // namespace leveret::core
