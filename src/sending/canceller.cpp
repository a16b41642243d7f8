#include "sending/canceller.hpp"

#include <algorithm>
#include <iterator>
#include <set>
#include <string_view>
#include <utility>

#include "gates/names.hpp"
#include "gates/stored_form.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kChildrenAtOnce = 1000;
constexpr std::size_t kPutOffAtOnce = 200;
constexpr std::size_t kHoldingParent = standing::kHolder - 1;
constexpr std::size_t kHoldingLeaf = standing::kHolder + 1;

template <class T>
std::vector<T> take_last(std::vector<T>& all, std::size_t most) {
  const auto first = all.end() - static_cast<std::ptrdiff_t>(std::min(most, all.size()));
  std::vector<T> last(std::make_move_iterator(first), std::make_move_iterator(all.end()));
  all.erase(first, all.end());
  return last;
}

std::deque<std::string> children_in(client& c, const std::string& ends) {
  std::deque<std::string> children;
  for (entry_query query{sent_gate(group_of_gate(ends))};;) {
    const entry_page page = c.read_entries(query);
    for (const gate_entry& entry : page.entries) {
      const sent_children sent = read_sent(entry.value).value_or(sent_children{});
      for (std::uint32_t line = 1; line <= sent.jobs; ++line) children.push_back(make_job_id(sent.root, line));
    }
    if (!page.more) return children;
    query.from = page.entries.back().key + '\0';
  }
}

/// Takes the next children of a group, and returns those that have not finished.
std::vector<std::string> take_unfinished(client& c, const std::string& ends, std::deque<std::string>& children) {
  std::vector<std::string> next;
  for (; !children.empty() && next.size() < kChildrenAtOnce; children.pop_front()) next.push_back(children.front());
  // A failed child may have been replayed, or have children that go on. But a chosen id may belong to another job.
  std::set<std::string> finished;
  for (entry_query query{ends, next}; !query.keys.empty();) {
    const entry_page page = c.read_entries(query);
    for (const gate_entry& end : page.entries) {
      if (!end.failed || !is_unique_id(std::string_view(end.key).substr(0, end.key.rfind('/'))))
        finished.insert(end.key);
    }
    if (!page.more) break;
    query.keys.erase(query.keys.begin(), std::find(query.keys.begin(), query.keys.end(), page.entries.back().key) + 1);
  }
  const auto has_finished = [&finished](const std::string& id) { return finished.count(id) != 0; };
  next.erase(std::remove_if(next.begin(), next.end(), has_finished), next.end());
  return next;
}

bool any_job_waits(client& c, gate_kind kind) {
  gate_query query;
  query.prefix = gates_of_kind(kind);
  query.limit = 1;
  query.choice = gate_choice::waiting;
  return !c.read_gates(query).empty();
}

}  // namespace

canceller::canceller(bool terminate, bool is_single, std::map<std::string, unix_ms> since)
    : terminates_(terminate), is_single_(is_single), since_(std::move(since)) {}

void canceller::add(client& c, const std::vector<std::string>& ids, const std::vector<std::string>& message_ids) {
  members jobs;
  jobs.reserve(ids.size());
  for (const std::string& id : ids) jobs.push_back({id, id});
  cancel_or_put_off(c, jobs, message_ids);
}

void canceller::add_children_of(client& c, const std::vector<std::string>& parents) {
  members jobs;
  jobs.reserve(parents.size());
  for (const std::string& id : parents) jobs.push_back({id, id});
  for (group& each : groups_of(c, jobs)) groups_.push_back(std::move(each));
}

// Those with unfinished or failed children, of the last job with each id, unless it has returned.
std::vector<canceller::group> canceller::groups_of(client& c, const members& parents) const {
  std::vector<group> open;
  if (parents.empty() || !c.get_abilities().keeps_gates) return open;
  gate_query query;
  for (const member& parent : parents) query.jobs.push_back(parent.id);
  const std::vector<gate_info> gates = c.read_gates(query);
  if (gates.empty()) return open;
  const std::map<std::string, job_gates> last = last_gates(gates);
  std::map<std::string, std::string> tops;
  for (const member& parent : parents) tops[parent.id] = parent.top;
  for (const gate_info& each : gates) {
    const auto of_job = last.find(each.job);
    if (of_job == last.end() || of_job->second.steps != each.owner || of_job->second.has_returned) continue;
    if (of_job->second.undoes && !terminates_) continue;
    if (const auto since = since_.find(each.job); since != since_.end() && since->second < of_job->second.first_since)
      continue;
    if (each.entries - each.failed < each.children) open.push_back({each.gate, each.job, tops[each.job]});
  }
  return open;
}

