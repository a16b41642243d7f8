#include "transports/with_store/results_store.hpp"

#include <algorithm>
#include <atomic>
#include <condition_variable>
#include <future>
#include <iterator>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <stdexcept>
#include <string_view>
#include <utility>

#include "base/typed_text.hpp"
#include "base/url_text.hpp"
#include "codec/codec.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/postgresql/client/url.hpp"
#include "transports/replayed.hpp"
#include "transports/stores/redis/url.hpp"
#include "transports/with_store/deduplicated_dead_jobs.hpp"
#include "transports/with_store/store_claims.hpp"
#include "transports/with_store/store_progress.hpp"

namespace leveret::core {
namespace {

bool begins(std::string_view text, std::string_view with) { return text.substr(0, with.size()) == with; }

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
    const bool claims = std::any_of(messages.begin(), messages.end(), [](const message& m) { return !!claim_of(m); });
    if (!claims) {
      broker_->publish(std::move(messages), deadline, std::move(then));
      return;
    }
    {
      const std::lock_guard lock(sending_mutex_);
      ++sending_;
    }
    const auto all = std::make_shared<sending>(std::move(messages), deadline, std::move(then));
    loop_.post([this, all] { reserve_next(all); });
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
      (s.results.empty() && s.records.empty() && s.released.empty() ? without : with).add(i, std::move(s));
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
    {
      // The store must still learn what the broker has accepted.
      std::unique_lock lock(sending_mutex_);
      none_sending_.wait_for(lock, std::max(loop::clock::duration::zero(), deadline - loop_.now()),
                             [this] { return sending_ == 0; });
    }
    store_->close(deadline);
  }

 private:
  // The messages of one call, some with claims. Those are handled one after another, because their order matters.
  struct sending {
    sending(std::vector<message> all, loop::clock::time_point until,
            std::function<void(std::vector<publish_outcome>)> answer)
        : messages(std::move(all)), outcomes(messages.size()), deadline(until), then(std::move(answer)) {}

    std::vector<message> messages;
    std::vector<publish_outcome> outcomes;
    loop::clock::time_point deadline;
    std::function<void(std::vector<publish_outcome>)> then;
    std::size_t next = 0;             // the next message to look at
    std::vector<std::size_t> places;  // of the messages to publish
    std::map<std::size_t, store_claims::reserved> reserved;
    // Messages that claim the same key as an earlier one of this call, and the place of that one.
    std::map<std::size_t, std::size_t> same;
    std::size_t open = 1;
  };
  using sending_ptr = std::shared_ptr<sending>;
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

  void reserve_next(const sending_ptr& all) {
    while (all->next < all->messages.size()) {
      const std::size_t place = all->next++;
      if (const std::optional<claim> c = claim_of(all->messages[place])) {
        const auto earlier = std::find_if(all->reserved.begin(), all->reserved.end(),
                                          [&](const auto& each) { return each.second.what.key == c->key; });
        if (earlier != all->reserved.end()) {
          all->same.emplace(place, earlier->first);
          continue;
        }
        claims_.reserve(*c, all->deadline, [this, all, place](store_claims::reserved r) {
          const std::optional<result_chunk> again =
              r.publish ? restarted_chunk(all->messages[place]) : std::optional<result_chunk>();
          has_reserved(*all, place, std::move(r));
          if (again) {
            results_.keep_each({*again}, [this, all](const std::vector<maybe_failure>&) { reserve_next(all); });
          } else {
            reserve_next(all);
          }
        });
        return;
      }
      all->places.push_back(place);
    }
    if (all->places.empty()) {
      end_sending(all);
      return;
    }
    std::vector<message> going;
    for (const std::size_t place : all->places) going.push_back(std::move(all->messages[place]));
    broker_->publish(std::move(going), all->deadline,
                     [this, all](const std::vector<publish_outcome>& outcomes) { published(all, outcomes); });
  }

  static void has_reserved(sending& all, std::size_t place, store_claims::reserved r) {
    message& m = all.messages[place];
    const std::optional<claim> wanted = claim_of(m);
    const std::string own = wanted ? wanted->job : std::string();
    publish_outcome& outcome = all.outcomes[place];
    outcome = r.outcome;
    if (r.what.job != own || (!r.publish && has_chosen_id(m))) outcome.existing = r.what.job;
    if (!r.publish) return;
    if (r.what.job != own) {
      // Publishes in place of a sender that has died, under that sender's job id.
      std::string_view id;
      std::uint32_t line = 0;
      static_cast<void>(split_job_id(r.what.job, id, line));
      m.id = id;
      for (header& h : m.headers) {
        if (h.name == kHeaderClaim) h.value = claim_text(r.what);
      }
    }
    all.places.push_back(place);
    all.reserved.emplace(place, std::move(r));
  }

