/// Lets a packed array (contracts/README.md) be read as the nested arrays that it stands for, so that plugins of every
/// release take it. Nothing is unpacked in advance: its rows and numbers are values with an index beyond every tape.
#pragma once

#include <leveret/abi.h>

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>

namespace leveret::core {

/// A whole packed array, one of its rows, or one of its numbers.
class packed_part {
 public:
  /// Whether the value is a row or a number, and so has no place on the tape.
  [[nodiscard]] static bool is_inside(leveret_value value) noexcept { return value.index >> kTapeBits != 0; }
  /// Nullopt for other values, and for arrays whose elements C++ has no type for.
  [[nodiscard]] static std::optional<packed_part> of(leveret_value value) noexcept;

  /// Its kind, and its content if it is a number. One with invalid base64 is null.
  [[nodiscard]] leveret_argument decoded() const noexcept;
  /// Its elements. 0 for a number.
  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  /// The indexes of its elements are `kNext` apart.
  [[nodiscard]] leveret_value element(std::size_t i) const noexcept;
  /// As `leveret_host::copy_numbers`.
  [[nodiscard]] bool copy(char kind, std::size_t width, void* out) const noexcept;
  /// As nested arrays of numbers.
  void append_json(std::string& out) const;

  // An index has the array's place on the tape, above that the part's level, and above that its place in that level.
  static constexpr unsigned kTapeBits = 29;
  static constexpr unsigned kLevelBits = 7;
  static constexpr std::size_t kNext = std::size_t{1} << (kTapeBits + kLevelBits);

 private:
  [[nodiscard]] std::size_t place() const noexcept { return value_.index / kNext; }

  leveret_value value_{};
  std::string_view base64_;
  char kind_ = 0;  ///< NumPy's letter
  std::size_t width_ = 0;
  std::size_t size_ = 0;
  std::size_t levels_below_ = 0;
};

}  // namespace leveret::core
