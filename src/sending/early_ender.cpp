#include "sending/early_ender.hpp"

#include <algorithm>
#include <iterator>
#include <map>
#include <utility>

#include "codec/caught.hpp"
#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "gates/stored_form.hpp"
#include "gates/turns.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "sending/client_state.hpp"
#include "transports/consuming_purge.hpp"
#include "transports/replayed.hpp"
#include "transports/signing.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kNamedAtOnce = 200;
constexpr std::size_t kPurgedAtOnce = 1000;
/// Then workers learn of the jobs that are left, and end them.
constexpr int kTriesToTakeOut = 5;
/// How long before its children a group may have got its id, for `end_lost_children` to find it.
constexpr unix_ms kGroupBeforeChild = 600'000;

/// The start of the ids that are made in this millisecond.
std::string ids_of_time(unix_ms time) { return make_message_id(time, system_random()).substr(0, 13); }

}  // namespace

std::vector<bool> early_ender::make(std::vector<early_end> ends) {
  if (ends.empty()) return {};
  client::state& s = *client_.state_;
  std::vector<waiting_change> changes;
  changes.reserve(ends.size());
  for (early_end& end : ends) {
    if (!can_.signs && end.change.seen.find_header(kHeaderSignature) != nullptr) end.change.notices.clear();
    changes.push_back(can_.reply_queues ? end.change : std::move(end.change));
  }
  auto made = s.wait_for<std::vector<bool>>(
      [&](transport& t, const auto& then) { t.index()->end_waiting(std::move(changes), then); });
  gate_changes gates;
  std::vector<result_chunk> results;
  for (std::size_t i = 0; i < ends.size(); ++i) {
    if (!made[i]) continue;
    gates.finished.insert(gates.finished.end(), ends[i].finished.begin(), ends[i].finished.end());
    if (can_.reply_queues) results.insert(results.end(), ends[i].change.results.begin(), ends[i].change.results.end());
  }
  s.push_results(results);
  if (!gates.finished.empty()) static_cast<void>(client_.change_gates(gates));
  return made;
}

std::map<std::string, unix_ms> early_ender::find_catching(const std::vector<std::string>& ids) {
  std::map<std::string, unix_ms> catching;
  if (terminates_ || !can_.keeps_gates || ids.empty()) return catching;
  for (const auto& [id, job] : last_gates(client_.read_gates({{}, ids}))) {
    if (job.catches) catching.emplace(id, job.first_since);
  }
  return catching;
}

bool early_ender::try_to_take_out(const message_search& search) {
  const found_messages found = client_.find_message(search);
  std::map<std::string, unix_ms> cancelled;
  for (const cancelled_job& job : found.cancelled) cancelled[job.id] = job.time;
  std::vector<std::vector<waiting_job>> lines;
  std::vector<std::string> waiting;
  for (const browsed_message& each : found.messages) {
    for (const waiting_job& job : lines.emplace_back(jobs_of(each.msg))) {
      if (each.state != message_state::running && wanted_.count(job.id) != 0) waiting.push_back(job.id);
    }
  }
  // After the messages, so that a job which begins in between has changed its message.
  const std::map<std::string, unix_ms> catching = find_catching(waiting);
  std::vector<early_end> ends;
  std::vector<std::vector<std::string>> ids;
  auto of_message = lines.begin();
  bool has_holder = false;
  for (const browsed_message& each : found.messages) {
    const message& m = each.msg;
    std::vector<waiting_job>& jobs = *of_message++;
    std::vector<std::string> own;
    bool may_change = each.state != message_state::running;
    for (waiting_job& job : jobs) {
      job.ends = wanted_.count(job.id) != 0;
      if (job.ends && !is_unique_id(job.message_id)) {
        // A worker drops an earlier job with the id. It would release the key of the one that has the id now.
        const auto earlier = cancelled.find(job.id);
        job.ends = !search.jobs.empty() && id_since(job.text) <= time_ &&
                   (earlier == cancelled.end() || earlier->second < cancellable_since(job.text));
      }
      if (const auto since = catching.find(job.id);
          job.ends && since != catching.end() && since->second == first_since(job.id, job.text)) {
        job.ends = false;
        seen_.insert(job.id);
        if (each.state == message_state::delayed && jobs.size() == 1 && caught_state(job.text).empty())
          to_wake_.push_back(m);
      }
      if (job.ends) own.push_back(job.id);
      may_change = may_change && (job.ends || job.may_move());
    }
    if (own.empty()) continue;
    const bool may_wait = spares_holders_ && wanted_.size() > 1;
    if (may_wait && is_strict_queue(m.queue)) {
      in_order_[own.front()] = {m.id, is_turn_gate(each.until.gate)};
      continue;
    }
    if (may_wait && permits_of(m) && kind_of_gate(each.until.gate) != gate_kind::limit) {
      if (!std::exchange(has_holder, true)) with_holders_.push_back(search);
      continue;
    }
    const bool needs_key = own.size() < jobs.size() || m.find_header(kHeaderEnded) != nullptr;
    if (!may_change || (needs_key && !can_.signs && m.find_header(kHeaderSignature) != nullptr)) {
      seen_.insert(own.begin(), own.end());
      if (each.state != message_state::running) stuck_.insert(own.begin(), own.end());
      continue;
    }
    ends.push_back(end_cancelled(m, jobs, can_.keeps_records, client_.state_->events.wall()));
    ids.push_back(std::move(own));
  }
  const std::vector<bool> made = make(std::move(ends));
  for (std::size_t i = 0; i < made.size(); ++i) {
    if (made[i]) ended_.insert(ids[i].begin(), ids[i].end());
  }
  return std::find(made.begin(), made.end(), false) == made.end();
}

