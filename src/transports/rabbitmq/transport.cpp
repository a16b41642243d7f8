// The RabbitMQ transport. Every call is posted to its I/O thread, and every answer to the loop.
//
// Its parts all run on the I/O thread, so the only lock is the one for `health_`:
//   reactor             the thread: poll, timers, posts
//   link                a connection that reconnects. One publishes and one consumes, because a broker with too little
//                       memory or disk space stops reading the publishing one, and acknowledgements must not wait for
//                       that
//   publisher           publishes in a window of unconfirmed messages
//   consumers           streams, windows, acknowledgements
//   replies             receives results
//   control             declares, writes and reads streams
//   cancellations, reports, facts, leaders    what the streams contain
//   sender              turns messages and settlements into publishes
//   operations          declare, count, purge, list
#include "transports/transport.hpp"

#include <algorithm>
#include <atomic>
#include <future>
#include <mutex>
#include <tuple>
#include <utility>

#include "message/queue_names.hpp"
#include "transports/progress_outbox.hpp"
#include "transports/rabbitmq/amqp/link.hpp"
#include "transports/rabbitmq/amqp/url.hpp"
#include "transports/rabbitmq/consuming/consumer.hpp"
#include "transports/rabbitmq/consuming/replies.hpp"
#include "transports/rabbitmq/operations/operations.hpp"
#include "transports/rabbitmq/publishing/publisher.hpp"
#include "transports/rabbitmq/publishing/sender.hpp"
#include "transports/rabbitmq/streams/cancellations.hpp"
#include "transports/rabbitmq/streams/control.hpp"
#include "transports/rabbitmq/streams/dead_losses.hpp"
#include "transports/rabbitmq/streams/delivery_hold.hpp"
#include "transports/rabbitmq/streams/facts.hpp"
#include "transports/rabbitmq/streams/leaders.hpp"
#include "transports/rabbitmq/streams/queue_notes.hpp"
#include "transports/rabbitmq/streams/reports.hpp"
#include "transports/rabbitmq/streams/unbegun_notes.hpp"
#include "transports/refused_login.hpp"

