// The SQLite transport: implements `transport.hpp` by passing every call to the writer's thread.
#include "transports/transport.hpp"

#include <algorithm>
#include <atomic>
#include <mutex>
#include <utility>

#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/progress_outbox.hpp"
#include "transports/sqlite/file/fork.hpp"
#include "transports/sqlite/writer/calls.hpp"
#include "transports/sqlite/writer/writer.hpp"

namespace leveret::core {

namespace {

using namespace sqlite;

class sqlite_transport final : public database_transport, parts::hand_over_store {
 public:
  sqlite_transport(const location& at, loop& l, const transport_limits& lim)
      : at_(at), loop_(l), limits_(lim), writer_(at, l, lim) {}

  parts::hand_over_store* hand_overs() override { return this; }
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
    change_in_time("declare \"" + queue + "\"", call_for(then, [queue](store& db, const seat&, unix_ms) {
                     db.declare(queue);
                     db.mark_as_used(queue);
                     return declared{true};
                   }));
  }

  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    look("look at \"" + queue + "\"", then,
         [queue](store& db, const seat& here, unix_ms now) { return read_stats(db, queue, here, now); });
  }

  void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override {
    look("list the dead jobs of \"" + queue + "\"", then, [queue, cursor, limit](store& db, const seat&, unix_ms) {
      return read_dead(db, queue, cursor, limit, std::nullopt);
    });
  }

