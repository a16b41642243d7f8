#include "sending/coalescer.hpp"

#include <algorithm>
#include <iterator>
#include <utility>

#include "message/ordered.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

// Jobs are held for senders that were just woken, so not longer than waking them can take.
constexpr std::chrono::milliseconds kLongestHold{2};
constexpr std::chrono::microseconds kShortestQuiet{100};  // a timer takes about 10

}  // namespace

coalescer::coalescer(loop& l, std::size_t batch_bytes, std::chrono::microseconds linger, message_publisher& to)
    : loop_(l), batch_bytes_(batch_bytes), linger_(linger), to_(to) {}

bool coalescer::send(const envelope& e, std::string_view group, std::string_view line, on_sent then) {
  const std::lock_guard<std::mutex> lock(mutex_);
  if (closed_) return false;
  const bool ordered = is_ordered(e.queue) || !e.turn.empty();
  const bool alone = e.due != 0 || e.priority != 0 || (is_single(e) && !ordered);
  key_ = e.turn.empty() ? e.queue : e.turn;
  if (!ordered) {
    key_ += e.want_results ? '\x01' : '\x02';
    key_ += group;
  }
  if (alone) key_ += '\x01' + std::to_string(++alone_);
  const outboxes::iterator at = outboxes_.try_emplace(key_).first;
  outbox& box = at->second;
  box.ordered = ordered;
  add(box, e, group, line, std::move(then));
  if (box.holding && box.jobs >= box.enough) {
    box.same_again = true;
    publish_waiting(at);
  } else if (has_full(box)) {
    publish_waiting(at, box.on_their_way == 0 && !box.holding);
  } else if (!box.holding && box.on_their_way == 0) {
    if (linger_.count() > 0 && !alone) {
      hold(at, linger_, linger_, SIZE_MAX);
    } else {
      publish_waiting(at);
    }
  }
  return true;
}

void coalescer::add(outbox& box, const envelope& e, std::string_view group, std::string_view line, on_sent then) {
  const auto fits = [&](const batch& b) {
    return b.lines.size() + line.size() <= batch_bytes_ && b.group == group && b.to.want_results == e.want_results &&
           b.to.shards == e.shards && b.to.ended == e.ended && b.to.max_crashes == e.max_crashes &&
           (!box.ordered || (b.senders.size() < kOrderedJobs && !is_single(b.to) && !is_single(e)));
  };
  if (box.waiting.empty() || !fits(box.waiting.back())) {
    batch& made = box.waiting.emplace_back();
    made.to = e;
    made.group = group;
    made.since = loop_.now();
  }
  box.waiting.back().lines += line;
  box.waiting.back().senders.push_back(std::move(then));
  ++box.jobs;
  if (box.holding) box.came = loop_.now();
}

bool coalescer::has_full(const outbox& box) const noexcept {
  return box.waiting.size() > 1 || (!box.waiting.empty() && box.waiting.front().lines.size() >= batch_bytes_);
}

void coalescer::publish_waiting(outboxes::iterator at, bool all) {
  outbox& box = at->second;
  box.holding = false;
  if (box.preparing || box.jobs == 0) return;
  if (to_.prepare(box.waiting.front().to, [this, key = at->first](const maybe_failure& why) { prepared(key, why); })) {
    publish_prepared(at, all);
  } else {
    box.preparing = true;
    ++box.on_their_way;  // jobs that come in the meantime wait
  }
}

void coalescer::publish_prepared(outboxes::iterator at, bool all) {
  outbox& box = at->second;
  box.since = loop_.now();
  while (all ? box.jobs > 0 : has_full(box)) {
    if (box.ordered && box.on_their_way > 0) return;
    const auto sent = std::make_shared<batch>(std::move(box.waiting.front()));
    box.waiting.pop_front();
    box.jobs -= sent->senders.size();
    ++box.on_their_way;
    const std::uint32_t jobs = std::max(static_cast<std::uint32_t>(sent->senders.size()), sent->to.jobs);
    to_.publish(sent->to, sent->lines, jobs, sent->since,
                [this, key = at->first, sent](const published& message, const publish_outcome& outcome) {
                  answered(key, *sent, message, outcome);
                });
  }
}

