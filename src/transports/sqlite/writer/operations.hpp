/// The operations that the transport's functions pass to its thread. Each gets exactly one answer.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "transports/sqlite/store/store.hpp"
#include "transports/transport.hpp"

namespace leveret::core::sqlite {

/// A call that needs only the store. `run` is repeated if its transaction is.
struct store_call {
  std::function<void(store&, const seat&, unix_ms)> run;
  transport::done then;
};

template <class T>
using or_failure = std::variant<T, failure>;

/// A call that answers with what `work` returns: a T, or a failure.
template <class T, class Work>
store_call call_for(transport::reply<T> then, Work work) {
  const auto found = std::make_shared<or_failure<T>>();
  return {[found, work = std::move(work)](store& db, const seat& here, unix_ms now) mutable {
            *found = work(db, here, now);
          },
          [found, then = std::move(then)](maybe_failure why) {
            if (!why && std::holds_alternative<failure>(*found)) why = std::get<failure>(*found);
            then(why ? T{} : std::get<T>(std::move(*found)), why);
          }};
}

// Steps of a transaction. They fill in the outcomes, which are passed on after the commit.
struct publish_op {
  std::vector<message> messages;
  loop::clock::time_point deadline;
  std::function<void(std::vector<publish_outcome>)> then;
  std::size_t bytes = 0;
  std::vector<publish_outcome> outcomes;
  bool may_be_stored = false;  ///< another process took it as an offer, and has not said what became of it
};
struct settle_op {
  std::vector<settlement> settlements;
  std::function<void(std::vector<settle_outcome>)> then;
  std::vector<settle_outcome> outcomes;
};
struct release_op {
  std::vector<delivery_token> tokens;
  transport::done then;
};
struct change_gates_op {
  gate_changes changes;
  transport::reply<gate_answer> then;
  std::size_t bytes = 0;  // of entries and staged messages
  gate_answer answer = {};
  bool refused = false;  // the disk is full
};
struct change_op : store_call {
  bool may_be_lost = false;              ///< in a power cut, so its commit need not be synced
  std::function<void()> on_commit = {};  ///< called in the round, before the answer is posted
  /// If the file is still locked then, it fails with "cannot `doing`".
  loop::clock::time_point deadline = loop::clock::time_point::max();
  std::string doing = {};
};
/// Removes messages or jobs in limited steps, one in each transaction. Answers with their number.
struct removal_op {
  struct progress {
    bool finished = false;
    std::uint64_t removed = 0;  ///< by all steps so far
    maybe_failure why = {};
  };
  std::function<progress(store&, unix_ms)> step;
  transport::reply<std::uint64_t> then;
  progress made = {};
  std::uint64_t committed = 0;  ///< `made.removed` at the last commit
};
using write_op = std::variant<publish_op, settle_op, release_op, change_gates_op, change_op, removal_op>;

// These need no transaction. They are done after the writes that came at the same time.
struct subscribe_op {
  subscription_id id = 0;
  std::string queue;
  window w;
  subscriber events;
};
struct resize_op {
  subscription_id id = 0;
  window w;
};
struct unsubscribe_op {
  subscription_id id = 0;
  transport::done then;
};
struct watch_op {
  std::string reply;
  std::function<void(result_chunk)> on_result;
  transport::done then;
};
struct unwatch_op {
  std::string reply;
  transport::done then;
};
struct watch_cancelled_op {
  std::function<void(cancelled_job)> on_cancelled;
  transport::done then;
};
struct lead_op {
  std::string role;
  transport::reply<bool> then;
};
struct look_op : store_call {};
using other_op =
    std::variant<subscribe_op, resize_op, unsubscribe_op, watch_op, unwatch_op, watch_cancelled_op, lead_op, look_op>;

using operation = std::variant<write_op, other_op>;

/// These return the task for the loop that answers an operation. They move its callback into the task.
[[nodiscard]] std::function<void()> success(write_op& op);
/// `unknown`: the operation may have been stored anyway.
[[nodiscard]] std::function<void()> why_refused(write_op& op, const failure& why, bool unknown = false);
[[nodiscard]] std::function<void()> why_refused(other_op& op, const failure& why);

/// The failures of a write and of a read on a queue that is not in the file at `path`.
[[nodiscard]] failure no_queue(const std::string& doing, const std::string& queue, const std::string& path);
[[nodiscard]] failure not_there(const std::string& doing, const std::string& queue, const std::string& path);
/// The failure of a write that would use the space that is left for settlements.
[[nodiscard]] failure no_room(const std::string& path);
[[nodiscard]] failure closed_failure(const std::string& doing, const std::string& path);

}  // namespace leveret::core::sqlite
