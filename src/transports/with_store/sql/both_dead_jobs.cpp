#include "transports/with_store/sql/both_dead_jobs.hpp"

#include <algorithm>
#include <iterator>
#include <map>
#include <memory>
#include <utility>

#include "transports/with_store/store_claims.hpp"

namespace leveret::core {
namespace {

void append_page(browse_page& to, browse_page more) {
  std::move(more.entries.begin(), more.entries.end(), std::back_inserter(to.entries));
  to.more = more.more;
}

}  // namespace

void both_dead_jobs::browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                                 reply<browse_page> then) {
  // Only the store's cursors are numbers.
  if (!cursor.empty() && cursor.find_first_not_of("0123456789") == std::string::npos) {
    return sql_.store.dead().browse_dead(queue, cursor, limit, std::move(then));
  }
  const auto ask_store = [this, queue, limit](const browse_page& first, const reply<browse_page>& answer) {
    if (first.more) return answer({{}, true}, {});
    const std::size_t room = std::max<std::size_t>(limit, 1) - first.entries.size();
    sql_.store.dead().browse_dead(queue, {}, room, [room, answer](browse_page page, const maybe_failure& why) {
      answer(room == 0 ? browse_page{{}, !page.entries.empty()} : std::move(page), why);
    });
  };
  of_broker_.browse_dead(queue, cursor, limit, adding_store(sql_, std::move(then), ask_store, append_page));
}

void both_dead_jobs::find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                               reply<browse_page> then) {
  const auto ask_store = [this, queue, ids, enough](const browse_page&, const reply<browse_page>& answer) {
    sql_.store.dead().find_dead(queue, ids, enough, answer);
  };
  of_broker_.find_dead(queue, std::move(ids), enough, adding_store(sql_, std::move(then), ask_store, append_page));
}

void both_dead_jobs::revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                                 reply<std::uint64_t> then) {
  const auto ask_store = [this, queue, ids, decide](std::uint64_t, const reply<std::uint64_t>& answer) {
    // By cursor, because a decision may be repeated. The store's thread fills it before the answer.
    const auto replies = std::make_shared<std::map<std::string, pending_replies>>();
    const auto in_store = [this, decide, replies, has_outbox = sql_.owner.is_own()](const browse_entry& dead) {
      dead_fate fate = decide(dead);
      fate.claim_prefix = store_claims::kSent;
      replies->erase(dead.cursor);
      if (fate.result)
        replies->emplace(dead.cursor, sql_.replies.add_to(has_outbox ? &fate.notices : nullptr, {*fate.result}));
      return fate;
    };
    const auto on_revised = [this, replies, answer](std::uint64_t removed, const maybe_failure& why) {
      if (why || replies->empty()) return answer(removed, why);
      std::vector<pending_replies> all;
      all.reserve(replies->size());
      for (auto& [cursor, each] : *replies) all.push_back(std::move(each));
      sql_.replies.send(all, [answer, removed] { answer(removed, {}); });
    };
    sql_.store.dead().revise_dead(queue, ids, in_store, on_revised);
  };
  const auto add = [](std::uint64_t& sum, std::uint64_t more) { sum += more; };
  of_broker_.revise_dead(queue, std::move(ids), std::move(decide), adding_store(sql_, std::move(then), ask_store, add));
}

}  // namespace leveret::core
