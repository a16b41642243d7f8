#include "message/gates.hpp"

#include <algorithm>
#include <charconv>

#include "message/priority_order.hpp"

namespace leveret::core {
namespace {

constexpr std::string_view kStepsGate = "job ";
constexpr std::string_view kEndsGate = "ends ";
constexpr std::string_view kLimitGate = "limit ";
constexpr std::string_view kNumbersGate = "numbers ";
constexpr std::string_view kGroupReply = "gate:";

std::string with_prefix(std::string_view prefix, std::string_view rest) { return std::string(prefix).append(rest); }

bool has_prefix(std::string_view text, std::string_view prefix) noexcept {
  return text.substr(0, prefix.size()) == prefix;
}

std::string_view take_field(std::string_view& text, char separator) {
  const std::string_view field = text.substr(0, text.find(separator));
  text.remove_prefix(std::min(text.size(), field.size() + 1));
  return field;
}

template <class Number>
bool read_whole(std::string_view digits, Number& out) {
  const auto read = std::from_chars(digits.data(), digits.data() + digits.size(), out);
  return read.ec == std::errc() && read.ptr == digits.data() + digits.size();
}

}  // namespace

gate_changes& settlement::changed_gates() {
  if (gates.use_count() != 1) gates = std::make_shared<gate_changes>(gates ? *gates : gate_changes{});
  return const_cast<gate_changes&>(*gates);  // NOLINT(cppcoreguidelines-pro-type-const-cast): it is not shared
}

std::uint32_t gate_condition::cost() const noexcept {
  std::uint32_t permits = 0;
  return read_whole(from, permits) && permits > 0 ? permits : 1;
}

std::array<job_priority, 3> permit_order::now() const {
  std::array<job_priority, 3> all = priority_order(state % 10).now();
  std::stable_partition(all.begin(), all.end(),
                        [this](job_priority p) { return static_cast<std::uint32_t>(p) + 1 == state / 10; });
  return all;
}

number_keys::number_keys(std::string_view limit_gate) {
  if (!has_prefix(limit_gate, kLimitGate)) return;
  limit_gate.remove_prefix(kLimitGate.size());
  const std::size_t key = limit_gate.rfind('\t') + 1;
  gate = with_prefix(kNumbersGate, limit_gate.substr(0, key));
  keys = {with_prefix("=", limit_gate.substr(key)), "*"};
}

bool is_numbers_gate(std::string_view gate) noexcept { return has_prefix(gate, kNumbersGate); }

std::string steps_gate(std::string_view job, unix_ms first_since) {
  return with_prefix(kStepsGate, job) + ' ' + std::to_string(first_since);
}

std::optional<unix_ms> first_since_of_gate(std::string_view gate) {
  unix_ms since = 0;
  if (!has_prefix(gate, kStepsGate) || !read_whole(gate.substr(gate.rfind(' ') + 1), since)) return std::nullopt;
  return since;
}

std::string catch_gate(std::string_view steps) {
  return with_prefix("catch ", steps.substr(std::min(kStepsGate.size(), steps.size())));
}

void add_longest_wait(std::vector<gate_info>& limits, std::string_view gate, unix_ms since) {
  if (since == 0) return;
  const std::string_view limit = gate.substr(0, gate.find('\t') + 1);
  if (limits.empty() || limits.back().gate != limit) limits.emplace_back().gate = limit;
  unix_ms& oldest = limits.back().waiting_since;
  if (oldest == 0 || since < oldest) oldest = since;
}

std::map<std::string, job_gates> last_gates(const std::vector<gate_info>& gates) {
  std::map<std::string, job_gates> last;
  for (const gate_info& each : gates) {
    const std::optional<unix_ms> since = first_since_of_gate(each.gate);
    if (since && last[each.job].first_since <= *since) last[each.job] = {each.gate, *since, each.sealed};
  }
  for (const gate_info& each : gates) {
    const auto job = last.find(each.job);
    if (job == last.end() || each.gate != catch_gate(job->second.steps)) continue;
    job->second.catches = !job->second.has_returned;
    job->second.undoes = each.sealed;
  }
  return last;
}

std::string told_gate(std::string_view job) { return with_prefix("told ", job); }

std::string sent_gate(std::string_view group) { return with_prefix("sent ", group); }

std::string ends_gate(std::string_view group) { return with_prefix(kEndsGate, group); }

std::string_view group_of_gate(std::string_view gate) {
  return has_prefix(gate, kEndsGate) ? gate.substr(kEndsGate.size()) : std::string_view();
}

std::string reply_of_group(std::string_view group) { return with_prefix(kGroupReply, group); }

bool is_group_reply(std::string_view reply) noexcept { return has_prefix(reply, kGroupReply); }

std::string gate_of_reply(std::string_view reply) { return ends_gate(reply.substr(kGroupReply.size())); }

std::string sent_text(const sent_children& sent) {
  return sent.root + ' ' + std::to_string(sent.jobs) + ' ' + sent.queue + ' ' + sent.task;
}

std::optional<sent_children> read_sent(std::string_view text) {
  sent_children sent;
  sent.root = take_field(text, ' ');
  if (!read_whole(take_field(text, ' '), sent.jobs)) return std::nullopt;
  sent.queue = take_field(text, ' ');
  sent.task = text;
  return sent;
}

std::string permits_text(const permits& held) {
  std::string text = held.ticket + '\n' + held.origin;
  for (const std::string& gate : held.gates) text.append("\n").append(gate);
  return text;
}

std::optional<permits> permits_of(const message& m) {
  const std::string* const header = m.headers.empty() ? nullptr : m.find_header(kHeaderPermit);
  if (header == nullptr) return std::nullopt;
  std::string_view text = *header;
  permits held;
  held.ticket = take_field(text, '\n');
  held.origin = take_field(text, '\n');
  while (!text.empty()) held.gates.emplace_back(take_field(text, '\n'));
  if (held.ticket.empty() || held.origin.empty() || held.gates.empty()) return std::nullopt;
  return held;
}

}  // namespace leveret::core
