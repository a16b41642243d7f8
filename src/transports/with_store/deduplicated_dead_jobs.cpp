#include "transports/with_store/deduplicated_dead_jobs.hpp"

#include <chrono>
#include <cstdlib>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <unordered_map>
#include <utility>

#include "codec/id_since.hpp"
#include "transports/markers.hpp"
#include "transports/replayed.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core {
namespace {

/// Nullopt if equal records may be different deaths. Only the cursors of others end with the job's id.
std::optional<result_chunk> removal_marker(const browse_entry& dead) {
  const std::size_t colon = dead.cursor.find(':');
  if (colon == std::string::npos || dead.cursor.substr(colon + 1) != dead.id) return std::nullopt;
  message death;
  death.id = dead.cursor;
  death.queue = dead.queue;
  return marker_chunk("removed", death, "\n");
}

/// Lets a replay publish nothing if the store has this marker.
void skip_if_marked(dead_fate& fate, parts::result_store& store, const std::string& marker) {
  fate.prepare = [&store, marker, prepare = std::move(fate.prepare)](const auto& then) {
    store.fetch({marker}, [prepare, then](const std::vector<result_chunk>& found, maybe_failure why) {
      if (why || !found.empty()) return then(replay_verdict::remove, std::move(why));
      prepare ? prepare(then) : then(replay_verdict::publish, std::nullopt);
    });
  };
}

/// Long enough to take over the key of a sender that has died, and shorter than an operation's timeout.
constexpr std::chrono::seconds kWaitForId{15};

/// The hold of one replay on its chosen id. Used on the loop only.
struct replay_claim : std::enable_shared_from_this<replay_claim> {
  replay_claim(store_claims& all, parts::result_store& results, browse_entry job, dead_fate decided)
      : claims(all), store(results), dead(std::move(job)), fate(std::move(decided)) {}

  void on_reserved(store_claims::reserved answer) {
    reserved = std::move(answer);
    if (reserved.publish) return check_last_success();
    if (reserved.outcome.status != publish_status::accepted) return then(replay_verdict::stay, reserved.outcome.why);
    store.fetch({dead.id.substr(0, dead.id.rfind('/'))},
                [self = shared_from_this()](std::vector<result_chunk> ends, const maybe_failure& why) {
                  if (why) return self->then(replay_verdict::stay, why);
                  has_kept_its_id(self->dead, std::move(ends)) ? self->prepare() : self->stay();
                });
  }
  void check_last_success() {
    const auto on_read = [self = shared_from_this()](const std::string& since, const maybe_failure& why) {
      const bool is_later =
          std::strtoll(since.c_str(), nullptr, 10) > id_since(read_dead_record(self->dead.record).line);
      if (!why && !is_later) return self->prepare();
      self->settle(publish_status::refused,
                   [self, why] { why ? self->then(replay_verdict::stay, why) : self->stay(); });
    };
    store.exchange({store_claims::success_key(reserved.what.key), {}, {}, {}}, on_read);
  }
  void prepare() {
    fate.prepare([self = shared_from_this()](replay_verdict verdict, const maybe_failure& why) {
      if (verdict == replay_verdict::publish && !why) return self->then(verdict, why);
      self->settle(publish_status::refused, [self, verdict, why] { self->then(verdict, why); });
    });
  }
  void stay() {
    fate.if_id_taken();
    then(replay_verdict::stay, std::nullopt);
  }
  void settle(publish_status status, const std::function<void()>& done) const {
    reserved.publish ? claims.settle(reserved, {status, {}, {}}, done) : done();
  }
  /// Drops `waiting`, which owns the pass that owns this.
  void then(replay_verdict verdict, const maybe_failure& why) { std::exchange(waiting, nullptr)(verdict, why); }

  store_claims& claims;
  parts::result_store& store;
  browse_entry dead;
  dead_fate fate;
  store_claims::reserved reserved;
  std::function<void(replay_verdict, maybe_failure)> waiting;
};

}  // namespace

void deduplicated_dead_jobs::claim_id(dead_fate& fate, const browse_entry& dead,
                                      const std::shared_ptr<std::set<std::string>>& claimed) {
  const std::optional<claim> key = fate.publish && fate.if_id_taken ? claim_of(*fate.publish) : std::nullopt;
  if (!key) return;
  const auto held = std::make_shared<replay_claim>(claims_, *store_.results(), dead, fate);
  fate.prepare = [this, held, claimed, key = *key](const auto& then) {
    loop_.post([this, held, claimed, key, then] {
      held->waiting = then;
      if (!claimed->insert(key.key).second) return held->stay();
      claims_.reserve(key, loop_.now() + kWaitForId,
                      [held](store_claims::reserved r) { held->on_reserved(std::move(r)); });
    });
  };
  fate.finish = [this, held](const std::function<void()>& then) {
    loop_.post([held, then] { held->settle(publish_status::accepted, then); });
  };
}

