#include "transports/postgresql/driver/requests.hpp"

#include <algorithm>
#include <chrono>

namespace leveret::core::postgresql {
namespace {

/// After so long, other activities get the connection.
constexpr std::chrono::milliseconds kRequestsTurn{10};
constexpr std::chrono::milliseconds kRetryRequest{200};
constexpr std::chrono::milliseconds kLeadsFor{2500};
/// An answer that took longer may be out of date before the leader asks again.
constexpr std::chrono::milliseconds kLeadAnswer{1500};

}  // namespace

void requests::add(request r) {
  r.deadline = driver_.now() + lim().connect_timeout;
  const auto shared = std::make_shared<request>(std::move(r));
  if (!driver_.hand_in([this, shared] { waiting_.push_back(std::move(*shared)); })) {
    shared->fail(driver_.closed(shared->doing));
  }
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
  return !waiting_.empty() ? time_point() : !blocked_.empty() ? retry_at_ : kNever;
}

void requests::work(session& db) {
  for (const time_point until = driver_.now() + kRequestsTurn; !waiting_.empty() && driver_.now() < until;) {
    request next = std::move(waiting_.front());
    waiting_.pop_front();
    run(std::move(next), db);
  }
}

void requests::run(request r, session& db) {
  try {
    if (r.run(db)) return;
    r.deadline = driver_.now() + lim().connect_timeout;
    waiting_.push_back(std::move(r));
  } catch (const connection_lost&) {
    waiting_.push_front(std::move(r));
    throw;
  } catch (const sql_error& e) {
    if (!e.is_busy() || driver_.now() >= r.deadline) return r.fail(explain(e, r.doing, at()));
    retry_at_ = driver_.now() + kRetryRequest;
    blocked_.push_back(std::move(r));
  } catch (const error& e) {
    r.fail({e.code(), e.what()});
  }
}

// With a connection, a request only waits for the work in front of it.
void requests::expire() {
  if (driver_.is_connected()) return;
  const time_point now = driver_.now();
  const auto late =
      std::stable_partition(waiting_.begin(), waiting_.end(), [now](const request& r) { return r.deadline > now; });
  std::for_each(late, waiting_.end(), [this](const request& r) { r.fail(driver_.too_late(r.doing)); });
  waiting_.erase(late, waiting_.end());
}

void requests::finish(session* db) {
  for (std::deque<request>* const all : {&waiting_, &blocked_}) {
    for (const request& r : std::exchange(*all, {})) r.fail(driver_.closed(r.doing));
  }
  if (db == nullptr) return;
  for (const std::string& role : roles_) db->call("v1_stop_leading", {driver_.id(), role});
}

}  // namespace leveret::core::postgresql
