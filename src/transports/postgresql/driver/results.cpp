#include "transports/postgresql/driver/results.hpp"

#include <algorithm>
#include <charconv>
#include <chrono>
#include <utility>

#include "transports/postgresql/client/gate_rows.hpp"
#include "transports/postgresql/client/message_rows.hpp"
#include "transports/postgresql/driver/gathering.hpp"

namespace leveret::core::postgresql {
namespace {

using duration = loop::clock::duration;

constexpr duration kWatchPause = std::chrono::milliseconds(500);
constexpr duration kShortestWait = std::chrono::milliseconds(2);
constexpr duration kLongestWait = std::chrono::milliseconds(100);
/// A wait is announced so much later, so that its first look for a stored result goes first.
constexpr duration kFirstLook = std::chrono::microseconds(500);
constexpr duration kCleanEvery = std::chrono::seconds(5);
/// No more calls join a statement of this size.
constexpr std::size_t kKeptBytes = 2u << 20;

void add_kept(const std::vector<result_chunk>& all, array& chunks, gate_rows& ends, const transport_limits& lim) {
  for (const result_chunk& each : all) {
    add_result(chunks, 0, each, lim);
    ends.add_ends(each);
  }
}

}  // namespace

void results::watch(const std::string& reply, std::function<void(result_chunk)> on_result,
                    const transport::done& then) {
  const auto note = [this, reply, then, on = std::make_shared<decltype(on_result)>(std::move(on_result))] {
    watchers_[reply].on_result = on;
    driver_.events().post([then] { then(std::nullopt); });
  };
  if (!driver_.hand_in(note)) driver_.events().post([then, why = driver_.closed("watch results")] { then(why); });
}

void results::unwatch(const std::string& reply, const transport::done& then) {
  const auto note = [this, reply, then] {
    if (const auto found = watchers_.find(reply); found != watchers_.end()) found->second.on_result = nullptr;
    driver_.events().post([then] { then(std::nullopt); });
  };
  if (!driver_.hand_in(note)) driver_.events().post([then, why = driver_.closed("unwatch results")] { then(why); });
}

void results::expect(time_point until) {
  // A caller that does not wait may ask again soon.
  until = std::clamp(until, driver_.now() + kLongestWait, driver_.now() + std::chrono::minutes(1));
  if (until > expected_until_.load()) expected_until_ = until;
  static_cast<void>(driver_.hand_in([this] {
    const time_point now = driver_.now();
    if (now >= announced_ + kAnnounceWaitEvery) announce_at_ = std::min(announce_at_, now + kFirstLook);
  }));
}

time_point results::due(const watcher& w) const {
  if (!w.on_result) return kNever;
  if (*w.is_posted) return driver_.now() + kShortestWait;
  if (!w.up_to.empty()) return w.looked;
  if (w.looked >= expected_until_.load()) return w.looked + kWatchPause;
  return w.looked + std::clamp((w.looked - last_activity_.load()) / 4, kShortestWait, kLongestWait);
}

time_point results::prepare() {
  if (!kept_.empty()) return {};
  time_point next = driver_.is_closing() ? kNever : std::min(announce_at_, cleans_ ? clean_at_ : kNever);
  for (const auto& [reply, w] : watchers_) next = std::min(next, due(w));
  return next;
}

void results::work(session& db) {
  if (!kept_.empty()) store(db);
  for (auto& [reply, w] : watchers_) {
    if (due(w) > driver_.now()) continue;
    w.looked = driver_.now();
    try {
      look(reply, w, db);
      if (std::exchange(is_blocked_, false)) driver_.set_health(health_state::connected, {});
    } catch (const sql_error& e) {
      driver_.set_health(health_state::blocked, explain(e, "read results", driver_.at()).text);
      is_blocked_ = true;
      w.looked += kWatchPause;
    }
  }
  if (announce_at_ <= driver_.now()) {
    announce_at_ = kNever;
    announced_ = driver_.now();
    db.notify(kCallerWaits);
  }
  if (cleans_ && clean_at_ <= driver_.now()) clean(db);
}

// After a crash, the server uses the ids of lost transactions again, but none before a result that it had stored.
// Another server may lack results too. The client ignores those that it gets twice.
void results::rewind(watcher& w, const session& db) {
  std::int64_t oldest_open = 1;
  std::from_chars(w.seen.data(), w.seen.data() + w.seen.size(), oldest_open);
  if (w.server != db.server()) w.last_xid = 0;
  const std::string from = std::to_string(std::min(oldest_open, w.last_xid + 1));
  w.seen = from + ":" + from + ":";
  w.up_to.clear();
  w.after_xid = w.after_n = 0;
  w.session_id = db.id();
  w.server = db.server();
}

void results::look(const std::string& reply, watcher& w, session& db) {
  if (w.session_id != db.id()) rewind(w, db);
  const rows page = db.call("v1_results", {db.server(), reply, w.seen, w.up_to, w.after_xid, w.after_n});
  if (!w.on_result) return;
  std::vector<result_chunk> found;
  for (const row& each : page) {
    if (each.is_null(4)) continue;
    found.push_back(read_result(each));
    w.after_xid = each.number(5);
    w.after_n = each.number(6);
  }
  w.up_to = page.last().text(7);
  if (!page.last().flag(8)) {
    w.seen = std::exchange(w.up_to, {});
    w.last_xid = std::max(w.last_xid, w.after_xid);
    w.after_xid = w.after_n = 0;
  }
  if (found.empty()) return;
  note_activity();
  *w.is_posted = true;
  driver_.events().post([on_result = w.on_result, is_posted = w.is_posted, found = std::move(found)]() mutable {
    for (result_chunk& each : found) (*on_result)(std::move(each));
    *is_posted = false;
  });
}

void results::keep(std::vector<result_chunk> chunks, transport::done then) {
  start_cleaning();
  const auto call = std::make_shared<kept>(kept{std::move(chunks), std::move(then)});
  call->deadline = driver_.now() + driver_.lim().connect_timeout;
  if (!driver_.hand_in([this, call] { kept_.push_back(std::move(*call)); })) {
    driver_.events().post([call, why = driver_.closed("store results")] { call->then(why); });
  }
}

void results::store(session& db) {
  array chunks;
  gate_rows ends;
  std::size_t calls = 0;
  for (; calls < kept_.size() && chunks.binary().size() + ends.entries().binary().size() < kKeptBytes; ++calls) {
    add_kept(kept_[calls].chunks, chunks, ends, driver_.lim());
  }
  maybe_failure why;
  try {
    db.call("v1_keep_results", {chunks, ends.entries()});
  } catch (const sql_error& e) {
    // Only the ends of children need a lock that other results do not need.
    if ((e.is_busy() ? ends.is_used() : calls > 1) && !driver_.is_closing()) {
      for (; calls > 0; --calls) store_first_alone();
      return;
    }
    if (e.is_busy() && driver_.now() < kept_.front().deadline) return;  // again, after other work
    why = explain(e, "store results", driver_.at());
  }
  for (; calls > 0; --calls) answer_first(why);
}

void results::store_first_alone() {
  kept& call = kept_.front();
  one_by_one_.share("store results", std::move(call.then), [this, all = std::move(call.chunks)](session&) {
    array chunks;
    gate_rows ends;
    add_kept(all, chunks, ends, driver_.lim());
    return statement{"v1_keep_results", {std::move(chunks), array(ends.entries())}, statement::effect::durable};
  });
  kept_.pop_front();
}

void results::answer_first(const maybe_failure& why) {
  driver_.events().post([then = std::move(kept_.front().then), why] { then(why); });
  kept_.pop_front();
}

void results::expire() {
  while (!driver_.is_connected() && !kept_.empty() && kept_.front().deadline <= driver_.now()) {
    answer_first(driver_.too_late("store results"));
  }
}

void results::finish(session* /*db*/) {
  while (!kept_.empty()) answer_first(driver_.closed("store results"));
}

void results::on_cleaned(std::chrono::milliseconds ago) {
  if (!has_more_to_clean_)
    clean_at_ = driver_.now() + (std::chrono::abs(ago) < kCleanEvery ? 2 * kCleanEvery : duration());
}

void results::clean(session& db) {
  const auto cap = static_cast<std::int64_t>(std::min<std::uint64_t>(driver_.lim().result_cap_bytes, INT64_MAX));
  clean_at_ = driver_.now() + kCleanEvery;
  try {
    const rows answer = db.call("v1_clean", {cap, std::exchange(has_more_to_clean_, false)});
    has_more_to_clean_ = answer.first().flag(0);
    if (answer.first().is_null(0)) drop_warning_.log(driver_.events(), driver_.lim());
  } catch (const sql_error&) {  // NOLINT(bugprone-empty-catch): a sender may lack the right, and a worker does it
  }
  if (has_more_to_clean_) clean_at_ = driver_.now();
}

}  // namespace leveret::core::postgresql
