/// The memory transport: a broker inside the process, for tests, embedded workers and demos with `memory://`. It is the
/// reference for the interface: other transports do the same things with a file or a network.
///
/// `memory://name` is one broker for the whole process, and so is `memory://` without a name. Its content exists as
/// long as a transport with that name is open.
///
/// Rules that the interface leaves open:
///  - A queue is ordered by a number that a message gets when it is stored or becomes due. A returned delivery goes
///    to its old place. If a message is too large for every consumer's window, it waits, and so do those behind it.
///  - Due times follow the wall clock of the consumer's loop, so that a manual_loop controls them.
///  - A message that is published again with the same id to the same queue is stored only once. Ids are remembered
///    while the message exists, and for the last kRememberedIds messages that have ended.
///  - Results stay available for `fetch` after their sender has received them: see result_store.
///
/// Threads: each broker has one mutex. Every decision is made under it, and puts callbacks into the outbox of their
/// transport, so callbacks are called in the order of the decisions. The loop empties the outbox without the mutex.
/// Lock order: the list of brokers, a broker, a loop.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "transports/fact_map.hpp"
#include "transports/memory/claims.hpp"
#include "transports/memory/gates.hpp"
#include "transports/memory/result_store.hpp"
#include "transports/transport.hpp"

namespace leveret::core::memory {

inline constexpr std::size_t kRememberedIds = 65'536;

struct connection;
struct queue;

struct stored {
  message msg;
  std::uint64_t place = 0;  // in the queue
  std::int32_t returns = 0;
  bool handed_out = false;   // at least once
  bool id_noted = false;     // its id is in broker::ids
  std::uint64_t parked = 0;  // its number in gates::parked; 0: it is not there
};
using stored_ptr = std::unique_ptr<stored>;

struct subscription {
  connection* owner = nullptr;
  queue* from = nullptr;
  window most;
  subscriber events;  // never changed, so the loop reads it without the mutex
  std::uint32_t held = 0;
  std::uint64_t held_bytes = 0;
};
using subscription_ptr = std::shared_ptr<subscription>;

// A delivered message. Its subscription may have ended.
struct lease {
  stored_ptr what;
  subscription_ptr by;
  std::int64_t taken_after = 0;  // the size of broker::cancelled at that time
  bool seen = false;             // on_delivery was called
};

struct queue {
  std::string name;
  std::map<std::uint64_t, stored_ptr> ready;   // by place
  std::multimap<unix_ms, stored_ptr> delayed;  // by due time, then in the order stored
  std::uint64_t ready_jobs = 0;
  std::uint64_t ready_uncounted = 0;  // ready messages with an unknown number of jobs
  std::uint64_t running = 0;
  std::uint64_t parked = 0;  // of the delayed messages
  std::vector<subscription_ptr> consumers;
  std::size_t next = 0;  // whose turn it is
};

struct watcher {
  connection* owner = nullptr;
  std::shared_ptr<std::function<void(result_chunk)>> on_result;
};

struct dead_entry {
  std::uint64_t number = 0;
  dead_job job;
};

struct listener {
  connection* owner = nullptr;
  std::shared_ptr<std::function<void(cancelled_job)>> on_cancelled;
};

struct leader {
  connection* owner = nullptr;
  loop::clock::time_point asked;
};

struct kept_report {
  report what;
  unix_ms expires = 0;
};

struct broker {
  explicit broker(std::string its_url) : url(std::move(its_url)) {}

  const std::string url;
  std::mutex mutex;
  std::map<std::string, queue> queues;  // never erased, so pointers stay valid
  std::map<std::string, std::deque<dead_entry>> dead;
  std::unordered_map<std::string, watcher> watchers;
  std::vector<cancelled_job> cancelled;                                // in the order of cancellation
  std::unordered_map<std::string, unix_ms> cancelled_at;               // by id: the latest of them
  std::vector<listener> listeners;                                     // for cancelled jobs
  std::map<std::pair<std::string, std::string>, kept_report> reports;  // by kind and id
  fact_map facts;
  std::map<std::string, leader> leaders;          // by role
  std::unordered_set<const connection*> holders;  // the open connections that have subscribed
  result_store results;
  claims claimed;
  gates gated;
  std::unordered_set<std::string> ids;       // queue and id of messages that exist or ended recently
  std::deque<const std::string*> ended_ids;  // point into `ids`, in the order in which messages ended
  std::uint64_t last_place = 0;
  std::uint64_t last_token = 0;
  std::uint64_t last_dead = 0;
};

// The part of a transport that its loop uses. It outlives the transport object while callbacks are posted. The broker's
// mutex guards everything except `killed`.
struct connection : std::enable_shared_from_this<connection> {
  connection(std::shared_ptr<broker> b, loop& its_loop, transport_limits its_limits)
      : at(std::move(b)), l(its_loop), lim(std::move(its_limits)) {}

