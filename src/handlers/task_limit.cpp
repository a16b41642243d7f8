#include "handlers/task_limit.hpp"

#include <algorithm>
#include <cmath>
#include <stdexcept>
#include <tuple>

#include "base/text.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"
#include "gates/commands.hpp"

namespace leveret::core {
namespace {

constexpr std::int64_t kMaxPermits = 1'000'000'000;

/// NaN unless the value is a number, or a text with one, as which a Decimal is sent.
double number_of(std::string_view value) {
  if (value.size() > 2 && value.front() == '"') value = value.substr(1, value.size() - 2);
  return parse_number<double>(value).value_or(std::nan(""));
}

task_limit read_limit(std::string_view task, std::string_view object) {
  const std::int64_t most = number_in(object, "most", 0);
  if (most < 1 || most > kMaxPermits) throw std::invalid_argument("a limit must allow 1 to 1,000,000,000 jobs");
  task_limit limit;
  limit.most = static_cast<std::uint32_t>(most);
  limit.per = std::chrono::milliseconds(number_in(object, "per_ms", 0));
  if (limit.per.count() < 0 || limit.per > kUnusedGateStays) {
    throw std::invalid_argument("the span of a limit must be from a millisecond to 366 days");
  }
  limit.name = name_in(object, "name");
  limit.key = job_value(name_in(object, "key"), object);
  limit.header = name_in(object, "header");
  const std::string_view cost = member_of(object, "cost");
  limit.cost = job_value(name_in(cost, "name"), cost);
  if (!limit.key.name.empty() && !limit.header.empty()) {
    throw std::invalid_argument("a limit has both a key and a header; give two limits, or leave out one");
  }
  limit.until_end = name_in(object, "until") == "end";
  if (limit.until_end && limit.per.count() != 0) {
    throw std::invalid_argument("a rate cannot last until the end of a job; give two limits");
  }
  limit.gates =
      limit_gates(task, {limit.name, limit.per, limit.until_end, limit.key.name + limit.header, limit.cost.name});
  return limit;
}

}  // namespace

std::string task_limit::gate_of(std::string_view line, bool foreign) const {
  if (header.empty()) return key.name.empty() ? gates : gate_of_key(gates, key.text_of(line, foreign));
  const std::string_view value = member_of(member_of(line, "headers"), header);
  return gate_of_key(gates, key_text(value.empty() ? "null" : value, key_type::any));
}

std::optional<std::uint32_t> task_limit::cost_of(std::string_view line, bool foreign) const {
  if (cost.name.empty()) return 1;
  const double number = number_of(cost.of(line, foreign));
  if (number >= 0 && number <= most) return static_cast<std::uint32_t>(std::ceil(number));
  return std::nullopt;
}

std::string task_limit::cost_error(std::string_view line, bool foreign) const {
  const std::string_view value = cost.of(line, foreign);
  const std::string start = "cannot run the job within its limit: its cost \"" + cost.name + "\" is ";
  if (number_of(value) > most) {
    return start + std::string(value) + ", and the whole limit is " + std::to_string(most) +
           "; send smaller jobs, or raise the limit in the code and replay it";
  }
  return start + (value == "null" ? "missing" : key_text(value, key_type::any)) + "; send a number from 0 to " +
         std::to_string(most);
}

std::vector<task_limit> read_limits(std::string_view task, std::string_view signature) {
  std::vector<task_limit> limits;
  for (json::element_scanner each(member_of(signature, "limits")); each.next();) {
    limits.push_back(read_limit(task, each.raw_value()));
  }
  const auto rank = [](const task_limit& l) {
    return std::tuple(!l.until_end, !l.has_key(), l.per.count() != 0, std::string_view(l.gates));
  };
  std::sort(limits.begin(), limits.end(), [&](const task_limit& a, const task_limit& b) { return rank(a) < rank(b); });
  const auto same = [](const task_limit& a, const task_limit& b) { return a.gates == b.gates; };
  if (std::adjacent_find(limits.begin(), limits.end(), same) != limits.end()) {
    throw std::invalid_argument("it has the same limit twice; leave out one, or give them different names");
  }
  return limits;
}

}  // namespace leveret::core
