#include "worker/store_notes.hpp"

#include <algorithm>
#include <map>
#include <optional>
#include <set>
#include <unordered_set>

#include "codec/id_since.hpp"
#include "codec/result_lines.hpp"
#include "message/crashes.hpp"
#include "transports/early_ends.hpp"
#include "transports/message_notes.hpp"
#include "worker/redelivery.hpp"
#include "worker/worker_report.hpp"

namespace leveret::core {
namespace {

/// Notes of ended jobs are chunks for this address, which no program watches.
constexpr const char* kNotesAddress = "leveret.notes";
/// A missing note of a begin says nothing about a message that is older than half of this.
constexpr std::chrono::hours kBeginKept{48};
/// The broker keeps the reports of workers for an hour.
constexpr unix_ms kReportsReach = unix_ms{55} * 60'000;
/// The time between two reports, and what clocks may differ by.
constexpr unix_ms kReportsSlack = 30'000;

std::vector<std::string_view> lines_in(const message& m) {
  const std::vector<std::uint32_t> offsets = split_lines(m.data.view());
  std::vector<std::string_view> lines;
  for (std::size_t i = 0; i + 1 < offsets.size(); ++i) {
    lines.push_back(m.data.view().substr(offsets[i], offsets[i + 1] - 1 - offsets[i]));
  }
  return lines;
}

/// Whether each worker that can have held the message notes begins. Older workers and those without a store do not.
bool all_note_begins(const std::vector<report>& workers, const consumed_queue& queue, const message& m, unix_ms now) {
  const unix_ms since = std::max(time_of(m.id), m.due);
  if (!is_unique_id(m.id) || std::chrono::milliseconds(now - since) > kBeginKept / 2) return false;
  // A worker that has consumed for all that time would have got a message that came back before.
  bool reaches = now - since < kReportsReach;
  for (const report& each : workers) {
    const begin_keeping worker = begin_keeping_of(each.body, std::string(unordered_queue(queue.base_name())));
    if (!worker.consumes) continue;
    if (!worker.notes_begins && each.time + kReportsSlack >= since) return false;
    reaches = reaches || (worker.notes_begins && now - worker.started >= kReportsReach);
  }
  return reaches;
}

/// Whether the crashes of a delivery are about to count against its only job, and a new step would excuse them.
bool may_be_forgiven(transport& broker, const consumed_queue& queue, const delivery& d) {
  const bool counts = queue.suspects ? crashes_of(d) > 0 : queue.isolate && crashes_of(d) > kReturnsInPlace;
  return broker.gates() != nullptr && counts && !starts_once(d.msg) && lines_in(d.msg).size() == 1;
}

/// Removes the jobs that have left the message. Returns false if no job remains.
bool drop_noted(message& m, const std::vector<result_chunk>& chunks, std::string_view parked, line_returner& returner) {
  std::unordered_set<std::string_view> gone = noted_as_ended(m, chunks);
  add_noted(gone, parked);
  if (gone.empty()) return true;
  const std::vector<std::string_view> lines = lines_in(m);
  std::vector<std::uint32_t> left;
  for (std::uint32_t i = 0; i < lines.size(); ++i) {
    if (gone.count(returner.identify(m, lines[i], i).id) == 0) left.push_back(i);
  }
  if (!left.empty() && left.size() < lines.size()) m = with_only(m, left, returner);
  return !left.empty();
}

/// A delivery whose jobs have their results in the store, or count as unstarted. Its worker was lost before it had told
/// the broker, so settling it again gives the sender, the dead queue and `Middleware.ended` what they may lack.
class stored_work final : public work {
 public:
  stored_work(delivery d, const std::vector<result_chunk>& chunks, line_returner& returner) : work(std::move(d)) {
    std::map<std::pair<std::string, std::uint32_t>, std::uint32_t> places;
    for (std::uint32_t i = 0; i < lines(); ++i) {
      const job_identity who = returner.identify(what().msg, line(i), i);
      if (returner.identified() != nullptr) places.emplace(std::pair(who.result_id, who.result_line), i);
    }
    std::vector<std::optional<end>> ends(lines());
    for (result_chunk chunk : chunks) {
      const unix_ms mark = take_mark(chunk);
      read_results(chunk.data, [&](std::uint32_t number, const job_result& result) {
        const auto place = places.find({chunk.id, number});
        if (place == places.end() || (mark != 0 && mark != id_since(line(place->second)))) return;
        std::optional<end>& known = ends[place->second];
        if (!known || replaces_result(result.state, known->result.state)) known = end{result, text_of(number, result)};
      });
    }
    for (std::uint32_t i = 0; i < lines(); ++i) {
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

std::string ids_of(const work& w, const std::vector<std::uint32_t>& lines, line_returner& returner) {
  std::string ids;
  for (const std::uint32_t i : lines) {
    const job_identity who = returner.identify(w.what().msg, w.line(i), i);
    if (returner.identified() != nullptr && !returner.identified()->foreign) ids.append(who.id).push_back('\n');
  }
  return ids;
}

void store_notes::note_ended(const message& m, std::string ids) {
  if (ids.empty() || !is_unique_id(m.id)) return;
  c_.broker.results()->keep_results(
      {{name_of_note("ended", m), kNotesAddress, 1, 1, std::move(ids)}}, [this, id = m.id](const maybe_failure& why) {
        if (!why) return;
        c_.log.log(LEVERET_WARNING, "ends_not_noted", id,
                   why->text + "; its finished jobs may run again if this worker is killed");
      });
}

// A key, because results may be dropped early, and because only one of two copies of a message gets it.
void store_notes::note_begin(const delivery& d, const transport::reply<bool>& then) {
  if (!is_unique_id(d.msg.id)) return c_.events.post([then] { then(true, {}); });
  if (mark_.empty()) mark_ = make_message_id(c_.events.wall(), c_.random);
  const std::string mark = make_job_id(mark_, static_cast<std::uint32_t>(d.token));
  c_.broker.results()->exchange(
      {name_of_note("begun", d.msg), {}, mark, kBeginKept},
      [mark, then](const std::string& value, maybe_failure why) { then(value == mark, std::move(why)); });
}

// Among the records, because the store has those before the broker has the retry.
void store_notes::note_retry(planned& plan, const message& m) const {
  if (plan.counts.retried != 1 || plan.what.publish.size() != 1 || m.jobs > 1) return;
  if (!c_.notes_begins || !starts_once(m) || !is_unique_id(m.id)) return;
  plan.what.records.push_back(
      {name_of_note("retried", m), kNotesAddress, 1, 1, name_of_note("begun", plan.what.publish.front())});
}

// The broker may not have got the retry. So this takes the retry's note of its begin, after which it counts as a copy.
void store_notes::prevent_retry(returned& one, const std::shared_ptr<answers>& all) {
  const std::string name = name_of_note("retried", one.what.msg);
  const auto note = std::find_if(all->chunks.begin(), all->chunks.end(), [&](const auto& c) { return c.id == name; });
  if (note == all->chunks.end()) return;
  ++all->open;
  c_.broker.results()->exchange({note->data, {}, one.what.msg.id, kBeginKept},
                                [this, all, &one](const std::string& value, const maybe_failure& why) {
                                  one.begun = true;
                                  one.retry_has_begun = !why && value != one.what.msg.id;
                                  on_answer(all, why);
                                });
}

void store_notes::read_parked(returned& one, const std::shared_ptr<answers>& all, std::string from) {
  const auto on_page = [this, all, &one](const entry_page& page, const maybe_failure& why) {
    const std::optional<permits> held = permits_of(one.what.msg);
    for (const gate_entry& note : page.entries) {
      one.parked += note.value;
      one.keeps_permits = one.keeps_permits || (held && held->ticket == note.key);
    }
    if (page.more) read_parked(one, all, page.entries.back().key + ' ');
    on_answer(all, why);
  };
  ++all->open;
  c_.broker.gates()->read_entries({parked_gate(*one.queue, one.what.msg.id), {}, std::move(from)}, on_page);
}

bool store_notes::check(consumed_queue& queue, delivery& d) {
  const bool has_past = !d.msg.headers.empty() && (crashes_of(d) != 0 || d.msg.find_header(kHeaderBegun) != nullptr);
  if (!d.redelivered && d.returns <= 0 && !has_past) return false;
  if (!c_.notes_ends && !may_be_forgiven(c_.broker, queue, d)) return false;
  waiting_.push_back({&queue, std::move(d)});
  if (checking_.empty() && waiting_.size() == 1) c_.events.post([this] { check_waiting(); });
  return true;
}

bool store_notes::on_lost(delivery_token token) {
  for (std::vector<returned>* const all : {&waiting_, &checking_}) {
    for (returned& each : *all) {
      if (each.what.token == token) return each.lost = true;
    }
  }
  return false;
}

void store_notes::check_waiting() {
  if (!checking_.empty() || waiting_.empty()) return;
  checking_ = std::exchange(waiting_, {});
  const auto all = std::make_shared<answers>();
  std::set<std::string> ids;
  bool any_once = false;
  for (returned& each : checking_) {  // it stays as it is until all answers are there
    const message& m = each.what.msg;
    if (may_be_forgiven(c_.broker, *each.queue, each.what)) {
      const std::string_view line = lines_in(m).front();
      const std::string_view job = c_.returner.identify(m, line, 0).id;
      gate_query steps;
      steps.names.push_back(steps_gate(job, first_since(job, line)));
      ++all->open;
      c_.broker.gates()->read_gates(std::move(steps), [this, all, one = &each](const auto& gates, const auto& why) {
        if (!gates.empty()) one->entries = gates.front().entries;
        on_answer(all, why);
      });
    }
    if (c_.notes_ends && c_.broker.gates() != nullptr && is_unique_id(m.id)) read_parked(each, all, {});
    for (std::string& id : ids_of_ends(m)) ids.insert(std::move(id));
    if (!c_.notes_begins || !starts_once(m)) continue;
    any_once = true;
    ids.insert(name_of_note("retried", m));
    ++all->open;
    // No note has this value, so it only reads.
    c_.broker.results()->exchange({name_of_note("begun", m), "-", "-", kBeginKept},
                                  [this, all, one = &each](const std::string& value, const maybe_failure& why) {
                                    one->begun = one->begun || !value.empty();
                                    on_answer(all, why);
                                  });
  }
  if (any_once) {
    ++all->open;
    c_.broker.control().known(kReportPastWorker, "", [this, all](std::vector<report> workers, const auto& why) {
      all->workers = std::move(workers);
      all->knows_workers = !why;
      on_answer(all, {});
    });
  }
  if (!c_.notes_ends) return on_answer(all, {});
  c_.broker.results()->fetch({ids.begin(), ids.end()}, [this, all](std::vector<result_chunk> chunks, const auto& why) {
    all->chunks = std::move(chunks);
    for (returned& each : checking_) {
      if (starts_once(each.what.msg)) prevent_retry(each, all);
    }
    on_answer(all, why);
  });
}

void store_notes::on_answer(const std::shared_ptr<answers>& all, const maybe_failure& why) {
  if (why) all->why = why;
  if (--all->open > 0) return;
  if (all->why) c_.log.log(LEVERET_WARNING, "notes_not_read", {}, all->why->text);
  for (returned& each : std::exchange(checking_, {})) {
    if (each.lost) continue;
    // Other jobs must run while the store is down, even if that repeats some.
    const bool must_wait = all->why && starts_once(each.what.msg) && !c_.stopping;
    must_wait ? waiting_.push_back(std::move(each)) : decide(std::move(each), *all);
  }
  c_.events.after(all->why ? c_.settings.settle_retry : std::chrono::milliseconds(0), [this] { check_waiting(); });
  on_checked_();
}

void store_notes::decide(returned&& one, const answers& all) {
  delivery& d = one.what;
  if (all.why) return go_on_(*one.queue, std::move(d), false);
  if (one.retry_has_begun) c_.log.log(LEVERET_INFO, "retried_before", d.msg.id, "its job goes on in another message");
  if (!one.parked.empty()) c_.log.log(LEVERET_INFO, "parked_before", d.msg.id, "its parked jobs go on from the store");
  if (one.retry_has_begun || !drop_noted(d.msg, all.chunks, one.parked, c_.returner)) {
    planned nothing;
    nothing.what.token = d.token;
    nothing.keeps_permits = one.keeps_permits;
    return settler_.move_on(*one.queue, d, std::move(nothing));
  }
  if (!d.msg.reply.empty() && is_unique_id(d.msg.id)) {
    delivery charged = d;  // its other jobs go on in a new message
    if (crashes_of(d) > 0) charge_crashes(charged.msg, crashes_of(d));
    stored_work stored(std::move(charged), all.chunks, c_.returner);
    // Nothing can be published in front of an ordered queue, so such a message runs as a whole.
    if (stored.unstarted().empty() || (stored.unstarted().size() < stored.lines() && !one.queue->ordered)) {
      c_.log.log(LEVERET_INFO, "finished_before", d.msg.id, "its finished jobs do not run again");
      planned plan = plan_settlement(stored, c_.settings.settling, c_.events.wall(), c_.random, c_.returner);
      return settler_.move_on(*one.queue, d, std::move(plan));
    }
  }
  if (one.begun) {
    d.msg.headers.push_back({kHeaderBegun, "1"});
  } else if (c_.notes_begins && starts_once(d.msg) && d.msg.jobs <= 1 && all.knows_workers &&
             all_note_begins(all.workers, *one.queue, d.msg, c_.events.wall())) {
    d.returns = 0;
  }
  const bool forgiven = forgive_crashes(d, one.queue->suspects, one.entries);
  go_on_(*one.queue, std::move(d), forgiven);
}

}  // namespace leveret::core
