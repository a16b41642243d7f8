// Results in Redis. Every call is posted to a single I/O thread, and every answer to the loop.
//
// A call becomes one command for each chunk or message id. They are sent without waiting for replies (pipelined).
// Sending a command twice is harmless, so commands without a reply are sent again on the next connection until the
// call's deadline. Then the caller gets the cause, and can try again.
#include <unistd.h>

#include <algorithm>
#include <deque>
#include <future>
#include <leveret/error.hpp>
#include <mutex>
#include <unordered_set>
#include <utility>

#include "message/ids.hpp"
#include "transports/refused_login.hpp"
#include "transports/stores/redis/connection.hpp"
#include "transports/stores/redis/operation.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core {
namespace redis {
namespace {

constexpr std::size_t kWriteAhead = 1u << 20;  // bytes that the connection has, and has not written yet

class redis_store final : public backend, parts::result_store {
 public:
  redis_store(const std::string& url, loop& l, const transport_limits& lim)
      : endpoint_(parse_url(url)),
        where_(endpoint_.where()),
        limits_(lim),
        loop_(l),
        random_(lim.seed != 0 ? seeded_random(lim.seed) : system_random()) {
    reactor_.set_round_hook([this] { close_when_done(); });
  }
  ~redis_store() override { close(loop_.now()); }

  /// Connects, or throws.
  void open(store_need need) {
    auto attempt = first_.get_future();
    reactor_.start("leveret-redis");
    reactor_.post([this] {
      connect();
      tick();
    });
    const auto [why, cause] = attempt.get();  // the attempt itself has a timeout
    if (why.empty() || (need == store_need::later && cause == loss::outage)) return;
    close(loop_.now());
    const std::string text = "cannot connect to the results store " + where_ + ": " + why;
    if (cause == loss::password) throw login_refused_error(text);
    throw broker_unavailable(text);
  }

  parts::result_store* results() override { return this; }
  [[nodiscard]] std::string where() const override { return where_; }
  [[nodiscard]] bool wants_records() const override { return limits_.keep_finished > std::chrono::seconds(0); }
  [[nodiscard]] health how_it_is() const override {
    const std::lock_guard lock(health_mutex_);
    return health_;
  }

  void keep_results(std::vector<result_chunk> results, done then) override {
    keep_each(std::move(results),
              [then = std::move(then)](const std::vector<maybe_failure>& all) { then(first_failure(all)); });
  }
  void keep_each(std::vector<result_chunk> results, kept then) override {
    hand_in(keeping(std::move(results), limits_, std::move(then)));
  }
  void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) override {
    hand_in(fetching(std::move(message_ids), std::move(then)));
  }

  void read_records(const std::string& /*part*/, const std::string& cursor, reply<record_page> then) override {
    hand_in(scanning(cursor, std::move(then)));
  }
  void erase(erasure what, done then) override { hand_in(erasing(std::move(what.chunks), std::move(then))); }
  void exchange(exchanged_value what, reply<std::string> then) override { hand_in(exchanging(what, std::move(then))); }
  void intact_since(reply<std::optional<unix_ms>> then) override { hand_in(asking_for_losses(std::move(then))); }

  void close(loop::clock::time_point deadline) override {
    const std::lock_guard lock(close_mutex_);
    if (ended_) return;
    ended_ = true;
    // The loop's clock may belong to a test, and the I/O thread uses a real one.
    const auto until = net::reactor::clock::now() + std::max(loop::clock::duration::zero(), deadline - loop_.now());
    const std::future<void> closed = closed_.get_future();
    reactor_.post([this, until] { begin_close(until); });
    closed.wait();
    reactor_.stop();
    std::vector<operation_ptr> late;
    {
      const std::lock_guard calls(calls_mutex_);
      thread_ended_ = true;
      late.swap(calls_);
    }
    for (const operation_ptr& op : late) refuse_closed(*op);
  }

 private:
  enum class phase { open, draining, closed };
  struct sent_command {
    operation_ptr op;  // null: a PING
    std::size_t index = 0;
  };

  void hand_in(operation_ptr op) {
    {
      const std::lock_guard lock(calls_mutex_);
      if (!thread_ended_) {
        calls_.push_back(std::move(op));
        if (calls_.size() == 1) reactor_.post([this] { take_calls(); });
        return;
      }
    }
    refuse_closed(*op);
  }

