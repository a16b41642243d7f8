// The SQLite transport: implements `transport.hpp` by passing every call to the writer's thread.
#include "transports/transport.hpp"

#include <sys/random.h>

#include <algorithm>
#include <atomic>
#include <mutex>
#include <utility>

#include "message/queue_names.hpp"
#include "transports/sqlite/file/fork.hpp"
#include "transports/sqlite/writer/operations.hpp"
#include "transports/sqlite/writer/writer.hpp"

namespace leveret::core {

namespace {

using namespace sqlite;

class sqlite_transport final : public database_transport {
 public:
  sqlite_transport(const location& at, loop& l, const limits& lim)
      : at_(at), loop_(l), limits_(lim), writer_(at, l, lim) {}

  [[nodiscard]] broker_behaviour behaviour() const override {
    broker_behaviour how;
    how.is_database = true;
    how.replaces_in_place = true;
    return how;
  }
  [[nodiscard]] bool wants_records() const override { return limits_.keep_records().count() > 0; }
  [[nodiscard]] health how_it_is() const override { return writer_.how_it_is(); }
  [[nodiscard]] std::string where() const override { return at_.path; }

  void declare(const std::string& queue, reply<declared> then) override {
    if (queue.empty() || is_dead_queue(queue)) {
      loop_.post([then, queue] {
        then({}, failure{errc::invalid_argument, "cannot declare \"" + queue +
                                                     "\": a queue's name is not empty and does not end in "
                                                     ".dead, which names its dead jobs"});
      });
      return;
    }
    pass<write_op>("declare \"" + queue + "\"", declare_op{queue, then});
  }

  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    pass<other_op>("look at \"" + queue + "\"", stats_op{queue, then});
  }

  void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override {
    pass<other_op>("list the dead jobs of \"" + queue + "\"", browse_op{queue, cursor, limit, then});
  }

  void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t,
                 reply<browse_page> then) override {
    pass<other_op>("find dead jobs of \"" + queue + "\"",
                   browse_op{queue, {}, 0, then, std::set<std::string>(ids.begin(), ids.end())});
  }

  void purge(const std::string& queue, reply<std::uint64_t> then) override {
    purge_op op;
    op.queue = queue;
    op.then = then;
    pass<write_op>("purge \"" + queue + "\"", std::move(op));
  }

