#include "transports/fact_map.hpp"

#include <algorithm>
#include <utility>

namespace leveret::core {

namespace {

constexpr std::size_t kMaxRemoved = 1000;  // removed facts that are remembered
constexpr std::size_t kFactOverhead = 10;  // for the two sizes, where a fact is stored

std::size_t size_of(std::string_view name, const std::optional<std::string_view>& value) {
  return value ? name.size() + value->size() + kFactOverhead : 0;
}

}  // namespace

void fact_map::set(std::vector<fact> changes, std::int64_t revision) {
  revision_ = revision;
  for (fact& change : changes) {
    const std::optional<std::string_view> old = value(change.name);
    if (!change.value && !old) continue;
    bytes_ = bytes_ - size_of(change.name, old) + size_of(change.name, change.value);
    std::uint64_t& number = numbers_[change.name];
    if (facts_.erase(number) != 0 && !old) --removed_;
    if (!change.value) ++removed_;
    number = ++changes_;
    change.revision = revision;
    facts_.emplace_hint(facts_.end(), number, std::move(change));
  }
  if (removed_ > kMaxRemoved) forget_removed();
}

void fact_map::forget_removed() {
  for (auto each = facts_.begin(); each != facts_.end();) {
    if (each->second.value) {
      ++each;
    } else {
      numbers_.erase(each->second.name);
      each = facts_.erase(each);
    }
  }
  removed_ = 0;
  forgotten_ = revision_;
}

changed_facts fact_map::after(std::int64_t revision) const {
  changed_facts out;
  out.revision = revision_;
  out.all = revision <= 0 || revision < forgotten_ || revision > revision_;
  for (auto each = facts_.rbegin(); each != facts_.rend() && (out.all || each->second.revision > revision); ++each) {
    if (!out.all || each->second.value) out.facts.push_back(each->second);
  }
  std::reverse(out.facts.begin(), out.facts.end());
  return out;
}

std::optional<std::string_view> fact_map::value(std::string_view name) const {
  const auto found = numbers_.find(name);
  if (found == numbers_.end()) return std::nullopt;
  return facts_.at(found->second).value;
}

std::vector<std::string> fact_map::names(std::string_view prefix) const {
  std::vector<std::string> out;
  for (auto each = numbers_.lower_bound(prefix); each != numbers_.end(); ++each) {
    if (each->first.compare(0, prefix.size(), prefix) != 0) break;
    out.push_back(each->first);
  }
  return out;
}

std::size_t fact_map::bytes_after(const std::vector<fact>& changes) const {
  std::map<std::string_view, std::size_t> sizes;  // the last change of a name counts
  for (const fact& f : changes) sizes[f.name] = size_of(f.name, f.value);
  std::size_t bytes = bytes_;
  for (const auto& [name, size] : sizes) bytes = bytes - size_of(name, value(name)) + size;
  return bytes;
}

}  // namespace leveret::core