void early_ender::take_out(const message_search& search) {
  for (int tries = 1; !try_to_take_out(search) && tries < kTriesToTakeOut;) ++tries;
}

void early_ender::take_out_last_first(const std::vector<cancellation>& jobs) {
  message_search search;
  for (const bool waits : {true, false}) {
    for (auto job = jobs.rbegin(); job != jobs.rend(); ++job) {
      const auto found = in_order_.find(job->id);
      if (found == in_order_.end() || found->second.second != waits) continue;
      search.jobs.push_back(job->id);
      search.message_ids.push_back(found->second.first);
      if (search.jobs.size() == kNamedAtOnce) take_out(std::exchange(search, {}));
    }
  }
  if (!search.jobs.empty()) take_out(search);
}

// A job that was not seen waiting may store its first step and be parked before its cancellation is stored. Then only
// its worker knows whether it catches that.
std::vector<cancellation> early_ender::for_workers(const std::vector<cancellation>& jobs, bool has_looked) {
  std::vector<cancellation> others;
  std::vector<std::string> ids;
  for (const cancellation& job : jobs) {
    if (ended_.count(job.id) != 0 && seen_.count(job.id) == 0) continue;
    others.push_back(job);
    ids.push_back(job.id);
  }
  client::state& s = *client_.state_;
  const std::map<std::string, unix_ms> catching = find_catching(ids);
  for (cancellation& job : others) {
    const auto found = catching.find(job.id);
    job.keeps_id = found != catching.end();
    if (job.keeps_id && !is_unique_id(job.message_id)) {
      // The gates may be those of an earlier job with the id.
      for (result_chunk& note : s.stored_chunks({job.message_id})) {
        if (take_mark(note) > found->second && !replayed_in(note.data).empty()) job.keeps_id = false;
      }
    }
    if (job.keeps_id || (has_looked && !terminates_ && stuck_.count(job.id) == 0)) job.result.clear();
  }
  return others;
}

