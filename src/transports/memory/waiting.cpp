// Finds messages in all queues, and ends jobs that wait.
#include <algorithm>
#include <unordered_set>
#include <utility>

#include "transports/memory/broker.hpp"

namespace leveret::core::memory {
namespace {

/// What the removed messages had, and where they waited for a permit.
struct left_behind {
  std::vector<permits> held;
  std::vector<std::string> gates;
};

/// `messages` are the ready or the delayed ones of `q`.
template <class Messages>
bool change_among(Messages& messages, broker& b, queue& q, waiting_change& change, left_behind& left) {
  const auto at = std::find_if(messages.begin(), messages.end(), [&change](const auto& each) {
    return each.second->msg.id == change.seen.id && each.second->msg.jobs == change.seen.jobs;
  });
  if (at == messages.end()) return false;
  stored& s = *at->second;
  if (change.rest) {
    if (const auto ready = q.ready.find(s.place); ready != q.ready.end() && ready->second.get() == &s) {
      q.ready_uncounted -= s.msg.jobs == 0 ? 1 : 0;
      q.ready_jobs = q.ready_jobs - s.msg.jobs + change.rest->jobs;
    }
    s.msg = std::move(*change.rest);
    return true;
  }
  if (std::optional<permits> held = permits_of(s.msg)) left.held.push_back(std::move(*held));
  if (s.parked != 0 && !b.gated.parked.at(s.parked).ticket.empty()) {
    left.gates.push_back(b.gated.parked.at(s.parked).until.gate);
  }
  forget_parking(b, s);
  take_away(b, q, at);
  return true;
}

}  // namespace

found_messages find_message(broker& b, const message_search& search, unix_ms now) {
  const std::unordered_set<std::string> ids(search.message_ids.begin(), search.message_ids.end());
  const std::unordered_set<std::string> jobs(search.jobs.begin(), search.jobs.end());
  const auto is_sought = [&](const message& m) {
    const auto is_in_it = [&m](const std::string& job) {
      return m.data.view().find('"' + job + '"') != std::string::npos;
    };
    return ids.count(m.id) != 0 || (search.seek && std::any_of(jobs.begin(), jobs.end(), is_in_it));
  };
  found_messages found;
  const auto add = [&found](const message& m, message_state state) -> browsed_message& {
    browsed_message& entry = found.messages.emplace_back();
    entry.msg = m;
    entry.state = state;
    return entry;
  };
  for (auto& [name, q] : b.queues) {
    make_due_ready(b, q, now);
    for (const lease* held : held_of(b, q)) {
      if (is_sought(held->what->msg)) add(held->what->msg, message_state::running).taken_after = held->taken_after;
    }
    std::uint64_t before = 0;
    for (const auto& [place, s] : q.ready) {
      if (is_sought(s->msg)) add(s->msg, message_state::ready).jobs_before = before;
      before += std::max(s->msg.jobs, 1u);
    }
    for (const auto& [due, s] : q.delayed) {
      if (s->parked == 0) {
        if (is_sought(s->msg)) add(s->msg, message_state::delayed);
      } else if (const std::string& job = b.gated.parked.at(s->parked).job; jobs.count(job) != 0 || is_sought(s->msg)) {
        message_page parked = browse_parked(b, &q, {{}, message_state::parked, job, {}, 1}, s->parked - 1, now);
        found.messages.emplace_back(std::move(parked.entries.front())).state = message_state::parked;
      }
    }
  }
  for (const auto& each : b.dead) {
    for (browse_entry& dead : dead_with_ids(b, each.first, search.jobs).entries) found.dead.push_back(std::move(dead));
  }
  std::sort(found.dead.begin(), found.dead.end(),
            [](const browse_entry& x, const browse_entry& y) { return std::stoull(x.cursor) < std::stoull(y.cursor); });
  for (const std::string& job : jobs) {
    if (b.cancelled_at.count(job) == 0) continue;
    cancelled_job& latest = found.cancelled.emplace_back(cancelled_job{job, false, b.cancelled_at.at(job)});
    for (const cancelled_job& each : b.cancelled) {
      if (each.id != job) continue;
      latest.terminate = latest.terminate || each.terminate;
      latest.number = each.number;
    }
  }
  return found;
}

std::vector<bool> end_waiting(connection& c, std::vector<waiting_change> changes, unix_ms now,
                              touched_queues& touched) {
  broker& b = *c.at;
  std::vector<bool> made;
  left_behind left;
  for (waiting_change& change : changes) {
    queue* const q = find_queue(b, change.seen.queue);
    made.push_back(q != nullptr &&
                   (change_among(q->ready, b, *q, change, left) || change_among(q->delayed, b, *q, change, left)));
  }
  return_permits(b, left.held, now, touched, left.gates);
  for (std::size_t i = 0; i < changes.size(); ++i) {
    if (!made[i]) continue;
    for (result_chunk& chunk : changes[i].results) {
      note_ends(c, chunk, now, touched);
      store_result(c, std::move(chunk), now);
    }
    for (message& notice : changes[i].notices) tell(b, std::move(notice), now, touched);
  }
  return made;
}

bool end_delay(broker& b, const std::string& name, const std::string& message_id, unix_ms now,
               touched_queues& touched) {
  queue* const q = find_queue(b, name);
  if (q == nullptr) return false;
  const auto found = std::find_if(q->delayed.begin(), q->delayed.end(), [&message_id](const auto& each) {
    return each.second->parked == 0 && each.second->msg.id == message_id;
  });
  if (found == q->delayed.end()) return false;
  auto node = q->delayed.extract(found);
  node.key() = node.mapped()->msg.due = std::min(node.key(), now);
  q->delayed.insert(std::move(node));
  touched.add(*q);
  return true;
}

bool replace_waiting(connection& c, job_replacement what, unix_ms now, touched_queues& touched) {
  const claim key = claim_of(what.successor).value_or(claim{});
  if (!c.at->claimed.is_held_by(key, now)) return false;
  if (!what.seen) {
    c.at->claimed.release_key({key.key, key.job});
    return false;
  }
  std::vector<waiting_change> changes(1);
  changes.front().seen = std::move(*what.seen);
  if (!end_waiting(c, std::move(changes), now, touched).front()) return false;
  publish_staged(c, std::move(what.successor), now, touched);
  return true;
}

}  // namespace leveret::core::memory