  void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t,
                 reply<browse_page> then) override {
    look("find dead jobs of \"" + queue + "\"", then, [queue, ids = std::move(ids)](store& db, const seat&, unix_ms) {
      return read_dead(db, queue, {}, 0, std::set<std::string>(ids.begin(), ids.end()));
    });
  }

  void purge(const std::string& queue, reply<std::uint64_t> then) override {
    pass("purge \"" + queue + "\"", purging(queue, then));
  }

  // A user who can open the file may do everything.
  void check_access(const std::string&, done then) override {
    loop_.post([then] { then(std::nullopt); });
  }

  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then) override {
    std::size_t bytes = 0;
    for (const message& m : messages) bytes += m.data.size();
    pass("publish", publish_op{std::move(messages), deadline, std::move(then), bytes, {}});
  }

  void lend_thread(const std::function<void()>& hand_over) override { writer_.lend_thread(hand_over); }

  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    const subscription_id id = ++last_subscription_;
    pass("consume \"" + queue + "\"", subscribe_op{id, queue, w, std::move(events)});
    return id;
  }

  void resize(subscription_id id, window w) override { pass("resize", resize_op{id, w}); }

  void unsubscribe(subscription_id id, done then) override { pass("unsubscribe", unsubscribe_op{id, then}); }

  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    pass("settle", settle_op{std::move(settlements), std::move(then), {}});
  }

  void release(std::vector<delivery_token> tokens, done then) override {
    pass("release deliveries", release_op{std::move(tokens), then});
  }

  void watch(const std::string& reply, std::function<void(result_chunk)> on_result, done then) override {
    pass("watch results", watch_op{reply, std::move(on_result), then});
  }

  void unwatch(const std::string& reply, done then) override { pass("unwatch results", unwatch_op{reply, then}); }

  void make_reply(reply<std::string> then) override {
    if (writer_.closed()) {
      loop_.post([then, why = closed_failure("make a reply address", at_.path)] { then({}, why); });
      return;
    }
    // An address is a unique name. Results contain it, so nothing has to be stored in advance.
    const random_source random = system_random();
    const std::string address = "reply-" + std::to_string(random()) + "-" + std::to_string(random() >> 32);
    loop_.post([then, address] { then(address, std::nullopt); });
  }

  void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) override {
    look("fetch results", then, [message_ids = std::move(message_ids)](store& db, const seat&, unix_ms) {
      return read_results(db, message_ids);
    });
  }

  void browse(browse_query query, reply<message_page> then) override {
    look("list the jobs of \"" + query.queue + "\"", then,
         [query](store& db, const seat& here, unix_ms now) { return read_messages(db, query, here, now); });
  }

  void find_message(message_search search, reply<found_messages> then) override {
    look("find jobs", then,
         [search](store& db, const seat& here, unix_ms now) { return db.find_message(search, here, now); });
  }

  void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) override {
    pass("end waiting jobs", ending(std::move(changes), then));
  }

  void replace_waiting(job_replacement what, reply<bool> then) override {
    change("replace a waiting job", then,
           [what = std::move(what)](store& db, const seat&, unix_ms now) { return db.replace_waiting(what, now); });
  }

  void find_without_record(const std::string& cursor, reply<record_page> then) override {
    look("find results without a record", then,
         [cursor](store& db, const seat&, unix_ms) { return db.find_without_record(cursor); });
  }

  void read_records(const std::string& part, const std::string& cursor, reply<record_page> then) override {
    look("read records", then,
         [part, cursor](store& db, const seat&, unix_ms) { return db.read_records(part, cursor); });
  }

  void erase(erasure what, done then) override { pass("erase jobs", erasing(std::move(what), then)); }

  void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override {
    pass("change the dead jobs of \"" + queue + "\"", revising(queue, std::move(ids), std::move(decide), then));
  }

  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    change("cancel jobs", then,
           [jobs = std::move(jobs)](store& db, const seat&, unix_ms now) { return cancel_jobs(db, jobs, now); });
  }

  void end_delay(const std::string& queue, const std::string& message_id, reply<bool> then) override {
    change("end a delay", then, [queue, message_id](store& db, const seat&, unix_ms now) {
      const auto key = db.find_queue(queue);
      return key && db.end_delay(*key, message_id, now);
    });
  }

  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    pass("watch for cancelled jobs", watch_cancelled_op{std::move(on_cancelled), then});
  }

  void keep_results(std::vector<result_chunk> results, done then) override {
    pass("store results", adding_results(std::move(results), then));
  }

  void publish_report(report r, done then) override {
    r.kind == kReportProgress ? progress_.add(std::move(r), std::move(then)) : store_report(std::move(r), then);
  }

  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    if (kind == kReportProgress) progress_.flush();
    look("read reports", then, [kind, id](store& db, const seat&, unix_ms now) { return db.reports(kind, id, now); });
  }

  void exchange(exchanged_value what, reply<std::string> then) override {
    const std::string doing = "change the key " + what.key;
    const bool only_reads = what.expected == what.value;
    auto work = [what = std::move(what)](store& db, const seat&, unix_ms now) { return db.exchange(what, now); };
    only_reads ? look(doing, then, std::move(work)) : change(doing, then, std::move(work));
  }

  void hand_over(handed_jobs jobs, reply<std::vector<std::string>> then) override {
    change("move jobs into the store", then,
           [jobs = std::move(jobs), path = at_.path](store& db, const seat&, unix_ms now) {
             return take_over(db, jobs, path, now);
           });
  }

  void change_gates(gate_changes changes, reply<gate_answer> then) override {
    std::size_t bytes = 0;
    for (const gate_entry& entry : changes.entries) bytes += entry.key.size() + entry.value.size();
    for (const staged_message& one : changes.staged) bytes += one.msg.data.size();
    pass("change gates", change_gates_op{std::move(changes), then, bytes});
  }

  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    look("read gates", then,
         [query = std::move(query)](store& db, const seat&, unix_ms now) { return db.gates().read(query, now); });
  }

  void read_entries(entry_query query, reply<entry_page> then) override {
    look("read gates", then,
         [query = std::move(query)](store& db, const seat&, unix_ms) { return db.gates().read(query); });
  }

  void set_facts(std::vector<fact> changes, done then) override {
    if (maybe_failure wrong = wrong_facts(changes, limits_)) {
      loop_.post([then = std::move(then), wrong = std::move(wrong)] { then(wrong); });
      return;
    }
    change_in_time(
        "set shared state",
        {[changes = std::move(changes)](store& db, const seat&, unix_ms) { db.set_facts(changes); }, std::move(then)});
  }

  void read_facts(std::int64_t after, reply<changed_facts> then) override {
    look("read shared state", then, [after](store& db, const seat&, unix_ms) { return db.facts_after(after); });
  }

  void lead(const std::string& role, reply<bool> then) override {
    pass("lead in \"" + role + "\"", lead_op{role, then});
  }

  void stop_leading(const std::string& role, done then) override {
    pass("stop leading in \"" + role + "\"", giving_up(role, then));
  }

  void close(loop::clock::time_point deadline) override {
    progress_.flush();
    writer_.close(deadline);
  }

 private:
  void store_report(report r, const done& then) {
    auto run = [r = std::move(r)](store& db, const seat&, unix_ms now) { db.set_report(r, now); };
    pass("publish a report", change_op{{std::move(run), then}, /*may_be_lost=*/true});
  }

  /// Passes an operation to the writer, or answers it if that is closed.
  void pass(std::string_view doing, operation op) {
    if (writer_.hand_in(op)) return;
    const failure why = closed_failure(std::string(doing), at_.path);
    loop_.post(std::visit([&why](auto& kind) { return why_refused(kind, why); }, op));
  }

  /// These run `work` in a transaction that reads or writes, and answer with what it returns.
  template <class T, class Work>
  void look(std::string_view doing, const reply<T>& then, Work work) {
    pass(doing, look_op{call_for(then, std::move(work))});
  }
  template <class T, class Work>
  void change(std::string_view doing, const reply<T>& then, Work work) {
    pass(doing, change_op{call_for(then, std::move(work))});
  }
  void change_in_time(const std::string& doing, store_call call) {
    change_op op{std::move(call)};
    if (limits_.lock_patience) op.deadline = loop_.now() + *limits_.lock_patience;
    op.doing = doing;
    pass(doing, std::move(op));
  }

  const location at_;
  loop& loop_;
  const transport_limits limits_;
  std::atomic<subscription_id> last_subscription_{0};
  writer writer_;
  progress_outbox progress_{loop_, [this](report r, const done& then) { store_report(std::move(r), then); }};
};

}  // namespace

std::unique_ptr<transport> open_sqlite(const std::string& url, loop& l, const transport_limits& lim) {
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
