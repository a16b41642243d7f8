#include "codec/plain.hpp"

#include <cstring>

#include "codec/codec.hpp"

namespace leveret::core {

namespace {

static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "the first of eight bytes is the lowest");

constexpr char kArgsKey[] = R"(,"args":[)";
constexpr char kChecked[] = R"(,"checked":true)";
constexpr char kHeadersKey[] = R"(,"headers":{)";
constexpr char kRetryCountKey[] = R"(,"retry_count":)";
constexpr char kFirstAttempt[] = R"(,"retry_count":0})";
// Any such number fits into 64 bits; another digit behind them is not a comma.
constexpr std::ptrdiff_t kMaxDigits = 18;
constexpr std::uint64_t kOnes = 0x0101'0101'0101'0101;

/// The top bit is set in the first of eight bytes that is not plain text: a quote, a backslash, a control character, or
/// not ASCII. Bits above that byte have no meaning.
constexpr std::uint64_t first_special(std::uint64_t bytes) noexcept {
  const std::uint64_t quote = (bytes ^ kOnes * '"') - kOnes;
  const std::uint64_t backslash = (bytes ^ kOnes * '\\') - kOnes;
  const std::uint64_t control = bytes - kOnes * ' ';
  return (quote | backslash | control | bytes) & kOnes * 0x80;
}

/// The value of up to seven digits. `digits` are eight bytes, starting with the first digit, and `count` is the number
/// of digits. Leading zeros make them eight, and then neighbours are combined three times: pairs, fours, all.
constexpr std::uint64_t number_of(std::uint64_t digits, int count) noexcept {
  digits <<= 64 - 8 * count;
  digits = (digits * (10 << 8 | 1) >> 8) & 0x00ff'00ff'00ff'00ff;
  digits = (digits * (100 << 16 | 1) >> 16) & 0x0000'ffff'0000'ffff;
  return digits * (std::uint64_t{10'000} << 32 | 1) >> 32;
}
static_assert(number_of(0x0706'0504'0302'01, 7) == 1'234'567 && number_of(0xff07, 1) == 7);

/// Reads expected tokens. Returns false if there is another token, or one that is not plain. A token may extend beyond
/// the line's end into other bytes; then `at_end` does not become true.
class reader {
 public:
  explicit reader(std::string_view line) noexcept : at_(line.data()), end_(at_ + line.size()) {}

  [[nodiscard]] bool at_end() const noexcept { return at_ == end_; }
  [[nodiscard]] char next() const noexcept { return *at_; }

  bool take(char expected) noexcept {
    if (*at_ != expected) return false;
    ++at_;
    return true;
  }
  template <std::size_t N>
  bool take(const char (&expected)[N]) noexcept {
    if (std::memcmp(at_, expected, N - 1) != 0) return false;
    at_ += N - 1;
    return true;
  }
  /// The same for the last token.
  template <std::size_t N>
  bool take_end(const char (&expected)[N]) noexcept {
    return static_cast<std::size_t>(end_ - at_) == N - 1 && take(expected);
  }
  void skip(std::size_t bytes) noexcept { at_ += bytes; }
  [[nodiscard]] std::size_t taken(std::string_view line) const noexcept {
    return static_cast<std::size_t>(at_ - line.data());
  }

  /// Reads a string behind its opening quote.
  bool string(std::string_view& out) noexcept {
    std::uint64_t special = 0;
    const char* at = at_;
    for (; special == 0; at += sizeof special) {
      if (at >= end_) return false;
      std::memcpy(&special, at, sizeof special);
      special = first_special(special);
    }
    at += __builtin_ctzll(special) / 8;
    at -= sizeof special;
    out = {at_, static_cast<std::size_t>(at - at_)};
    at_ = at;
    return take('"');
  }

  bool integer(std::int64_t& out) noexcept {
    const bool negative = take('-');
    std::uint64_t digits = 0;
    std::memcpy(&digits, at_, sizeof digits);
    digits ^= kOnes * '0';
    // The top bit is set in each byte that is not a digit. Bits above the first one have no meaning.
    const std::uint64_t others = ((digits + kOnes * (0x80 - 10)) | digits) & kOnes * 0x80;
    if (others == 0) return long_integer(negative, out);
    const int count = __builtin_ctzll(others) / 8;
    const bool zero_first = (digits & 0xff) == 0;
    if (count == 0 || (zero_first && (count > 1 || negative))) return false;
    at_ += count;
    out = static_cast<std::int64_t>(number_of(digits, count));
    if (negative) out = -out;
    return true;
  }

  [[nodiscard]] bool beyond() const noexcept { return at_ >= end_; }

 private:
  /// Reads eight or more digits.
  bool long_integer(bool negative, std::int64_t& out) noexcept {
    const char* const first = at_;
    const char* const most = first + kMaxDigits;
    out = 0;
    for (; at_ != most; ++at_) {
      const unsigned digit = static_cast<unsigned char>(*at_) - unsigned{'0'};
      if (digit > 9) break;
      out = out * 10 + digit;
    }
    if (negative) out = -out;
    return *first != '0';
  }

  const char* at_;
  const char* const end_;
};

/// Writes a tape (values.hpp).
class writer {
 public:
  writer(std::uint64_t* words, std::uint8_t* strings) noexcept : words_(words), strings_(strings) {}

  void add(char type, std::uint64_t payload) noexcept { words_[next_++] = word(type, payload); }
  void integer(std::int64_t value) noexcept {
    add('l', 0);
    words_[next_++] = static_cast<std::uint64_t>(value);
  }
  /// In the buffer for strings: the size in four bytes, the text, and a zero.
  void string(std::string_view text) noexcept {
    add('"', used_);
    const auto size = static_cast<std::uint32_t>(text.size());
    std::memcpy(strings_ + used_, &size, sizeof size);
    std::memcpy(strings_ + used_ + sizeof size, text.data(), text.size());
    used_ += sizeof size + text.size();
    strings_[used_++] = 0;
  }
  /// Ends the array, which is the root of the tape.
  void end_array(std::uint64_t count) noexcept {
    add(']', kRoot);
    words_[kRoot] = word('[', count << 32 | next_);
  }

 private:
  static constexpr std::size_t kRoot = 1;  // the first word belongs to the tape itself

  static constexpr std::uint64_t word(char type, std::uint64_t payload) noexcept {
    return static_cast<std::uint64_t>(static_cast<unsigned char>(type)) << 56 | payload;
  }

  std::uint64_t* const words_;
  std::size_t next_ = kRoot + 1;
  std::uint8_t* const strings_;
  std::size_t used_ = 0;
};

bool read_argument(reader& from, writer& to) noexcept {
  std::string_view text;
  std::int64_t number = 0;
  if (from.next() <= '9' && from.next() != '"') {
    if (!from.integer(number)) return false;
    to.integer(number);
    return true;
  }
  switch (from.next()) {
    case '"':
      if (!from.take('"') || !from.string(text)) return false;
      to.string(text);
      return true;
    case 't':
      to.add('t', 0);
      return from.take("true");
    case 'f':
      to.add('f', 0);
      return from.take("false");
    case 'n':
      to.add('n', 0);
      return from.take("null");
    default:
      return false;
  }
}

/// Reads the arguments behind the opening bracket.
bool read_arguments(reader& from, writer to) noexcept {
  std::uint64_t count = 0;
  if (!from.take(']')) {
    do {
      if (from.beyond() || !read_argument(from, to)) return false;
      ++count;
    } while (from.take(','));
    if (!from.take(']')) return false;
  }
  to.end_array(count);
  return true;
}

}  // namespace

bool plain_reader::begins_as_last(std::string_view line) const noexcept {
  if (head_size_ == 0 || line.size() < head_size_) return false;
  std::uint64_t differences = 0;
  const auto compare = [&](std::size_t at) {
    std::uint64_t one[kStep / 8];
    std::uint64_t other[kStep / 8];
    std::memcpy(one, line.data() + at, sizeof one);
    std::memcpy(other, head_ + at, sizeof other);
    differences |= (one[0] ^ other[0]) | (one[1] ^ other[1]);
  };
  // The last step overlaps the previous one.
  for (std::size_t at = 0; at + kStep < head_size_; at += kStep) compare(at);
  compare(head_size_ - kStep);
  return differences == 0;
}

bool plain_reader::read_head(std::string_view line) noexcept {
  reader from(line);
  std::string_view task;
  head_size_ = 0;
  if (!from.take(kTask) || !from.string(task) || task.empty() || task.size() > kMaxTaskNameBytes) return false;
  head_has_args_ = from.take(kArgsKey);
  if (!head_has_args_ && !from.take(kRetryCountKey)) return false;
  if (from.beyond()) return false;
  ++task_number_;
  task_size_ = task.size();
  head_size_ = from.taken(line);
  std::memcpy(head_, line.data(), head_size_);
  return true;
}

bool plain_reader::read(std::string_view line, std::uint64_t* words, std::uint8_t* strings, plain_job& out) noexcept {
  if (line.size() > kMaxPlainBytes) return false;
  if (!begins_as_last(line) && !read_head(line)) return false;
  reader from(line);
  from.skip(head_size_);
  out.args = head_has_args_;
  out.retry_count = 0;
  out.headers = 0;
  if (out.args) {
    if (!read_arguments(from, writer(words, strings))) return false;
    if (from.take_end(kFirstAttempt)) return true;
    if (!from.beyond() && from.take(kChecked) && from.take_end(kFirstAttempt)) return true;
    const std::size_t behind = from.taken(line);
    if (from.take(kHeadersKey)) {
      out.headers = behind;
      return !from.beyond();
    }
    if (!from.take(kRetryCountKey)) return false;
  } else if (from.take_end("0}")) {
    return true;
  }
  std::int64_t retry_count = 0;
  if (!from.integer(retry_count) || !from.take('}') || !from.at_end()) return false;
  out.retry_count = static_cast<std::uint32_t>(retry_count);
  return retry_count >= 0 && retry_count <= kMaxRetryCount;
}

}  // namespace leveret::core
