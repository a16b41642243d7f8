/// A growing text. Unlike std::string, it makes room once for a whole value, which is then written through a plain
/// pointer.
#pragma once

#include <charconv>
#include <cstddef>
#include <cstring>
#include <memory>
#include <string_view>

namespace leveret::core {

class text_buffer {
 public:
  [[nodiscard]] const char* data() const noexcept { return data_.get(); }
  [[nodiscard]] std::size_t size() const noexcept { return size_; }
  [[nodiscard]] std::string_view view() const noexcept { return {data_.get(), size_}; }
  /// Keeps the memory for the next text, unless it is very large.
  void clear() noexcept {
    size_ = 0;
    if (capacity_ <= kMaxKept) return;
    data_.reset();
    capacity_ = 0;
  }
  /// Drops everything behind `size`, which must not exceed the current size.
  void truncate(std::size_t size) noexcept { size_ = size; }

  /// A pointer to at least `room` writable bytes behind the text. `commit` sets how many were written.
  [[nodiscard]] char* reserve(std::size_t room) {
    if (capacity_ - size_ < room) grow(room);
    return data_.get() + size_;
  }
  void commit(const char* end) noexcept { size_ = static_cast<std::size_t>(end - data_.get()); }

  void push(char c) {
    *reserve(1) = c;
    ++size_;
  }
  void append(std::string_view text) {
    char* to = reserve(text.size());
    if (!text.empty()) std::memcpy(to, text.data(), text.size());
    size_ += text.size();
  }
  template <class Integer>
  void append_integer(Integer value) {
    constexpr std::size_t kMaxDigits = 20;
    char* const to = reserve(kMaxDigits);
    commit(std::to_chars(to, to + kMaxDigits, value).ptr);
  }

 private:
  static constexpr std::size_t kMaxKept = std::size_t{4} << 20;

  [[gnu::noinline]] void grow(std::size_t room) {
    std::size_t capacity = capacity_ < 512 ? 1024 : capacity_ * 2;
    if (capacity < size_ + room) capacity = size_ + room;
    std::unique_ptr<char[]> data(new char[capacity]);
    if (size_ != 0) std::memcpy(data.get(), data_.get(), size_);
    data_ = std::move(data);
    capacity_ = capacity;
  }

  std::unique_ptr<char[]> data_;
  std::size_t size_ = 0;
  std::size_t capacity_ = 0;
};

}  // namespace leveret::core
