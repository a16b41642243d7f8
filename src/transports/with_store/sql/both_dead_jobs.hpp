/// The dead jobs of a broker and of its SQL store as one list, those of the broker first. Workers keep dead jobs in the
/// store. The broker has those that it gave up itself, and those of older workers and of times without the store.
#pragma once

#include <string>
#include <vector>

#include "transports/with_store/sql/sql_context.hpp"

namespace leveret::core {

class both_dead_jobs final : public parts::dead_jobs {
 public:
  both_dead_jobs(parts::dead_jobs& of_broker, sql_context& sql) : of_broker_(of_broker), sql_(sql) {}

  void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override;
  void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                 reply<browse_page> then) override;
  void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override;

 private:
  parts::dead_jobs& of_broker_;
  sql_context& sql_;
};

[[nodiscard]] inline bool is_missing(const maybe_failure& why) { return why && why->code == errc::not_found; }

/// Returns the callback for an answer of the broker. It passes that answer and a callback to `ask_store`, and gives
/// `then` the sum of both answers. A queue is missing only if both lack it.
template <class T, class Ask, class Add>
[[nodiscard]] transport::reply<T> adding_store(sql_context& sql, transport::reply<T> then, const Ask& ask_store,
                                               Add add) {
  return [&sql, then = std::move(then), ask_store, add, open = sql.calls.begin()](T first, const maybe_failure& why) {
    if (why && !is_missing(why)) return then(std::move(first), why);
    sql.owner.refresh([=, &sql] {
      if (sql.owner.is_foreign()) return then(first, why);
      ask_store(first, [=](T second, const maybe_failure& failed) {
        T sum = first;
        if (!failed) add(sum, std::move(second));
        then(std::move(sum), is_missing(failed) ? why : failed);
      });
    });
  };
}

}  // namespace leveret::core