void coalescer::hold(outboxes::iterator at, loop::clock::duration quiet, loop::clock::duration longest,
                     std::size_t enough) {
  outbox& box = at->second;
  box.holding = true;
  box.enough = enough;
  box.quiet = quiet;
  box.came = loop_.now();
  box.until = box.came + longest;
  if (const loop::clock::time_point end = box.end_of_hold(); box.looks_at > end) look(at, end);
}

// Each outbox has one timer. It may have been set for an earlier hold, so it checks what is due.
void coalescer::look(outboxes::iterator at, loop::clock::time_point when) {
  outbox& box = at->second;
  box.looks_at = when;
  box.look_number = ++looks_;
  loop_.at(when, [this, key = at->first, number = box.look_number] {
    const std::lock_guard<std::mutex> lock(mutex_);
    const auto found = outboxes_.find(key);
    if (found == outboxes_.end() || found->second.look_number != number) return;
    outbox& here = found->second;
    here.looks_at = loop::clock::time_point::max();
    const loop::clock::time_point now = loop_.now();
    if (!here.holding) return;
    if (const loop::clock::time_point end = here.end_of_hold(); end > now) {
      look(found, end);
    } else {
      here.same_again = false;
      publish_waiting(found);
      if (here.on_their_way == 0) outboxes_.erase(found);
    }
  });
}

void coalescer::prepared(const std::string& key, const maybe_failure& why) {
  std::deque<batch> failed;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    const auto at = outboxes_.find(key);
    outbox& box = at->second;
    box.preparing = false;
    --box.on_their_way;
    if (!why) {
      publish_prepared(at, true);
      return;
    }
    failed = std::exchange(box.waiting, {});
    box.jobs = 0;
    if (box.on_their_way == 0) outboxes_.erase(at);
  }
  const publish_outcome outcome{publish_status::unknown, *why, {}};
  for (const batch& each : failed) {
    for (const on_sent& then : each.senders) then({}, 0, outcome);
  }
}

void coalescer::answered(const std::string& key, const batch& sent, const published& message,
                         const publish_outcome& outcome) {
  const loop::clock::time_point now = loop_.now();
  // Otherwise each message that waits would need a refused login of its own.
  const bool fails_all = outcome.status != publish_status::accepted && outcome.why.code == errc::broker_unavailable &&
                         to_.is_locked_out(sent.to);
  std::vector<batch> failed;
  std::size_t waited = 0;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    outbox& box = outboxes_.find(key)->second;
    if (fails_all) {
      failed.assign(std::make_move_iterator(box.waiting.begin()), std::make_move_iterator(box.waiting.end()));
      box.waiting.clear();
      box.jobs = 0;
    }
    waited = box.jobs;
  }
  // The outbox counts as busy during the callbacks, so that a thread that immediately sends again waits for the others.
  std::uint32_t line = 0;
  for (const on_sent& then : sent.senders) then(message, ++line, outcome);
  for (const batch& each : failed) {
    for (const on_sent& then : each.senders) then({}, 0, outcome);
  }

  const std::lock_guard<std::mutex> lock(mutex_);
  const auto at = outboxes_.find(key);
  outbox& box = at->second;
  if (--box.on_their_way > 0) return;
  const std::size_t enough = waited + sent.senders.size();
  if (!closed_ && enough > 1 && box.jobs < enough && !has_full(box)) {
    const auto took = std::min<loop::clock::duration>(now - box.since, kLongestHold);
    if (box.same_again) {
      hold(at, std::max<loop::clock::duration>(took, kShortestQuiet), kLongestHold, enough);
    } else {
      hold(at, took / 2, took / 2, enough);
    }
  } else if (box.jobs > 0) {
    publish_waiting(at);
  } else {
    outboxes_.erase(at);
  }
}

void coalescer::close() {
  const std::lock_guard<std::mutex> lock(mutex_);
  closed_ = true;
  for (auto at = outboxes_.begin(); at != outboxes_.end(); ++at) publish_waiting(at);
}

}  // namespace leveret::core
