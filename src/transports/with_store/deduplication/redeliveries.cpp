#include "transports/with_store/deduplication/redeliveries.hpp"

#include <algorithm>
#include <charconv>
#include <chrono>
#include <set>
#include <unordered_set>
#include <utility>

#include "codec/scanner.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/early_ends.hpp"
#include "transports/markers.hpp"
#include "transports/rpc_replies.hpp"
#include "transports/with_store/deduplication/begin_protocol.hpp"

namespace leveret::core {
namespace {

/// The broker keeps the reports of workers for an hour.
constexpr unix_ms kReportsReach = unix_ms{55} * 60'000;
/// The time between two reports, and what clocks may differ by.
constexpr unix_ms kReportsSlack = 30'000;
constexpr std::chrono::milliseconds kReadMarkersAgain{250};
constexpr std::chrono::milliseconds kAwaitSettlement{5};

/// Whether each worker that can have held the message marks begins. Older workers and those without a store do not.
bool all_mark_begins(const std::vector<report>& workers, const message& m, unix_ms now) {
  const unix_ms since = std::max(time_of(m.id), m.due);
  if (!is_unique_id(m.id) || std::chrono::milliseconds(now - since) > kMarkerTtl / 2) return false;
  // Without the closing quote, so that its ordered queues count too.
  const std::string queue = '"' + std::string(unordered_queue(without_shard(base_queue(m.queue))));
  // A worker that has consumed for all that time would have got a message that came back before.
  bool reaches = now - since < kReportsReach;
  for (const report& each : workers) {
    bool consumes = false;
    bool marks = false;
    unix_ms started = 0;
    for (json::member_scanner members(each.body); members.next();) {
      const std::string_view value = members.raw_value();
      if (members.key() == "queues") consumes = value.find(queue) != std::string_view::npos;
      if (members.key() == "begins") marks = value == "true";
      if (members.key() == "started") std::from_chars(value.data(), value.data() + value.size(), started);
    }
    if (consumes && !marks && each.time + kReportsSlack >= since) return false;
    reaches = reaches || (consumes && marks && now - started >= kReportsReach);
  }
  return reaches;
}

bool has_left_gate(const message& m) {
  return m.find_header(kHeaderPermit) != nullptr || m.find_header(kHeaderSteps) != nullptr;
}

/// Removes the jobs that have left the message. Returns false if no job remains.
bool drop_marked(message& m, const std::unordered_set<std::string_view>& gone) {
  if (gone.empty()) return true;
  std::vector<waiting_job> jobs = jobs_of(m);
  const auto is_gone = [&gone](const waiting_job& job) { return gone.count(job.line_id()) != 0; };
  const auto first_gone = std::remove_if(jobs.begin(), jobs.end(), is_gone);
  if (first_gone == jobs.begin()) return false;
  if (first_gone == jobs.end()) return true;
  jobs.erase(first_gone, jobs.end());
  std::string lines;
  for (const waiting_job& job : jobs) append_with_id(lines, job);
  m.data = body(lines);
  m.jobs = static_cast<std::uint32_t>(jobs.size());
  return true;
}

}  // namespace

redeliveries::redeliveries(transport& broker, transport* sql, const open_calls& calls, const transport_limits& lim,
                           listener events)
    : broker_(broker), sql_(sql), calls_(calls), warn_(lim.warn), listener_(std::move(events)) {}

bool redeliveries::has_past(const delivery& d) const {
  if (d.refused) return false;  // not even its id can be trusted
  if (d.redelivered || d.returns > 0) return true;
  const message& m = d.msg;
  if (m.find_header(kHeaderFollows) != nullptr && successors_.applies(m)) return true;
  return m.find_header(kHeaderCrashes) != nullptr || m.find_header(kHeaderBegun) != nullptr || has_left_gate(m);
}

void redeliveries::check(receiver to, delivery d) {
  waiting_.push_back({{std::move(to), std::move(d)}});
  if (!std::exchange(is_due_, true)) calls_.events().post(calls_.guarded([this] { check_waiting(); }));
}

bool redeliveries::on_lost(delivery_token token) {
  for (std::vector<checked>* const all : {&waiting_, &checking_}) {
    for (checked& each : *all) {
      if (each.what.token == token) return each.lost = true;
    }
  }
  return false;
}

void redeliveries::finish(const receiver& to, std::function<void()> then, bool has_failed) {
  const auto is_its = [&to](const checked& each) { return each.to == to && !each.lost; };
  if (const health is = broker_.how_it_is(); has_failed || (is.is_of_store && is.state == health_state::connecting)) {
    std::vector<delivery_token> tokens;
    for (std::vector<checked>* const all : {&checking_, &waiting_}) {
      for (checked& each : *all) {
        if (!is_its(each)) continue;
        each.lost = true;
        tokens.push_back(each.what.token);
      }
    }
    if (!tokens.empty()) broker_.release(std::move(tokens), [](const maybe_failure&) {});
  }
  if (std::none_of(waiting_.begin(), waiting_.end(), is_its) &&
      std::none_of(checking_.begin(), checking_.end(), is_its))
    return then();
  finishing_.emplace_back(to, std::move(then));
}

std::size_t redeliveries::count_of(const std::string& queue) const {
  const auto is_its = [&queue](const checked& each) { return each.what.msg.queue == queue; };
  return static_cast<std::size_t>(std::count_if(waiting_.begin(), waiting_.end(), is_its) +
                                  std::count_if(checking_.begin(), checking_.end(), is_its));
}

void redeliveries::check_waiting() {
  for (checked& each : std::exchange(waiting_, {})) {
    if (!each.lost) (listener_.is_settling(each.what.msg) ? waiting_ : checking_).push_back(std::move(each));
  }
  if (checking_.empty()) return end_round(false);
  const auto all = std::make_shared<answers>(answers{calls_.begin()});
  std::set<std::string> ids;
  bool any_once = false;
  bool any_from_gate = false;
  for (const checked& each : checking_) {
    const message& m = each.what.msg;
    for (std::string& id : ids_of_ends(m)) {
      if (is_rpc_address(m.reply)) ids.insert(request_marker_name(id));
      ids.insert(std::move(id));
    }
    if (starts_once(m)) ids.insert({marker_name("retried", m), marker_name("published", m)});
    if (sql_ == nullptr) ids.insert(marker_name("successor", m));
    any_from_gate = any_from_gate || (sql_ != nullptr && has_left_gate(m));
    any_once = any_once || starts_once(m);
  }
  for (checked& each : checking_) read_markers(each, all);
  if (any_once) {
    ++all->open;
    broker_.control().known(kReportPastWorker, "", [this, all](std::vector<report> workers, const maybe_failure& why) {
      if (!why) all->workers = std::move(workers);
      on_answer(all, {});
    });
    ++all->open;  // after the markers, so that it also covers a loss just before they were read
    broker_.results()->intact_since([this, all](std::optional<unix_ms> since, const maybe_failure&) {
      all->intact_since = since;
      on_answer(all, {});
    });
  }
  if (any_from_gate && on_cancelled_) {
    ++all->open;
    sql_->control().watch_cancelled(on_cancelled_, [this, all](const maybe_failure&) { on_answer(all, {}); });
  }
  broker_.results()->fetch({ids.begin(), ids.end()}, [this, all](std::vector<result_chunk> chunks, const auto& why) {
    all->chunks = std::move(chunks);
    for (checked& each : checking_) {
      if (sql_ == nullptr && !why) decide_successors(each, all);
    }
    on_answer(all, why);
  });
}

void redeliveries::read_markers(checked& one, const answers_ptr& all) {
  const message& m = one.what.msg;
  if (sql_ != nullptr && is_unique_id(m.id)) read_parked(one, all, {});
  if (!starts_once(m)) return read_move(one, all);
  if (sql_ == nullptr) {
    exchange({marker_name("fresh", m), {}, {}, {}}, all,
             [&one](std::string since) { one.fresh_marker = std::move(since); });
  }
  exchange({marker_name("begun", m), {}, {}, {}}, all, [this, &one, all](std::string value) {
    one.begin_marker = std::move(value);
    read_move(one, all);
  });
}

// If the job has left, the worker with another copy of the message may be about to move it. This gets ahead of that
// move, or learns that it has happened.
void redeliveries::read_move(checked& one, const answers_ptr& all) {
  if (sql_ == nullptr) {
    const std::string key = begin_protocol::successor_in(one.begin_marker);
    if (key.empty()) return;
    return exchange({key, {}, kVoidSuccessor, kMarkerTtl}, all, [&one](const std::string& value) {
      one.goes_on_elsewhere = value == kValidSuccessor;
      if (!one.goes_on_elsewhere) ++one.what.session;  // as in `prevent_retry`
    });
  }
  const std::string key = marker_name("moved", one.what.msg);
  exchange({key, {}, {}, {}}, all, [this, &one, all, key](const std::string& value) {
    one.move_marker = value;
    if (!begin_protocol::has_left(one.begin_marker) || value.rfind(kAllMoved, 0) == 0) return;
    exchange({key, value, one.begin_marker, kMarkerTtl}, all,
             [&one](std::string now) { one.move_marker = std::move(now); });
  });
}

void redeliveries::exchange(exchanged_value what, const answers_ptr& all, std::function<void(std::string)> then) {
  ++all->open;
  broker_.results()->exchange(std::move(what), [this, all, then = std::move(then)](std::string value, const auto& why) {
    if (!why && !calls_.has_ended()) then(std::move(value));
    on_answer(all, why);
  });
}

void redeliveries::read_parked(checked& one, const answers_ptr& all, std::string from) {
  const auto on_page = [this, all, &one](const entry_page& page, const maybe_failure& why) {
    for (const gate_entry& marker : page.entries) one.left += marker.value;
    if (page.more) read_parked(one, all, page.entries.back().key + ' ');
    on_answer(all, why);
  };
  ++all->open;
  sql_->gates()->read_entries({parked_gate(one.what.msg), {}, std::move(from)}, on_page);
}

// The broker may not have got the job's next message, or the worker with another copy is about to publish it. So this
// writes that message's marker `begun`, which makes it a copy, unless its job has begun already. Of a message that the
// broker has confirmed, it only reads whether an earlier delivery has done that.
void redeliveries::prevent_retry(checked& one, const answers_ptr& all) {
  const message& m = one.what.msg;
  if (one.move_marker.rfind(kAllMoved, 0) == 0) return;
  std::set<std::string> next;
  std::set<std::string> published;
  const std::string retried_name = marker_name("retried", m);
  const std::string published_name = marker_name("published", m);
  for (const result_chunk& chunk : all->chunks) {
    if (chunk.id == retried_name) next.insert(chunk.data);
    if (chunk.id == published_name) published.insert(chunk.data);
  }
  one.goes_on_elsewhere = next.empty() && !published.empty();  // the cap on results has dropped the older marker
  if (one.goes_on_elsewhere) return;
  if (const std::string valid = begin_protocol::successor_in(one.begin_marker); valid.find('\t') != std::string::npos) {
    next.insert("begun" + valid.substr(valid.find('\t')));
  }
  next.erase(marker_name("begun", m));
  for (const std::string& key : next) {
    const bool is_published = published.count(key.substr(key.rfind('\t') + 1)) != 0;
    exchange({key, {}, is_published ? std::string() : m.id, kMarkerTtl}, all, [&one](const std::string& value) {
      if (value != one.what.msg.id) {
        one.goes_on_elsewhere = true;
      } else {
        ++one.what.session;  // this undoes the message's settlement, so its worker must not take it for a copy
      }
    });
  }
}

void redeliveries::decide_successors(checked& one, const answers_ptr& all) {
  const auto decide_key = [&](const std::string& key, const char* wanted, std::function<void(bool is_valid)> then) {
    ++all->open;
    successors_.decide(key, wanted, [this, all, then = std::move(then)](bool is_valid, const maybe_failure& why) {
      if (!why) then(is_valid);
      on_answer(all, why);
    });
  };
  if (one.what.msg.find_header(kHeaderFollows) != nullptr) {
    decide_key(successor_protocol::key_of(one.what.msg), kValidSuccessor,
               [&one](bool is_valid) { one.is_void = !is_valid; });
  }
  for (const successor& next : successor_protocol::proposed_for(one.what.msg, all->chunks)) {
    decide_key(next.key, kVoidSuccessor, [&one, jobs = next.jobs](bool is_valid) {
      if (is_valid) {
        one.left += jobs;
      } else {
        ++one.what.session;  // as in `prevent_retry`
      }
    });
  }
}

void redeliveries::on_answer(const answers_ptr& all, const maybe_failure& why) {
  if (why) all->why = why;
  if (--all->open > 0 || calls_.has_ended()) return;
  if (sql_ != nullptr && !all->why && !std::exchange(all->has_markers, true)) {
    ++all->open;
    for (checked& each : checking_) {
      if (starts_once(each.what.msg)) prevent_retry(each, all);
    }
    return on_answer(all, {});
  }
  if (all->why && !has_failed_ && warn_) {
    warn_("notes_not_read", all->why->text + "; messages that have come back wait until that works");
  }
  has_failed_ = all->why.has_value();
  for (checked& each : std::exchange(checking_, {})) {
    if (!each.lost) has_failed_ ? waiting_.push_back(std::move(each)) : decide(std::move(each), *all);
  }
  end_round(has_failed_);
}

void redeliveries::end_round(bool has_failed) {
  for (auto& [to, then] : std::exchange(finishing_, {})) finish(to, std::move(then), has_failed);
  is_due_ = !waiting_.empty();
  if (!is_due_) return;
  calls_.events().after(has_failed ? kReadMarkersAgain : kAwaitSettlement, calls_.guarded([this] { check_waiting(); }));
}

void redeliveries::decide(checked&& one, const answers& all) const {
  delivery& d = one.what;
  message whole = d.msg;
  std::unordered_set<std::string_view> gone = marked_as_ended(whole, all.chunks);
  add_marked(gone, one.left);
  d.is_settled =
      one.goes_on_elsewhere || one.is_void || one.move_marker.rfind(kAllMoved, 0) == 0 || !drop_marked(d.msg, gone);
  if (!d.is_settled && !whole.reply.empty() && is_unique_id(whole.id)) {
    std::vector<std::string> own = ids_of_ends(d.msg);
    const auto is_reused = [&all](const std::string& id) { return requests_with_id(id, all.chunks) > 1; };
    if (is_rpc_address(whole.reply)) own.erase(std::remove_if(own.begin(), own.end(), is_reused), own.end());
    for (const result_chunk& chunk : all.chunks) {
      if (chunk.reply != kMarkersAddress && std::binary_search(own.begin(), own.end(), chunk.id))
        d.ends.push_back(chunk);
    }
  }
  if (starts_once(whole) && whole.jobs <= 1) {
    const bool has_all_markers = all.intact_since && (*all.intact_since <= time_of(whole.id) ||
                                                      one.fresh_marker == std::to_string(*all.intact_since));
    const bool has_begun = !one.begin_marker.empty() && !begin_protocol::has_left(one.begin_marker) &&
                           !begin_protocol::is_abandoned(one.begin_marker, whole);
    if (!has_begun && has_all_markers && all.workers && all_mark_begins(*all.workers, whole, calls_.events().wall())) {
      d.returns = 0;
    } else if (has_begun || d.was_returned()) {
      d.msg.headers.push_back({kHeaderBegun, "1"});
    }
  }
  listener_.on_read(std::move(one), std::move(whole));
}

}  // namespace leveret::core
