#include "gates/stored_form.hpp"

#include <algorithm>
#include <chrono>
#include <variant>

#include "base/text.hpp"
#include "gates/fields.hpp"

namespace leveret::core {
namespace {

constexpr std::chrono::hours kNumbersStay(24 * 366 * 150);
/// The `job` of a gate with numbers. With a job, no program takes it for a limit's gate.
constexpr const char* kNumbersJob = "numbers";

std::uint32_t read_cost(std::string_view digits) {
  return std::max(parse_number<std::uint32_t>(digits).value_or(1), 1U);
}

stored_change row_of(const release_permit& c) { return {c.gate, c.ticket, c.most, c.rest.count()}; }
stored_change row_of(const declare_limit& c) { return {c.gate, {}, c.most}; }
stored_change row_of(const hold_gate& c) { return {c.gate, {}, c.most, 0, c.time.count()}; }
stored_change row_of(const plan_again& c) { return {c.gate}; }

}  // namespace

stored_wait stored_form(const gate_condition& until) {
  if (const signal_wait* const wait = until.signal()) return {0, wait->from, wait->to};
  if (const children_wait* const wait = until.children()) return {wait->count};
  if (const permit_wait* const wait = until.permit()) {
    return {wait->ahead ? 1U : 0U, wait->cost == 1 ? std::string() : std::to_string(wait->cost),
            stored_priority(wait->priority)};
  }
  return {};
}

gate_condition read_wait(std::string gate, stored_wait stored, bool is_for_permit) {
  if (is_for_permit) return {std::move(gate), read_permit_wait(stored)};
  if (stored.entries > 0) return {std::move(gate), children_wait{stored.entries}};
  if (stored.from.empty() && stored.to.empty()) return {std::move(gate), timer_wait{}};
  return {std::move(gate), signal_wait{std::move(stored.from), std::move(stored.to)}};
}

permit_wait read_permit_wait(const stored_wait& stored) {
  const job_priority p = stored.to == "high"  ? job_priority::high
                         : stored.to == "low" ? job_priority::low
                                              : job_priority::normal;
  return {read_cost(stored.from), p, stored.entries == 1};
}

const char* stored_priority(job_priority p) noexcept {
  return p == job_priority::high ? "high" : p == job_priority::low ? "low" : "";
}

stored_change stored_form(const permit_change& change) {
  return std::visit([](const auto& each) { return row_of(each); }, change);
}

stored_number stored_form(const set_limit& number) {
  const std::string gate = numbers_gate(number.limit);
  return {{gate, kNumbersJob, {}, kNumbersStay},
          {gate, stored_number_key(number.key), number.most ? std::to_string(*number.most) : std::string(), true}};
}

set_limit read_set_limit(const gate_entry& entry) {
  set_limit number{limit_of_numbers(entry.gate), {}, parse_number<std::uint32_t>(entry.value)};
  if (entry.key.rfind('=', 0) == 0) number.key = entry.key.substr(1);
  return number;
}

std::string stored_number_key(std::optional<std::string_view> key) { return key ? "=" + std::string(*key) : "*"; }

permit_order read_permit_order(std::int64_t stored) {
  permit_order order{static_cast<std::uint32_t>(stored % 10)};
  if (const std::int64_t first = stored / 10; first >= 1 && first <= 3)
    order.stays_first = static_cast<job_priority>(first - 1);
  return order;
}

std::int64_t stored_seal(bool sealed, const permit_order& order) {
  const std::int64_t first = order.stays_first ? static_cast<std::int64_t>(*order.stays_first) + 1 : 0;
  return (sealed ? 1 : 0) + 2 * (10 * first + order.starts);
}

std::pair<bool, permit_order> read_seal(std::int64_t stored) {
  return {stored % 2 != 0, read_permit_order(std::max<std::int64_t>(stored, 0) / 2)};
}

std::string stored_queue_and_count(const std::string& queue, std::int64_t count) {
  return count == 1 ? queue : queue + '\t' + std::to_string(count);
}

std::pair<std::string, std::int64_t> read_queue_and_count(std::string_view stored) {
  const std::string_view queue = take_field(stored, '\t');
  return {std::string(queue), read_cost(stored)};
}

std::string sent_text(const sent_children& sent) {
  return sent.root + ' ' + std::to_string(sent.jobs) + ' ' + sent.queue + ' ' + sent.task;
}

std::optional<sent_children> read_sent(std::string_view text) {
  sent_children sent;
  sent.root = take_field(text, ' ');
  const std::optional<std::uint32_t> jobs = parse_number<std::uint32_t>(take_field(text, ' '));
  if (!jobs) return std::nullopt;
  sent.jobs = *jobs;
  sent.queue = take_field(text, ' ');
  sent.task = text;
  return sent;
}

}  // namespace leveret::core
