// The PostgreSQL transport: implements `transport.hpp` by passing every call to an activity of its driver.
#include "transports/transport.hpp"

#include <atomic>
#include <utility>

#include "gates/turns.hpp"
#include "message/queue_names.hpp"
#include "transports/postgresql/client/message_rows.hpp"
#include "transports/postgresql/driver/consumer.hpp"
#include "transports/postgresql/driver/driver.hpp"
#include "transports/postgresql/driver/publisher.hpp"
#include "transports/postgresql/driver/requests.hpp"
#include "transports/postgresql/driver/results.hpp"
#include "transports/postgresql/gates.hpp"
#include "transports/postgresql/handing_over.hpp"
#include "transports/postgresql/reading.hpp"
#include "transports/postgresql/removing.hpp"
#include "transports/progress_outbox.hpp"
#include "transports/vouching.hpp"

namespace leveret::core {
namespace postgresql {
namespace {

class postgresql_transport final : public database_transport,
                                   public vouching_store,
                                   parts::transaction_sender,
                                   parts::hand_over_store {
 public:
  postgresql_transport(const address& to, loop& l, const transport_limits& lim, store_need need)
      : driver_(to, l, lim, need),
        requests_(driver_),
        urgent_(driver_),
        progress_(driver_),
        results_(driver_, requests_),
        consumer_(driver_, results_),
        publisher_(driver_),
        outbox_(l, [this](report r, done then) {
          progress_.share("store progress", std::move(then), [r = std::move(r)](session&) {
            return statement{
                "v1_report", {r.kind, r.id, std::int64_t{r.ttl.count()}, r.body}, statement::effect::writes};
          });
        }) {
    driver_.start({&consumer_, &urgent_, &publisher_, &requests_, &urgent_, &results_, &urgent_, &progress_, &urgent_});
  }
  ~postgresql_transport() override { driver_.close(driver_.now()); }

  parts::transaction_sender* transactions() override { return this; }
  parts::hand_over_store* hand_overs() override { return this; }
  [[nodiscard]] broker_behaviour behaviour() const override {
    broker_behaviour how;
    how.is_database = true;
    how.remote = true;
    how.replaces_in_place = true;
    return how;
  }
  [[nodiscard]] bool wants_records() const override { return driver_.lim().keep_records().count() > 0; }
  [[nodiscard]] health how_it_is() const override { return driver_.how_it_is(); }
  [[nodiscard]] std::string where() const override { return driver_.at().shown; }

  void on_missed_worker(std::function<void()> then) override { consumer_.on_missed_worker(std::move(then)); }
  void vouch(std::vector<living_worker> workers, done then) override {
    urgent_.tell("vouch for workers", std::move(then), [this, workers = std::move(workers)](session& db) {
      array names(array::of::bytes);
      array pids(array::of::numbers);
      for (const living_worker& each : workers) {
        names.add(each.name);
        pids.add(each.pid);
      }
      if (!workers.empty()) db.call_newer("v1_vouch", {names, pids});
      consumer_.on_vouched();
    });
  }

  void declare(const std::string& queue, reply<declared> then) override {
    const std::string doing = "declare \"" + queue + "\"";
    requests_.ask<declared>(doing, std::move(then), [queue, doing](session& db) {
      if (queue.empty() || is_dead_queue(queue) || !is_word(queue)) {
        throw error{errc::invalid_argument, "cannot " + doing +
                                                ": a queue's name has letters, digits, '.', '_', '-' and ':', and "
                                                "does not end in .dead, which names its dead jobs"};
      }
      db.check_server();
      if (const maybe_failure why = is_strict_queue(queue) ? db.lacks_keys("send jobs in strict order") : std::nullopt)
        throw unsupported(why->text);
      db.declare_again(queue);
      return declared{};
    });
  }
  // Rights are the same for all queues. A role that may join may also publish.
  void check_access(const std::string& queue, done then) override {
    requests_.tell("publish to and consume \"" + queue + "\"", std::move(then),
                   [](session& db) { db.call("v1_last_number", {}); });
  }

  void stats(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    must_read_facts_ = true;
    counter_.stats(requests_, queue, std::move(then));
  }
  void glance(const std::string& queue, reply<std::vector<queue_stats>> then) override {
    must_read_facts_ = true;
    postgresql::glance(requests_, queue, std::move(then));
  }
  void browse(browse_query query, reply<message_page> then) override {
    postgresql::browse(requests_, query, std::move(then));
  }
  void find_message(message_search search, reply<found_messages> then) override {
    postgresql::find_message(requests_, search, std::move(then));
  }
  void end_waiting(std::vector<waiting_change> changes, reply<std::vector<bool>> then) override {
    results_.note_activity();
    postgresql::end_waiting(requests_, std::move(changes), std::move(then));
  }
  void replace_waiting(job_replacement what, reply<bool> then) override {
    postgresql::replace_waiting(requests_, std::move(what), std::move(then));
  }
  void find_without_record(const std::string& cursor, reply<record_page> then) override {
    postgresql::find_without_record(requests_, cursor, std::move(then));
  }
  void read_records(const std::string& part, const std::string& cursor, reply<record_page> then) override {
    postgresql::read_records(requests_, part, cursor, std::move(then));
  }
  void erase(erasure what, done then) override { postgresql::erase(requests_, std::move(what), std::move(then)); }
  void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override {
    postgresql::browse_dead(requests_, queue, cursor, limit, std::move(then));
  }
  void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t,
                 reply<browse_page> then) override {
    postgresql::find_dead(requests_, queue, ids, std::move(then));
  }
  void purge(const std::string& queue, reply<std::uint64_t> then) override {
    postgresql::purge(requests_, queue, std::move(then));
  }
  void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override {
    postgresql::revise_dead(requests_, queue, std::move(ids), std::move(decide), std::move(then));
  }
  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    results_.note_activity();
    postgresql::cancel(requests_, std::move(jobs), std::move(then));
  }

  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then) override {
    results_.note_activity();
    publisher_.publish(std::move(messages), deadline, std::move(then));
  }
  void lend_thread(const std::function<void()>& hand_over) override { driver_.lend_thread(hand_over, publisher_); }
  [[nodiscard]] publish_query query_to_publish(std::vector<message> messages) override {
    results_.note_activity();
    publication all;
    for (const message& m : messages) {
      if (const maybe_failure why = wrong_message(m, driver_.lim())) throw_error(why->code, why->text);
      all.add(m, driver_.events().wall(), driver_.lim());
    }
    const driver::identity broker = driver_.broker();
    std::string value = '"' + driver_.at().schema + "\".v1_publish_in_transaction($1, $2, $3)";
    if (!messages.empty() && asks_for_turn(messages.front())) {  // fails on a schema of an earlier release
      value = "CASE WHEN \"" + driver_.at().schema + "\".v1_orders_keys() THEN " + value + " END";
    }
    if (broker.server != 0) {
      // A copy on another server has the same database id. This is `server_id()`, which senders may not call.
      value = "CASE (date_part('epoch', pg_postmaster_start_time()) * 1e6)::bigint WHEN " +
              std::to_string(broker.server) + " THEN " + value + " END";
    }
    return {"SELECT " + value, {broker.database, all.messages.literal(), all.results.literal()}};
  }

