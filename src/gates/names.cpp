#include "gates/names.hpp"

#include <algorithm>
#include <array>
#include <cstddef>

#include "base/text.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

/// By gate_kind.
constexpr std::array<std::string_view, 11> kPrefixes{"job ",     "catch ", "told ",   "sent ",    "ends ", "limit ",
                                                     "numbers ", "order ", "parked ", "versions", ""};
constexpr std::string_view kGroupReply = "gate:";
constexpr std::string_view kUntilEnd = "00";
constexpr std::string_view kCost = " cost=";
constexpr char kLineMark = '\x1f';

bool has_prefix(std::string_view text, std::string_view prefix) noexcept { return text.rfind(prefix, 0) == 0; }

std::string name_of(gate_kind kind, std::string_view rest) { return gates_of_kind(kind).append(rest); }

std::string_view without_kind(std::string_view gate) {
  return gate.substr(kPrefixes.at(static_cast<std::size_t>(kind_of_gate(gate))).size());
}

/// Removes the last tab and what follows it, and returns the latter. Empty if there is no tab.
std::string_view take_last_field(std::string_view& text) {
  const std::size_t tab = text.rfind('\t');
  if (tab == std::string_view::npos) return {};
  const std::string_view field = text.substr(tab + 1);
  text = text.substr(0, tab);
  return field;
}

}  // namespace

gate_kind kind_of_gate(std::string_view gate) noexcept {
  std::size_t kind = 0;
  while (!has_prefix(gate, kPrefixes[kind])) ++kind;
  return static_cast<gate_kind>(kind);
}

std::string gates_of_kind(gate_kind kind) { return std::string(kPrefixes.at(static_cast<std::size_t>(kind))); }

std::string steps_gate(std::string_view job, unix_ms first_since) {
  return steps_gates(job) + std::to_string(first_since);
}

std::string steps_gates(std::string_view job) { return name_of(gate_kind::steps, job) + ' '; }

std::optional<unix_ms> first_since_of_gate(std::string_view gate) {
  if (kind_of_gate(gate) != gate_kind::steps) return std::nullopt;
  return parse_number<unix_ms>(gate.substr(gate.rfind(' ') + 1));
}

std::string catch_gate(std::string_view steps) { return name_of(gate_kind::catches, without_kind(steps)); }

std::string told_gate(std::string_view job) { return name_of(gate_kind::told, job); }

std::string parked_gate(const message& m) {
  return name_of(gate_kind::parked, without_shard(base_queue(m.queue))) + '\t' + m.id;
}

std::string sent_gate(std::string_view group) { return name_of(gate_kind::sent, group); }

std::string ends_gate(std::string_view group) { return name_of(gate_kind::ends, group); }

std::string_view group_of_gate(std::string_view gate) {
  return kind_of_gate(gate) == gate_kind::ends ? without_kind(gate) : std::string_view();
}

std::string reply_of_group(std::string_view group) { return std::string(kGroupReply).append(group); }

bool is_group_reply(std::string_view reply) noexcept { return has_prefix(reply, kGroupReply); }

std::string_view group_of_reply(std::string_view reply) {
  return is_group_reply(reply) ? reply.substr(kGroupReply.size()) : std::string_view();
}

std::string gate_of_reply(std::string_view reply) { return ends_gate(group_of_reply(reply)); }

std::string limit_gates(std::string_view task, const limit_name& declared) {
  const bool is_named = !declared.name.empty();
  std::string limit = gates_named(gate_kind::limit, is_named ? std::string_view(declared.name) : task);
  limit.append(declared.until_end ? std::string(kUntilEnd) : std::to_string(declared.per.count())).push_back('\t');
  if (!declared.by.empty()) limit.append(is_named ? "*" : declared.by);
  if (!declared.cost.empty()) limit.append(kCost).append(is_named ? "*" : declared.cost);
  return limit + '\t';
}

std::string gate_of_key(std::string_view limit, std::string_view key) { return std::string(limit).append(key); }

std::string turn_gate(std::string_view queue, std::string_view key) {
  return gates_named(gate_kind::turn, queue).append(kUntilEnd).append("\t*\t").append(key);
}

std::string numbers_gate(std::string_view gate) {
  if (kind_of_gate(gate) != gate_kind::limit) return {};
  return name_of(gate_kind::numbers, limit_of_gate(without_kind(gate)));
}

std::string limit_of_numbers(std::string_view numbers) { return name_of(gate_kind::limit, without_kind(numbers)); }

limit_name read_limit_name(std::string_view gate) {
  std::string_view rest = without_kind(gate);
  take_last_field(rest);  // the key
  const std::string_view by = take_last_field(rest);
  const std::string_view per = take_last_field(rest);
  const std::size_t cost = std::min(by.find(kCost), by.size());
  return {std::string(rest), std::chrono::milliseconds(parse_number<std::int64_t>(per).value_or(0)), per == kUntilEnd,
          std::string(by.substr(0, cost)), std::string(by.substr(std::min(cost + kCost.size(), by.size())))};
}

std::string_view limit_of_gate(std::string_view gate) { return gate.substr(0, gate.rfind('\t') + 1); }

std::string_view key_of_gate(std::string_view gate) { return gate.substr(gate.rfind('\t') + 1); }

std::string behind_limit(std::string_view gate) { return std::string(gate.substr(0, gate.rfind('\t'))) + '\n'; }

std::string gates_named(gate_kind kind, std::string_view name) { return name_of(kind, name) + '\t'; }

std::string_view gates_named_like(std::string_view gate) { return gate.substr(0, gate.find('\t') + 1); }

std::string line_gate(std::string_view gate, std::uint32_t max_width, std::uint64_t hash) {
  std::string line = line_gates(limit_of_gate(gate)) + std::to_string(max_width) + ' ' + std::to_string(hash);
  return line.append(1, kLineMark).append(key_of_gate(gate));
}

std::string line_gates(std::string_view limit) { return std::string(limit) + kLineMark; }

bool is_line(std::string_view gate) noexcept {
  const std::size_t key = gate.rfind('\t') + 1;
  return key < gate.size() && gate[key] == kLineMark && kind_of_gate(gate) == gate_kind::limit;
}

std::string gate_of_line(std::string_view line) {
  return is_line(line) ? gate_of_key(limit_of_gate(line), line.substr(line.rfind(kLineMark) + 1)) : std::string(line);
}

std::uint32_t max_width_of(std::string_view line) {
  const std::string_view key = key_of_gate(line);
  return parse_number<std::uint32_t>(key.substr(1, key.find(' ') - 1)).value_or(1);
}

}  // namespace leveret::core
