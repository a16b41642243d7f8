#include "worker/limits/next_permit.hpp"

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <memory>
#include <set>
#include <string_view>
#include <utility>

#include "handlers/limit_key.hpp"
#include "settling/settling.hpp"
#include "settling/waits.hpp"

namespace leveret::core {
namespace {

/// So many jobs of a line ask for their permits at a time. More would mostly take permits only to give them back.
constexpr std::uint32_t kMaxLineWidth = 32;

/// After so many waits at a limit, a job keeps its earlier permits there. With a long span, that holds others up for
/// long.
int waits_before_keeping(const task_limit& limit) { return limit.per > std::chrono::minutes(1) ? 3 : 1; }

/// Jobs share a line if they need the same gates, and have the same `kind`. So whatever holds up the first job of a
/// line would hold up the others too.
needed_permits lines_for(const needed_permits& needed, const std::string& kind) {
  std::string gates = kind;
  std::string limits = kind;
  std::set<std::string_view> keys;
  const needed_permit* smallest = &needed.front();
  std::uint32_t width = kMaxLineWidth;
  for (const needed_permit& each : needed) {
    gates.append("\n").append(each.gate);
    limits.append("\n").append(each.limit->gates);
    if (each.limit->has_key()) keys.insert(key_of_gate(each.gate));
    if (each.limit->most < smallest->limit->most) smallest = &each;
    if (!each.limit->cost.name.empty()) width = 1;  // or a small job could overtake a large one
  }
  needed_permits lines{{smallest->limit, line_gate(smallest->gate, width, lasting_hash(gates))}};
  if (needed.size() == 2 || keys.size() < 2) return lines;
  // With a limit for each customer and one for each document, a customer would get a turn for each of its documents.
  for (const needed_permit& each : needed) {
    if (each.limit->has_key()) lines.push_back({each.limit, line_gate(each.gate, kMaxLineWidth, lasting_hash(limits))});
  }
  return lines;
}

/// How many of `order` are in `gates`, in that order, from the index `first`.
std::size_t count_in_order(const needed_permits& order, const std::vector<std::string>& gates, std::size_t first) {
  std::size_t count = 0;
  while (count < order.size() && first + count < gates.size() && gates[first + count] == order[count].gate) ++count;
  return count;
}

class permit_request {
 public:
  permit_request(parked_message& next, const message& from, const needed_permits& needed,
                 const std::optional<permits>& held)
      : next_(next),
        from_(from),
        needed_(needed),
        base_(held ? *held : permits{{}, origin_of(from), {}}),
        has_(std::exchange(base_.gates, {})),
        wait_{1, priority_of(base_.origin), from.find_header(kHeaderResumes) != nullptr} {
    if (!has_.empty() && is_turn_gate(has_.front())) {
      base_.gates.push_back(has_.front());
      has_.erase(has_.begin());
    }
    // A job with a permit until its end goes on without a line, because an older worker would take that permit there.
    const bool has_lasting = needed.front().limit->until_end && count_in_order(needed, has_, 0) > 0;
    if (needed.size() > 1 && !has_lasting) lines_ = lines_of(wait_.priority);
  }

  void make() {
    const std::size_t lines = count_in_order(lines_, has_, 0);
    const std::size_t in_order = lines == lines_.size() ? count_in_order(needed_, has_, lines) : 0;
    // Permits are kept only in the order of the limits. Another order could deadlock.
    const std::size_t kept = lines + in_order == has_.size() ? in_order : 0;
    if (base_.gates.empty() && lines + kept == 0) base_.ticket = next_.msg.id;
    if (lines < lines_.size()) {
      // With other permits it comes from a hold or from an older worker, and has waited for its turn already.
      wait_.ahead = wait_.ahead || has_.size() > lines;
      return wait_at(lines_[lines], permit_header(lines + 1, 0, 0));
    }
    if (!lines_.empty()) next_.variants = variants();
    wait_at(needed_[kept], keeping_up_to(kept));
  }

 private:
  [[nodiscard]] needed_permits lines_of(job_priority priority) const {
    const std::string level = wait_.ahead ? "ahead" : std::to_string(static_cast<int>(priority));
    return lines_for(needed_, std::string(base_queue(next_.msg.queue)) + ' ' + level);
  }

