/// Calls that run a few statements and then answer. They are repeated after a lost connection, so each must be safe to
/// repeat. Those that begin with one known statement share a round trip.
#pragma once

#include <atomic>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "transports/postgresql/driver/driver.hpp"

namespace leveret::core::postgresql {

class requests final : public activity {
 public:
  explicit requests(driver& d) : driver_(d) {}

  /// Any thread. `step` runs on the driver's thread. If it returns nullopt, it runs again after other work. If it
  /// throws `error`, that is the answer.
  template <class T>
  void ask(std::string doing, transport::reply<T> then, std::function<std::optional<T>(session&)> step) {
    share<T>(std::move(doing), std::move(then), nullptr,
             [step = std::move(step)](session& db, const rows*) { return step(db); });
  }
  /// As `ask`, but the statement that `first` makes is sent together with those of other requests, and `step` gets its
  /// rows: null if a newer function is missing. The statement may refer to what `first` has captured.
  template <class T>
  void share(std::string doing, transport::reply<T> then, std::function<statement(session&)> first,
             std::function<std::optional<T>(session&, const rows*)> step) {
    loop& events = driver_.events();
    // NOLINTNEXTLINE(clang-analyzer-cplusplus.NewDeleteLeaks): it loses track of a function that a lambda owns
    auto run = [&events, then, step = std::move(step)](session& db, const rows* answer) {
      std::optional<T> found = step(db, answer);
      if (!found) return false;
      events.post([then, found = std::move(*found)]() mutable { then(std::move(found), std::nullopt); });
      return true;
    };
    add({std::move(doing), std::move(first), std::move(run),
         [&events, then = std::move(then)](const failure& why) { events.post([then, why] { then({}, why); }); }});
  }
  /// The same two for a call without a result.
  void tell(std::string doing, transport::done then, std::function<void(session&)> step);
  void share(std::string doing, transport::done then, std::function<statement(session&)> only);

  void lead(const std::string& role, transport::reply<bool> then);
  void stop_leading(const std::string& role, transport::done then);

  [[nodiscard]] const address& at() const noexcept { return driver_.at(); }
  [[nodiscard]] const transport_limits& lim() const noexcept { return driver_.lim(); }
  [[nodiscard]] loop& events() const noexcept { return driver_.events(); }

  [[nodiscard]] time_point prepare() override;
  void work(session& db) override;
  void expire() override;
  [[nodiscard]] bool has_work() const override { return !waiting_.empty() || !blocked_.empty(); }
  void finish(session* db) override;

 private:
  static constexpr std::size_t kFirstBatch = 32;

  struct request {
    std::string doing;
    std::function<statement(session&)> first;        // may be empty
    std::function<bool(session&, const rows*)> run;  // true: it has answered
    std::function<void(const failure&)> fail;
    time_point since = {};
    time_point deadline = {};  // for waiting for a connection or a lock
    bool is_repeated = false;
  };
  using request_ptr = std::shared_ptr<request>;

  void add(request r);
  [[nodiscard]] std::vector<statement> choose(session& db, std::vector<request_ptr>& chosen);
  void run_together(session& db, std::vector<request_ptr>& chosen);
  void run(request_ptr& r, session& db, const sql_outcome& first);
  /// Runs `part`. If the request is refused, it is answered or postponed, and `r` becomes null.
  void attempt(request_ptr& r, const std::function<void()>& part);

  driver& driver_;
  std::deque<request_ptr> waiting_;
  std::deque<request_ptr> blocked_;       // by another transaction's lock
  std::size_t batch_size_ = kFirstBatch;  // shrinks while the server is slow, so that other activities get their turns
  loop::clock::duration round_trip_ = std::chrono::seconds(1);  // the shortest so far
  // Callers that were answered together often ask again. If the first one left alone, all others would wait for it.
  std::atomic<std::size_t> added_{0};
  std::size_t received_ = 0;  // how many of those have reached `waiting_`
  std::size_t expected_ = 0;
  time_point gather_until_;
  time_point retry_at_;
  std::set<std::string> roles_;  // in which this transport may lead
};

}  // namespace leveret::core::postgresql
