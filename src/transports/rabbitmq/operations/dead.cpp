// Lists, finds and revises dead jobs, each in one pass (dead_pass.cpp).
#include <algorithm>
#include <memory>
#include <unordered_set>
#include <utility>

#include "message/ids.hpp"
#include "transports/rabbitmq/operations/dead_pass.hpp"

namespace leveret::core::rabbitmq {
namespace {

/// Whether each id can have only one dead job. An id that an application chose may have several.
bool die_once(const std::vector<std::string>& ids) {
  return std::all_of(ids.begin(), ids.end(), [](std::string_view id) { return is_unique_id(id.substr(0, 36)); });
}

}  // namespace
namespace {

bool is_dead_cursor(const std::string& text) {
  const std::size_t end = text.find_first_not_of("0123456789");
  return end != 0 && end != std::string::npos && text[end] == ':';
}

}  // namespace

void browse_dead_queue(operations& ops, const std::string& queue, const std::string& cursor, std::size_t limit,
                       replace_dead replace, std::function<void(browse_page, maybe_failure)> then) {
  const std::string what = "list dead jobs of \"" + queue + "\"";
  if (!cursor.empty() && !is_dead_cursor(cursor)) {
    then({},
         failure{errc::invalid_argument, "cannot " + what + ": \"" + cursor + "\" is not a cursor of an earlier page"});
    return;
  }
  // Until the cursor's job has come, this is the first page. It is the answer if that job is gone.
  struct listing {
    browse_page page;
    bool behind_cursor = false;
    std::size_t bytes = 0;
  };
  // More than elsewhere, because each page reads all jobs in front of it.
  constexpr std::size_t kPageBytes = 16 * kDeadPageBytes;
  const auto l = std::make_shared<listing>();
  dead_visitor visitor;
  visitor.start = [l, cursor] { *l = {{}, cursor.empty()}; };
  visitor.visit = [l, cursor, limit](const browse_entry& job) {
    if (job.cursor == cursor) {
      *l = {{}, true};
    } else if (l->page.entries.size() < std::max<std::size_t>(limit, 1) && l->bytes < kPageBytes) {
      l->bytes += job.record.size();
      l->page.entries.push_back(job);
    } else {
      l->page.more = true;
    }
    return dead_fate{};
  };
  visitor.enough = [l] { return l->behind_cursor && l->page.more; };
  visitor.then = [l, then = std::move(then)](std::uint64_t, const maybe_failure& why) {
    then(why ? browse_page{} : std::move(l->page), why);
  };
  pass_dead_queue(ops, what, queue, std::move(replace), std::move(visitor));
}

void find_in_dead_queue(operations& ops, const std::string& queue, const std::vector<std::string>& ids,
                        std::size_t enough, replace_dead replace,
                        std::function<void(browse_page, maybe_failure)> then) {
  struct search {
    std::unordered_set<std::string> wanted;
    std::unordered_set<std::string> found;
    browse_page page;
  };
  const auto s = std::make_shared<search>();
  s->wanted.insert(ids.begin(), ids.end());
  dead_visitor visitor;
  visitor.start = [s] {
    s->found.clear();
    s->page = {};
  };
  visitor.visit = [s](const browse_entry& job) {
    if (s->wanted.count(job.id) != 0) {
      s->found.insert(job.id);
      s->page.entries.push_back(job);
    }
    return dead_fate{};
  };
  visitor.enough = [s, enough, once = die_once(ids)] { return once && s->found.size() >= enough; };
  visitor.then = [s, then = std::move(then)](std::uint64_t, const maybe_failure& why) {
    then(why ? browse_page{} : std::move(s->page), why);
  };
  pass_dead_queue(ops, "find dead jobs of \"" + queue + "\"", queue, std::move(replace), std::move(visitor));
}

void revise_dead_queue(operations& ops, const std::string& queue, const std::vector<std::string>& ids,
                       dead_decision decide, replace_dead replace,
                       std::function<void(std::uint64_t, maybe_failure)> then) {
  using id_set = std::unordered_multiset<std::string>;
  const auto wanted = std::make_shared<const id_set>(ids.begin(), ids.end());
  const auto missing = std::make_shared<id_set>();
  dead_visitor visitor;
  visitor.start = [wanted, missing] { *missing = *wanted; };
  visitor.visit = [wanted, missing, decide = std::move(decide)](const browse_entry& job) {
    if (!wanted->empty() && wanted->find(job.id) == wanted->end()) return dead_fate{};
    dead_fate fate = decide(job);
    if (const auto one = missing->find(job.id); !fate.stays && one != missing->end()) missing->erase(one);
    return fate;
  };
  visitor.enough = [missing, once = !ids.empty() && die_once(ids)] { return once && missing->empty(); };
  visitor.then = std::move(then);
  pass_dead_queue(ops, "change the dead jobs of \"" + queue + "\"", queue, std::move(replace), std::move(visitor));
}

}  // namespace leveret::core::rabbitmq