  /// A limit sees only the first jobs of each line, so a rate that frees many permits would serve all priorities alike.
  /// Therefore a job waits once in a more urgent line if that is full, where its level gets one permit in ten.
  [[nodiscard]] std::vector<limit_variant> in_urgent_lines(const std::string& waits, bool has_waited) const {
    std::vector<limit_variant> found;
    for (const job_priority level : {job_priority::high, job_priority::normal}) {
      if (level == wait_.priority || wait_.ahead) break;
      const needed_permit line = lines_of(level).front();
      if (has_waited && line.gate != has_.back()) continue;  // with its permit, the store gives that back
      permits named = with_gates(lines_.size(), 0, 0);
      named.gates.push_back(line.gate);
      std::vector<header> headers = next_.msg.headers;
      headers.push_back({kHeaderPermit, permits_text(named)});
      headers.push_back({kHeaderWaits, waits});
      found.push_back({line.gate, line.limit->most, wait_for(line), std::move(headers)});
    }
    return found;
  }

  /// The turn, so many lines, and the limits from `first` up to but not including `end`.
  [[nodiscard]] permits with_gates(std::size_t lines, std::size_t first, std::size_t end) const {
    permits named = base_;
    for (std::size_t i = 0; i < lines; ++i) named.gates.push_back(lines_[i].gate);
    for (std::size_t i = first; i < end; ++i) named.gates.push_back(needed_[i].gate);
    return named;
  }
  [[nodiscard]] header permit_header(std::size_t lines, std::size_t first, std::size_t end) const {
    return {kHeaderPermit, permits_text(with_gates(lines, first, end))};
  }

  /// A job that waits for its last permit leaves its lines, so that no job runs with a line's permit.
  [[nodiscard]] header keeping_up_to(std::size_t last) const {
    return permit_header(last + 1 == needed_.size() ? 0 : lines_.size(), 0, last + 1);
  }

  [[nodiscard]] permit_wait wait_for(const needed_permit& one) const { return {one.cost, wait_.priority, wait_.ahead}; }

  void wait_at(const needed_permit& one, header named) {
    next_.until = {one.gate, wait_for(one)};
    next_.acquire = {base_.ticket, one.limit->most};
    next_.msg.headers.push_back(std::move(named));
  }

  [[nodiscard]] std::shared_ptr<const admission> variants() const {
    const std::string* const noted = from_.find_header(kHeaderWaits);
    std::string waits = noted != nullptr ? *noted : std::string();
    waits.resize(needed_.size(), '0');
    admission all{in_urgent_lines(waits, noted != nullptr), next_.msg.headers};
    all.admitted.push_back(keeping_up_to(needed_.size() - 1));
    for (std::size_t i = 0; i < needed_.size(); ++i) {
      const bool keeps = waits[i] - '0' >= waits_before_keeping(*needed_[i].limit);
      std::vector<header> headers = next_.msg.headers;
      headers.push_back(keeps ? keeping_up_to(i) : permit_header(lines_.size(), i, i + 1));
      headers.push_back({kHeaderWaits, waits});
      if (!keeps) ++headers.back().value[i];
      all.limits.push_back({needed_[i].gate, needed_[i].limit->most, wait_for(needed_[i]), std::move(headers)});
    }
    return std::make_shared<const admission>(std::move(all));
  }

  parked_message& next_;
  const message& from_;
  const needed_permits& needed_;
  permits base_;                  // its only gate is the job's turn, if it has one
  std::vector<std::string> has_;  // the job's other gates
  permit_wait wait_;
  needed_permits lines_;
};

}  // namespace

bool lacks_permit(const needed_permits& needed, const std::optional<permits>& held) {
  return std::any_of(needed.begin(), needed.end(), [&held](const needed_permit& each) {
    return !held || std::find(held->gates.begin(), held->gates.end(), each.gate) == held->gates.end();
  });
}

void ask_for_next_permit(parked_message& next, const message& from, const needed_permits& needed,
                         const std::optional<permits>& held) {
  permit_request(next, from, needed, held).make();
}

}  // namespace leveret::core