  // Calls `t` on the loop, after all earlier calls. What it owns is never destroyed under the mutex.
  void call(loop::task t);
  void drain();

  const std::shared_ptr<broker> at;
  loop& l;
  const transport_limits lim;
  bool open = true;
  std::atomic<bool> killed{false};
  std::vector<loop::task> outbox;
  bool drain_posted = false;
  subscription_id last_subscription = 0;
  std::map<subscription_id, subscription_ptr> subscriptions;
  std::unordered_map<delivery_token, lease> leases;
  unix_ms timer_due = 0;  // what the timer waits for; 0: there is no timer
  loop::timer_id timer = 0;
  std::uint64_t timer_number = 0;  // identifies a timer that could not be cancelled in time: it has an older number
};

// The queues that a call changed, each once, in the order of the changes. Never ordered by address, because a run must
// be repeatable.
class touched_queues {
 public:
  void add(queue& q) {
    if (std::find(queues_.begin(), queues_.end(), &q) == queues_.end()) queues_.push_back(&q);
  }
  [[nodiscard]] const std::vector<queue*>& all() const noexcept { return queues_; }

 private:
  std::vector<queue*> queues_;
};

// ---- decisions, all made under the broker's mutex ----

[[nodiscard]] queue* find_queue(broker& b, const std::string& name);
// Creates it if necessary.
queue& make_queue(broker& b, const std::string& name);
// Stores a notice of ended jobs. Creates its queue if necessary.
void tell(broker& b, message notice, unix_ms now, touched_queues& touched);
[[nodiscard]] failure no_such_queue(const broker& b, const std::string& what, const std::string& name);
[[nodiscard]] failure is_closed(const broker& b, const std::string& what);

// Delivers ready messages to consumers with room, in turns.
void hand_out(broker& b, queue& q, unix_ms now);
void hand_out(broker& b, const touched_queues& queues, unix_ms now);

/// `at_any_rate`: even if another job has the key that the message claims.
[[nodiscard]] publish_outcome accept(connection& c, message m, unix_ms now, touched_queues& touched,
                                     bool at_any_rate = false);
// Stores a message of children, whose key is free.
void publish_staged(connection& c, message m, unix_ms now, touched_queues& touched);
[[nodiscard]] settle_outcome settle_one(connection& c, settlement& s, unix_ms now, touched_queues& touched);

using lease_place = std::unordered_map<delivery_token, lease>::iterator;
// Returns a delivery to its old place. Returns its queue, which now has a message to deliver.
queue& give_back(connection& c, lease_place which, bool charged);
void give_back_all(connection& c, bool charged, touched_queues& touched);

// Removes a waiting message.
void take_away(broker& b, queue& q, std::map<std::uint64_t, stored_ptr>::iterator which);
void take_away(broker& b, queue& q, std::multimap<unix_ms, stored_ptr>::iterator which);
/// `at_any_rate`: even if no program waits for the result, so that it can be looked up.
void store_result(connection& c, result_chunk chunk, unix_ms now, bool at_any_rate = false);

void remove_consumer(queue& q, const subscription& s);
void make_due_ready(broker& b, queue& q, unix_ms now);
// The messages of a queue that consumers have, in its order.
[[nodiscard]] std::vector<const lease*> held_of(const broker& b, const queue& q);
[[nodiscard]] queue_stats stats_of(broker& b, queue& q, unix_ms now);
[[nodiscard]] message_page browse(broker& b, queue& q, const browse_query& query, std::uint64_t after, unix_ms now);
[[nodiscard]] found_messages find_message(broker& b, const message_search& search, unix_ms now);
[[nodiscard]] bool replace_waiting(connection& c, job_replacement what, unix_ms now, touched_queues& touched);
[[nodiscard]] std::vector<bool> end_waiting(connection& c, std::vector<waiting_change> changes, unix_ms now,
                                            touched_queues& touched);
[[nodiscard]] bool end_delay(broker& b, const std::string& name, const std::string& message_id, unix_ms now,
                             touched_queues& touched);
[[nodiscard]] browse_page dead_page(const std::deque<dead_entry>& list, bool newest, std::uint64_t after,
                                    std::size_t limit);
[[nodiscard]] browse_page dead_with_ids(const broker& b, const std::string& name, const std::vector<std::string>& ids);
// As dead_jobs::revise_dead. Adds the queues that got messages.
std::uint64_t revise_dead(connection& c, const std::string& name, const std::vector<std::string>& ids,
                          const dead_decision& decide, unix_ms now, touched_queues& touched);
[[nodiscard]] cancel_outcome cancel(connection& c, const cancellation& job, unix_ms now, touched_queues& touched);
void drop_reports(broker& b, unix_ms now);
[[nodiscard]] bool lead(connection& c, const std::string& role);
void stop_leading(connection& c, const std::string& role);

// Removes all waiting messages. Returns their number.
std::uint64_t purge(broker& b, queue& q, unix_ms now);

}  // namespace leveret::core::memory
