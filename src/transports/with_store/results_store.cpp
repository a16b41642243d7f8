#include "transports/with_store/results_store.hpp"

#include <algorithm>
#include <atomic>
#include <future>
#include <iterator>
#include <memory>
#include <optional>
#include <utility>

#include "codec/codec.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/with_store/deduplicated_dead_jobs.hpp"
#include "transports/with_store/keyed_publisher.hpp"
#include "transports/with_store/store_claims.hpp"
#include "transports/with_store/store_progress.hpp"

namespace leveret::core {
namespace {

constexpr std::chrono::seconds kLoopPatience{5};  // for a loop that has ended and runs nothing

class storing_transport final : public forwarding_transport, parts::result_store, parts::control {
 public:
  storing_transport(std::unique_ptr<transport> broker, std::unique_ptr<backend> store, loop& l,
                    const transport_limits& lim)
      : forwarding_transport(std::move(broker)), loop_(l), store_(std::move(store)), claims_(*store_, l, lim) {}

  parts::result_store* results() override { return this; }
  parts::dead_jobs& dead() override { return dead_; }
  parts::control& control() override { return *this; }

  [[nodiscard]] health how_it_is() const override {
    health broker = broker_->how_it_is();
    if (broker.state != health_state::connected) return broker;
    health store = store_->how_it_is();
    store.is_of_store = true;
    if (store.state == health_state::connecting) store.detail.insert(0, "the store does not answer: ");
    return store;
  }
  [[nodiscard]] std::string where() const override { return broker_->where() + ", results in " + store_->where(); }

