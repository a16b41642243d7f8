/// The parameters and results of queries, in PostgreSQL's binary format.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "transports/postgresql/client/libpq.hpp"

namespace leveret::core::postgresql {

/// A value of the type text: a queue's name, or a word of the schema. Other strings are bytea.
struct word {
  std::string_view text;
};
/// Whether a text has only the characters of queue names. Any other is stored as '_', so that no name fails a query.
[[nodiscard]] bool is_word(std::string_view text) noexcept;

/// A count or a size as a bigint. A larger one means as much as possible.
[[nodiscard]] inline std::int64_t as_bigint(std::uint64_t count) noexcept {
  return count > INT64_MAX ? INT64_MAX : static_cast<std::int64_t>(count);
}

/// An array of one type: bigint, bytea, text, or a row type of the schema. It may be a field of a row itself.
class array {
 public:
  enum class of : std::uint32_t { bytes = 17, numbers = 20, words = 25, rows = 16384 };  // the server ignores the last

  explicit array(of type = of::rows);
  explicit array(const std::vector<std::int64_t>& numbers);
  explicit array(const std::vector<std::string>& strings);

  template <class Value>
  void add(const Value& value) {
    put(value);
    count();
  }
  template <class... Fields>
  void add_row(const Fields&... fields) {
    const std::size_t start = begin_row(sizeof...(fields));
    ((put_type(fields), put(fields)), ...);
    end_row(start);
  }

  [[nodiscard]] std::string_view binary() const noexcept { return data_; }
  [[nodiscard]] std::string release() && { return std::move(data_); }
  /// An array of rows as SQL's text.
  [[nodiscard]] std::string literal() const;

 private:
  void put(std::int64_t number);
  void put(bool flag);
  void put(std::string_view bytes);
  void put(word name);
  void put(const array& values) { put(values.binary()); }
  void put_type(std::int64_t);
  void put_type(bool);
  void put_type(std::string_view);
  void put_type(word);
  void put_type(const array&);
  void count();
  std::size_t begin_row(std::uint32_t fields);
  void end_row(std::size_t start);

  std::string data_;
  std::uint32_t size_ = 0;
};

/// An argument of a function. It may refer to the value from which it was made.
class argument {
 public:
  argument(std::int64_t number);
  argument(bool flag) : own_(1, flag ? '\1' : '\0') {}
  argument(const std::string& bytes) : other_(bytes) {}
  argument(const char* bytes) : other_(bytes) {}
  argument(word name);
  argument(const array& values) : other_(values.binary()) {}
  argument(array&& values) : own_(std::move(values).release()) {}

  [[nodiscard]] std::string_view bytes() const noexcept { return other_.empty() ? std::string_view(own_) : other_; }

 private:
  std::string own_;
  std::string_view other_;
};

/// One row of `rows`, valid as long as that.
class row {
 public:
  row(const pg_result* result, int index) : result_(result), index_(index) {}

  [[nodiscard]] bool is_null(int column) const;
  [[nodiscard]] std::string_view view(int column) const;
  [[nodiscard]] std::string text(int column) const { return std::string(view(column)); }
  /// An integer or a boolean. Null is 0.
  [[nodiscard]] std::int64_t number(int column) const;
  [[nodiscard]] std::uint64_t count(int column) const { return static_cast<std::uint64_t>(number(column)); }
  [[nodiscard]] bool flag(int column) const { return number(column) != 0; }

 private:
  const pg_result* result_;
  int index_;
};

/// The result of a query.
class rows {
 public:
  rows() = default;
  /// Takes ownership.
  explicit rows(pg_result* result);

  [[nodiscard]] const pg_result* result() const noexcept { return result_.get(); }
  [[nodiscard]] std::size_t size() const noexcept { return all_.size(); }
  [[nodiscard]] auto begin() const noexcept { return all_.begin(); }
  [[nodiscard]] auto end() const noexcept { return all_.end(); }
  [[nodiscard]] const row& first() const { return all_.at(0); }
  [[nodiscard]] const row& last() const { return all_.at(all_.size() - 1); }

 private:
  std::shared_ptr<pg_result> result_;
  std::vector<row> all_;
};

}  // namespace leveret::core::postgresql