std::vector<bool> early_ender::cancel(const std::vector<cancellation>& jobs,
                                      const std::vector<std::string>& message_ids) {
  if (jobs.empty()) return {};
  client::state& s = *client_.state_;
  time_ = jobs.front().not_before;
  terminates_ = jobs.front().terminate;
  bool has_looked = can_.keeps_gates;
  for (const cancellation& job : jobs) wanted_.insert(job.id);
  const auto unseen = [this] {
    std::vector<std::string> ids;
    const auto is_unseen = [this](const std::string& id) {
      return ended_.count(id) + seen_.count(id) + in_order_.count(id) == 0;
    };
    std::copy_if(wanted_.begin(), wanted_.end(), std::back_inserter(ids), is_unseen);
    return ids;
  };
  try {
    const std::set<std::string> named(message_ids.begin(), message_ids.end());
    for (auto next = named.begin(); can_.keeps_gates && next != named.end();) {
      message_search search;
      while (next != named.end() && search.message_ids.size() < kNamedAtOnce) search.message_ids.push_back(*next++);
      take_out(search);
    }
    in_parts(can_.keeps_gates ? unseen() : std::vector<std::string>(), [&](const job_places& part) {
      take_out({job_ids_of(part), likely_messages(part, s.stored_chunks(chunk_ids_of(part)))});
    });
    spares_holders_ = false;
    take_out_last_first(jobs);
    for (const message_search& search : with_holders_) take_out(search);
  } catch (const unsupported&) {  // an old schema of PostgreSQL; workers end the jobs
    has_looked = false;
  }

  const std::vector<cancellation> others = for_workers(jobs, has_looked);
  if (!others.empty()) {
    const auto outcomes = s.wait_for<std::vector<cancel_outcome>>(
        [&](transport& t, const auto& then) { t.control().cancel(others, then); });
    for (std::size_t i = 0; i < others.size(); ++i) {
      if (outcomes[i] == cancel_outcome::ended) ended_.insert(others[i].id);
    }
    for (const message& m : to_wake_) static_cast<void>(client_.end_delay(m.queue, m.id));
    if (can_.is_database && can_.keeps_gates)
      in_parts(unseen(), [this](const job_places& part) { end_lost_children(part); });
  }
  std::vector<bool> ended;
  ended.reserve(jobs.size());
  for (const cancellation& job : jobs) ended.push_back(ended_.count(job.id) != 0);
  return ended;
}

void early_ender::end_lost_children(const job_places& jobs) {
  client::state& s = *client_.state_;
  std::map<std::string, std::string> replies;  // by first message
  std::vector<std::string> roots;
  for (const auto& each : jobs) roots.push_back(each.first);
  for (const result_chunk& chunk : s.stored_chunks(roots)) replies[chunk.id] = chunk.reply;
  // Without a result, only its group knows a child. Groups have ids with a time, like messages.
  std::set<unix_ms> times;
  for (const std::string& root : roots) {
    if (replies.count(root) == 0 && is_unique_id(root)) times.insert(time_of(root));
  }
  gate_query groups;
  groups.prefix = gates_of_kind(gate_kind::ends);
  if (!times.empty()) groups.after = ends_gate(ids_of_time(*times.begin() - kGroupBeforeChild));
  for (bool more = !times.empty(); more;) {
    const std::vector<gate_info> page = client_.read_gates(groups);
    more = page.size() == groups.limit;
    for (const gate_info& gate : page) {
      const std::string_view group = group_of_gate(gate.gate);
      groups.after = gate.gate;
      more = more && time_of(group) <= *times.rbegin();
      if (time_of(group) > *times.rbegin() || gate.entries >= gate.children) continue;
      for (const gate_entry& entry : client_.read_entries({sent_gate(group), {}, {}, SIZE_MAX}).entries) {
        const std::string root = read_sent(entry.value).value_or(sent_children{}).root;
        if (jobs.count(root) != 0) replies[root] = reply_of_group(group);
      }
    }
  }

  for (const auto& [root, reply] : replies) {
    if (!is_group_reply(reply)) continue;
    const std::vector<std::string> ids = job_ids_of({{root, jobs.at(root)}});
    std::set<std::string> lost(ids.begin(), ids.end());
    const auto forget_ended = [&, gate = gate_of_reply(reply)] {
      for (const std::string& id : ids) {
        if (lost.count(id) != 0 && !client_.read_entries({gate, {id}}).entries.empty()) lost.erase(id);
      }
    };
    forget_ended();
    if (lost.empty()) continue;
    const found_messages found = client_.find_message({{lost.begin(), lost.end()}, {root}, true});
    if (found.more) continue;
    for (const browsed_message& each : found.messages) {
      for (const waiting_job& job : jobs_of(each.msg)) lost.erase(job.id);
    }
    forget_ended();  // it may have ended during the search
    std::vector<result_chunk> results;
    for (const std::uint32_t line : jobs.at(root)) {
      if (lost.count(make_job_id(root, line)) == 0) continue;
      append_cancelled_result(results.emplace_back(result_chunk{root, reply, line, line, {}}).data, line);
    }
    if (results.empty()) continue;
    s.wait_done([&](transport& t, const auto& then) { t.results()->keep_results(results, then); });
    ended_.insert(lost.begin(), lost.end());
  }
}