void deduplicated_dead_jobs::browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                                         reply<browse_page> then) {
  const auto read = [this, queue, cursor, limit](reply<browse_page> answer) {
    of_broker_.browse_dead(queue, cursor, limit, std::move(answer));
  };
  read_without_copies(queue, read, then);
}

void deduplicated_dead_jobs::find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                                       reply<browse_page> then) {
  const auto read = [this, queue, ids = std::move(ids), enough](reply<browse_page> answer) {
    of_broker_.find_dead(queue, ids, enough, std::move(answer));
  };
  read_without_copies(queue, read, then);
}

void deduplicated_dead_jobs::read_without_copies(const std::string& queue, const reader& read,
                                                 const reply<browse_page>& then) {
  read([this, queue, read, then](browse_page found, const maybe_failure& why) {
    if (why || store_.how_it_is().state == health_state::connecting) return then(std::move(found), why);
    const auto page = std::make_shared<browse_page>(std::move(found));
    remove_copies(queue, *page, [this, queue, read, then, page](bool has_removed) {
      has_removed ? read_without_copies(queue, read, then) : then(std::move(*page), {});
    });
  });
}

void deduplicated_dead_jobs::remove_copies(const std::string& queue, const browse_page& page,
                                           const std::function<void(bool)>& then) {
  std::vector<std::string> markers;
  std::unordered_map<std::string, std::string> job_of_marker;
  for (const browse_entry& dead : page.entries) {
    if (const auto marker = removal_marker(dead)) job_of_marker.emplace(markers.emplace_back(marker->id), dead.id);
  }
  if (markers.empty()) return then(false);
  // NOLINTNEXTLINE(clang-analyzer-cplusplus.NewDeleteLeaks): it loses track of a function that a lambda owns
  auto remove = [this, queue, job_of_marker = std::move(job_of_marker), then](const auto& found,
                                                                              const maybe_failure& why) {
    if (why || found.empty()) return then(false);
    std::set<std::string> marked;
    std::vector<std::string> jobs;
    for (const result_chunk& marker : found) {
      if (marked.insert(marker.id).second) jobs.push_back(job_of_marker.at(marker.id));
    }
    const auto decide = [marked](const browse_entry& dead) {
      const std::optional<result_chunk> marker = removal_marker(dead);
      return dead_fate{!marker || marked.count(marker->id) == 0, std::nullopt};
    };
    of_broker_.revise_dead(queue, std::move(jobs), decide, [then](std::uint64_t removed, const maybe_failure& failed) {
      then(!failed && removed > 0);
    });
  };
  store_.results()->fetch(std::move(markers), std::move(remove));
}

// The markers come after the replays, because a record must stay if its replay cannot be published.
void deduplicated_dead_jobs::revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                                         reply<std::uint64_t> then) {
  struct removals {
    std::mutex mutex;
    std::vector<result_chunk> markers;
  };
  const auto all = std::make_shared<removals>();
  parts::result_store& store = *store_.results();
  auto marking = [this, &store, all, claimed = std::make_shared<std::set<std::string>>(),
                  decide = noting_in(store, std::move(decide))](const browse_entry& dead) {
    dead_fate fate = decide(dead);
    claim_id(fate, dead, claimed);
    const std::optional<result_chunk> marker = fate.publish || fate.result ? removal_marker(dead) : std::nullopt;
    if (!marker) return fate;
    if (fate.publish) skip_if_marked(fate, store, marker->id);
    fate.prepare = [all, marker = *marker, prepare = std::move(fate.prepare)](const auto& answer) {
      prepare([all, marker, answer](replay_verdict verdict, const maybe_failure& why) {
        if (verdict != replay_verdict::stay) {
          const std::lock_guard lock(all->mutex);
          all->markers.push_back(marker);
        }
        answer(verdict, why);
      });
    };
    return fate;
  };
  auto store_markers = [&store, all, then = std::move(then)](std::uint64_t removed, const maybe_failure& why) {
    std::unique_lock lock(all->mutex);
    std::vector<result_chunk> markers = std::move(all->markers);
    lock.unlock();
    if (why || markers.empty()) return then(removed, why);
    store.keep_results(std::move(markers), [then, removed](const maybe_failure&) { then(removed, {}); });
  };
  of_broker_.revise_dead(queue, std::move(ids), std::move(marking), std::move(store_markers));
}

}  // namespace leveret::core