  void publish(std::vector<message> messages, loop::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then) override {
    publisher_.publish(std::move(messages), deadline, std::move(then));
  }
  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) override {
    if (settlements.empty()) {
      broker_->settle({}, std::move(then));
      return;
    }
    const auto all = std::make_shared<settling>(settlements.size(), std::move(then));
    portion without;
    portion with;
    for (std::size_t i = 0; i < settlements.size(); ++i) {
      settlement& s = settlements[i];
      const bool has_new_results = !s.results.empty() && !s.results.front().is_stored;
      (!has_new_results && s.records.empty() && s.released.empty() ? without : with).add(i, std::move(s));
    }
    all->open = with.places.empty() ? 1 : 2;
    // Settlements without results do not wait for the store.
    settle_at_broker(std::move(without), all);
    if (with.places.empty()) return;
    release_key(std::move(with), all);
  }
  // Ids are freed first. Otherwise a crash could leave an id with a cancelled job, and sends would find that job.
  void cancel(std::vector<cancellation> jobs, reply<std::vector<cancel_outcome>> then) override {
    struct cancelling {
      std::vector<cancellation> jobs;
      reply<std::vector<cancel_outcome>> then;
      std::size_t open = 1;
      maybe_failure why{};
    };
    const auto all = std::make_shared<cancelling>(cancelling{std::move(jobs), std::move(then)});
    const auto freed = [this, all](maybe_failure why) {
      if (why) all->why = std::move(why);
      if (--all->open > 0) return;
      if (all->why) return all->then({}, all->why);
      broker_->control().cancel(std::move(all->jobs), std::move(all->then));
    };
    loop_.post([this, all, freed] {
      for (const cancellation& job : all->jobs) {
        if (is_unique_id(job.message_id) || !job.frees_id()) continue;
        ++all->open;
        claims_.release_id(job, freed);
      }
      freed({});
    });
  }
  void watch_cancelled(std::function<void(cancelled_job)> on_cancelled, done then) override {
    broker_->control().watch_cancelled(std::move(on_cancelled), std::move(then));
  }
  [[nodiscard]] bool wants_records() const override { return results_.wants_records(); }
  // A result that the broker has refused for its size is pushed as a bad one. The store has all of it.
  void watch(const std::string& address, std::function<void(result_chunk)> on_result, done then) override {
    const auto on_pushed = [this, on_result = std::move(on_result)](result_chunk pushed) {
      if (pushed.first_line == 0 || pushed.data.find(kReasonBadResult) == std::string::npos)
        return on_result(std::move(pushed));
      results_.fetch({pushed.id}, [on_result, pushed](std::vector<result_chunk> stored, const maybe_failure&) {
        for (result_chunk& each : stored) {
          const bool is_its = each.first_line == pushed.first_line && each.last_line == pushed.last_line;
          if (is_its && each.data.size() > kBatchBytes) on_result(std::move(each));
        }
        on_result(pushed);  // of two results for a job, the first counts
      });
    };
    broker_->watch(address, on_pushed, std::move(then));
  }
  void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) override {
    results_.fetch(std::move(message_ids), std::move(then));
  }
  void keep_results(std::vector<result_chunk> results, done then) override {
    results_.keep_results(std::move(results), std::move(then));
  }
  void find_without_record(const std::string& cursor, reply<record_page> then) override {
    results_.find_without_record(cursor, std::move(then));
  }
  void read_records(const std::string& part, const std::string& cursor, reply<record_page> then) override {
    results_.read_records(part, cursor, std::move(then));
  }
  void erase(erasure what, done then) override {
    const auto left = std::make_shared<std::pair<std::size_t, maybe_failure>>(what.progress.size() + 1, std::nullopt);
    const done one = [left, then = std::move(then)](const maybe_failure& why) {
      if (why) left->second = why;
      if (--left->first == 0) then(left->second);
    };
    loop_.post([kept = progress_, jobs = what.progress, one] {
      for (const std::string& job : jobs) kept->set(job, {}, one);
    });
    results_.erase(std::move(what), one);
  }
  void publish_report(report r, done then) override {
    if (store_progress::is_wanted(r)) loop_.post([kept = progress_, r] { kept->set(r.id, r.body, {}); });
    broker_->control().publish_report(std::move(r), std::move(then));
  }
  void known(const std::string& kind, const std::string& id, reply<std::vector<report>> then) override {
    if (kind != kReportProgress) return broker_->control().known(kind, id, std::move(then));
    results_.exchange({store_progress::key_of(id), {}, {}, {}}, [id, then](std::string body, maybe_failure why) {
      std::vector<report> found;
      if (!body.empty()) found.push_back({kReportProgress, id, std::move(body), {}});
      then(std::move(found), std::move(why));
    });
  }
  void exchange(exchanged_value what, reply<std::string> then) override {
    results_.exchange(std::move(what), std::move(then));
  }
  void intact_since(reply<std::optional<unix_ms>> then) override { results_.intact_since(std::move(then)); }
  void close(loop::clock::time_point deadline) override {
    // Waits for the task, because the loop may run it after this object is destroyed.
    if (!closing_.exchange(true)) {
      const auto done = std::make_shared<std::promise<void>>();
      loop_.post([this, done] {
        claims_.close();
        progress_->close();
        done->set_value();
      });
      done->get_future().wait_until(std::max(deadline, loop_.now() + kLoopPatience));
    }
    broker_->close(deadline);
    publisher_.wait_until(deadline);  // the store must still learn what the broker has accepted
    store_->close(deadline);
  }

 private:
  // The settlements of one call take different ways, and are answered together.
  struct settling {
    settling(std::size_t size, std::function<void(std::vector<settle_outcome>)> answer)
        : outcomes(size), then(std::move(answer)) {}
    void end() {
      if (--open == 0) then(std::move(outcomes));
    }

    std::vector<settle_outcome> outcomes;
    std::function<void(std::vector<settle_outcome>)> then;
    int open = 0;
  };
  struct portion {
    void add(std::size_t place, settlement s) {
      places.push_back(place);
      settlements.push_back(std::move(s));
    }

    std::vector<std::size_t> places;  // in the call
    std::vector<settlement> settlements;
  };

