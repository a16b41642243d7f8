#include "worker/recovery/returned_deliveries.hpp"

#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "codec/id_since.hpp"
#include "codec/result_lines.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "settling/redelivery.hpp"

namespace leveret::core {
namespace {

/// Whether the crashes of a delivery are about to count against its only job, and a new step would excuse them.
bool may_be_forgiven(transport& broker, const consumed_queue& queue, const delivery& d) {
  const bool counts = queue.suspects ? crashes_of(d) > 0 : queue.isolate && crashes_of(d) > kReturnsInPlace;
  return broker.gates() != nullptr && counts && !starts_once(d.msg) && split_lines(d.msg.data.view()).size() == 2;
}

/// A delivery whose jobs have their results stored, or count as unstarted. Its worker was lost in the middle of its
/// settlement, so settling it again gives the sender, the dead queue and `Middleware.ended` what they may lack.
class stored_work final : public work {
 public:
  stored_work(delivery d, const std::vector<result_chunk>& chunks, line_returner& returner) : work(std::move(d)) {
    std::map<std::pair<std::string, std::uint32_t>, std::uint32_t> places;
    for (std::uint32_t i = 0; i < lines(); ++i) {
      const job_identity who = returner.identify(what().msg, line(i), i);
      if (returner.identified() != nullptr) places.emplace(std::pair(who.result_id, who.result_line), i);
    }
    std::vector<std::optional<end>> ends(lines());
    std::set<std::uint32_t> replayed;
    for (result_chunk chunk : chunks) {
      const unix_ms mark = take_mark(chunk);
      read_results(chunk.data, [&](std::uint32_t number, const job_result& result) {
        const auto place = places.find({chunk.id, number});
        if (place == places.end() || (mark != 0 && mark != id_since(line(place->second)))) return;
        std::optional<end>& known = ends[place->second];
        // A replay has taken the job into a later message. From then on, it has left this one like an erased job.
        if (result.state == job_state::pending && result.message != what().msg.id &&
            id_since(line(place->second)) < time_of(result.message)) {
          replayed.insert(place->second);
        }
        if (!known || replaces_result(result.state, known->result.state)) known = end{result, text_of(number, result)};
      });
    }
    for (std::uint32_t i = 0; i < lines(); ++i) {
      if (replayed.count(i) != 0) continue;
      const std::optional<end>& known = ends[i];
      known && known->result.state != job_state::pending ? add(i, *known, returner) : unstarted_.push_back(i);
    }
  }

  [[nodiscard]] bool started() const noexcept override { return true; }
  [[nodiscard]] bool has_unstarted() const noexcept override { return false; }
  void stop_starting() override {}
  void abandon_running() override {}
  [[nodiscard]] std::vector<std::uint32_t> unended() const override { return {}; }
  [[nodiscard]] std::vector<result_chunk> take_results() override { return merge_chunks(std::move(results_)); }
  [[nodiscard]] std::vector<failed_line> take_failures() override { return std::move(failures_); }
  [[nodiscard]] std::vector<std::uint32_t> running_lines(std::size_t) const override { return {}; }
  [[nodiscard]] std::uint64_t succeeded_lines() const noexcept override { return succeeded_; }

 private:
  struct end {
    job_result result;  // its views are not valid
    std::string text;
  };

  static std::string text_of(std::uint32_t number, const job_result& result) {
    if (!result.text.empty()) return std::string(result.text);
    const std::string value = result.state == job_state::succeeded
                                  ? R"("result":)" + std::string(result.result.empty() ? "null" : result.result)
                                  : R"("state":")" + std::string(state_name(result.state)) + '"';
    return R"({"line":)" + std::to_string(number) + "," + value + "}";
  }

  void add(std::uint32_t i, const end& known, line_returner& returner) {
    const job_result& result = known.result;
    if (result.state == job_state::unknown) return;  // it was erased
    const job_identity who = returner.identify(what().msg, line(i), i);
    results_.push_back(
        {std::string(who.result_id), what().msg.reply, who.result_line, who.result_line, known.text + "\n"});
    if (result.state == job_state::succeeded) {
      ++succeeded_;
      return;
    }
    line_returner::returned dead = returner.refused(what().msg, line(i), i, {result.reason, result.error});
    failed_line& failure = failures_.emplace_back();
    failure.fate = result.state == job_state::dead      ? line_fate::dead
                   : result.state == job_state::expired ? line_fate::expired
                                                        : line_fate::cancelled;
    failure.id = std::move(dead.id);
    failure.task = std::move(dead.task);
    failure.text = std::move(dead.text);
    failure.reason = result.reason;
    failure.error = result.error;
    failure.next_retry_count = result.attempts;
  }

  std::vector<result_chunk> results_;
  std::vector<failed_line> failures_;
  std::uint64_t succeeded_ = 0;
};

}  // namespace

bool returned_deliveries::check(consumed_queue& queue, delivery& d) {
  if (!d.ends.empty() && settle_finished(queue, d)) return true;
  if (!may_be_forgiven(c_.broker, queue, d)) return false;
  const std::string_view data = d.msg.data.view();
  const std::string_view line = data.substr(0, data.find('\n'));
  const std::string_view job = c_.returner.identify(d.msg, line, 0).id;
  gate_query steps;
  steps.names.push_back(steps_gate(job, first_since(job, line)));
  const delivery_token token = d.token;
  checking_.emplace(token, std::move(d));
  c_.broker.gates()->read_gates(std::move(steps), [this, &queue, token](const auto& gates, const maybe_failure& why) {
    if (why) c_.log.log(LEVERET_WARNING, "notes_not_read", {}, why->text);
    if (auto one = checking_.extract(token)) {
      const bool forgiven = forgive_crashes(one.mapped(), queue.suspects, gates.empty() ? 0 : gates.front().entries);
      go_on_(queue, std::move(one.mapped()), forgiven);
    }
    on_checked_();
  });
  return true;
}

bool returned_deliveries::settle_finished(consumed_queue& queue, delivery& d) {
  const std::vector<result_chunk> ends = std::exchange(d.ends, {});
  delivery charged = d;  // its other jobs go on in a new message
  if (crashes_of(d) > 0) charge_crashes(charged.msg, crashes_of(d));
  stored_work stored(std::move(charged), ends, c_.returner);
  if (stored.unstarted().size() == stored.lines()) return false;
  c_.log.log(LEVERET_INFO, "finished_before", d.msg.id, "its finished jobs do not run again");
  const unix_ms now = c_.events.wall();
  planned plan = plan_settlement(stored, c_.settings.settling, now, c_.random, c_.returner);
  if (stored.unstarted().empty() || !queue.ordered) {
    settler_.move_on(queue, d, std::move(plan));
    return true;
  }
  // Nothing can be published in front of an ordered queue, so its other jobs stay in the message, as at a checkpoint.
  const message rest = with_only(d.msg, stored.unstarted(), c_.returner);
  plan.what.final = false;
  plan.what.publish = {rest};
  plan.what.notices = plan.ended.take(now, c_.random);
  copy_to_own_queue(plan.what.notices, c_.settings.first, now, c_.random);
  const delivery_token token = d.token;
  checking_.emplace(token, std::move(d));
  c_.broker.settle({std::move(plan.what)}, [this, &queue, token, rest](const std::vector<settle_outcome>& outcomes) {
    if (auto one = checking_.extract(token)) {
      if (outcomes.front().status == settle_status::settled) one.mapped().msg = rest;
      go_on_(queue, std::move(one.mapped()), false);
    }
    on_checked_();
  });
  return true;
}

}  // namespace leveret::core