namespace leveret::core {
namespace rabbitmq {
namespace {

// How long to wait for the broker's answer to the close, after all work is done.
constexpr std::chrono::milliseconds kGoodbye{1'000};

failure closed_failure(const std::string& what) {
  return {errc::closed, "cannot " + what + ": the transport is closed"};
}

// The URL's heartbeat has priority over the program's.
transport_limits with_heartbeat(transport_limits lim, const std::vector<endpoint>& servers) {
  if (servers.front().heartbeat) lim.heartbeat = *servers.front().heartbeat;
  return lim;
}

class rabbitmq_transport final : public transport, parts::dead_jobs, parts::control, parts::fact_store {
 public:
  rabbitmq_transport(const std::string& url, loop& l, const transport_limits& lim)
      : servers_(parse_url(url)),
        where_(rabbitmq::where(servers_)),
        limits_(with_heartbeat(lim, servers_)),
        loop_(l),
        random_(lim.seed != 0 ? seeded_random(lim.seed) : system_random()),
        publishing_(reactor_, servers_, limits_, random_, "publish"),
        consuming_(reactor_, servers_, limits_, random_, "consume"),
        unsaved_(reactor_, consuming_, limits_.new_queue_wait),
        operations_(reactor_, consuming_, unsaved_),
        consumers_operations_(reactor_, consuming_, unsaved_),
        publisher_(std::make_shared<publisher>(reactor_, publishing_, unsaved_, limits_, random_)),
        consumers_(reactor_, consuming_, l, consumers_operations_, limits_, random_, writes_of_consumers()),
        replies_(reactor_, consuming_, l, operations_, limits_, random_),
        sender_(reactor_, publishing_, consuming_, l, *publisher_, consumers_, operations_, limits_, random_),
        control_(reactor_, consuming_, publishing_, l, operations_, limits_, random_),
        cancellations_(reactor_, consuming_, control_, l, random_),
        reports_(consuming_, control_, sender_, l),
        facts_(reactor_, control_, l, random_),
        leaders_(reactor_, consuming_, control_, l),
        notes_(reactor_, operations_, sender_, facts_),
        dead_losses_(reactor_, operations_, sender_, control_, facts_, l) {
    publisher_->start();
    publishing_.on_change([this] {
      update_health();
      publisher_->pump();  // the connection may not be blocked any more
      control_.pump();
    });
    consuming_.on_change([this] { update_health(); });
    consumers_.on_problem([this] { update_health(); });
    const auto on_streams = [this] {
      const bool open = cancellations_.problem().empty() && !(cancellations_.watched() && facts_.problem());
      loop_.post([hold = hold_, open] { hold->set_open(open); });
      update_health();
    };
    facts_.on_problem(on_streams);
    cancellations_.on_problem(on_streams);
    reactor_.set_round_hook([this] { close_when_done(); });
  }

  ~rabbitmq_transport() override { close(loop_.now()); }

  /// Connects, or throws.
  void open() {
    const auto first = std::make_shared<std::promise<maybe_failure>>();
    std::future<maybe_failure> attempt = first->get_future();
    publishing_.on_first([first](maybe_failure why) { first->set_value(std::move(why)); });
    reactor_.start("leveret-amqp");
    reactor_.post([this] { publishing_.need(); });
    const maybe_failure why = attempt.get();  // the attempt itself has a timeout
    if (!why) return;
    close(loop_.now());
    const std::string text = "cannot connect to RabbitMQ at " + why->text;
    if (publishing_.refused() != refusal::none) throw login_refused_error(text);  // its thread has ended
    throw broker_unavailable(text);
  }

  parts::dead_jobs& dead() override { return *this; }
  parts::control& control() override { return *this; }
  parts::fact_store& facts() override { return *this; }

  [[nodiscard]] broker_behaviour behaviour() const override {
    broker_behaviour how;
    how.remote = true;
    how.pushes_messages = true;
    how.release_counts_as_return = true;
    how.delivery_timeout = true;
    how.reply_queues = true;
    return how;
  }
  [[nodiscard]] std::string where() const override { return where_; }
  [[nodiscard]] health how_it_is() const override {
    const std::lock_guard lock(health_mutex_);
    return health_;
  }

  void declare(const std::string& queue, reply<declared> then) override {
    ask("declare queue \"" + queue + "\"", std::move(then), [this, queue](const auto& answer) {
      if (queue.empty() || queue.size() > 200 || is_dead_queue(queue)) {
        const char* why = is_dead_queue(queue) ? "names that end in '.dead' are Leveret's own; take another ending"
                                               : "a queue's name has 1 to 200 bytes";
        return answer({}, failure{errc::invalid_argument, "cannot declare queue \"" + queue + "\": " + why});
      }
      consumers_.make_members(queue, [this, queue, answer] {
        declare_queue(operations_, queue, {expires()}, [this, queue, answer](found_queue found, maybe_failure why) {
          if (why) return answer(declared{found.ours}, std::move(why));
          consumers_.note(queue, found);
          const declared is{found.ours, remedy_for_long_jobs(consuming_, queue, found)};
          const auto tell = [answer, is] { answer(is, {}); };
          if (cancellations_.watched()) notes_.note_read(queue, found);
          found.created && !cancellations_.watched() ? notes_.note_created(queue, tell) : tell();
        });
      });
    });
  }

  void await_declared(const done& then) override {
    ask("wait for new queues", then,
        [this](const auto& answer) { operations_.unsaved().when_all_saved([answer] { answer({}); }); });
  }

  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    ask("count queues", std::move(then), [this, queue](const auto& answer) {
      if (queue.empty()) {
        return answer({}, failure{errc::unsupported,
                                  "RabbitMQ cannot list its queues over AMQP: name the queues you want to see"});
      }
      count_queue(operations_, queue, [answer](const queue_stats& s, const maybe_failure& why) {
        why ? answer({}, why) : answer({s}, {});
      });
    });
  }

  void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override {
    ask("list dead jobs", std::move(then), [this, queue, cursor, limit](const auto& answer) {
      browse_dead_queue(operations_, queue, cursor, limit, replacing_dead(), answer);
    });
  }

  void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                 reply<browse_page> then) override {
    ask("find dead jobs", std::move(then), [this, queue, ids = std::move(ids), enough](const auto& answer) {
      find_in_dead_queue(operations_, queue, ids, enough, replacing_dead(), answer);
    });
  }

