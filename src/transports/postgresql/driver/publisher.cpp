#include "transports/postgresql/driver/publisher.hpp"

#include <algorithm>
#include <chrono>
#include <utility>

#include "base/faults.hpp"
#include "gates/turns.hpp"
#include "message/claim.hpp"
#include "message/queue_names.hpp"
#include "transports/postgresql/client/message_rows.hpp"

namespace leveret::core::postgresql {
namespace {

/// The bodies in one statement, unless a single call has more. The server writes larger arguments to temporary files.
constexpr std::size_t kPublishBytes = 2u << 20;
/// A sender's own thread writes a message up to this size. A larger one may take longer than the sender may wait.
constexpr std::size_t kOfferedBytes = 64u << 10;
constexpr std::chrono::milliseconds kRetryPublish{50};
/// A receipt is kept until the deadline of its calls, and this much longer.
constexpr std::chrono::milliseconds kReceiptMargin{60'000};

std::string publishing(const std::vector<message>& messages) {
  return "publish to \"" + (messages.empty() ? std::string() : messages.front().queue) + "\"";
}

}  // namespace

void publisher::publish(std::vector<message> messages, time_point deadline, answer then) {
  const auto c = std::make_shared<call>(call{std::move(messages), driver_.now(), deadline, std::move(then)});
  const auto note = [this, c] { waiting_.push_back(c); };
  const bool is_small = c->messages.size() == 1 && c->messages.front().data.size() <= kOfferedBytes;
  if (!(is_small ? driver_.offer(note, deadline) : driver_.hand_in(note))) {
    fail(*c, publish_status::refused, driver_.closed(publishing(c->messages)));
  }
}

void publisher::fail(call& c, publish_status status, failure why) const {
  if (!c.then) return;
  if (status == publish_status::unknown) {
    if (why.code != errc::closed) why.code = errc::unknown_outcome;
    why.text += ". The statement was sent before that, so the jobs may have been stored";
  }
  std::vector<publish_outcome> outcomes(c.messages.size(), {status, why, {}});
  driver_.events().post([then = std::exchange(c.then, nullptr), outcomes = std::move(outcomes)] { then(outcomes); });
}

time_point publisher::prepare() {
  if (std::none_of(open_.begin(), open_.end(), [](const call_ptr& c) { return c->then != nullptr; })) open_.clear();
  if (!open_.empty()) return token_ == 0 ? time_point() : retry_at_;
  return !waiting_.empty() ? time_point() : !alone_.empty() ? retry_at_ : kNever;
}

void publisher::expire() {
  const time_point now = driver_.now();
  const auto expired = [&](const call_ptr& c, publish_status status) {
    if (c->then && (c->deadline <= now || driver_.is_refused_since(c->since))) {
      fail(*c, status, c->blocked && driver_.is_connected() ? *c->blocked : driver_.too_late(publishing(c->messages)));
    }
    return !c->then;
  };
  for (const call_ptr& c : open_) expired(c, token_ == 0 ? publish_status::refused : publish_status::unknown);
  for (std::deque<call_ptr>* const calls : {&waiting_, &alone_}) {
    calls->erase(std::remove_if(calls->begin(), calls->end(),
                                [&](const call_ptr& c) { return expired(c, publish_status::refused); }),
                 calls->end());
  }
}

void publisher::choose() {
  token_ = 0;
  was_alone_ = !alone_.empty() && driver_.now() >= retry_at_ && (!was_alone_ || waiting_.empty());
  if (was_alone_) {
    open_.push_back(alone_.front());
    alone_.pop_front();
    return;
  }
  for (std::size_t bytes = 0; !waiting_.empty(); waiting_.pop_front()) {
    for (const message& m : waiting_.front()->messages) bytes += m.data.size() + m.id.size();
    if (!open_.empty() && bytes > kPublishBytes) break;
    open_.push_back(waiting_.front());
  }
}

void publisher::work(session& db) {
  if (open_.empty()) choose();
  if (token_ == 0) {
    // A sender's thread could not leave those to handle a signal. The driver's thread finds the calls open.
    if (driver_.is_lent() && needs_look_up(db)) return;
    try {
      send(db);
    } catch (const sql_error& e) {
      on_refused(e);
    }
    return;
  }
  try {
    if (db.raw().was_left()) return on_stored(db.raw().resume().first().view(0));
    const rows receipt = db.call("v1_receipt", {expires_, token_});
    receipt.first().is_null(0) ? return_open() : on_stored(receipt.first().view(0));
  } catch (const sql_error&) {
    retry_at_ = driver_.now() + kRetryPublish;  // the statement still runs, or the receipt will show its failure
  }
}

bool publisher::needs_look_up(const session& db) const {
  const auto is_new = [&](const message& m) {
    const auto announced = announced_in_.find(m.queue);
    return !db.has_found_queue(m.queue) || (!db.has_found_keys() && asks_for_turn(m)) ||
           (announced != announced_in_.end() && announced->second != db.id());
  };
  return std::any_of(open_.begin(), open_.end(),
                     [&](const call_ptr& c) { return std::any_of(c->messages.begin(), c->messages.end(), is_new); });
}

void publisher::send(session& db) {
  const transport_limits& lim = driver_.lim();
  for (const call_ptr& c : open_) {
    c->outcomes.clear();
    for (const message& m : c->messages) {
      maybe_failure why = wrong_message(m, lim);
      if (!why && asks_for_turn(m)) why = db.lacks_keys("send jobs in strict order");
      if (!why && !db.has_queue(m.queue)) why = no_queue("publish to \"" + m.queue + "\"", driver_.at());
      if (!why && needs_fact(m.queue)) announce_again(db, m.queue);
      c->outcomes.push_back({why ? publish_status::refused : publish_status::accepted, why.value_or(failure{}), {}});
    }
  }
  // Some may have been refused at their deadlines while the queues were looked up.
  open_.erase(std::remove_if(open_.begin(), open_.end(), [](const call_ptr& c) { return !c->then; }), open_.end());
  publication all;
  const unix_ms wall = driver_.events().wall();
  const time_point now = driver_.now();
  time_point last = now;
  for (const call_ptr& c : open_) {
    last = std::max(last, c->deadline);
    for (std::size_t i = 0; i < c->messages.size(); ++i) {
      if (c->outcomes[i].status == publish_status::accepted) all.add(c->messages[i], wall, lim);
    }
  }
  if (all.size == 0) return on_stored({});
  token_ = random_id();
  expires_ = db.now() + (last - now) / std::chrono::milliseconds(1) + kReceiptMargin.count();
  faults::hit(faults::point::before_commit);
  // So that the program can handle signals. An owner's call may begin with another statement: see `expect_bytes`.
  if (driver_.is_lent() && !db.keeps_alive()) db.raw().allow_leaving();
  const rows stored = db.call("v1_publish", {db.database(), expires_, token_, all.messages, all.results});
  faults::hit(faults::point::after_commit);
  on_stored(stored.first().view(0));
}

// The client sets the fact by which workers find the queue only once, and a failover may have lost it.
void publisher::announce_again(session& db, const std::string& queue) {
  std::int64_t& announced_in = announced_in_.emplace(queue, db.id()).first->second;
  if (announced_in == db.id()) return;
  array facts;
  facts.add_row(std::string(kPriorityFact) + queue, false, std::string("{}"));
  db.call("v1_set_facts", {facts});
  announced_in = db.id();
}

void publisher::on_stored(std::string_view holders) {
  const std::map<std::size_t, std::string> existing = read_key_holders(holders);
  std::vector<std::pair<answer, std::vector<publish_outcome>>> answers;
  std::size_t ref = 0;
  for (const call_ptr& c : std::exchange(open_, {})) {
    for (publish_outcome& outcome : c->outcomes) {
      if (outcome.status != publish_status::accepted) continue;
      if (const auto found = existing.find(ref++); found != existing.end()) outcome.existing = found->second;
    }
    if (c->then) answers.emplace_back(std::exchange(c->then, nullptr), std::move(c->outcomes));
  }
  driver_.events().post_or_run([answers = std::move(answers)]() mutable {
    for (auto& [then, outcomes] : answers) then(std::move(outcomes));
  });
}

void publisher::return_open() {
  waiting_.insert(waiting_.begin(), open_.begin(), open_.end());
  open_.clear();
}

void publisher::on_refused(const sql_error& e) {
  const bool was_shared = open_.size() > 1;
  const auto needs_lock = [](const message& m) { return m.find_header(kHeaderClaim) != nullptr || asks_for_turn(m); };
  for (; !open_.empty(); open_.pop_back()) {
    const call_ptr& c = open_.back();
    const failure why = explain(e, publishing(c->messages), driver_.at());
    if (e.is_busy()) c->blocked = why;
    if (e.is_busy() && std::none_of(c->messages.begin(), c->messages.end(), needs_lock)) {
      waiting_.push_front(c);  // it keeps its place, because it waits for nothing that later calls do not need
    } else if (was_shared) {
      alone_.push_front(c);
      retry_at_ = {};
    } else if (e.is_busy()) {
      alone_.push_back(c);
      retry_at_ = driver_.now() + kRetryPublish;
    } else {
      fail(*c, publish_status::refused, why);
    }
  }
}

void publisher::finish(session* /*db*/) {
  if (token_ == 0) return_open();
  for (const call_ptr& c : open_) fail(*c, publish_status::unknown, driver_.closed(publishing(c->messages)));
  for (const std::deque<call_ptr>* const calls : {&waiting_, &alone_}) {
    for (const call_ptr& c : *calls) fail(*c, publish_status::refused, driver_.closed(publishing(c->messages)));
  }
}

}  // namespace leveret::core::postgresql
