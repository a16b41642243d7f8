#include "transports/postgresql/driver/requests.hpp"

#include <algorithm>
#include <chrono>

namespace leveret::core::postgresql {
namespace {

/// After so long, other activities get the connection.
constexpr std::chrono::milliseconds kRequestsTurn{10};
constexpr std::chrono::milliseconds kRetryRequest{200};
/// No more requests join a round trip of this size.
constexpr std::size_t kBatchRequests = 256;
constexpr std::size_t kBatchBytes = 1u << 20;
constexpr std::chrono::milliseconds kSlowBatch{250};
constexpr loop::clock::duration kGatherRequests = std::chrono::milliseconds(10);
constexpr std::chrono::milliseconds kLeadsFor{2500};
/// An answer that took longer may be out of date before the leader asks again.
constexpr std::chrono::milliseconds kLeadAnswer{1500};

}  // namespace

void requests::add(request r) {
  r.since = driver_.now();
  r.deadline = r.since + lim().connect_timeout;
  const auto shared = std::make_shared<request>(std::move(r));
  const auto receive = [this, shared] {
    waiting_.push_back(shared);
    ++received_;
  };
  ++added_;
  if (!driver_.hand_in(receive)) shared->fail(driver_.closed(shared->doing));
}

void requests::share(std::string doing, transport::done then, std::function<statement(session&)> only) {
  share<bool>(
      std::move(doing), [then = std::move(then)](bool, maybe_failure why) { then(std::move(why)); }, std::move(only),
      [](session&, const rows*) { return true; });
}

void requests::tell(std::string doing, transport::done then, std::function<void(session&)> step) {
  ask<bool>(
      std::move(doing), [then = std::move(then)](bool, maybe_failure why) { then(std::move(why)); },
      [step = std::move(step)](session& db) {
        step(db);
        return true;
      });
}

void requests::lead(const std::string& role, transport::reply<bool> then) {
  const std::string doing = "lead in \"" + role + "\"";
  if (driver_.how_it_is().state == health_state::connecting) {
    events().post([then = std::move(then), why = driver_.too_late(doing)] { then(false, why); });
    return;
  }
  ask<bool>(doing, std::move(then), [this, role](session& db) {
    const time_point asked = driver_.now();
    roles_.insert(role);
    db.keep_alive(driver_.id());
    const bool leads = db.call("v1_lead", {driver_.id(), role, std::int64_t{kLeadsFor.count()}}).first().flag(0);
    if (!leads) roles_.erase(role);
    return leads && driver_.now() < asked + kLeadAnswer;
  });
}

void requests::stop_leading(const std::string& role, transport::done then) {
  tell("stop leading in \"" + role + "\"", std::move(then), [this, role](session& db) {
    if (roles_.count(role) != 0) db.call("v1_stop_leading", {driver_.id(), role});
    roles_.erase(role);
  });
}

time_point requests::prepare() {
  if (!blocked_.empty() && driver_.now() >= retry_at_) {
    waiting_.push_back(std::move(blocked_.front()));
    blocked_.pop_front();
  }
  if (waiting_.empty()) return blocked_.empty() ? kNever : retry_at_;
  return received_ < expected_ && waiting_.size() < batch_size_ ? gather_until_ : time_point();
}

void requests::work(session& db) {
  std::vector<request_ptr> chosen;  // null when they are dealt with
  try {
    for (const time_point until = driver_.now() + kRequestsTurn; !waiting_.empty() && driver_.now() < until;) {
      if (waiting_.front()->first) return run_together(db, chosen);
      chosen = {waiting_.front()};
      waiting_.pop_front();
      run(chosen.front(), db, {});
      chosen.clear();
    }
  } catch (const connection_lost&) {
    batch_size_ = (batch_size_ + 1) / 2;
    for (auto r = chosen.rbegin(); r != chosen.rend(); ++r) {
      if (*r) waiting_.emplace_front(*r)->is_repeated = true;
    }
    throw;
  }
}

// Reads come last. Behind their rows, the server would wait with a write's locks for a stopped program.
std::vector<statement> requests::choose(session& db, std::vector<request_ptr>& chosen) {
  std::vector<statement> all;
  std::ptrdiff_t writes = 0;
  std::size_t bytes = 0;
  while (!waiting_.empty() && waiting_.front()->first && all.size() < batch_size_ && bytes < kBatchBytes) {
    chosen.push_back(waiting_.front());
    waiting_.pop_front();
    attempt(chosen.back(), [&] { bytes += all.emplace_back(chosen.back()->first(db)).bytes(); });
    if (!chosen.back()) {
      chosen.pop_back();
    } else if (all.back().does != statement::effect::reads) {
      std::rotate(all.begin() + writes, all.end() - 1, all.end());
      std::rotate(chosen.begin() + writes++, chosen.end() - 1, chosen.end());
    }
  }
  return all;
}

void requests::run_together(session& db, std::vector<request_ptr>& chosen) {
  const std::vector<statement> all = choose(db, chosen);
  if (all.empty()) return;
  const time_point began = driver_.now();
  const std::vector<sql_outcome> outcomes =
      db.call_all(all, std::any_of(chosen.begin(), chosen.end(), [](const request_ptr& r) { return r->is_repeated; }));
  const loop::clock::duration took = driver_.now() - began;
  round_trip_ = std::min(round_trip_, took);
  batch_size_ =
      took > round_trip_ + kSlowBatch ? (all.size() + 1) / 2 : std::clamp(2 * all.size(), batch_size_, kBatchRequests);
  expected_ = added_ + all.size();
  gather_until_ = driver_.now() + std::min(round_trip_ / 2, kGatherRequests);
  for (; outcomes[chosen.size() - 1].is_skipped; chosen.pop_back()) {
    waiting_.push_front(chosen.back());
    batch_size_ = std::min(batch_size_, kFirstBatch);
    expected_ = 0;
  }
  for (std::size_t i = 0; i < chosen.size(); ++i) run(chosen[i], db, outcomes[i]);
}

void requests::run(request_ptr& r, session& db, const sql_outcome& first) {
  attempt(r, [&] {
    const std::optional<rows>& found = first.get();
    if (r->run(db, found ? &*found : nullptr)) return;
    r->deadline = driver_.now() + lim().connect_timeout;
    waiting_.push_back(r);
  });
  r = nullptr;
}

void requests::attempt(request_ptr& r, const std::function<void()>& part) {
  try {
    return part();
  } catch (const sql_error& e) {
    if (e.is_busy() && driver_.now() < r->deadline) {
      retry_at_ = driver_.now() + kRetryRequest;
      blocked_.emplace_back(r)->is_repeated = true;
    } else {
      r->fail(explain(e, r->doing, at()));
    }
  } catch (const error& e) {
    r->fail({e.code(), e.what()});
  }
  r = nullptr;
}

// With a connection, a request only waits for the work in front of it.
void requests::expire() {
  if (driver_.is_connected()) return;
  const time_point now = driver_.now();
  const auto late = std::stable_partition(waiting_.begin(), waiting_.end(), [this, now](const request_ptr& r) {
    return r->deadline > now && !driver_.is_refused_since(r->since);
  });
  std::for_each(late, waiting_.end(), [this](const request_ptr& r) { r->fail(driver_.too_late(r->doing)); });
  waiting_.erase(late, waiting_.end());
}

void requests::finish(session* db) {
  for (std::deque<request_ptr>* const all : {&waiting_, &blocked_}) {
    for (const request_ptr& r : std::exchange(*all, {})) r->fail(driver_.closed(r->doing));
  }
  if (db == nullptr) return;
  for (const std::string& role : roles_) db->call("v1_stop_leading", {driver_.id(), role});
}

}  // namespace leveret::core::postgresql