  void purge(const std::string& queue, reply<std::uint64_t> then) override {
    ask("purge queue \"" + queue + "\"", std::move(then),
        [this, queue](const auto& answer) { purge_queue(operations_, queue, answer); });
  }

  void check_access(const std::string& queue, done then) override {
    ask("try what this user may do", std::move(then), [this, queue](const auto& answer) {
      check_queue_access(operations_, queue, ".leveret-doctor-" + std::to_string(random_()), answer);
    });
  }

  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then) override {
    // The loop's clock may belong to a test, and the I/O thread uses a real one.
    const auto until = reactor::clock::now() + (deadline - loop_.now());
    const auto shared = std::make_shared<std::vector<message>>(std::move(messages));
    run([this, shared, until, then = std::move(then)](bool open) {
      if (open) return sender_.publish(std::move(*shared), until, on_loop(then, true));
      publish_outcome never{publish_status::refused, closed_failure("publish"), {}};
      on_loop(then)(std::vector<publish_outcome>(shared->size(), never));
    });
  }

  void lend_thread(const std::function<void()>& hand_over) override {
    servers_.front().tls || loop_.on_loop() ? hand_over() : reactor_.lend_thread(hand_over);
  }

  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    const subscription_id id = ++last_subscription_;
    const auto shared = std::make_shared<subscriber>(hold_->guard(id, std::move(events)));
    run([this, id, queue, w, shared](bool open) {
      if (open) return consumers_.subscribe(id, queue, w, std::move(*shared));
      loop_.post([shared, queue] {
        if (shared->on_ended) shared->on_ended(closed_failure("consume queue \"" + queue + "\""));
      });
    });
    return id;
  }

  void resize(subscription_id id, window w) override {
    run([this, id, w](bool open) {
      if (open) consumers_.resize(id, w);
    });
  }

  void pull(subscription_id id, const done& then) override {
    run([this, id, then](bool open) { open ? consumers_.pull(id, then) : on_loop(then)({}); });
  }