  subscription_id subscribe(const std::string& queue, window w, subscriber events) override {
    const subscription_id id = ++last_subscription_;
    results_.start_cleaning();
    consumer_.subscribe(id, queue, w, std::move(events));
    return id;
  }
  void resize(subscription_id id, window w) override { consumer_.resize(id, w); }
  void unsubscribe(subscription_id id, done then) override { consumer_.unsubscribe(id, then); }
  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    consumer_.settle(std::move(settlements), std::move(then));
  }
  void release(std::vector<delivery_token> tokens, done then) override { consumer_.release(tokens, std::move(then)); }
  void end_delay(const std::string& queue, const std::string& message_id, reply<bool> then) override {
    requests_.ask<bool>("end a delay", std::move(then), [queue, message_id](session& db) {
      return db.call("v1_end_delay", {word{queue}, message_id}).first().flag(0);
    });
  }
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    consumer_.watch_cancelled(std::move(on_cancelled), then);
  }

  void watch(const std::string& reply, std::function<void(result_chunk)> on_result, done then) override {
    results_.watch(reply, std::move(on_result), then);
  }
  void unwatch(const std::string& reply, done then) override { results_.unwatch(reply, then); }
  void expect_results(loop::clock::time_point until) override { results_.expect(until); }
  // An address is a unique name. Results contain it, so nothing has to be stored in advance.
  void make_reply(reply<std::string> then) override {
    const maybe_failure why =
        driver_.is_closing() ? maybe_failure(driver_.closed("make a reply address")) : std::nullopt;
    const std::string name = "reply-" + std::to_string(random_id()) + "-" + std::to_string(random_id() >> 32);
    driver_.events().post([then = std::move(then), name, why] { then(why ? std::string() : name, why); });
  }
  void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) override {
    requests_.share<std::vector<result_chunk>>(
        "fetch results", std::move(then), [ids = array(message_ids)](session&) { return statement{"v1_fetch", {ids}}; },
        [](session&, const rows* stored) {
          std::vector<result_chunk> found;
          for (const row& each : *stored) found.push_back(read_result(each));
          return found;
        });
  }
  void keep_results(std::vector<result_chunk> chunks, done then) override {
    results_.keep(std::move(chunks), std::move(then));
  }
  void exchange(exchanged_value what, reply<std::string> then) override {
    const auto first = [what](session&) {
      return statement{"v1_exchange",
                       {what.key, what.expected, what.value, std::int64_t{what.ttl.count()}},
                       what.expected == what.value ? statement::effect::reads : statement::effect::durable};
    };
    requests_.share<std::string>("change the key " + what.key, std::move(then), first,
                                 [](session&, const rows* found) { return found->first().text(0); });
  }

  void hand_over(handed_jobs jobs, reply<std::vector<std::string>> then) override {
    postgresql::hand_over(urgent_, std::move(jobs), std::move(then));
  }
  void change_gates(gate_changes changes, reply<gate_answer> then) override {
    postgresql::change_gates(requests_, std::move(changes), std::move(then));
  }
  void read_gates(gate_query query, reply<std::vector<gate_info>> then) override {
    postgresql::read_gates(requests_, std::move(query), std::move(then));
  }
  void read_entries(entry_query query, reply<entry_page> then) override {
    postgresql::read_entries(requests_, std::move(query), std::move(then));
  }

  void publish_report(report r, done then) override {
    if (r.kind == kReportProgress) return outbox_.add(std::move(r), std::move(then));
    urgent_.tell("publish a report", std::move(then), [this, r = std::move(r)](session& db) {
      const bool is_of_worker = r.kind == kReportWorker;
      const std::uint64_t rests_in = consumer_.known(db).rests_in;
      if (is_of_worker && rests_in != 0 && r.id == reported_.id && r.body == reported_.body &&
          report_kept_in_ == rests_in)
        return;
      db.call("v1_report", {r.kind, r.id, std::int64_t{r.ttl.count()}, r.body});
      if (!is_of_worker) return;
      report_kept_in_ = 0;
      const bool is_same = std::exchange(reported_, r).body == r.body;
      if (is_same && rests_in != 0 && db.call_newer("v1_keep_report", {driver_.id(), r.id})) report_kept_in_ = rests_in;
    });
  }
  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    const auto first = [kind, id](session&) { return statement{"v1_reports", {kind, id}}; };
    if (kind == kReportProgress) outbox_.flush();
    requests& queue = kind == kReportProgress ? progress_ : requests_;
    queue.share<std::vector<report>>("read reports", std::move(then), first, [kind](session&, const rows* stored) {
      std::vector<report> found;
      for (const row& each : *stored) {
        found.push_back({kind, each.text(0), each.text(2), {}, each.number(1)});
      }
      return found;
    });
  }
  void set_facts(std::vector<fact> changes, done then) override {
    requests_.tell("set shared state", std::move(then), [this, changes = std::move(changes)](session& db) {
      if (const maybe_failure why = wrong_facts(changes, driver_.lim())) throw error(why->code, why->text);
      array all;
      for (const fact& each : changes) all.add_row(each.name, !each.value, each.value.value_or(""));
      must_read_facts_ = true;
      db.call("v1_set_facts", {all});
    });
  }
  void read_facts(std::int64_t after, reply<changed_facts> then) override {
    requests_.ask<changed_facts>("read shared state", std::move(then), [this, after](session& db) {
      // After a failover, the same revision may stand for other facts. A revision that is too high gives all of them.
      const bool may_differ = after != 0 && facts_read_in_ != 0 && facts_read_in_ != db.id();
      if (!must_read_facts_.exchange(false) && !may_differ && after != 0 && after == consumer_.known(db).last_fact) {
        return changed_facts{after, false, {}};
      }
      const rows found = db.call("v1_facts", {may_differ ? INT64_MAX : after});
      facts_read_in_ = db.id();
      changed_facts out{found.first().number(0), found.first().flag(1), {}};
      for (const row& each : found) {
        if (each.is_null(2)) continue;
        out.facts.push_back(
            {each.text(2), each.is_null(3) ? std::nullopt : std::optional(each.text(3)), each.number(0)});
      }
      return out;
    });
  }
  void lead(const std::string& role, reply<bool> then) override { requests_.lead(role, std::move(then)); }
  void stop_leading(const std::string& role, done then) override { requests_.stop_leading(role, std::move(then)); }

  void close(loop::clock::time_point deadline) override {
    outbox_.flush();
    driver_.close(deadline);
  }

 private:
  // The next three are used on the driver's thread.
  std::int64_t facts_read_in_ = 0;  // a session
  report reported_;                 // the worker's last one
  std::uint64_t report_kept_in_ = 0;
  // Facts are never older than counts that were read before them: a burst ends by both.
  std::atomic<bool> must_read_facts_{false};
  driver driver_;
  requests requests_;
  // Gets every other turn. A kill repeats the jobs that wait for a hand-over, and a worker without a report seems gone.
  requests urgent_;
  requests progress_;
  postgresql::results results_;
  consumer consumer_;
  publisher publisher_;
  progress_outbox outbox_;
  queue_counter counter_;
  std::atomic<subscription_id> last_subscription_{0};
};

}  // namespace
}  // namespace postgresql

std::unique_ptr<transport> open_postgresql(const std::string& url, loop& l, const transport_limits& lim) {
  return open_postgresql(url, l, lim, store_need::now);
}

std::unique_ptr<transport> open_postgresql(const std::string& url, loop& l, const transport_limits& lim,
                                           store_need need) {
  return std::make_unique<postgresql::postgresql_transport>(postgresql::parse_url(url), l, lim, need);
}

}  // namespace leveret::core
