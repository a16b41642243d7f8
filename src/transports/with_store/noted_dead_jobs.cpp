#include "transports/with_store/noted_dead_jobs.hpp"

#include <chrono>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <unordered_map>
#include <utility>

#include "transports/message_notes.hpp"
#include "transports/replayed.hpp"

namespace leveret::core {
namespace {

/// Nullopt if equal records may be different deaths. Only the cursors of others end with the job's id.
std::optional<result_chunk> note_of_removal(const browse_entry& dead) {
  const std::size_t colon = dead.cursor.find(':');
  if (colon == std::string::npos || dead.cursor.substr(colon + 1) != dead.id) return std::nullopt;
  message death;
  death.id = dead.cursor;
  death.queue = dead.queue;
  return note_chunk("removed", death, "\n");
}

/// Lets a replay publish nothing if the store has this note.
void skip_if_noted(dead_fate& fate, parts::result_store& store, const std::string& note) {
  fate.prepare = [&store, note, prepare = std::move(fate.prepare)](const auto& then) {
    store.fetch({note}, [prepare, then](const std::vector<result_chunk>& found, maybe_failure why) {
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
    if (reserved.publish) return prepare();
    if (reserved.outcome.status != publish_status::accepted) return then(replay_verdict::stay, reserved.outcome.why);
    store.fetch({dead.id.substr(0, dead.id.rfind('/'))},
                [self = shared_from_this()](std::vector<result_chunk> ends, const maybe_failure& why) {
                  if (why) return self->then(replay_verdict::stay, why);
                  has_kept_its_id(self->dead, std::move(ends)) ? self->prepare() : self->stay();
                });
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

void noted_dead_jobs::claim_id(dead_fate& fate, const browse_entry& dead,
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

void noted_dead_jobs::browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                                  reply<browse_page> then) {
  const auto read = [this, queue, cursor, limit](reply<browse_page> answer) {
    of_broker_.browse_dead(queue, cursor, limit, std::move(answer));
  };
  read_without_copies(queue, read, then);
}

void noted_dead_jobs::find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                                reply<browse_page> then) {
  const auto read = [this, queue, ids = std::move(ids), enough](reply<browse_page> answer) {
    of_broker_.find_dead(queue, ids, enough, std::move(answer));
  };
  read_without_copies(queue, read, then);
}

void noted_dead_jobs::read_without_copies(const std::string& queue, const reader& read,
                                          const reply<browse_page>& then) {
  read([this, queue, read, then](browse_page found, const maybe_failure& why) {
    if (why || store_.how_it_is().state == health_state::connecting) return then(std::move(found), why);
    const auto page = std::make_shared<browse_page>(std::move(found));
    remove_copies(queue, *page, [this, queue, read, then, page](bool has_removed) {
      has_removed ? read_without_copies(queue, read, then) : then(std::move(*page), {});
    });
  });
}

void noted_dead_jobs::remove_copies(const std::string& queue, const browse_page& page,
                                    const std::function<void(bool)>& then) {
  std::vector<std::string> notes;
  std::unordered_map<std::string, std::string> job_of_note;
  for (const browse_entry& dead : page.entries) {
    if (const auto note = note_of_removal(dead)) job_of_note.emplace(notes.emplace_back(note->id), dead.id);
  }
  if (notes.empty()) return then(false);
  // NOLINTNEXTLINE(clang-analyzer-cplusplus.NewDeleteLeaks): it loses track of a function that a lambda owns
  auto remove = [this, queue, job_of_note = std::move(job_of_note), then](const auto& found, const maybe_failure& why) {
    if (why || found.empty()) return then(false);
    std::set<std::string> noted;
    std::vector<std::string> jobs;
    for (const result_chunk& note : found) {
      if (noted.insert(note.id).second) jobs.push_back(job_of_note.at(note.id));
    }
    const auto decide = [noted](const browse_entry& dead) {
      const std::optional<result_chunk> note = note_of_removal(dead);
      return dead_fate{!note || noted.count(note->id) == 0, std::nullopt};
    };
    of_broker_.revise_dead(queue, std::move(jobs), decide, [then](std::uint64_t removed, const maybe_failure& failed) {
      then(!failed && removed > 0);
    });
  };
  store_.results()->fetch(std::move(notes), std::move(remove));
}

// The notes come after the replays, because a record must stay if its replay cannot be published.
void noted_dead_jobs::revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                                  reply<std::uint64_t> then) {
  struct removals {
    std::mutex mutex;
    std::vector<result_chunk> notes;
  };
  const auto all = std::make_shared<removals>();
  parts::result_store& store = *store_.results();
  auto noting = [this, &store, all, claimed = std::make_shared<std::set<std::string>>(),
                 decide = noting_in(store, std::move(decide))](const browse_entry& dead) {
    dead_fate fate = decide(dead);
    claim_id(fate, dead, claimed);
    const std::optional<result_chunk> note = fate.publish || fate.result ? note_of_removal(dead) : std::nullopt;
    if (!note) return fate;
    if (fate.publish) skip_if_noted(fate, store, note->id);
    fate.prepare = [all, note = *note, prepare = std::move(fate.prepare)](const auto& answer) {
      prepare([all, note, answer](replay_verdict verdict, const maybe_failure& why) {
        if (verdict != replay_verdict::stay) {
          const std::lock_guard lock(all->mutex);
          all->notes.push_back(note);
        }
        answer(verdict, why);
      });
    };
    return fate;
  };
  auto keep_notes = [&store, all, then = std::move(then)](std::uint64_t removed, const maybe_failure& why) {
    std::unique_lock lock(all->mutex);
    std::vector<result_chunk> notes = std::move(all->notes);
    lock.unlock();
    if (why || notes.empty()) return then(removed, why);
    store.keep_results(std::move(notes), [then, removed](const maybe_failure&) { then(removed, {}); });
  };
  of_broker_.revise_dead(queue, std::move(ids), std::move(noting), std::move(keep_notes));
}

}  // namespace leveret::core
