/// Facts in memory, for transports that keep them there.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

class fact_map {
 public:
  fact_map() = default;
  /// All facts at a revision, without their history. They keep their order.
  fact_map(std::vector<fact> all, std::int64_t revision) : forgotten_(revision) { set(std::move(all), revision); }

  /// Applies changes that were made in one step. Afterwards the facts are at `revision`, which grows with every step.
  void set(std::vector<fact> changes, std::int64_t revision);
  /// As fact_store::read_facts, in the order in which they were set.
  [[nodiscard]] changed_facts after(std::int64_t revision) const;
  /// Returns nullopt if there is no such fact.
  [[nodiscard]] std::optional<std::string_view> value(std::string_view name) const;
  /// The names that start with `prefix`. Those of removed facts may be among them.
  [[nodiscard]] std::vector<std::string> names(std::string_view prefix) const;
  [[nodiscard]] std::int64_t revision() const noexcept { return revision_; }
  /// The size of names and values, and a few bytes more for each fact.
  [[nodiscard]] std::size_t bytes() const noexcept { return bytes_; }
  /// What `bytes` would be after these changes.
  [[nodiscard]] std::size_t bytes_after(const std::vector<fact>& changes) const;

 private:
  void forget_removed();

  std::map<std::uint64_t, fact> facts_;  // by the number of their last change; also removed ones, until forgotten
  std::map<std::string, std::uint64_t, std::less<>> numbers_;  // by name
  std::uint64_t changes_ = 0;
  std::size_t removed_ = 0;
  std::size_t bytes_ = 0;
  std::int64_t revision_ = 0;
  std::int64_t forgotten_ = 0;  // removed facts up to this revision are forgotten
};

}  // namespace leveret::core
