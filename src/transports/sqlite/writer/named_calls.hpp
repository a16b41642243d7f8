/// The arguments of the transport's calls. Each converts to one of the operations of operations.hpp.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "transports/sqlite/writer/calls.hpp"
#include "transports/sqlite/writer/roles.hpp"

namespace leveret::core::sqlite {

struct declare_op {
  std::string queue;
  transport::reply<transport::declared> then;
  operator change_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer), [op = std::move(*this)](store& db, const seat&, unix_ms) {
      db.declare(op.queue);
      return transport::declared{true};
    })};
  }
};
struct cancel_op {
  std::vector<cancellation> jobs;
  transport::reply<std::vector<cancel_outcome>> then;
  std::nullptr_t unused;
  operator change_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer), [op = std::move(*this)](store& db, const seat&, unix_ms now) {
      return cancel_jobs(db, op.jobs, now);
    })};
  }
};
struct end_delay_op {
  std::string queue;
  std::string message_id;
  transport::reply<bool> then;
  operator change_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer), [op = std::move(*this)](store& db, const seat&, unix_ms now) {
      const auto key = db.find_queue(op.queue);
      return key && db.end_delay(*key, op.message_id, now);
    })};
  }
};
struct keep_op {
  std::vector<result_chunk> results;
  transport::done then;
  operator change_op() && {
    auto answer = std::move(then);
    return {{[op = std::move(*this)](store& db, const seat&, unix_ms now) { add_results(db, op.results, now); },
             std::move(answer)}};
  }
};
struct report_op {
  report what;
  transport::done then;
  operator change_op() && {
    auto answer = std::move(then);
    return {{[op = std::move(*this)](store& db, const seat&, unix_ms now) {
               db.set_report(op.what, now);
               db.trim_control(now);
             },
             std::move(answer)},
            true};
  }
};
struct exchange_op {
  exchanged_value what;
  transport::reply<std::string> then;
  std::nullptr_t unused;
  operator change_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer), [op = std::move(*this)](store& db, const seat&, unix_ms now) {
      return db.exchange(op.what, now);
    })};
  }
};
struct set_facts_op {
  std::vector<fact> changes;
  transport::done then;
  operator change_op() && {
    auto answer = std::move(then);
    return {
        {[op = std::move(*this)](store& db, const seat&, unix_ms) { db.set_facts(op.changes); }, std::move(answer)}};
  }
};
struct stats_op {
  std::string queue;
  transport::reply<std::vector<queue_stats>> then;
  operator look_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer), [op = std::move(*this)](store& db, const seat& here, unix_ms now) {
      return read_stats(db, op.queue, here, now);
    })};
  }
};
struct browse_op {
  std::string queue;
  std::string cursor;
  std::size_t limit;
  transport::reply<browse_page> then;
  std::optional<std::set<std::string>> ids = {};
  operator look_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer), [op = std::move(*this)](store& db, const seat&, unix_ms) {
      return read_dead(db, op.queue, op.cursor, op.limit, op.ids);
    })};
  }
};
struct fetch_op {
  std::vector<std::string> ids;
  transport::reply<std::vector<result_chunk>> then;
  operator look_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer),
                     [op = std::move(*this)](store& db, const seat&, unix_ms) { return read_results(db, op.ids); })};
  }
};
struct browse_messages_op {
  browse_query query;
  transport::reply<message_page> then;
  operator look_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer), [op = std::move(*this)](store& db, const seat& here, unix_ms now) {
      return read_messages(db, op.query, here, now);
    })};
  }
};
struct known_op {
  std::string kind;
  std::string id;
  transport::reply<std::vector<report>> then;
  operator look_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer), [op = std::move(*this)](store& db, const seat&, unix_ms now) {
      return db.reports(op.kind, op.id, now);
    })};
  }
};
struct facts_op {
  std::int64_t after;
  transport::reply<changed_facts> then;
  operator look_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer),
                     [op = std::move(*this)](store& db, const seat&, unix_ms) { return db.facts_after(op.after); })};
  }
};
struct read_gates_op {
  gate_query query;
  transport::reply<std::vector<gate_info>> then;
  operator look_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer),
                     [op = std::move(*this)](store& db, const seat&, unix_ms) { return db.gates().read(op.query); })};
  }
};
struct read_entries_op {
  entry_query query;
  transport::reply<entry_page> then;
  operator look_op() && {
    auto answer = std::move(then);
    return {call_for(std::move(answer),
                     [op = std::move(*this)](store& db, const seat&, unix_ms) { return db.gates().read(op.query); })};
  }
};
struct stop_leading_op {
  std::string role;
  transport::done then;
  operator change_op() && { return giving_up(role, std::move(then)); }
};
struct purge_op {
  std::string queue;
  transport::reply<std::uint64_t> then;
  operator removal_op() && { return purging(queue, std::move(then)); }
};
struct revise_op {
  std::string queue;
  std::vector<std::string> ids;
  dead_decision decide;
  transport::reply<std::uint64_t> then;
  operator removal_op() && { return revising(queue, std::move(ids), std::move(decide), std::move(then)); }
};

}  // namespace leveret::core::sqlite
