// The part of client.hpp for results: the address to which they come, those that wait for the caller, and progress.
#include <algorithm>
#include <chrono>
#include <functional>
#include <iterator>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "codec/id_since.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"

namespace leveret::core {
namespace {

/// A program that sends jobs for longer than this gets a second reply address: see rabbitmq::replies::make.
constexpr std::chrono::minutes kShortLife{1};
/// How many finished jobs with chosen ids keep their last progress. Unfinished ones always do.
constexpr std::size_t kFinishedWithProgress = 10'000;
// For `is_worth_watching`.
constexpr std::size_t kManyAsked = 32;
constexpr std::size_t kManyAwaited = 100;
constexpr std::size_t kManyBytesAgain = 1u << 20;
constexpr std::string_view kCancelledAlone = "{\"line\":1,\"state\":\"cancelled\"}\n";

parts::result_store& results_of(transport& t, const std::string& doing) {
  if (t.results() != nullptr) return *t.results();
  throw unsupported(
      "cannot " + doing + " on " + t.where() +
      ": RabbitMQ keeps no results that can be looked up by job id; results reach the process that sent the "
      "job, or name a store with results=\"redis://…\" or results=\"sqlite:///…\"");
}

}  // namespace

std::vector<result_chunk> client::take_results(const std::vector<std::string>& message_ids,
                                               clock::time_point deadline) {
  state& s = *state_;
  s.check_open();
  if (s.is_worth_watching(message_ids)) s.watch_results();
  std::vector<result_chunk> taken;
  const auto take = [&] {
    for (const std::string& id : message_ids) {
      const auto found = s.wanted.find(id);
      if (found == s.wanted.end() || found->second.came.empty()) continue;
      std::move(found->second.came.begin(), found->second.came.end(), std::back_inserter(taken));
      found->second.came.clear();
    }
    return !taken.empty() || s.closed || s.not_watching;
  };
  s.broker->expect_results(deadline);
  std::unique_lock<std::mutex> lock(s.mutex);
  for (bool is_over = false; !is_over;) {
    const bool looks_up = s.has_store || (s.keeps_results && !s.watching);
    const clock::time_point until = looks_up ? std::min(deadline, s.look_in_store(message_ids, lock)) : deadline;
    ++s.looks.waits;
    is_over = s.results_came.wait_until(lock, until, take) || until == deadline;
    --s.looks.waits;
  }
  if (taken.empty() && s.closed) throw leveret::closed("closed while waiting for results from " + s.broker->where());
  if (taken.empty() && s.not_watching) throw_error(s.not_watching->code, s.not_watching->text);
  return taken;
}

void client::forget_results(const std::vector<std::string>& message_ids) {
  for (const std::string& id : message_ids) state_->unwant(id);
}

std::vector<result_chunk> client::fetch_results(const std::vector<std::string>& message_ids) {
  auto results = state_->wait_for<std::vector<result_chunk>>(
      [&](transport& t, const auto& then) { results_of(t, "look up results by job id").fetch(message_ids, then); });
  drop_earlier_ends(results);
  // A job may wait for longer than the note of its send is kept. If it holds the id, a cancelled job was an earlier
  // one.
  const auto is_earlier = [this](const result_chunk& end) {
    return !is_unique_id(end.id) && end.data == kCancelledAlone && is_id_held(end.id).value_or(false);
  };
  results.erase(std::remove_if(results.begin(), results.end(), is_earlier), results.end());
  return results;
}

record_page client::read_records(const std::string& part, const std::string& cursor) {
  return state_->wait_for<record_page>([&](transport& t, const auto& then) {
    results_of(t, "read the records of jobs").read_records(part, cursor, then);
  });
}

record_page client::find_without_record(const std::string& cursor) {
  return state_->wait_for<record_page>([&](transport& t, const auto& then) {
    results_of(t, "find results without a record").find_without_record(cursor, then);
  });
}

void client::keep_record(result_chunk record) {
  state_->wait_done(
      [&](transport& t, const auto& then) { results_of(t, "store results").keep_results({std::move(record)}, then); });
}

std::string client::exchange(const exchanged_value& what) {
  return state_->wait_for<std::string>(
      [&](transport& t, const auto& then) { results_of(t, "use the key " + what.key).exchange(what, then); });
}

std::optional<bool> client::is_id_held(const std::string& chosen_id) {
  try {
    return !exchange({key_of_id(chosen_id), {}, {}, {}}).empty();
  } catch (const leveret::unsupported&) {
    return std::nullopt;  // the memory transport, or RabbitMQ alone
  }
}

bool client::is_id_only_reserved(const std::string& chosen_id) {
  return is_sending(exchange({key_of_id(chosen_id), {}, {}, {}}));
}

std::string client::progress(const std::string& job_id) {
  state& s = *state_;
  const abilities can = get_abilities();
  const auto stored = [&] {
    const std::vector<report> found = known(kReportProgress, job_id);
    return found.empty() ? std::string() : found.front().body;
  };
  if (can.is_database) return stored();
  std::string_view message;
  std::uint32_t line = 0;
  if (!split_job_id(job_id, message, line)) {
    throw std::invalid_argument("\"" + job_id + "\" is not a job id (<message id>/<line>)");
  }
  s.check_open();
  s.watch_results();
  {
    const std::lock_guard<std::mutex> lock(s.mutex);
    const auto pushed = s.progress.find(std::string(message));
    if (pushed != s.progress.end() && pushed->second.count(line) != 0) return pushed->second.at(line);
  }
  return can.keeps_gates && how_it_is().state != health_state::connecting ? stored() : std::string();
}

bool client::state::make_reply(std::function<void(const maybe_failure&)> then) {
  {
    const std::lock_guard<std::mutex> lock(mutex);
    if (!reply.empty() && !reply_is_old) return true;
    wait_for_reply.push_back(std::move(then));
    if (wait_for_reply.size() > 1) return false;
  }
  const auto made = [this](std::string address, const maybe_failure& why) {
    std::vector<std::function<void(const maybe_failure&)>> waiting;
    {
      const std::lock_guard<std::mutex> lock(mutex);
      if (!why) {
        if (reply.empty() && makes_queue) events.after(kShortLife, [this] { renew_reply(); });
        reply = std::move(address);
        reply_is_old = watching = false;  // results to the old address still arrive
      }
      waiting.swap(wait_for_reply);
    }
    if (!why && makes_queue) watch_results();
    for (const auto& each : waiting) each(why);
  };
  ask_or_fail([&](transport& t) { t.make_reply(made); }, [made](const maybe_failure& why) { made({}, why); });
  return false;
}

void client::state::renew_reply() {
  const std::lock_guard<std::mutex> lock(mutex);
  reply_is_old = true;
}

std::string client::state::reply_of(const envelope& e) {
  if (!wants_results(e)) return {};
  const std::lock_guard<std::mutex> lock(mutex);
  ++sent_with_reply;
  return reply;
}

bool client::state::is_worth_watching(const std::vector<std::string>& message_ids) {
  const std::lock_guard<std::mutex> lock(mutex);
  if (makes_queue || watching) return true;
  bool repeats_much = false;  // each look-up returns all results that a message has so far
  for (const std::string& id : message_ids) {
    const auto found = wanted.find(id);
    if (found == wanted.end()) continue;
    wanted_results& results = found->second;
    if (!std::exchange(results.was_asked_for, true)) ++asked_for;
    repeats_much = repeats_much || (results.came.empty() && results.in_store.bytes > kManyBytesAgain);
  }
  const bool reads_most = asked_for >= kManyAsked && 2 * std::max(asked_for, wanted.size()) >= sent_with_reply;
  const std::size_t awaited = message_ids.size() + static_cast<std::size_t>(looks.waits);
  return asked_for >= sent_with_reply || reads_most || awaited >= kManyAwaited || repeats_much;
}

void client::state::watch_results() {
  std::string address;
  {
    const std::lock_guard<std::mutex> lock(mutex);
    if (watching || closed || reply.empty()) return;
    watching = true;
    not_watching = {};
    address = reply;
  }
  const auto started = [this, address](const maybe_failure& why) {
    if (!why) return;
    {
      const std::lock_guard<std::mutex> lock(mutex);
      if (address != reply) return;
      watching = false;
      reply_is_old = makes_queue;
      if (why->code != errc::broker_unavailable) {
        not_watching = why;
        results_came.notify_all();
        return;
      }
    }
    watch_results();  // waits until the broker is available again, like a running watch
  };
  ask_or_fail(
      [&](transport& t) { t.watch(address, [this](result_chunk chunk) { on_result(std::move(chunk)); }, started); },
      started);
}

void client::state::on_result(result_chunk chunk) {
  std::unique_lock<std::mutex> lock(mutex);
  // The results of such jobs are read from the store, so no caller says when their progress can be dropped.
  const auto is_looked_up = [this](std::string_view message) { return keeps_results && !is_unique_id(message); };
  if (chunk.first_line == 0) {  // progress
    std::string_view message;
    std::uint32_t line = 0;
    if (!split_job_id(chunk.id, message, line)) return;
    if (wanted.count(std::string(message)) == 0 && !is_looked_up(message)) return;
    progress[std::string(message)][line] = std::move(chunk.data);
    results_came.notify_all();
    return;
  }
  if (has_store && is_unique_id(chunk.id) && looks.take_turn_to_compare()) {
    const auto compared = [this](const std::vector<result_chunk>& stored, const maybe_failure& /*why*/) {
      const std::lock_guard<std::mutex> held(mutex);
      looks.has_workers_store = looks.has_workers_store || !stored.empty();
    };
    lock.unlock();
    ask_or_fail([&](transport& t) { t.results()->fetch({chunk.id}, compared); }, [](const maybe_failure&) {});
    lock.lock();
  }
  if (is_looked_up(chunk.id) && progress.count(chunk.id) != 0) {
    finished_with_progress.push_back(chunk.id);
    if (finished_with_progress.size() > kFinishedWithProgress) {
      progress.erase(finished_with_progress.front());
      finished_with_progress.pop_front();
    }
  }
  const auto found = wanted.find(chunk.id);
  if (found == wanted.end()) return;
  if (const unix_ms since = take_mark(chunk);
      since != 0 && since < found->second.id_since && chunk.data == kCancelledAlone)
    return;
  if (has_store) {
    found->second.in_store.add(chunk);
    found->second.in_store.looked = clock::now();
  } else if (found->second.in_store.awaited != clock::time_point() && !found->second.in_store.add(chunk)) {
    return;  // a look-up has brought it
  }
  found->second.came.push_back(std::move(chunk));
  lock.unlock();  // or the woken thread would sleep again for the lock
  results_came.notify_all();
}

client::clock::time_point client::state::look_in_store(const std::vector<std::string>& message_ids,
                                                       std::unique_lock<std::mutex>& lock) {
  store_looks::pass pass(looks);
  std::vector<std::string> due;
  for (const std::string& id : message_ids) {
    const auto found = wanted.find(id);
    if (found != wanted.end() && pass.take_turn(found->second.in_store)) due.push_back(id);
  }
  if (due.empty()) return pass.next_pass();
  // After a failure the wait goes on, as it does while the broker is away.
  const auto answered = [this, due](std::vector<result_chunk> chunks, const maybe_failure& /*why*/) {
    std::unique_lock<std::mutex> held(mutex);
    for (const std::string& id : due) {
      if (const auto found = wanted.find(id); found != wanted.end()) found->second.in_store.is_asked = false;
    }
    bool has_news = false;
    for (result_chunk& chunk : chunks) {
      const auto found = wanted.find(chunk.id);
      if (found == wanted.end() || !found->second.in_store.add(chunk)) continue;
      found->second.came.push_back(std::move(chunk));
      has_news = true;
    }
    if (!has_news) return;
    looks.found = clock::now();
    held.unlock();
    results_came.notify_all();
  };
  lock.unlock();
  ask_or_fail([&](transport& t) { t.results()->fetch(due, answered); }, [](const maybe_failure&) {});
  lock.lock();
  return pass.next_pass();
}

void client::state::want(const std::string& id, unix_ms id_since, bool is_waived) {
  if (!options.takes_results) return;
  const std::lock_guard<std::mutex> lock(mutex);
  wanted_results& results = wanted[id];
  ++results.sends;
  results.id_since = id_since;
  results.in_store.is_waived = is_waived || !makes_queue;
  const auto is_cancelled = [](const result_chunk& end) { return end.data == kCancelledAlone; };
  results.came.erase(std::remove_if(results.came.begin(), results.came.end(), is_cancelled), results.came.end());
}

void client::state::unwant(const std::string& id) {
  const std::lock_guard<std::mutex> lock(mutex);
  const auto found = wanted.find(id);
  if (found != wanted.end() && found->second.id_since != 0 && --found->second.sends > 0) return;
  wanted.erase(id);
  progress.erase(id);
}

}  // namespace leveret::core
