/// Calls that run a few statements and then answer. They are repeated after a lost connection, so each must be safe to
/// repeat.
#pragma once

#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "transports/postgresql/driver/driver.hpp"

namespace leveret::core::postgresql {

class requests final : public activity {
 public:
  explicit requests(driver& d) : driver_(d) {}

  /// Any thread. `step` runs on the driver's thread. If it returns nullopt, it runs again after other work. If it
  /// throws `error`, that is the answer.
  template <class T>
  void ask(std::string doing, transport::reply<T> then, std::function<std::optional<T>(session&)> step) {
    loop& events = driver_.events();
    const auto run = [&events, then, step = std::move(step)](session& db) {
      std::optional<T> found = step(db);
      if (!found) return false;
      events.post([then, found = std::move(*found)]() mutable { then(std::move(found), std::nullopt); });
      return true;
    };
    add({std::move(doing), run,
         [&events, then = std::move(then)](const failure& why) { events.post([then, why] { then({}, why); }); }});
  }
  /// The same for a call without a result.
  void tell(std::string doing, transport::done then, std::function<void(session&)> step);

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
  struct request {
    std::string doing;
    std::function<bool(session&)> run;  // true: it has answered
    std::function<void(const failure&)> fail;
    time_point deadline = {};  // for waiting for a connection or a lock
  };

  void add(request r);
  void run(request r, session& db);

  driver& driver_;
  std::deque<request> waiting_;
  std::deque<request> blocked_;  // by another transaction's lock
  time_point retry_at_;
  std::set<std::string> roles_;  // in which this transport may lead
};

}  // namespace leveret::core::postgresql