// A job that has been cancelled cannot start more children, so none is missed.
void canceller::cancel(client& c, const members& jobs, const cancel_step& how) {
  std::vector<job_to_cancel> wanted;
  wanted.reserve(jobs.size());
  for (const member& job : jobs) {
    const auto since = since_.find(job.id);
    wanted.push_back({job.id, since == since_.end() ? 0 : since->second});
  }
  early_ender ender(c);
  const std::vector<bool> ended = ender.cancel(wanted, how);
  members cancelled;
  for (std::size_t i = 0; i < jobs.size(); ++i) {
    if (const auto spared = ender.spared().find(jobs[i].id); spared != ender.spared().end()) {
      put_off_[spared->second.rank].push_back({jobs[i].id, jobs[i].top, spared->second.message});
      continue;
    }
    cancelled.push_back(jobs[i]);
    if (jobs[i].id == jobs[i].top) ended_.emplace(jobs[i].id, ended[i]);
  }
  count_ += cancelled.size();
  for (group& each : groups_of(c, cancelled)) groups_.push_back(std::move(each));
}

void canceller::cancel_or_put_off(client& c, const members& jobs, std::vector<std::string> message_ids) {
  const auto spares_unseen = [this, &c] {
    if (is_single_ && count_ == 0) return false;
    if (!has_waiters_) has_waiters_ = any_job_waits(c, gate_kind::limit) || any_job_waits(c, gate_kind::turn);
    return has_waiters_.value_or(false);
  };
  cancel(c, jobs, {terminates_, std::move(message_ids), false, spares_unseen});
}

void canceller::cancel_together(client& c, const members& jobs) {
  cancel_step how{terminates_, {}, true, [] { return false; }};
  for (const member& job : jobs) {
    if (!job.message.empty()) how.message_ids.push_back(job.message);
  }
  cancel(c, jobs, how);
}

bool canceller::step(client& c, bool is_complete) {
  if (children_.empty() && !groups_.empty()) {
    current_ = std::move(groups_.back());
    groups_.pop_back();
    children_ = children_in(c, current_.ends);
  } else if (!children_.empty()) {
    members jobs;
    for (std::string& id : take_unfinished(c, current_.ends, children_)) {
      jobs.push_back({std::move(id), current_.top});
    }
    cancel_or_put_off(c, jobs, {});
  } else if (!is_complete || put_off_.empty()) {
    return false;
  } else if (const auto next = put_off_.begin(); next->first == standing::kHolder) {
    sort_holders(c);
  } else {
    const members jobs = take_last(next->second, kPutOffAtOnce);
    if (next->second.empty()) put_off_.erase(next);
    cancel_together(c, jobs);
  }
  return true;
}

void canceller::sort_holders(client& c) {
  members holders = std::move(put_off_.extract(standing::kHolder).mapped());
  while (!holders.empty()) {
    members some = take_last(holders, kChildrenAtOnce);
    std::set<std::string> with_children;
    for (const group& each : groups_of(c, some)) with_children.insert(each.parent);
    // Reversed, so the oldest end first: a job that was not seen may be about to start.
    for (auto job = some.rbegin(); job != some.rend(); ++job) {
      put_off_[with_children.count(job->id) != 0 ? kHoldingParent : kHoldingLeaf].push_back(std::move(*job));
    }
  }
}

void canceller::stop() {
  for (auto rank = put_off_.begin(); rank != put_off_.end();) {
    members& jobs = rank->second;
    jobs.erase(std::remove_if(jobs.begin(), jobs.end(), [](const member& job) { return job.id == job.top; }),
               jobs.end());
    rank = jobs.empty() ? put_off_.erase(rank) : std::next(rank);
  }
}

std::vector<std::string> canceller::unfinished() const {
  std::set<std::string> tops;
  if (!children_.empty()) tops.insert(current_.top);
  for (const group& each : groups_) tops.insert(each.top);
  for (const auto& rank : put_off_) {
    for (const member& job : rank.second) {
      if (job.id != job.top) tops.insert(job.top);
    }
  }
  return {tops.begin(), tops.end()};
}

}  // namespace leveret::core
