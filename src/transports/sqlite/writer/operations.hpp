/// The operations that the transport's functions pass to its thread. Each gets exactly one answer.
#pragma once

#include <cstddef>
#include <functional>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "transports/sqlite/store/store.hpp"
#include "transports/transport.hpp"

namespace leveret::core::sqlite {

// Steps of a transaction. They fill in the outcomes, which are passed on after the commit.
struct publish_op {
  std::vector<message> messages;
  loop::clock::time_point deadline;
  std::function<void(std::vector<publish_outcome>)> then;
  std::size_t bytes = 0;
  std::vector<publish_outcome> outcomes;
  bool may_be_stored = false;  ///< another process took it as an offer, and has not said what became of it
};
struct declare_op {
  std::string queue;
  transport::reply<transport::declared> then;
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
struct purge_op {
  std::string queue;
  transport::reply<std::uint64_t> then;
  purge_state state;
  purge_state before;  // of the running transaction: the state that a rollback restores
  bool found = false;
  bool finished = false;
};
struct revise_op {
  std::string queue;
  std::vector<std::string> ids;
  dead_decision decide;
  transport::reply<std::uint64_t> then;
  revise_state state;
  revise_state before;  // as in purge_op
  bool found = false;
  bool finished = false;
};
struct cancel_op {
  std::vector<cancellation> jobs;
  transport::reply<std::vector<cancel_outcome>> then;
  std::vector<cancel_outcome> outcomes;
};
struct end_delay_op {
  std::string queue;
  std::string message_id;
  transport::reply<bool> then;
  bool ended = false;
};
struct keep_op {
  std::vector<result_chunk> results;
  transport::done then;
};
struct report_op {
  report what;
  transport::done then;
};
struct exchange_op {
  exchanged_value what;
  transport::reply<std::string> then;
  std::string found;
};
struct set_facts_op {
  std::vector<fact> changes;
  transport::done then;
};
struct take_lead_op {
  std::string role;
  std::optional<seat_identity> gone;  ///< the former leader, if there was one
  transport::reply<bool> then;
  bool leads = false;
};
struct stop_leading_op {
  std::string role;
  transport::done then;
};
struct change_gates_op {
  gate_changes changes;
  transport::reply<gate_answer> then;
  std::size_t bytes = 0;  // of entries and staged messages
  gate_answer answer = {};
  bool refused = false;  // the disk is full
};
/// A call that needs only the store. `run` is repeated if its transaction is.
struct store_call {
  std::function<void(store&, const seat&, unix_ms)> run;
  transport::done then;
};
struct change_op : store_call {};
using write_op =
    std::variant<publish_op, declare_op, settle_op, release_op, purge_op, revise_op, cancel_op, end_delay_op, keep_op,
                 report_op, exchange_op, set_facts_op, take_lead_op, stop_leading_op, change_gates_op, change_op>;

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
struct stats_op {
  std::string queue;
  transport::reply<std::vector<queue_stats>> then;
};
struct browse_op {
  std::string queue;
  std::string cursor;
  std::size_t limit = 0;
  transport::reply<browse_page> then;
  std::optional<std::set<std::string>> ids = {};  // these jobs instead of a page
};
struct fetch_op {
  std::vector<std::string> ids;
  transport::reply<std::vector<result_chunk>> then;
};
struct browse_messages_op {
  browse_query query;
  transport::reply<message_page> then;
};
struct watch_cancelled_op {
  std::function<void(cancelled_job)> on_cancelled;
  transport::done then;
};
struct known_op {
  std::string kind;
  std::string id;
  transport::reply<std::vector<report>> then;
};
struct facts_op {
  std::int64_t after = 0;
  transport::reply<changed_facts> then;
};
struct lead_op {
  std::string role;
  transport::reply<bool> then;
};
struct read_gates_op {
  gate_query query;
  transport::reply<std::vector<gate_info>> then;
};
struct read_entries_op {
  entry_query query;
  transport::reply<entry_page> then;
};
struct look_op : store_call {};
using other_op = std::variant<subscribe_op, resize_op, unsubscribe_op, watch_op, unwatch_op, stats_op, browse_op,
                              fetch_op, browse_messages_op, watch_cancelled_op, known_op, facts_op, lead_op,
                              read_gates_op, read_entries_op, look_op>;

using operation = std::variant<write_op, other_op>;

/// The failure of an operation on a queue that is not in the file at `path`.
[[nodiscard]] failure no_queue(const std::string& doing, const std::string& queue, const std::string& path);
/// The failure of a write that would use the space that is left for settlements.
[[nodiscard]] failure no_room(const std::string& path);

}  // namespace leveret::core::sqlite
