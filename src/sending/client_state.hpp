/// The state that the parts of a client share. client.cpp sends, client_messages.cpp publishes, client_results.cpp
/// handles results, client_transaction.cpp sends in transactions, and client_control.cpp queries and changes queues and
/// jobs.
#pragma once

#include <algorithm>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <deque>
#include <functional>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <shared_mutex>
#include <string>
#include <string_view>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "base/thread_loop.hpp"
#include "message/ids.hpp"
#include "message/shards.hpp"
#include "sending/chosen_id.hpp"
#include "sending/client.hpp"
#include "sending/staggered_wakeup.hpp"
#include "sending/store_looks.hpp"

namespace leveret::core {

struct client::state final : message_publisher {
  client_options options;
  random_source random = system_random();
  thread_loop events{"leveret-client"};
  std::unique_ptr<transport> broker;

  /// Locked shared while a call is passed to the transport, and exclusively while `closed` is set. The transport
  /// answers every call that it got before it closed; a later call would wait forever. Taken before `mutex`.
  std::shared_mutex gate;
  std::mutex mutex;  // guards everything below; never locked while calling the transport
  std::condition_variable results_came;
  std::unordered_set<std::string> declared;
  /// The number of shards that were declared for a queue.
  std::unordered_map<std::string, std::uint32_t> declared_shards;
  std::string reply;           // created for the first message that wants results
  bool reply_is_old = false;   // the next such message creates another one
  bool watching = false;       // watches `reply`, or is about to
  maybe_failure not_watching;  // why the last attempt to watch failed
  bool closed = false;
  /// Messages whose results are needed, with the chunks that no caller has taken yet.
  struct wanted_results {
    std::vector<result_chunk> came;
    std::uint32_t sends = 0;  ///< that have not forgotten them; several if a chosen id was used again
    unix_ms id_since = 0;     ///< of the newest send
    bool was_asked_for = false;
    store_looks::entry in_store;
  };
  store_looks looks;                ///< used if the client `has_store`, and for a database until it is `watching`
  std::size_t sent_with_reply = 0;  ///< messages
  std::size_t asked_for = 0;        ///< those for which a caller has waited before `watching`
  std::unordered_map<std::string, wanted_results> wanted;
  /// The latest progress of jobs by message and line, on brokers that send it with results.
  std::unordered_map<std::string, std::map<std::uint32_t, std::string>> progress;
  std::deque<std::string> finished_with_progress;  ///< chosen ids in `progress` that are not `wanted`, oldest first
  /// Callbacks that wait for the reply address while it is being created.
  std::vector<std::function<void(const maybe_failure&)>> wait_for_reply;

  shard_chooser shards;
  bool keeps_results = false;  ///< the broker stores results for later queries, so they need not be read
  id_clock ids;
  bool makes_queue = false;          ///< the broker creates a queue for the results of this client alone
  bool has_store = false;            ///< results come through that queue, and are in a store too
  staggered_wakeup senders{events};  // threads that wait for a single job to be stored
  coalescer one_by_one;              // last, because its calls use everything above

  explicit state(client_options o)
      : options(std::move(o)), one_by_one(events, options.batch_bytes, options.linger, *this) {}

  [[nodiscard]] clock::time_point publish_deadline() const { return clock::now() + options.publish_deadline; }

  /// Passes one job to the coalescer. Throws closed, and as check_claims.
  void hand_over(const envelope& e, std::string_view group, std::string_view line, coalescer::on_sent then);
  /// The largest message that is made of several jobs. A job that may never start twice does not share a message,
  /// because if a worker dies, all jobs of its messages count as begun.
  [[nodiscard]] std::size_t batch_bytes(const envelope& e) const {
    return e.max_crashes == 1 ? 1 : options.batch_bytes;
  }
  void check_turns() const {
    if (broker->gates() == nullptr)
      throw unsupported(keeps_no_gates(broker->where_broker(), "send jobs in strict order").text);
  }
  void check_open() {
    const std::lock_guard<std::mutex> lock(mutex);
    if (closed) throw leveret::closed("the connection to " + broker->where() + " was closed; open a new one");
  }

  void check_claims() const {
    if (keeps_results) return;
    throw unsupported("cannot prevent duplicates of this job: " + broker->where() +
                      " cannot store idempotency keys; add ?results=redis://… or ?results=sqlite:///… to the URL, "
                      "for workers too");
  }

  /// Passes a call to the transport, which will answer it. Throws closed after `close`.
  template <class Call>
  void ask(Call&& call) {
    const std::shared_lock<std::shared_mutex> open(gate);
    check_open();
    call(*broker);
  }

  /// As `ask`, and waits for the answer. `call` gets the transport and the callback. Throws the answer's failure.
  template <class T, class Call>
  T wait_for(const Call& call, patience at_most = {}) {
    // Shared, because the callback may still be in `set_value` when this thread wakes.
    const auto answer = std::make_shared<std::promise<std::pair<T, maybe_failure>>>();
    const transport::reply<T> then = [answer](T value, maybe_failure why) {
      answer->set_value({std::move(value), std::move(why)});
    };
    ask([&](transport& t) { call(t, then); });
    auto coming = answer->get_future();
    if (at_most && coming.wait_for(*at_most) == std::future_status::timeout)
      throw broker_unavailable("the broker did not answer within " + std::to_string(at_most->count()) + " s");
    auto [value, why] = coming.get();
    if (why) throw_error(why->code, why->text);
    return std::move(value);
  }
  /// The same for a call without a result.
  template <class Call>
  void wait_done(const Call& call) {
    wait_for<bool>(
        [&](transport& t, const auto& then) { call(t, [then](const maybe_failure& why) { then(true, why); }); });
  }
  /// Results and records as they are stored, with their marks (id_since.hpp). Blocks.
  [[nodiscard]] std::vector<result_chunk> stored_chunks(const std::vector<std::string>& ids);

