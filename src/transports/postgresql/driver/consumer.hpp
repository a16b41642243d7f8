/// Subscriptions, their leases, and cancellations. consuming.sql and owners.sql have the server's side.
///
/// The consumer *looks* for news: after a notification, and otherwise with its heartbeat. A *round* stores all
/// settlements that wait, and takes messages for the room that they free, in one commit. If both are due, they share a
/// round trip. After a lost connection, the consumer *joins* again. This tells it which leases it still has, and so
/// whether its last round was committed.
#pragma once

#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "transports/postgresql/driver/driver.hpp"
#include "transports/postgresql/driver/gathering.hpp"
#include "transports/postgresql/driver/results.hpp"
#include "transports/postgresql/driver/wakeups.hpp"

namespace leveret::core::postgresql {

class consumer final : public activity {
 public:
  using settled = std::function<void(std::vector<settle_outcome>)>;

  /// What the consumer knows that saves a worker other statements.
  struct knowledge {
    std::int64_t last_fact = 0;  ///< the newest revision, or 0
    std::uint64_t rests_in = 0;  ///< 0 unless it is an owner without messages; changes when it joins again
  };

  consumer(driver& d, results& cleaner) : driver_(d), cleaner_(cleaner), wakeups_(d.id()) {}

  // Any thread. As in transport.hpp.
  void subscribe(subscription_id id, const std::string& queue, window w, subscriber events);
  void resize(subscription_id id, window w);
  void unsubscribe(subscription_id id, const transport::done& then);
  void settle(std::vector<settlement> settlements, settled then, bool is_release = false);
  void release(const std::vector<delivery_token>& tokens, transport::done then);
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, const transport::done& then);
  /// As in vouching.hpp.
  void on_missed_worker(std::function<void()> then) { on_missed_ = std::move(then); }

  void on_vouched() { vouched_by_ = {}; }
  [[nodiscard]] knowledge known(const session& db) const;
  [[nodiscard]] time_point prepare() override;
  void work(session& db) override;
  [[nodiscard]] bool has_work() const override { return !endings_.empty() || !commands_.empty(); }
  void finish(session* db) override;

 private:
  /// The place of a queue without messages.
  static constexpr std::int64_t kNoPlace = INT64_MAX;
  /// If no worker has taken the first message of an ordered queue for so long, one may take more than its share.
  static constexpr std::chrono::milliseconds kOverdue{250};

  struct subscription {
    std::string queue;
    std::string family;  // the queue to which an ordered queue belongs, or empty
    window w;
    std::shared_ptr<subscriber> events;
    bool is_active = true;  // false: it stays only for the deliveries that it holds
    std::int64_t place = 0;
    bool may_take = true;      // false: nothing could be taken since the last look
    time_point waits_since{};  // when `place` last changed
    std::int64_t messages = 0;
    std::int64_t bytes = 0;
    bool is_woken = false;    // since the last look
    bool is_emptied = false;  // by its last take

    [[nodiscard]] bool has_room() const {
      return is_active && messages < w.messages && (messages == 0 || static_cast<std::uint64_t>(bytes) < w.bytes);
    }
  };
  struct lease {
    subscription_id sub = 0;
    std::int64_t msg = 0;
    std::int64_t seq = 0;
    std::int64_t bytes = 0;
    std::int64_t returns = 0;
    std::int64_t steps = 0;
    bool is_delivered = false;
    bool is_batch = false;
    std::optional<message> unread = {};  // if the round has brought its body
  };
  struct planned_look {
    statement news;
    time_point at;
    bool beats = false;
  };
  /// A call of `settle` or `release`.
  struct call {
    std::vector<settle_outcome> outcomes;
    std::size_t open = 0;
    settled then;
  };
  /// A settlement or a release that is not stored yet.
  struct ending {
    settlement what;
    bool is_release = false;
    std::shared_ptr<call> of = nullptr;  // null if no caller waits
    std::size_t index = 0;
    bool is_sent = false;   // in a round that runs, or that got no answer
    bool is_alone = false;  // its round failed, so it gets one of its own
    time_point retry_at{};

    [[nodiscard]] bool frees_room() const { return is_release || what.final; }
  };
  using ending_at = std::list<ending>::iterator;

  // consumer.cpp
  /// Commands run between statements, so nothing changes during one.
  [[nodiscard]] bool command(std::function<void()> run);
  void join(session& db);
  void check_new_subscriptions(session& db);
  void end_subscription(subscription_id id, const maybe_failure& why);
  void note_consumers(session& db);
  void hear(const std::string& text);
  /// Returns whether it has made a round too.
  bool look(session& db);
  void on_look(session& db, const planned_look& plan, const rows& news, bool is_newer);
  [[nodiscard]] time_point next_look() const;
  void read_cancelled(session& db);
  void deliver(session& db);

  // consumer_round.cpp
  [[nodiscard]] time_point next_round() const;
  void round(session& db, const planned_look* with_look = nullptr);
  [[nodiscard]] std::vector<ending_at> choose_endings(session& db);
  [[nodiscard]] std::vector<subscription_id> choose_takes(const std::vector<ending_at>& chosen, bool with_news,
                                                          array& takes);
  void on_round(const rows& answer, const std::vector<ending_at>& chosen, const std::vector<subscription_id>& takers);
  void on_stored(ending_at e);
  void answer(ending_at e, settle_outcome outcome);
  void forget(delivery_token token);
  void lower_places(const std::string& queue, std::int64_t seq);

  driver& driver_;
  results& cleaner_;
  wakeups wakeups_;
  gathering gathering_;
  std::deque<std::function<void()>> commands_;
  std::map<subscription_id, subscription> subs_;
  std::multimap<std::string, subscription_id> subs_by_queue_;  // the active ones
  std::map<subscription_id, subscription> new_subs_;           // their queues may not exist
  std::map<delivery_token, lease> held_;
  std::deque<delivery_token> unread_;
  std::list<ending> endings_;
  delivery_token last_token_ = 0;

  std::int64_t joined_in_ = 0;  // the session; 0 if it must join again
  std::uint64_t joins_ = 0;     // see delivery::session
  bool is_owner_ = false;       // the server may have its row
  bool is_direct_ = true;
  bool consumers_changed_ = false;
  std::string seen_;
  std::int64_t first_due_ = INT64_MIN;
  bool must_look_ = true;
  bool must_poll_ = true;  // at the last look, messages could come without a notification
  time_point looked_;
  std::int64_t looked_in_ = 0;  // the session
  bool has_cancellations_ = false;
  // See v1_news.
  std::int64_t last_fact_ = 0;
  bool may_rest_ = false;
  bool keeps_time_ = true;
  bool was_quiet_ = false;       // the last look found no messages in any queue
  bool has_full_round_ = false;  // the schema had v1_full_round in the last round
  time_point emptied_;           // when it took the last message of a queue
  time_point due_at_ = kNever;
  time_point take_from_;
  time_point beat_at_;
  time_point judge_from_;
  time_point ended_lost_clients_ = driver_.now();
  time_point forget_places_at_;
  time_point note_consumers_at_;
  time_point retry_at_;

  std::function<void()> on_missed_;
  bool misses_ = false;
  time_point vouched_by_;  // until then, it waits for the first answer to `on_missed_`

  std::function<void(cancelled_job)> on_cancelled_;
  std::vector<transport::done> catching_up_;  // calls of `watch_cancelled`
  std::int64_t last_cancelled_ = 0;
  std::int64_t read_cancelled_ = 0;
};

}  // namespace leveret::core::postgresql