  void published(const sending_ptr& all, const std::vector<publish_outcome>& outcomes) {
    for (std::size_t i = 0; i < outcomes.size(); ++i) {
      publish_outcome& outcome = all->outcomes[all->places[i]];
      outcome.status = outcomes[i].status;
      outcome.why = outcomes[i].why;
    }
    for (const auto& [place, earlier] : all->same) {
      all->outcomes[place] = all->outcomes[earlier];
      all->outcomes[place].existing = all->reserved.at(earlier).what.job;
    }
    all->open += all->reserved.size();
    for (const auto& [place, r] : all->reserved) {
      claims_.settle(r, all->outcomes[place], [this, all] { end_sending(all); });
    }
    end_sending(all);
  }

  void end_sending(const sending_ptr& all) {
    if (--all->open > 0) return;
    all->then(std::move(all->outcomes));
    const std::lock_guard lock(sending_mutex_);
    --sending_;
    none_sending_.notify_all();
  }

  // Keys are released before results are stored, so that the key is free when a result is visible. They are released
  // before the acknowledgement too: if a worker dies in between, the job runs again without a key, and no key is left
  // without a job.
  void release_key(portion what, const std::shared_ptr<settling>& all) {
    std::vector<claimed_key> keys;
    for (const settlement& s : what.settlements) keys.insert(keys.end(), s.released.begin(), s.released.end());
    auto waiting = std::make_shared<portion>(std::move(what));
    claims_.release_key(keys, [this, waiting, all](const maybe_failure& why) {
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
  deduplicated_dead_jobs dead_{broker_->dead(), *store_, claims_, loop_};
  std::shared_ptr<store_progress> progress_ = std::make_shared<store_progress>(results_);
  std::atomic<bool> closing_{false};
  std::mutex sending_mutex_;  // a leaf; guards the next
  std::size_t sending_ = 0;   // calls of `publish` with claims that are not answered yet
  std::condition_variable none_sending_;
};

}  // namespace

bool is_outage(const std::string& why) {
  const auto causes = {"Connection refused", "timed out", "timeout expired", "no answer",       "did not answer",
                       "unreachable",        "No route",  "not known",       "name resolution", "No address"};
  return std::any_of(causes.begin(), causes.end(),
                     [&why](const char* each) { return why.find(each) != std::string::npos; });
}

broker_and_results split_results(const std::string& url) {
  constexpr std::string_view kParameter = "results=";
  broker_and_results split{url, {}};
  std::size_t at = url.find("?" + std::string(kParameter));
  if (at == std::string::npos) at = url.find("&" + std::string(kParameter), std::min(url.find('?'), url.size()));
  if (at == std::string::npos) return split;
  if (!begins(url, "amqp://") && !begins(url, "amqps://")) {
    throw std::invalid_argument("cannot use a results store with the broker " + url.substr(0, url.find(':')) +
                                "://…: results= is for RabbitMQ, the others keep results themselves; leave it out, or "
                                "begin the URL with amqp://");
  }
  const std::size_t value = at + 1 + kParameter.size();
  std::size_t end = std::min(url.find('&', value), url.size());
  const std::string_view written = std::string_view(url).substr(value, end - value);
  if (postgresql::is_postgresql_url(written) && written.find('?') != std::string_view::npos) {
    // It is not percent-encoded, so the parameters that follow are its own. One of them may be its password.
    end = url.size();
    split.results = std::string(trimmed(std::string_view(url).substr(value)));
  } else {
    split.results = std::string(trimmed(percent_decoded(written).text));
  }
  // Removes the parameter: "?results=…&x=1" becomes "?x=1", and "?x=1&results=…" becomes "?x=1".
  split.broker = url.substr(0, url[at] == '?' && end < url.size() ? at + 1 : at) +
                 (end < url.size() ? url.substr(url[at] == '?' ? end + 1 : end) : std::string());
  (void)display_results_url(split.results);
  return split;
}

std::string display_results_url(const std::string& url) {
  if (begins(url, "sqlite:///") || postgresql::is_postgresql_url(url)) return display_url(url);
  if (redis::is_redis_url(url)) return redis::parse_url(url).where();
  // The message does not repeat the value, which may contain a password.
  throw std::invalid_argument(
      "cannot keep results: the value of results= names neither a SQLite file nor a PostgreSQL or Redis server; write "
      "results=sqlite:///path, results=postgresql://user:password@host:port/database or "
      "results=redis://user:password@host:port/db");
}

std::unique_ptr<transport> with_results(std::unique_ptr<transport> broker, std::unique_ptr<backend> store, loop& l,
                                        const transport_limits& lim) {
  return std::make_unique<storing_transport>(std::move(broker), std::move(store), l, lim);
}

}  // namespace leveret::core