  void unsubscribe(subscription_id id, done then) override {
    run([this, id, then](bool open) {
      const auto tell = [this, id, then] {
        loop_.post([hold = hold_, id, then] {
          hold->let_through(id);
          then({});
        });
      };
      if (open) return consumers_.unsubscribe(id, tell);
      tell();  // there are no subscriptions any more
    });
  }

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    const auto shared = std::make_shared<std::vector<settlement>>(std::move(settlements));
    run([this, shared, then = std::move(then)](bool open) {
      // A worker logs retries and dead jobs. A log that blocks must not stop this thread's heartbeats.
      const auto is_quiet = [](const settlement& s) { return s.publish.empty() && s.dead.empty(); };
      const bool is_short = open && std::all_of(shared->begin(), shared->end(), is_quiet);
      const auto tell = on_loop(then, is_short);
      if (open) return dead_losses_.settle(std::move(*shared), tell);
      settle_outcome never{settle_status::failed, closed_failure("settle a delivery").text};
      tell(std::vector<settle_outcome>(shared->size(), never));
    });
  }

  void release(std::vector<delivery_token> tokens, done then) override {
    run([this, tokens = std::move(tokens), then](bool open) {
      const auto tell = [this, then] { loop_.post([then] { then({}); }); };
      if (open) return consumers_.release(tokens, tell);
      tell();  // they have already returned
    });
  }

  void watch(const std::string& reply_address, std::function<void(result_chunk)> on_result, done then) override {
    ask("watch results", std::move(then), [this, reply_address, on_result = std::move(on_result)](const auto& answer) {
      replies_.watch(reply_address, on_result, answer);
    });
  }

  void unwatch(const std::string& reply_address, done then) override {
    run([this, reply_address, tell = on_loop(std::move(then))](bool open) {
      open ? replies_.unwatch(reply_address, tell) : tell({});
    });
  }

  void make_reply(reply<std::string> then) override {
    ask("make a reply address", std::move(then), [this](const auto& answer) { replies_.make(answer); });
  }

  void push_results(const std::vector<result_chunk>& results, const std::function<void()>& then) override {
    run([this, results, tell = on_loop(then)](bool open) {
      if (!open) return tell();
      sender_.replies().send(results, reply_publisher::wait_until::sent, [tell](const maybe_failure&) { tell(); });
    });
  }

  void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override {
    ask("change dead jobs", std::move(then),
        [this, queue, ids = std::move(ids), decide = std::move(decide)](const auto& answer) {
          revise_dead_queue(operations_, queue, ids, decide, replacing_dead(), answer);
        });
  }

  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    ask("cancel jobs", std::move(then), [this, jobs = std::move(jobs)](const auto& answer) {
      cancellations_.cancel(jobs, [answer, count = jobs.size()](const maybe_failure& why) {
        answer(std::vector<cancel_outcome>(why ? 0 : count, cancel_outcome::asked), why);
      });
    });
  }

  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    ask("watch for cancelled jobs", std::move(then),
        [this, on_cancelled = std::move(on_cancelled)](const auto& answer) {
          if (!cancellations_.watched()) control_.warn_of_host(servers_.front().host);
          cancellations_.watch(on_cancelled, answer);
        });
  }

  void publish_report(report r, done then) override {
    if (r.kind == kReportProgress) return progress_.add(std::move(r), std::move(then));
    ask("publish a report", std::move(then),
        [this, r = std::move(r)](const auto& answer) { reports_.publish(r, answer); });
  }

  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    ask("read reports", std::move(then), [this, kind, id](const auto& answer) {
      if (kind == kReportWorker || kind == kReportPastWorker)
        return reports_.read(id, kind == kReportPastWorker, answer);
      answer({}, failure{errc::unsupported,
                         "RabbitMQ keeps no reports of jobs: their progress reaches the process that sent them"});
    });
  }

  void set_facts(std::vector<fact> changes, done then) override {
    ask("set shared state", std::move(then), [this, changes = std::move(changes)](const auto& answer) {
      if (const maybe_failure wrong = wrong_facts(changes, limits_)) return answer(wrong);
      facts_.set(changes, answer);
    });
  }

  void read_facts(std::int64_t after, reply<changed_facts> then) override {
    ask("read shared state", std::move(then), [this, after](const auto& answer) { facts_.read(after, answer); });
  }

  void lead(const std::string& role, reply<bool> then) override {
    ask("lead in \"" + role + "\"", std::move(then), [this, role](const auto& answer) { leaders_.lead(role, answer); });
  }

  void stop_leading(const std::string& role, done then) override {
    run([this, role, tell = on_loop(std::move(then))](bool open) { open ? leaders_.stop(role, tell) : tell({}); });
  }

  void close(loop::clock::time_point deadline) override {
    progress_.flush();
    const std::lock_guard lock(close_mutex_);
    if (ended_) return;
    ended_ = true;
    const auto until = reactor::clock::now() + std::max(loop::clock::duration::zero(), deadline - loop_.now());
    const std::future<void> closed = closed_.get_future();
    reactor_.post([this, until] { begin_close(until); });
    closed.wait();
    reactor_.stop();
    drop_late_calls();
  }

 private:
  [[nodiscard]] consumer_writes writes_of_consumers() {
    return {
        [this](const auto& queue, auto count, auto then) { sender_.fill(queue, count, std::move(then)); },
        [this](const auto& queue, const auto& note, auto then) { note_unbegun(facts_, queue, note, std::move(then)); },
        [this](const auto& queue, const auto& note, auto then) { is_unbegun(facts_, queue, note, std::move(then)); }};
  }

  [[nodiscard]] replace_dead replacing_dead() {
    return {[this](auto messages, auto stay, auto done) {
              sender_.replace_dead(std::move(messages), std::move(stay), std::move(done));
            },
            [this](const auto& task) { run([task](bool open) { open ? task() : void(); }); },
            [this](auto results, auto done) {
              sender_.replies().send(std::move(results), reply_publisher::wait_until::confirmed, std::move(done));
            }};
  }

  enum class phase { open, draining, goodbye, closed };

  // Runs `call(true)` on the I/O thread. If the transport is closing, runs `call(false)` there, or here if that thread
  // has ended.
  void run(std::function<void(bool open)> call) {
    {
      const std::lock_guard lock(calls_mutex_);
      if (!thread_ended_) {
        calls_.push_back(std::move(call));
        if (calls_.size() == 1) reactor_.post([this] { run_calls(); });
        return;
      }
    }
    call(false);
  }

  void run_calls() {
    std::vector<std::function<void(bool)>> calls;
    {
      const std::lock_guard lock(calls_mutex_);
      calls.swap(calls_);
    }
    for (const auto& call : calls) call(phase_ == phase::open);
  }

  // Answers calls that came while the I/O thread ended.
  void drop_late_calls() {
    std::vector<std::function<void(bool)>> calls;
    {
      const std::lock_guard lock(calls_mutex_);
      thread_ended_ = true;
      calls.swap(calls_);
    }
    for (const auto& call : calls) call(false);
  }

  /// Returns a callback for any thread, which calls `then` on the loop. If `then` `is_short`, the callback is for the
  /// I/O thread only, which may run it in the loop's place.
  template <class... T>
  [[nodiscard]] std::function<void(T...)> on_loop(std::function<void(T...)> then, bool is_short = false) {
    return [this, is_short, then = std::move(then)](T... values) {
      loop::task call = [then, all = std::make_tuple(std::move(values)...)]() mutable {
        std::apply(then, std::move(all));
      };
      is_short ? loop_.post_or_run(std::move(call)) : loop_.post(std::move(call));
    };
  }

  /// Runs `work` on the I/O thread, with a callback that answers `then`. Fails if the transport is closing.
  template <class Then, class Work>
  void ask(std::string doing, Then then, Work work) {
    run([doing = std::move(doing), answer = on_loop(std::move(then)), work = std::move(work)](bool open) {
      open ? work(answer) : answer_failure(answer, closed_failure(doing));
    });
  }

  [[nodiscard]] std::int64_t expires() const { return std::chrono::milliseconds(limits_.result_ttl).count(); }

  /// Why a worker gets no jobs although it is connected. Empty if there is no such reason.
  [[nodiscard]] std::string worker_problem() const {
    if (!cancellations_.problem().empty()) return cancellations_.problem();
    if (const maybe_failure& why = facts_.problem(); why && cancellations_.watched()) return why->text;
    return consumers_.problem();
  }

  void update_health() {
    health h;
    if (phase_ == phase::closed) {
      h.state = health_state::closed;
    } else if (publishing_.up() == nullptr || (consuming_.needed() && consuming_.up() == nullptr)) {
      h.state = health_state::connecting;
      h.detail = where_ + ": " + (publishing_.up() == nullptr ? publishing_.detail() : consuming_.detail());
      const link& down = publishing_.refused() != refusal::none ? publishing_ : consuming_;
      h.is_password_refused = down.refused() == refusal::password;
      if (h.is_password_refused) record_refusal(where_);
      if (down.refused() != refusal::none && std::exchange(warns_of_refusal_, false)) {
        warn_of_refusal(loop_, limits_, where_ + ": " + down.detail());
      }
    } else if (std::string problem = worker_problem(); !problem.empty()) {
      h.state = health_state::connecting;
      h.detail = where_ + ": " + problem;
    } else if (publishing_.blocked()) {
      h.state = health_state::blocked;
      h.detail = where_ + ": " + publishing_.detail();
    } else {
      h.detail = publishing_.server();
      warns_of_refusal_ = true;
      record_login(where_);
    }
    const std::lock_guard lock(health_mutex_);
    health_ = std::move(h);
  }

  void begin_close(reactor::clock::time_point until) {
    run_calls();  // calls before `close` count as accepted
    phase_ = phase::draining;
    dead_losses_.flush();
    cancellations_.copy();
    consumers_.drain();
    operations_.drain();
    leaders_.stop_all();
    reactor_.at(until, [this] { drained(); });
    // A pause after a refused password could outlast the close.
    publishing_.on_refused([this](reactor::clock::time_point) {
      if (consuming_.up() == nullptr) reactor_.at_round_end([this] { drained(); });
    });
    if (is_idle()) return;
    for (link* each : {&publishing_, &consuming_}) each->log_in_now();
  }

  [[nodiscard]] bool is_idle() const {
    return sender_.idle() && control_.idle() && facts_.idle() && publisher_->idle() && operations_.idle() &&
           consumers_.idle();
  }

  // Called at the end of every round.
  void close_when_done() {
    if (phase_ == phase::draining && is_idle()) {
      drained();
    } else if (phase_ == phase::goodbye && publishing_.ended() && consuming_.ended() && control_.ended()) {
      finish_close();
    }
  }

  void drained() {
    if (phase_ != phase::draining) return;
    // First answers all calls, while the parts still exist. Then closes the connections, which returns unsettled
    // deliveries.
    operations_.close();
    consumers_operations_.close();
    sender_.replies().close();
    publisher_->close();
    unsaved_.close();
    replies_.close();
    facts_.close();
    leaders_.close();
    control_.close();
    consumers_.close();
    phase_ = phase::goodbye;
    reactor_.after(kGoodbye, [this] { finish_close(); });
    // At the end of the round, the answers have led to their callbacks.
    reactor_.at_round_end([this] {
      publishing_.close();
      consuming_.close();
    });
  }

  void finish_close() {
    if (phase_ == phase::closed) return;
    phase_ = phase::closed;
    for (link* each : {&publishing_, &consuming_}) each->cut();
    control_.cut();
    update_health();
    closed_.set_value();
  }

  const std::vector<endpoint> servers_;
  const std::string where_;
  const transport_limits limits_;
  loop& loop_;
  const random_source random_;  // used on the I/O thread

  reactor reactor_;
  link publishing_;
  link consuming_;
  unsaved_queues unsaved_;
  operations operations_;
  operations consumers_operations_;  // no caller waits for these, so `close` does not either
  std::shared_ptr<publisher> publisher_;
  consumers consumers_;
  replies replies_;
  sender sender_;
  rabbitmq::control control_;
  cancellations cancellations_;
  stream_reports reports_;
  stream_facts facts_;
  leaders leaders_;
  queue_notes notes_;
  dead_losses dead_losses_;
  const std::shared_ptr<delivery_hold> hold_ = std::make_shared<delivery_hold>();
  phase phase_ = phase::open;  // used on the I/O thread, like the next
  bool warns_of_refusal_ = false;

  mutable std::mutex health_mutex_;  // guards health_; a leaf
  health health_{health_state::connecting, {}};

  std::mutex calls_mutex_;  // guards the next two; a leaf, except for the reactor's mutex
  std::vector<std::function<void(bool)>> calls_;
  bool thread_ended_ = false;
  std::atomic<subscription_id> last_subscription_{0};

  std::mutex close_mutex_;  // one `close` at a time; guards ended_
  bool ended_ = false;
  std::promise<void> closed_;

  progress_outbox progress_{loop_, [this](report r, done then) {
                              ask("report progress", std::move(then),
                                  [this, r = std::move(r)](const auto& answer) { reports_.publish(r, answer); });
                            }};
};

}  // namespace
}  // namespace rabbitmq

std::unique_ptr<transport> open_rabbitmq(const std::string& url, loop& l, const transport_limits& lim) {
  auto t = std::make_unique<rabbitmq::rabbitmq_transport>(url, l, lim);
  t->open();
  return t;
}

}  // namespace leveret::core
