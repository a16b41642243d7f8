/// Publishes messages. All calls that wait share one statement and one commit.
///
/// If the connection is lost during a statement, its receipt says whether it was committed. Sending the messages again
/// would not do: a worker may already have ended them, and they would run twice.
#pragma once

#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <vector>

#include "transports/postgresql/driver/driver.hpp"

namespace leveret::core::postgresql {

class publisher final : public activity {
 public:
  using answer = std::function<void(std::vector<publish_outcome>)>;

  explicit publisher(driver& d) : driver_(d) {}

  /// Any thread.
  void publish(std::vector<message> messages, time_point deadline, answer then);

  [[nodiscard]] time_point prepare() override;
  void work(session& db) override;
  void expire() override;
  [[nodiscard]] bool has_work() const override { return !waiting_.empty() || !alone_.empty() || !open_.empty(); }
  void finish(session* db) override;

 private:
  struct call {
    std::vector<message> messages;
    time_point since;
    time_point deadline;
    answer then;  // empty when it is answered
    std::vector<publish_outcome> outcomes = {};
    maybe_failure blocked = {};  // why its last attempt failed
  };
  using call_ptr = std::shared_ptr<call>;

  void choose();
  /// Whether `send` must run other statements before its own, as on a new connection.
  [[nodiscard]] bool needs_look_up(const session& db) const;
  void send(session& db);
  void announce_again(session& db, const std::string& queue);
  void on_stored(std::string_view holders);
  void on_refused(const sql_error& e);
  void return_open();
  void fail(call& c, publish_status status, failure why) const;

  driver& driver_;
  std::map<std::string, std::int64_t> announced_in_;  // a session, for each queue of a priority
  std::deque<call_ptr> waiting_;
  /// Their statement failed, so each gets one of its own. Then an open transaction that has one key delays no others.
  std::deque<call_ptr> alone_;
  std::vector<call_ptr> open_;  // in the statement that runs, or that got no answer
  time_point retry_at_;
  bool was_alone_ = false;
  std::int64_t token_ = 0;  // of the open statement's receipt; 0 before it is sent
  unix_ms expires_ = 0;
};

}  // namespace leveret::core::postgresql