  // A user who can open the file may do everything.
  void check_access(const std::string&, done then) override {
    loop_.post([then] { then(std::nullopt); });
  }

  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then) override {
    publish_op op;
    const std::size_t count = messages.size();
    for (const message& m : messages) op.bytes += m.data.size();
    op.messages = std::move(messages);
    op.deadline = deadline;
    op.then = then;
    if (writer_.hand_in(write_op(std::move(op)))) return;
    answer_closed("publish", [then, count](const failure& why) {
      then(std::vector<publish_outcome>(count, {publish_status::refused, why, {}}));
    });
  }

  void lend_thread(const std::function<void()>& hand_over) override { writer_.lend_thread(hand_over); }

  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    const subscription_id id = ++last_subscription_;
    const auto ended = events.on_ended;
    if (!writer_.hand_in(other_op(subscribe_op{id, queue, w, std::move(events)})) && ended) {
      answer_closed("consume \"" + queue + "\"", ended);
    }
    return id;
  }

  void resize(subscription_id id, window w) override {
    // After `close` there is nothing to resize.
    static_cast<void>(writer_.hand_in(other_op(resize_op{id, w})));
  }

  void unsubscribe(subscription_id id, done then) override { pass<other_op>("unsubscribe", unsubscribe_op{id, then}); }

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    settle_op op;
    const std::size_t count = settlements.size();
    op.settlements = std::move(settlements);
    op.then = then;
    if (writer_.hand_in(write_op(std::move(op)))) return;
    answer_closed("settle", [then, count](const failure& why) {
      then(std::vector<settle_outcome>(count, {settle_status::failed, why.text}));
    });
  }

  void release(std::vector<delivery_token> tokens, done then) override {
    pass<write_op>("release deliveries", release_op{std::move(tokens), then});
  }

  void watch(const std::string& reply, std::function<void(result_chunk)> on_result, done then) override {
    pass<other_op>("watch results", watch_op{reply, std::move(on_result), then});
  }

  void unwatch(const std::string& reply, done then) override {
    pass<other_op>("unwatch results", unwatch_op{reply, then});
  }

  void make_reply(reply<std::string> then) override {
    if (writer_.closed()) {
      answer_closed("make a reply address", [then](const failure& why) { then({}, why); });
      return;
    }
    // An address is a unique name. Results contain it, so nothing has to be stored in advance.
    unsigned char bits[16];
    while (::getrandom(bits, sizeof bits, 0) != static_cast<ssize_t>(sizeof bits)) {
    }
    static constexpr char kDigits[] = "0123456789abcdef";
    std::string address = "reply-";
    for (const unsigned char byte : bits) {
      address.push_back(kDigits[byte >> 4]);
      address.push_back(kDigits[byte & 15]);
    }
    loop_.post([then, address] { then(address, std::nullopt); });
  }

  void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) override {
    pass<other_op>("fetch results", fetch_op{std::move(message_ids), then});
  }

  void browse(browse_query query, reply<message_page> then) override {
    const std::string queue = query.queue;
    pass<other_op>("list the jobs of \"" + queue + "\"", browse_messages_op{std::move(query), then});
  }

  void find_message(message_search search, reply<found_messages> then) override {
    ask<other_op, look_op>("find jobs", std::move(then), [search](store& s, const seat& here, unix_ms now) {
      return s.find_message(search, here, now);
    });
  }

  void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) override {
    ask<write_op, change_op>(
        "end waiting jobs", std::move(then),
        [changes = std::move(changes)](store& s, const seat&, unix_ms now) { return s.end_waiting(changes, now); });
  }

  void read_records(const std::string& part, const std::string& cursor, reply<record_page> then) override {
    ask<other_op, look_op>("read records", std::move(then),
                           [part, cursor](store& s, const seat&, unix_ms) { return s.read_records(part, cursor); });
  }

  void erase(erasure what, done then) override {
    const auto run = [what = std::move(what)](store& s, const seat&, unix_ms) { s.erase(what); };
    pass<write_op>("erase jobs", change_op{{run, then}});
  }

  void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override {
    revise_op op;
    op.queue = queue;
    op.ids = std::move(ids);
    op.decide = std::move(decide);
    op.then = then;
    pass<write_op>("change the dead jobs of \"" + queue + "\"", std::move(op));
  }

  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    pass<write_op>("cancel jobs", cancel_op{std::move(jobs), then, {}});
  }

  void end_delay(const std::string& queue, const std::string& message_id, reply<bool> then) override {
    pass<write_op>("end a delay", end_delay_op{queue, message_id, then});
  }

  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    pass<other_op>("watch for cancelled jobs", watch_cancelled_op{std::move(on_cancelled), then});
  }

  void keep_results(std::vector<result_chunk> results, done then) override {
    pass<write_op>("store results", keep_op{std::move(results), then});
  }

  void publish_report(report r, done then) override {
    pass<write_op>("make a report known", report_op{std::move(r), then});
  }

  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    pass<other_op>("read reports", known_op{kind, id, then});
  }

  void exchange(exchanged_value what, reply<std::string> then) override {
    const std::string doing = "change the key " + what.key;
    pass<write_op>(doing, exchange_op{std::move(what), then, {}});
  }

  void change_gates(gate_changes changes, reply<gate_answer> then) override {
    std::size_t bytes = 0;
    for (const gate_entry& entry : changes.entries) bytes += entry.key.size() + entry.value.size();
    for (const staged_message& one : changes.staged) bytes += one.msg.data.size();
    pass<write_op>("change gates", change_gates_op{std::move(changes), then, bytes});
  }

  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    pass<other_op>("read gates", read_gates_op{std::move(query), then});
  }

  void read_entries(entry_query query, reply<entry_page> then) override {
    pass<other_op>("read gates", read_entries_op{std::move(query), then});
  }

  void set_facts(std::vector<fact> changes, done then) override {
    if (maybe_failure wrong = wrong_facts(changes, limits_)) {
      loop_.post([then = std::move(then), wrong = std::move(wrong)] { then(wrong); });
      return;
    }
    pass<write_op>("set facts", set_facts_op{std::move(changes), then});
  }

  void read_facts(std::int64_t after, reply<changed_facts> then) override {
    pass<other_op>("read facts", facts_op{after, then});
  }

  void lead(const std::string& role, reply<bool> then) override {
    pass<other_op>("lead in \"" + role + "\"", lead_op{role, then});
  }

  void stop_leading(const std::string& role, done then) override {
    pass<write_op>("stop leading in \"" + role + "\"", stop_leading_op{role, then});
  }

  void close(loop::clock::time_point deadline) override { writer_.close(deadline); }

 private:
  /// Passes an operation to the writer, or answers it if that is closed. `Kind` says whether it writes.
  template <class Kind, class Op>
  void pass(std::string_view doing, Op op) {
    const auto then = op.then;
    if (writer_.hand_in(Kind(std::move(op)))) return;
    answer_closed(std::string(doing), [then](const failure& why) { answer_failure(then, why); });
  }

  /// Answers with what `work` returns. `Call` is an alternative of `Kind`.
  template <class Kind, class Call, class T, class Work>
  void ask(const std::string& doing, reply<T> then, Work work) {
    const auto found = std::make_shared<T>();
    const done answer = [found, then = std::move(then)](const maybe_failure& why) {
      then(why ? T{} : std::move(*found), why);
    };
    auto run = [found, work = std::move(work)](store& s, const seat& here, unix_ms now) {
      *found = work(s, here, now);
    };
    pass<Kind>(doing, Call{{std::move(run), answer}});
  }

  template <class F>
  void answer_closed(const std::string& doing, F then) {
    failure why{errc::closed, "cannot " + doing + " on " + at_.path + ": the transport is closed; open it again"};
    loop_.post([then = std::move(then), why = std::move(why)] { then(why); });
  }

  const location at_;
  loop& loop_;
  const limits limits_;
  std::atomic<subscription_id> last_subscription_{0};
  writer writer_;
};

}  // namespace

std::unique_ptr<transport> open_sqlite(const std::string& url, loop& l, const limits& lim) {
  // One at a time in a process: creating the file opens and closes it, which would drop locks that another thread takes
  // at the same time.
  static std::mutex opening;
  location at = parse_url(url);
  const inside_sqlite inside;  // taken first, so that a forked child does not find the mutex locked
  const std::lock_guard lock(opening);
  prepare_file(at);
  note_open(at.path);
  return std::make_unique<sqlite_transport>(at, l, lim);
}

}  // namespace leveret::core