std::uint64_t early_ender::purge_last_first(const std::string& queue, std::uint64_t parked, action_progress& progress) {
  std::vector<browse_query> pages{{queue, message_state::parked, {}, {}, kPurgedAtOnce, false, true}};
  for (std::uint64_t seen = 0; !progress.stopped;) {
    const message_page page = client_.browse(pages.back());
    seen += page.entries.size();
    if (!page.more || seen >= parked) break;
    pages.push_back(pages.back());
    pages.back().cursor = page.entries.back().cursor;
  }
  std::uint64_t removed = 0;
  const unix_ms listed = client_.state_->events.wall();
  for (; !pages.empty() && !progress.stopped; pages.pop_back()) {
    std::vector<early_end> ends;
    for (const browsed_message& each : client_.browse(pages.back()).entries) {
      if (is_turn_gate(each.until.gate) && time_of(each.msg.id) <= listed) ends.push_back(end_purged(each.msg, listed));
    }
    const std::vector<bool> made = make(std::move(ends));
    const auto count = static_cast<std::uint64_t>(std::count(made.begin(), made.end(), true));
    removed += count;
    progress.jobs += count;
  }
  return removed;
}

std::uint64_t early_ender::purge_listed(const std::string& queue, std::uint64_t waiting, action_progress& progress) {
  client::state& s = *client_.state_;
  const unix_ms began = s.events.wall();
  std::uint64_t removed = is_strict_queue(queue) ? purge_last_first(queue, waiting, progress) : 0;
  // Parked messages first, because the permits of the others would let them out. Messages move, so it looks again.
  for (std::uint64_t before = UINT64_MAX; removed != before;) {
    before = removed;
    for (const message_state state : {message_state::parked, message_state::delayed, message_state::ready}) {
      browse_query query{queue, state, {}, {}, kPurgedAtOnce, false, true};
      for (bool more = true; more && !progress.stopped;) {
        const message_page page = client_.browse(query);
        std::vector<early_end> ends;
        std::vector<std::size_t> jobs;
        for (const browsed_message& each : page.entries) {
          query.cursor = each.cursor;
          if (removed + ends.size() < waiting || time_of(each.msg.id) <= began) {
            ends.push_back(end_purged(each.msg, s.events.wall()));
            jobs.push_back(each.msg.jobs != 0 ? each.msg.jobs : jobs_of(each.msg).size());
          }
        }
        more = page.more && (!ends.empty() || state != message_state::ready);
        const std::vector<bool> made = make(std::move(ends));
        for (std::size_t i = 0; i < made.size(); ++i) {
          if (!made[i]) continue;
          ++removed;
          progress.jobs += jobs[i];
        }
      }
    }
  }
  return removed;
}

std::uint64_t early_ender::purge(const std::string& queue, const shared_progress& progress) {
  client::state& s = *client_.state_;
  const auto purge_silently = [&] {
    const auto unread = s.wait_for<std::uint64_t>([&](transport& t, const auto& then) { t.purge(queue, then); });
    progress->jobs += unread;
    return unread;
  };
  std::uint64_t removed = 0;
  try {
    if (can_.has_transactions) client_.check_access(queue);  // a role that may only send may still end waiting jobs
    const queue_stats before = client_.stats(queue).at(0);
    if (can_.keeps_gates)
      removed = purge_listed(queue, before.ready + before.delayed.value_or(0) + before.parked.value_or(0), *progress);
    if (can_.is_database || progress->stopped) return removed;
    // Only one consumer gets the messages of an ordered queue.
    if (is_ordered(queue) && before.consumers.value_or(0) > 0) return removed + purge_silently();
    return removed + s.wait_for<std::uint64_t>([&](transport& t, const auto& then) {
      purge_by_consuming(t, s.events, queue, then, progress);
    });
  } catch (const error& e) {
    if (e.code() == errc::not_found && removed > 0) return removed;  // only the store has the queue
    if (e.code() != errc::not_found && e.code() != errc::refused && e.code() != errc::unsupported) throw;
  }
  return removed + purge_silently();  // or its error, which names the purge
}

}  // namespace leveret::core
