// Operations of the memory transport for people and other processes: list messages, decide on dead jobs, cancel jobs.
#include <algorithm>
#include <unordered_set>
#include <utility>

#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/cancelled.hpp"
#include "transports/memory/broker.hpp"
#include "transports/replayed.hpp"

namespace leveret::core::memory {

namespace {

/// Whether the query asks for this message, or for a job with an id that one of its lines has.
bool is_sought(const browse_query& query, const message& m) {
  if (query.id.empty() || query.id == m.id) return true;
  std::string_view root;
  std::uint32_t line = 0;
  return split_job_id(query.id, root, line) && m.data.view().find('"' + query.id + '"') != std::string_view::npos;
}

/// Adds a message to the page if the query asks for it and it is behind the cursor. Returns false if the page is full.
bool add(message_page& page, const browse_query& query, const message& m, std::uint64_t place, std::uint64_t after) {
  if (place <= after || !is_sought(query, m)) return true;
  if (page.entries.size() == query.limit) {
    page.more = true;
    return false;
  }
  browsed_message found;
  found.cursor = std::to_string(place);
  found.msg = m;
  page.entries.push_back(std::move(found));
  return true;
}

}  // namespace

message_page browse(broker& b, queue& q, const browse_query& query, std::uint64_t after, unix_ms now) {
  make_due_ready(b, q, now);
  message_page page;
  if (query.state == message_state::ready) {
    std::uint64_t jobs = 0;
    for (const auto& [place, s] : q.ready) {
      const std::size_t before = page.entries.size();
      if (!add(page, query, s->msg, place, after)) break;
      if (!query.id.empty() && page.entries.size() > before) page.entries.back().jobs_before = jobs;
      jobs += std::max(s->msg.jobs, 1u);
    }
  } else if (query.state == message_state::delayed) {
    std::uint64_t place = 0;  // its rank: a page may miss a message if the list changes in the meantime
    for (const auto& each : q.delayed) {
      if (each.second->parked == 0 && !add(page, query, each.second->msg, ++place, after)) break;
    }
  } else {
    std::map<std::uint64_t, const message*> running;
    for (const subscription_ptr& s : q.consumers) {
      for (const auto& each : s->owner->leases) {
        if (each.second.by->from == &q) running[each.second.what->place] = &each.second.what->msg;
      }
    }
    for (const auto& [place, m] : running) {
      if (!add(page, query, *m, place, after)) break;
    }
  }
  return page;
}

browse_page dead_page(const std::deque<dead_entry>& list, bool newest, std::uint64_t after, std::size_t limit) {
  browse_page page;
  if (newest) {
    auto entry = std::lower_bound(list.begin(), list.end(), after,
                                  [](const dead_entry& e, std::uint64_t number) { return e.number < number; });
    while (entry != list.begin() && page.entries.size() < limit) {
      --entry;
      page.entries.push_back({"-" + std::to_string(entry->number), entry->job.id, entry->job.queue, entry->job.record});
    }
    page.more = entry != list.begin();
    return page;
  }
  auto entry = std::upper_bound(list.begin(), list.end(), after,
                                [](std::uint64_t number, const dead_entry& e) { return number < e.number; });
  for (; entry != list.end() && page.entries.size() < limit; ++entry) {
    page.entries.push_back({std::to_string(entry->number), entry->job.id, entry->job.queue, entry->job.record});
  }
  page.more = entry != list.end();
  return page;
}

browse_page dead_with_ids(const broker& b, const std::string& name, const std::vector<std::string>& ids) {
  browse_page page;
  const auto found = b.dead.find(name);
  if (found == b.dead.end()) return page;
  const std::unordered_set<std::string> wanted(ids.begin(), ids.end());
  for (const dead_entry& e : found->second) {
    if (wanted.count(e.job.id) != 0)
      page.entries.push_back({std::to_string(e.number), e.job.id, e.job.queue, e.job.record});
  }
  return page;
}

std::uint64_t revise_dead(connection& c, const std::string& name, const std::vector<std::string>& ids,
                          const dead_decision& decide, unix_ms now, touched_queues& touched) {
  broker& b = *c.at;
  const auto found = b.dead.find(name);
  if (found == b.dead.end()) return 0;
  std::deque<dead_entry> stay;
  std::uint64_t left = 0;
  const std::unordered_set<std::string> wanted(ids.begin(), ids.end());
  for (dead_entry& e : found->second) {
    if (!wanted.empty() && wanted.count(e.job.id) == 0) {
      stay.push_back(std::move(e));
      continue;
    }
    const browse_entry dead{std::to_string(e.number), e.job.id, e.job.queue, e.job.record};
    dead_fate fate = decide_with_reply(
        decide, dead, [&b](const std::string& id) { return b.results.find(id); },
        [&b, now](const std::string& key) { return b.claimed.has(key, now); });
    std::optional<result_chunk> again;
    if (fate.publish) again = replayed_chunk(dead, *fate.publish);
    if (fate.publish) make_queue(b, fate.publish->queue);
    if (fate.stays ||
        (fate.publish && accept(c, std::move(*fate.publish), now, touched, true).status != publish_status::accepted)) {
      stay.push_back(std::move(e));
    } else {
      ++left;
      if (again) store_result(c, std::move(*again), now, true);
      if (fate.result) note_ends(c, *fate.result, now, touched);
      if (fate.result) store_result(c, std::move(*fate.result), now, true);
      for (message& notice : fate.notices) tell(b, std::move(notice), now, touched);
    }
  }
  found->second = std::move(stay);
  return left;
}

cancel_outcome cancel(connection& c, const cancellation& job, unix_ms now, touched_queues& touched) {
  broker& b = *c.at;
  const unix_ms time = job.time_at(now);
  const message* waiting = unpark(b, job.id, time, job.result.empty(), now, touched);
  bool removed = false;
  std::string reply = waiting == nullptr ? std::string() : waiting->reply;
  std::optional<message> notice;
  // A replayed job is in a message of its own.
  std::string again;
  for (const result_chunk& end : b.results.find(job.message_id)) {
    if (end.first_line == job.line && end.last_line == job.line) again = replayed_in(end.data);
  }
  const auto is_it = [&](const auto& each) {
    const std::string& id = each.second->msg.id;
    return each.second->parked == 0 && (id == job.message_id || (!again.empty() && id == again));
  };
  for (auto& [name, q] : b.queues) {
    if (waiting != nullptr || job.result.empty()) break;
    make_due_ready(b, q, now);
    const auto ready = std::find_if(q.ready.begin(), q.ready.end(), is_it);
    const auto delayed = std::find_if(q.delayed.begin(), q.delayed.end(), is_it);
    if (ready == q.ready.end() && delayed == q.delayed.end()) continue;
    waiting = ready != q.ready.end() ? &ready->second->msg : &delayed->second->msg;
    reply = waiting->reply;
    if (waiting->jobs != 1 || needs_worker_to_end(*waiting)) break;
    removed = true;
    notice = notice_of_cancelled(*waiting, job, now);
    if (!reply.empty() && c.lim.keep_records().count() > 0) {
      store_result(c, record_of_cancelled(job, name, waiting->data.view(), now), now);
    }
    const std::optional<permits> held = permits_of(*waiting);
    if (ready != q.ready.end()) {
      take_away(b, q, ready);
    } else {
      take_away(b, q, delayed);
    }
    if (held) return_permits(b, {*held}, now, touched);
    break;
  }
  if (!removed) {
    if (job.frees_id()) b.claimed.release_key({key_of_id(job.message_id), job.id});
    b.cancelled.push_back({job.id, job.terminate, time, static_cast<std::int64_t>(b.cancelled.size()) + 1});
    b.cancelled_at[job.id] = std::max(b.cancelled_at[job.id], time);
    for (const listener& l : b.listeners) {
      l.owner->call([to = l.on_cancelled, told = b.cancelled.back()] { (*to)(told); });
    }
  }
  if (waiting == nullptr || job.result.empty()) return cancel_outcome::asked;
  if (notice) tell(b, std::move(*notice), now, touched);
  result_chunk chunk;
  chunk.id = job.message_id;
  chunk.reply = reply;
  chunk.first_line = chunk.last_line = job.line;
  chunk.data = job.result;
  note_ends(c, chunk, now, touched);
  store_result(c, std::move(chunk), now);
  return cancel_outcome::ended;
}

void drop_reports(broker& b, unix_ms now) {
  for (auto each = b.reports.begin(); each != b.reports.end();) {
    each = each->second.expires <= now ? b.reports.erase(each) : std::next(each);
  }
}

}  // namespace leveret::core::memory