  void refuse_closed(operation& op) {
    op.fail(errc::closed, "the store is closed; open it again", where_);
    loop_.post(op.telling());
  }

  void take_calls() {
    std::vector<operation_ptr> calls;
    {
      const std::lock_guard lock(calls_mutex_);
      calls.swap(calls_);
    }
    for (const operation_ptr& op : calls) {
      if (phase_ != phase::open) {
        refuse_closed(*op);
      } else if (op->all_answered()) {
        loop_.post(op->telling());  // nothing was asked for
      } else {
        watch(op);
        open_.insert(op);
        waiting_.push_back(op);
      }
    }
    pump();
  }

  // A connection that has lasted all the time is making progress, because it ends itself if the server is silent. So
  // large values get the time that they need.
  void watch(const operation_ptr& op) {
    op->deadline = reactor_.after(limits_.connect_timeout, [this, op, losses = losses_] {
      const bool has_lasted = up_ && losses == losses_;
      has_lasted ? watch(op) : too_late(op);
    });
  }

  // Passes commands to the connection until it is full.
  void pump() {
    while (up_ && !waiting_.empty() && connection_->unsent() < kWriteAhead) {
      const operation_ptr op = waiting_.front();
      if (op->ended || op->all_sent()) {
        waiting_.pop_front();
        continue;
      }
      const std::size_t index = op->take_next();
      op->encode(index, [this](const command& words) { connection_->send(words); });
      sent_.push_back({op, index});
    }
  }

  void answered(const redis::reply& got) {
    const sent_command oldest = std::move(sent_.front());
    sent_.pop_front();
    if (got.is_error() && (got.text.find("READONLY") != std::string::npos)) {
      // After a failover, the name may lead to another server, but this connection would stay with the replica.
      reactor_.at_round_end([lost = connection_] { lost->cut("the server has become a replica"); });
    }
    if (!oldest.op || oldest.op->ended) return;
    oldest.op->answer(oldest.index, got, where_);
    if (oldest.op->all_answered()) end(oldest.op);
  }

  void end(const operation_ptr& op) {
    op->ended = true;
    reactor_.cancel(op->deadline);
    open_.erase(op);
    loop_.post_or_run(op->telling());
  }

  void too_late(const operation_ptr& op) {
    op->fail(errc::broker_unavailable,
             up_ ? "no answer within " + std::to_string(limits_.connect_timeout.count()) + " ms" : detail_, where_);
    end(op);
  }

  // ---- the connection ----

  void connect() {
    before_login_.assign(open_.begin(), open_.end());
    detail_ = detail_.empty() ? "connecting" : detail_;
    // Half the time that a call may take, so that a second connection can still answer it.
    const std::chrono::milliseconds patience =
        std::max(std::chrono::milliseconds(1), std::chrono::milliseconds(limits_.connect_timeout) / 2);
    connection_ = std::make_shared<connection>(reactor_, endpoint_, patience, "leveret-" + std::to_string(::getpid()));
    connection* const attempt = connection_.get();
    timer_ = reactor_.after(limits_.connect_timeout, [this, attempt] {
      attempt->cut("no answer within " + std::to_string(limits_.connect_timeout.count()) + " ms" +
                   (endpoint_.tls ? " (is it a TLS port?)" : ""));
    });
    connection::events e;
    e.on_open = [this] {
      reactor_.cancel(timer_);
      up_ = true;
      failures_ = refusals_ = 0;
      before_login_.clear();
      record_login(where_);
      detail_.clear();
      update_health();
      tell_first({});
      pump();
    };
    e.on_lost = [this](const std::string& why) { lost(why); };
    e.on_reply = [this](const redis::reply& got) { answered(got); };
    e.on_written = [this] { pump(); };
    connection_->open(std::move(e));
  }