  // Keys are released before results are stored, so that the key is free when a result is visible. They are released
  // before the acknowledgement too: if a worker dies in between, the job runs again without a key, and no key is left
  // without a job.
  void release_key(portion what, const std::shared_ptr<settling>& all) {
    auto waiting = std::make_shared<portion>(std::move(what));
    claims_.release_keys(waiting->settlements, [this, waiting, all](const maybe_failure& why) {
      portion free;
      for (std::size_t i = 0; i < waiting->places.size(); ++i) {
        if (why && !waiting->settlements[i].released.empty()) {
          all->outcomes[waiting->places[i]] = {settle_status::failed, why->text};
        } else {
          free.add(waiting->places[i], std::move(waiting->settlements[i]));
        }
      }
      keep(std::move(free), all);
    });
  }

  // The store comes before the broker: a delivery whose results could not be stored is not settled, and is tried again.
  void keep(portion what, const std::shared_ptr<settling>& all) {
    std::vector<result_chunk> results;
    for (settlement& s : what.settlements) {
      // Records come first, so that a program that has seen a result finds the record too.
      std::move(s.records.begin(), s.records.end(), std::back_inserter(results));
      results.insert(results.end(), s.results.begin(), s.results.end());
    }
    if (results.empty()) {
      settle_at_broker(std::move(what), all);
      return;
    }
    auto waiting = std::make_shared<portion>(std::move(what));
    results_.keep_each(std::move(results), [this, waiting, all](const std::vector<maybe_failure>& kept) {
      settle_at_broker(stored_of(std::move(*waiting), kept, *all), all);
    });
  }

  // The settlements whose results are all stored; the others have failed. A problem with the key of one message must
  // not delay other messages.
  static portion stored_of(portion waiting, const std::vector<maybe_failure>& kept, settling& all) {
    portion stored;
    std::size_t chunk = 0;
    for (std::size_t i = 0; i < waiting.places.size(); ++i) {
      const failure* failed = nullptr;
      const settlement& s = waiting.settlements[i];
      for (const std::size_t end = chunk + s.records.size() + s.results.size(); chunk < end; ++chunk) {
        const maybe_failure& why = kept[chunk];
        if (why && failed == nullptr) failed = &*why;
      }
      if (failed == nullptr) {
        std::vector<result_chunk>& pushed = waiting.settlements[i].results;
        const auto is_waived = [](const result_chunk& each) { return !each.push; };
        pushed.erase(std::remove_if(pushed.begin(), pushed.end(), is_waived), pushed.end());
        for (result_chunk& each : pushed) each.is_stored = true;
        stored.add(waiting.places[i], std::move(waiting.settlements[i]));
      } else {
        all.outcomes[waiting.places[i]] = {settle_status::failed, failed->text};
      }
    }
    return stored;
  }

  void settle_at_broker(portion what, const std::shared_ptr<settling>& all) {
    if (what.places.empty()) {
      all->end();
      return;
    }
    broker_->settle(std::move(what.settlements),
                    [places = std::move(what.places), all](std::vector<settle_outcome> settled) {
                      for (std::size_t i = 0; i < settled.size(); ++i) all->outcomes[places[i]] = std::move(settled[i]);
                      all->end();
                    });
  }

  loop& loop_;
  std::unique_ptr<backend> store_;
  parts::result_store& results_ = *store_->results();
  store_claims claims_;
  keyed_publisher publisher_{*broker_, claims_, loop_};
  deduplicated_dead_jobs dead_{broker_->dead(), *store_, claims_, loop_};
  std::shared_ptr<store_progress> progress_ = std::make_shared<store_progress>(results_);
  std::atomic<bool> closing_{false};
};

}  // namespace

std::unique_ptr<transport> with_results(std::unique_ptr<transport> broker, std::unique_ptr<backend> store, loop& l,
                                        const transport_limits& lim) {
  return std::make_unique<storing_transport>(std::move(broker), std::move(store), l, lim);
}

}  // namespace leveret::core
