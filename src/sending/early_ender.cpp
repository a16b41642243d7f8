#include "sending/early_ender.hpp"

#include <algorithm>
#include <chrono>
#include <map>
#include <optional>
#include <set>
#include <stdexcept>
#include <string_view>
#include <thread>
#include <tuple>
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
#include "transports/stored_jobs.hpp"

namespace leveret::core {
namespace {

constexpr std::size_t kNamedAtOnce = 200;
constexpr std::size_t kPurgedAtOnce = 1000;
constexpr std::size_t kPurgedBytesAtOnce = std::size_t{8} << 20;
/// Then workers learn of the jobs that are left, and end them.
constexpr int kTriesToTakeOut = 5;
/// How long before its children a group may have got its id, for `end_lost_children` to find it.
constexpr unix_ms kGroupBeforeChild = 600'000;

/// The start of the ids that are made in this millisecond.
std::string ids_of_time(unix_ms time) { return make_message_id(time, system_random()).substr(0, 13); }

/// Returns false if the queue is missing, or this role or schema cannot end its jobs one by one.
template <class Call>
bool if_readable(const Call& call) {
  try {
    call();
    return true;
  } catch (const error& e) {
    if (e.code() != errc::not_found && e.code() != errc::refused && e.code() != errc::unsupported) throw;
    return false;
  }
}

}  // namespace

standing standing_of(const browsed_message& found) {
  const message& m = found.msg;
  if (is_turn_gate(found.until.gate) || m.find_header(kHeaderJoins) != nullptr) return {standing::kInLine, m.id};
  std::vector<std::string> held = permits_of(m).value_or(permits{}).gates;
  held.erase(std::remove(held.begin(), held.end(), found.until.gate), held.end());
  if (held.empty()) return {standing::kFree};
  const std::size_t rank = has_permits(found.until.gate) ? standing::kInLine + held.size() : standing::kHolder;
  return {rank, m.id};
}

std::vector<bool> early_ender::make(std::vector<early_end> ends) {
  if (ends.empty()) return {};
  client::state& s = *client_.state_;
  std::vector<waiting_change> changes;
  changes.reserve(ends.size());
  for (early_end& end : ends) {
    if (!can_.signs && end.change.seen.find_header(kHeaderSignature) != nullptr) end.change.notices.clear();
    changes.push_back(std::move(end.change));
  }
  auto made = s.wait_for<std::vector<bool>>(
      [&](transport& t, const auto& then) { t.index()->end_waiting(std::move(changes), then); });
  gate_changes gates;
  for (std::size_t i = 0; i < ends.size(); ++i) {
    if (!made[i]) continue;
    gates.finished.insert(gates.finished.end(), ends[i].finished.begin(), ends[i].finished.end());
  }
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
  for (const browsed_message& each : found.messages) {
    const message& m = each.msg;
    std::vector<waiting_job>& jobs = *of_message++;
    const standing stands = standing_of(each);
    std::vector<std::string> own;
    bool may_change = each.state != message_state::running;
    for (waiting_job& job : jobs) {
      job.ends = wanted_.count(job.id) != 0;
      if (job.ends && !is_unique_id(job.message_id)) {
        // A worker drops an earlier job with the id. It would release the key of the one that has the id now.
        const auto earlier = cancelled.find(job.id);
        job.ends = !search.jobs.empty() && id_since(job.text) <= wanted_.at(job.id) &&
                   (earlier == cancelled.end() || earlier->second < cancellable_since(job.text));
      }
      if (job.ends && spares_ && stands.rank != standing::kFree) {
        job.ends = false;
        spared_[job.id] = stands;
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

std::vector<std::string> early_ender::unseen() const {
  std::vector<std::string> ids;
  for (const auto& job : wanted_) {
    if (ended_.count(job.first) + seen_.count(job.first) + spared_.count(job.first) == 0) ids.push_back(job.first);
  }
  return ids;
}

void early_ender::take_out_all(const cancel_step& how) {
  const std::set<std::string> named(how.message_ids.begin(), how.message_ids.end());
  if (how.is_together && !named.empty()) take_out({unseen(), {named.begin(), named.end()}});
  for (auto next = named.begin(); !how.is_together && next != named.end();) {
    message_search search;
    while (next != named.end() && search.message_ids.size() < kNamedAtOnce) search.message_ids.push_back(*next++);
    take_out(search);
  }
  in_parts(unseen(), [this](const job_places& part) {
    take_out({job_ids_of(part), likely_messages(part, client_.state_->stored_chunks(chunk_ids_of(part)))});
  });
  if (const std::vector<std::string> ids = unseen(); !ids.empty() && how.spares_unseen()) {
    for (const std::string& id : ids) spared_[id] = {};
  }
}

// Their cancellations would not concern the later jobs, but would free their ids.
std::unordered_set<std::string> early_ender::given_away(const std::vector<cancellation>& jobs) {
  std::vector<std::string> chosen;
  for (const cancellation& job : jobs) {
    if (job.is_exact && ended_.count(job.id) == 0) chosen.push_back(job.message_id);
  }
  std::unordered_set<std::string> ids;
  for (result_chunk& note : client_.state_->stored_chunks(chosen)) {
    const auto job = wanted_.find(make_job_id(note.id, 1));
    if (job != wanted_.end() && take_mark(note) > job->second && !replayed_in(note.data).empty())
      ids.insert(job->first);
  }
  return ids;
}

// A job that was not seen waiting may store its first step and be parked before its cancellation is stored. Then only
// its worker knows whether it catches that.
std::vector<cancellation> early_ender::for_workers(const std::vector<cancellation>& jobs, bool has_looked) {
  std::vector<cancellation> others;
  std::vector<std::string> ids;
  const std::unordered_set<std::string> of_others = given_away(jobs);
  for (const cancellation& job : jobs) {
    if (spared_.count(job.id) + of_others.count(job.id) != 0) continue;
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

std::vector<cancellation> early_ender::cancellations_of(const std::vector<job_to_cancel>& wanted) {
  std::vector<cancellation> jobs;
  jobs.reserve(wanted.size());
  std::vector<std::string> chosen;
  for (const job_to_cancel& each : wanted) {
    cancellation& job = jobs.emplace_back();
    job.id = each.id;
    job.terminate = terminates_;
    job.not_before = each.since;
    job.is_exact = each.since != 0;
    std::string_view root;
    if (!split_job_id(each.id, root, job.line)) {
      throw std::invalid_argument("cannot cancel \"" + each.id + "\": that is not a job id (<message id>/<line>)");
    }
    job.message_id = root;
    if (!is_unique_id(root)) chosen.emplace_back(root);
    append_cancelled_result(job.result, job.line);
  }
  const unix_ms now = client_.state_->time_for_chosen(chosen);
  for (cancellation& job : jobs) {
    if (!job.is_exact) job.not_before = now;
  }
  return jobs;
}

std::vector<bool> early_ender::cancel(const std::vector<job_to_cancel>& wanted, const cancel_step& how) {
  if (wanted.empty()) return {};
  client::state& s = *client_.state_;
  terminates_ = how.terminate;
  spares_ = !how.is_together;
  const std::vector<cancellation> jobs = cancellations_of(wanted);
  for (const cancellation& job : jobs) wanted_[job.id] = job.not_before;
  bool has_looked = can_.keeps_gates;
  try {
    if (can_.keeps_gates) take_out_all(how);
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
  // Cancellations and `id_since` have times in milliseconds, and the next job with such an id must have a later one.
  if (!std::all_of(jobs.begin(), jobs.end(), [](const cancellation& job) { return is_unique_id(job.message_id); })) {
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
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

bool early_ender::purge_pass::spares(const browsed_message& found) {
  const bool is_parent = found.until.children() != nullptr;
  const std::string group = is_group_reply(found.msg.reply) ? gate_of_reply(found.msg.reply) : std::string();
  if (!group.empty() && (!to_spare || to_spare->count(group) != 0)) {
    spared.insert(group);
    if (is_parent) of_children.insert(found.until.gate);
    return true;
  }
  const std::size_t rank = standing_of(found).rank;
  if (rank == standing::kFree) return false;
  if (rank == standing::kHolder && !is_parent) return true;
  if (is_parent) of_holders.insert(found.until.gate);
  // The cursor of such a message ends with its number in the store.
  const std::int64_t place = std::stoll(found.cursor.substr(found.cursor.rfind('/') + 1));
  waiters.push_back({rank, place, found.msg.id, found.msg.data.size()});
  return true;
}

void early_ender::purge_listed(purged_queue& queue, purge_pass* pass, action_progress& progress) {
  const std::uint64_t waiting = queue.before.ready + queue.before.delayed.value_or(0) + queue.before.parked.value_or(0);
  std::uint64_t spared = 0;
  // In the order in which messages move. On PostgreSQL, a strict one may be delayed before it is parked.
  std::vector states{message_state::parked, message_state::delayed, message_state::ready};
  if (pass != nullptr && is_strict_queue(queue.name)) std::swap(states[0], states[1]);
  for (const message_state state : states) {
    browse_query query{queue.name, state, {}, {}, kPurgedAtOnce, false, true};
    for (bool more = true; more && !progress.stopped;) {
      const message_page page = client_.browse(query);
      std::vector<early_end> ends;
      std::vector<std::size_t> jobs;
      bool has_old = false;
      for (const browsed_message& each : page.entries) {
        query.cursor = each.cursor;
        if (queue.removed + spared + ends.size() >= waiting && time_of(each.msg.id) > purge_began_) continue;
        has_old = true;
        if (pass != nullptr && pass->spares(each)) {
          ++spared;
          continue;
        }
        ends.push_back(end_purged(each.msg, client_.state_->events.wall()));
        jobs.push_back(each.msg.jobs != 0 ? each.msg.jobs : jobs_of(each.msg).size());
      }
      more = page.more && (has_old || state != message_state::ready);
      const std::vector<bool> made = make(std::move(ends));
      for (std::size_t i = 0; i < made.size(); ++i) {
        if (!made[i]) continue;
        ++queue.removed;
        progress.jobs += jobs[i];
      }
    }
  }
}

void early_ender::purge_waiters(std::vector<waiter> waiters, std::vector<purged_queue>& queues,
                                action_progress& progress) {
  std::sort(waiters.begin(), waiters.end(),
            [](const waiter& a, const waiter& b) { return std::tie(a.rank, b.place) < std::tie(b.rank, a.place); });
  for (auto next = waiters.begin(); next != waiters.end() && !progress.stopped;) {
    std::set<std::string> ids;
    for (std::size_t bytes = 0; next != waiters.end() && ids.size() < kPurgedAtOnce && bytes < kPurgedBytesAtOnce;
         ++next) {
      ids.insert(next->message);
      bytes += next->bytes;
    }
    std::vector<early_end> ends;
    std::vector<purged_queue*> from;
    const found_messages found = client_.find_message({{}, {ids.begin(), ids.end()}});
    for (const browsed_message& each : found.messages) {
      const auto has_it = [&each](const purged_queue& queue) { return queue.name == each.msg.queue; };
      const auto queue = std::find_if(queues.begin(), queues.end(), has_it);
      if (queue == queues.end()) continue;
      ends.push_back(end_purged(each.msg, client_.state_->events.wall()));
      from.push_back(&*queue);
    }
    const std::vector<bool> made = make(std::move(ends));
    for (std::size_t i = 0; i < made.size(); ++i) {
      if (!made[i]) continue;
      ++from[i]->removed;
      ++progress.jobs;
    }
  }
}

// Each pass spares fewer groups. Permits are freed only when no further generation can go without that.
void early_ender::purge_in_order(std::vector<purged_queue>& parts, action_progress& progress) {
  for (purge_pass pass; !progress.stopped;) {
    for (purged_queue& part : parts) {
      if (part.is_readable) if_readable([&] { purge_listed(part, &pass, progress); });
    }
    std::set<std::string> awaited;
    for (const std::string& group : pass.spared) {
      if (pass.of_children.count(group) + pass.of_holders.count(group) != 0) awaited.insert(group);
    }
    if (awaited.size() == pass.spared.size()) {
      if_readable([&] { purge_waiters(std::move(pass.waiters), parts, progress); });
      for (const std::string& group : pass.of_holders) awaited.erase(group);
      if (awaited.size() == pass.spared.size()) return;
    }
    pass = {std::move(awaited)};
  }
}

void early_ender::purge_rest(purged_queue& queue, const shared_progress& progress) {
  client::state& s = *client_.state_;
  const auto purge_silently = [&] {
    const auto unread = s.wait_for<std::uint64_t>([&](transport& t, const auto& then) { t.purge(queue.name, then); });
    progress->jobs += unread;
    queue.removed += unread;
  };
  const auto purge_read = [&] {
    for (std::uint64_t before = UINT64_MAX; can_.keeps_gates && queue.removed != before;) {  // messages move
      before = queue.removed;
      purge_listed(queue, nullptr, *progress);
    }
    if (can_.is_database || progress->stopped) return;
    // Only one consumer gets the messages of an ordered queue.
    if (is_ordered(queue.name) && queue.before.consumers.value_or(0) > 0) return purge_silently();
    try {
      queue.removed += s.wait_for<std::uint64_t>(
          [&](transport& t, const auto& then) { purge_by_consuming(t, s.events, queue.name, then, progress); });
    } catch (const error& e) {
      if (e.code() != errc::not_found || queue.removed == 0) throw;  // otherwise only the store has the queue
    }
  };
  if (!queue.is_readable || !if_readable(purge_read)) purge_silently();  // or its error, which names the purge
}

std::uint64_t early_ender::purge(const std::vector<std::string>& queues, const shared_progress& progress) {
  std::vector<purged_queue> parts;
  for (const std::string& name : queues) {
    purged_queue& part = parts.emplace_back(purged_queue{name, {}});
    part.is_readable = if_readable([&] {
      if (can_.has_transactions) client_.check_access(name);  // a role that may only send may still end waiting jobs
      part.before = client_.stats(name).at(0);
    });
  }
  purge_began_ = client_.state_->events.wall();
  if (can_.keeps_gates) purge_in_order(parts, *progress);
  std::uint64_t removed = 0;
  for (purged_queue& part : parts) {
    try {
      if (!progress->stopped) purge_rest(part, progress);
    } catch (const error& e) {
      if (e.code() != errc::not_found || parts.size() == 1) throw;
    }
    removed += part.removed;
  }
  return removed;
}

}  // namespace leveret::core