  /// As `ask`, but after `close` it calls `failed`. If called on the loop, it does so later, because the caller may
  /// have the coalescer's lock. Otherwise it does so immediately, because a loop that has ended runs nothing.
  template <class Call>
  void ask_or_fail(Call&& call, std::function<void(maybe_failure)> failed) {
    try {
      ask(std::forward<Call>(call));
    } catch (const error& why) {
      const failure closed_by{why.code(), why.what()};
      if (!events.on_loop()) {
        failed(closed_by);
        return;
      }
      events.post([failed = std::move(failed), closed_by] { failed(closed_by); });
    }
  }

  /// Whether anyone can use the results of what is sent.
  [[nodiscard]] bool wants_results(const envelope& e) const {
    return e.want_results && (options.takes_results || keeps_results);
  }

  /// A time that is not before the `id_since` of the jobs that have these chosen ids now, and before that of later ones
  /// from this client. Blocks.
  [[nodiscard]] unix_ms time_for_chosen(const std::vector<std::string>& chosen);

  // client_messages.cpp: from lines to a published message.

  /// Prepares for publishing messages of an envelope. Returns true if everything is ready; then `then` is dropped.
  /// Otherwise calls `then` on the loop.
  bool prepare(const envelope& e, const std::function<void(maybe_failure)>& then) override;
  /// Blocks until everything is ready. Throws.
  void prepare(const envelope& e);
  /// For a message that reaches the broker only later, from its store. Blocks. Throws if the broker would refuse it.
  void check_size(const std::string& queue, std::size_t bytes);
  std::atomic<std::size_t> accepted_bytes{0};
  std::atomic<unix_ms> small_start_second{0};  ///< when an ordered batch last began with small messages
  /// Declares the queue if this client has not done so. Returns true if it has; then `then` is dropped.
  bool declare(const std::string& queue, const std::function<void(maybe_failure)>& then);
  /// As `declare`, for the queues of an envelope one after another, starting at `shard`.
  bool declare_shards(const envelope& e, std::uint32_t shard, const std::function<void(maybe_failure)>& then);
  /// As `declare`, for the queue of an envelope and all its shards.
  bool declare_all(const envelope& e, const std::function<void(maybe_failure)>& then);
  [[nodiscard]] std::uint32_t take_shard(const envelope& e) {
    return e.shards == 1 ? 0 : shards.take(e.queue, e.shards);
  }
  /// A message that is ready to publish to a shard of the envelope's queue. A `staged` one may never be published,
  /// so `on_publish` does not get it.
  message compose(const envelope& e, std::uint32_t shard, std::string_view lines, std::uint32_t jobs,
                  bool staged = false);
  /// Publishes lines as one message, after `prepare`. Calls `then` on the loop.
  void publish(const envelope& e, std::string_view lines, std::uint32_t jobs, clock::time_point since,
               const on_answer& then) override;
  [[nodiscard]] bool is_locked_out(const envelope& e) const override {
    const health is = broker->how_it_is();
    return is.is_password_refused && (!is.is_of_store || !e.turn.empty());
  }
  /// `again`: if the queue was deleted since it was declared, declares it and publishes the message once more.
  void publish(const message& m, const published& made, clock::time_point deadline, bool again, const on_answer& then);

  // client_replacing.cpp: a send with kHeaderReplaces has found its key taken.

  struct replacing_send {
    message msg;
    published made;
    clock::time_point deadline;
    on_answer then;
  };
  /// Replaces `job` if it waits. Otherwise takes the key from it, and publishes the message again.
  void replace(const replacing_send& send, const std::string& job);

  // client_results.cpp: results and progress.

  /// Creates the reply address if there is none. Returns true if there is one; then `then` is dropped.
  bool make_reply(std::function<void(const maybe_failure&)> then);
  void renew_reply();
  /// The reply address. Empty if no results of this envelope are needed.
  [[nodiscard]] std::string reply_of(const envelope& e);
  /// Whether a caller that waits for these messages should watch `reply`. A database then sends the results of all
  /// earlier sends too. So they are looked up by their ids, unless the program reads most of them or that is too slow.
  [[nodiscard]] bool is_worth_watching(const std::vector<std::string>& message_ids);
  /// Starts to receive results, if that has not happened. A queue is read from the start, because unneeded results
  /// would fill it and delay the others.
  void watch_results();
  void on_result(result_chunk chunk);
  /// Asks the store for those messages whose turn it is, without waiting. Returns when to call it again.
  clock::time_point look_in_store(const std::vector<std::string>& message_ids, std::unique_lock<std::mutex>& lock);
  /// Keeps the results of a message for `take_results`, until `unwant`.
  void want(const std::string& id, unix_ms id_since = 0, bool is_waived = false);
  void unwant(const std::string& id);
};

}  // namespace leveret::core
