#include "gates/gates.hpp"

#include <algorithm>
#include <charconv>

#include "message/priority_order.hpp"

namespace leveret::core {
namespace {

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

number_keys::number_keys(std::string_view limit_gate)
    : gate(numbers_gate(limit_gate)), keys{"=" + std::string(key_of_gate(limit_gate)), "*"} {}

bool is_numbers_gate(std::string_view gate) noexcept { return kind_of_gate(gate) == gate_kind::numbers; }

void add_longest_wait(std::vector<gate_info>& limits, std::string_view gate, unix_ms since) {
  if (since == 0) return;
  const std::string_view limit = gates_named_like(gate);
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