  void lost(const std::string& why) {
    reactor_.cancel(timer_);
    up_ = false;
    ++losses_;
    detail_ = why;
    cause_ = connection_->cause();
    if (cause_ == loss::password) record_refusal(where_);
    if (cause_ == loss::password && refusals_ == 0 && first_done_) warn_of_refusal(loop_, limits_, where_ + ": " + why);
    // Destroyed later, because one of its functions may have called this one.
    reactor_.at_round_end([old = std::move(connection_)] {});
    connection_ = nullptr;
    // In the order in which they were sent, and before waiting commands.
    for (auto at = sent_.rbegin(); at != sent_.rend(); ++at) {
      if (!at->op || at->op->ended) continue;
      at->op->unsend();
      if (waiting_.empty() || waiting_.front() != at->op) waiting_.push_front(at->op);
    }
    sent_.clear();
    update_health();
    tell_first(why);
    for (const operation_ptr& op : std::exchange(before_login_, {})) {
      if (cause_ == loss::password && !op->ended) too_late(op);
    }
    if (phase_ == phase::closed) return;
    const auto wait = cause_ == loss::password
                          ? refusal_backoff(refusals_++, limits_)
                          : full_jitter(failures_++, limits_.reconnect_min, limits_.reconnect_max, random_);
    timer_ = reactor_.after(wait, [this] { connect(); });
  }

  // Sends a PING now and then, so that a broken idle connection is found before a result needs it.
  void tick() {
    if (up_ && sent_.empty()) {
      connection_->send(command{"PING"});
      sent_.push_back({});
    }
    reactor_.after(limits_.heartbeat, [this] { tick(); });
  }

  void tell_first(const std::string& why) {
    if (!std::exchange(first_done_, true)) first_.set_value({why, cause_});
  }

  void update_health() {
    health h;
    if (phase_ == phase::closed) {
      h.state = health_state::closed;
    } else if (!up_) {
      h.state = health_state::connecting;
      h.detail = where_ + ": " + detail_;
      h.is_password_refused = cause_ == loss::password;
    }
    const std::lock_guard lock(health_mutex_);
    health_ = std::move(h);
  }

  // ---- the end ----

  void begin_close(net::reactor::clock::time_point until) {
    take_calls();  // calls before `close` count as accepted
    phase_ = phase::draining;
    reactor_.at(until, [this] { finish_close(); });
    if (connection_ || open_.empty()) return;
    reactor_.cancel(timer_);  // a pause could outlast the close
    connect();
  }

  // Called at the end of every round.
  void close_when_done() {
    if (phase_ == phase::draining && open_.empty()) finish_close();
  }

  void finish_close() {
    if (phase_ == phase::closed) return;
    phase_ = phase::closed;
    while (!open_.empty()) {
      const operation_ptr op = *open_.begin();
      op->fail(errc::closed, "the store was closed first" + (up_ ? std::string() : "; " + detail_), where_);
      end(op);
    }
    if (connection_) {
      connection_->cut("closed");
    } else {
      reactor_.cancel(timer_);
    }
    update_health();
    closed_.set_value();
  }

  const endpoint endpoint_;
  const std::string where_;
  const transport_limits limits_;
  loop& loop_;
  const random_source random_;  // used on the I/O thread

  net::reactor reactor_;
  // Used on the I/O thread only.
  std::shared_ptr<connection> connection_;
  bool up_ = false;
  std::string detail_;  // why there is no connection
  loss cause_ = loss::outage;
  std::uint64_t losses_ = 0;  // of connections, ever
  std::uint32_t failures_ = 0;
  std::uint32_t refusals_ = 0;
  net::reactor::timer_id timer_ = 0;         // for the timeout of a connection attempt, or for the next attempt
  std::unordered_set<operation_ptr> open_;   // without an answer
  std::vector<operation_ptr> before_login_;  // those that were open when the current login began
  std::deque<operation_ptr> waiting_;        // with commands to send
  std::deque<sent_command> sent_;            // commands without a reply, in order
  phase phase_ = phase::open;
  std::promise<std::pair<std::string, loss>>
      first_;  // why the first connection attempt has failed; empty if it has not
  bool first_done_ = false;

  mutable std::mutex health_mutex_;  // guards health_; a leaf
  health health_{health_state::connecting, {}};

  std::mutex calls_mutex_;  // guards the next two; a leaf, except for the reactor's mutex
  std::vector<operation_ptr> calls_;
  bool thread_ended_ = false;

  std::mutex close_mutex_;  // one `close` at a time; guards ended_
  bool ended_ = false;
  std::promise<void> closed_;
};

}  // namespace
}  // namespace redis

std::unique_ptr<backend> open_redis(const std::string& url, loop& l, const transport_limits& lim, store_need need) {
  auto store = std::make_unique<redis::redis_store>(url, l, lim);
  store->open(need);
  return store;
}

}  // namespace leveret::core
