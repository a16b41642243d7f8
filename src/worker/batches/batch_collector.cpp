#include "worker/batches/batch_collector.hpp"

#include <algorithm>
#include <array>
#include <iterator>
#include <unordered_set>
#include <utility>

#include "codec/json_fields.hpp"
#include "codec/progressed.hpp"
#include "codec/record_lines.hpp"
#include "codec/scanner.hpp"
#include "message/crashes.hpp"

namespace leveret::core {
namespace {

/// A call gets no further job once it has this size. It must fit into the memory that a pool shares with its processes.
constexpr std::size_t kCallBytes = std::size_t{32} << 20;
/// RabbitMQ's prefetch has 16 bits.
constexpr std::uint64_t kMaxCollectedMessages = 60'000;
/// Further groups share the room of these, so their calls are less full. Other workers must get jobs too.
constexpr std::size_t kMaxFillingGroups = 64;
/// After so long without a job of a batch task, the next message of another task shrinks the window again.
constexpr std::chrono::seconds kWindowStays{5};
constexpr std::chrono::milliseconds kCheckWindowsAfter{10};
/// Each check frees this fraction of a full window. With one call, a backlog would pass at 100 calls a second.
constexpr std::size_t kFreedFraction = 16;

/// The members of a job that hold for its whole call, as JSON with a comma in front of each.
std::string time_limits_of(const decoded_job& job) {
  std::string text;
  if (job.deadline_ms) text += ",\"deadline_ms\":" + std::to_string(*job.deadline_ms);
  if (job.soft_limit_ms) text += ",\"soft_limit_ms\":" + std::to_string(*job.soft_limit_ms);
  if (job.hard_limit_ms) text += ",\"hard_limit_ms\":" + std::to_string(*job.hard_limit_ms);
  return text;
}

/// The members of the object `shared` that `headers` has too.
std::string common_headers(std::string_view shared, std::string_view headers) {
  std::string text;
  for (json::member_scanner each(shared); each.next();) {
    if (member_of(headers, each.key()) != each.raw_value()) continue;
    text.append(text.empty() ? "{" : ",").append(each.raw_key()).append(":").append(each.raw_value());
  }
  return text.empty() ? text : text + '}';
}

const task_batch& batch_of(const registered_task& task) {
  return *task.batch;  // NOLINT(bugprone-unchecked-optional-access): only jobs of batch tasks are collected
}

result_wish wish_of(const work& w) {
  if (!w.what().msg.reply.empty()) return result_wish::sender;
  return w.wants_results() ? result_wish::notice : result_wish::none;
}

/// When a worker returned the message's jobs after their wait for a call. A retry is due later, and waits again.
constexpr const char* kHeaderWaited = "x-leveret-waited";

bool has_waited(const message& m) {
  const std::string* const time = m.find_header(kHeaderWaited);
  return time != nullptr && json::number_of<unix_ms>(*time) >= m.due;
}

}  // namespace

void mark_as_waited(std::vector<message>& returned, unix_ms now) {
  for (message& m : returned) set_header(m.headers, kHeaderWaited, std::to_string(now));
}

batch_collector::batch_collector(tracker_context& context, consumed_queues& queues, const held_deliveries& held)
    : c_(context), queues_(queues), held_(held) {
  if (c_.settings.tasks == nullptr) return;
  charging_.tasks = c_.settings.tasks;
  charging_.retries = c_.settings.settling.retries;
  charging_.worker = c_.settings.worker;
  charging_.default_task = c_.settings.settling.default_task;
  for (const auto& task : c_.settings.tasks->tasks()) {
    if (!task->batch) continue;
    waiting_[task.get()] = 0;
    search_.add(task->name, charging_.default_task);
    for (const task_limit& limit : task->limits) {
      const bool calls_mix_keys =
          (!limit.key.name.empty() || !limit.header.empty()) && batch_of(*task).group_by.name != limit.key.name;
      if (limit.most >= batch_of(*task).size || !limit.cost.name.empty()) continue;
      c_.log.log(LEVERET_WARNING, "limit_below_size", {},
                 "a limit of \"" + task->name + "\" allows " + std::to_string(limit.most) +
                     " jobs, so a call cannot get its size of " + std::to_string(batch_of(*task).size) +
                     (calls_mix_keys ? " from one key" : "") + "; limits count jobs, not calls, so raise it");
    }
  }
}

// ---- collecting ----

std::vector<std::uint32_t> batch_collector::sharing_lines(consumed_queue& queue, const message& m,
                                                          std::chrono::milliseconds& wait) {
  std::vector<std::uint32_t> sharing;
  std::uint64_t room = 0;
  // A suspect may have crashed a worker, and a job that starts once must not die of another one's crash.
  if (!queue.ordered && !queue.suspects && search_.may_be_in(m.data.view()) && !starts_once(m)) {
    const std::vector<std::uint32_t> offsets = split_lines(m.data.view());
    for (std::uint32_t i = 0; i + 1 < offsets.size(); ++i) {
      const std::string_view line = m.data.view().substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
      static_cast<void>(c_.returner.identify(m, line, i));
      const decoded_job* const job = c_.returner.identified();
      const registered_task* const task =
          job == nullptr ? nullptr : charging_.tasks->find(job->task_with(charging_.default_task));
      if (task == nullptr || !task->batch || (job->retry_count > 0 && runs_alone(line))) continue;
      sharing.push_back(i);
      room = std::max(room, room_of(*task));
      if (!has_waited(m)) wait = std::max(wait, batch_of(*task).wait);
    }
  }
  const loop::clock::time_point now = c_.events.now();
  if (!sharing.empty()) {
    // The next message must be here before the last jobs of this one are called.
    resize(queue, sharing.size() == 1 ? room : (room - 1) / sharing.size() + 2);
    queue.collected = now;
  } else if (queue.collects != 0 && now - queue.collected > kWindowStays && groups_.empty()) {
    queue.collects = 0;
    queues_.resize(queue);
  }
  watch_windows();
  return sharing;
}

// It grows at once, and shrinks only when no smaller message has needed it for a while: a change is costly on RabbitMQ.
void batch_collector::resize(consumed_queue& queue, std::uint64_t messages) {
  const auto wanted = static_cast<std::uint32_t>(std::min(messages, kMaxCollectedMessages));
  const loop::clock::time_point now = c_.events.now();
  if (wanted <= queue.collects) {
    if (2 * wanted >= queue.collects) queue.needed_all = now;
    if (now - queue.needed_all <= kWindowStays) return;
  }
  queue.collects = wanted;
  queue.needed_all = now;
  queues_.resize(queue);
}

planned batch_collector::plan_split(const delivery& d, const std::vector<std::uint32_t>& sharing) {
  std::vector<std::uint32_t> others;
  const std::size_t lines = split_lines(d.msg.data.view()).size() - 1;
  for (std::uint32_t i = 0; i < lines; ++i) {
    if (!std::binary_search(sharing.begin(), sharing.end(), i)) others.push_back(i);
  }
  planned plan = plan_forward(d, others, d.msg.queue, c_.events.wall(), c_.random, c_.returner);
  planned rest = plan_forward(d, sharing, d.msg.queue, c_.events.wall(), c_.random, c_.returner);
  std::move(rest.what.publish.begin(), rest.what.publish.end(), std::back_inserter(plan.what.publish));
  return plan;
}

std::shared_ptr<work> batch_collector::collect(delivery d, work::ended on_ended) {
  const auto w = std::make_shared<batch_work>(std::move(d), *this, c_.events, std::move(on_ended));
  const message& m = w->what().msg;
  const loop::clock::time_point now = c_.events.now();
  for (std::uint32_t line = 0; line < w->lines(); ++line) {
    static_cast<void>(c_.returner.identify(m, w->line(line), line));
    const decoded_job& job = *c_.returner.identified();
    batch_work::line_place& place = w->place_of(line);
    place.task = charging_.tasks->find(job.task_with(charging_.default_task));
    place.group = place.task->name + '\n' + m.queue + '\n' + time_limits_of(job) + '\n';
    const task_batch& batch = batch_of(*place.task);
    if (!batch.group_by.name.empty()) place.group += batch.group_by.text_of(w->line(line), job.foreign);
    place.number = ++last_number_;
    add({w, line, has_waited(m) ? now : now + batch.wait});
  }
  call_soon();
  watch_windows();
  return w;
}

void batch_collector::add(const collected_job& job) {
  batch_work::line_place& place = job.owner->place_of(job.line);
  place.call = nullptr;
  groups_[place.group].emplace(place.number, job);
  ++waiting_[place.task];
}

void batch_collector::remove(const batch_work::line_place& place) {
  const auto from = groups_.find(place.group);
  --waiting_[place.task];
  from->second.erase(place.number);
  if (from->second.empty()) groups_.erase(from);
}

std::uint64_t batch_collector::room_of(const registered_task& task) const noexcept {
  std::uint64_t groups = 1;  // a power of two, so that the window changes seldom
  while (!batch_of(task).group_by.name.empty() && groups < std::min(groups_.size(), kMaxFillingGroups)) groups *= 2;
  return std::uint64_t{batch_of(task).size} * (c_.handlers.handler_threads() + groups);
}

bool batch_collector::has_surplus(const registered_task& task) const noexcept {
  return waiting_.find(&task)->second > room_of(task);
}

// ---- full windows ----

void batch_collector::watch_windows() {
  if (groups_.empty() || std::exchange(checks_windows_, true)) return;
  c_.events.after(kCheckWindowsAfter, [this] { check_windows(); });
}

void batch_collector::check_windows() {
  checks_windows_ = false;
  struct load {
    std::size_t messages = 0;
    std::size_t of_other_tasks = 0;
    std::size_t bytes = 0;
    std::size_t largest = 0;
  };
  std::unordered_map<const consumed_queue*, load> loads;
  for (const auto& [token, a] : held_) {
    load& l = loads[a.queue];
    ++l.messages;
    l.of_other_tasks += a.collected ? 0 : 1;
    l.bytes += a.running->what().msg.data.size();
    l.largest = std::max(l.largest, a.running->what().msg.data.size());
  }
  // NOLINTNEXTLINE(bugprone-nondeterministic-pointer-iteration-order): each queue has groups of its own
  for (const auto& [queue, l] : loads) {
    const window w = queues_.window_of(*queue);
    // While a thread is free, a window grows to the prefetch.
    const std::uint32_t most =
        queue->large ? w.most
                     : std::max({w.messages, queue->collects, c_.settings.most.messages / queue->window_shares()});
    // RabbitMQ's prefetch follows the sizes only roughly, and the store next to it has half of the bytes.
    const bool is_full = l.messages >= most || l.bytes + l.largest > w.bytes / (c_.can.pushes_messages ? 2 : 1);
    if (is_full && l.of_other_tasks < c_.handlers.threads()) make_room(*queue, l.messages - l.of_other_tasks);
  }
}

void batch_collector::make_room(const consumed_queue& queue, std::size_t messages) {
  const loop::clock::time_point now = c_.events.now();
  std::map<std::uint64_t, group*> by_age;
  std::unordered_set<const batch_work*> waiting;
  std::size_t jobs = 0;
  for (auto& [key, g] : groups_) {
    const auto& [number, first] = *g.begin();
    const auto held = held_.find(first.owner->token());
    if (held == held_.end() || held->second.queue != &queue) continue;
    // Its call makes room.
    if (first.due <= now || g.size() >= batch_of(*first.owner->place_of(first.line).task).size) return;
    by_age.emplace(number, &g);
    jobs += g.size();
    for (const auto& each : g) waiting.insert(each.second.owner.get());
  }
  if (2 * waiting.size() <= messages) return;
  if (!std::exchange(full_window_logged_, true)) {
    c_.log.log(LEVERET_WARNING, "calls_begin_early", {},
               std::to_string(jobs) + " jobs that wait for calls of batch tasks fill the prefetch of \"" + queue.name +
                   "\", so the oldest calls begin early; for fuller calls, raise --prefetch or --max-memory");
  }
  std::size_t freed = 0;
  for (const auto& [number, g] : by_age) {
    g->begin()->second.due = now;
    freed += g->size();
    if (freed >= jobs / kFreedFraction) break;
  }
  call_soon();
}

// ---- calling ----

// Later, because the deliveries that came with this one may fill the call.
void batch_collector::call_soon() {
  if (std::exchange(calls_soon_, true)) return;
  c_.events.post([this] {
    calls_soon_ = false;
    call_ready();
  });
}

bool batch_collector::flush() {
  flushed_number_ = last_number_;
  return call_ready();
}

bool batch_collector::call_ready() {
  c_.events.cancel(std::exchange(timer_, 0));
  if (c_.stopping) return false;
  bool any = false;
  loop::clock::time_point next;
  for (group* ready = choose(next); ready != nullptr; ready = choose(next)) {
    call(*ready);
    order_.started();
    any = true;
  }
  if (next != loop::clock::time_point::max()) timer_ = c_.events.at(next, [this] { call_ready(); });
  return any;
}

// Only the oldest ready group may get a thread. Otherwise full groups would keep one that is not full waiting forever.
batch_collector::group* batch_collector::choose(loop::clock::time_point& next) {
  const loop::clock::time_point now = c_.events.now();
  next = loop::clock::time_point::max();
  const auto of_group = [](const group& g) -> const task_batch& {
    return batch_of(*g.begin()->second.owner->place_of(g.begin()->second.line).task);
  };
  std::array<group*, 3> oldest{};  // by priority
  for (auto& [key, g] : groups_) {
    const auto& [number, first] = *g.begin();
    if (g.size() < of_group(g).size && first.due > now && number > flushed_number_) {
      next = std::min(next, first.due);
      continue;
    }
    if (of_group(g).defers) return &g;
    group*& best = oldest.at(static_cast<std::size_t>(priority_of(first.owner->what().msg.queue)));
    if (best == nullptr || number < best->begin()->first) best = &g;
  }
  for (const job_priority priority : order_.now()) {
    if (group* const g = oldest.at(static_cast<std::size_t>(priority))) {
      const bool is_full = g->size() >= of_group(*g).size;
      return calls_on_threads_ < c_.handlers.handler_threads() + (is_full ? 1 : 0) ? g : nullptr;
    }
  }
  return nullptr;
}

void batch_collector::call(group& from) {
  const task_batch& batch = batch_of(*from.begin()->second.owner->place_of(from.begin()->second.line).task);
  std::vector<collected_job> jobs;
  std::size_t bytes = 0;
  for (auto each = from.begin(); each != from.end() && jobs.size() < batch.size && bytes < kCallBytes; ++each) {
    jobs.push_back(each->second);
    bytes += each->second.owner->line(each->second.line).size();
  }
  const message& first = jobs.front().owner->what().msg;
  delivery d;
  d.msg.id = make_message_id(c_.events.wall(), c_.random);
  d.msg.queue = first.queue;
  d.msg.due = first.due != 0 ? first.due : time_of(first.id);  // from which its wait is measured
  d.msg.reply = kCallReply;
  d.msg.data = body(line_of_call(jobs));
  d.msg.jobs = 1;
  const std::shared_ptr<work> running =
      c_.handlers.run(std::move(d), [this](const std::shared_ptr<work>& ended) { on_call_ended(ended); });
  for (const collected_job& job : jobs) {
    remove(job.owner->place_of(job.line));
    job.owner->place_of(job.line).call = running;
  }
  calls_on_threads_ += batch.defers ? 0 : 1;
  calls_.emplace(running, std::move(jobs));
}

std::string batch_collector::line_of_call(const std::vector<collected_job>& jobs) {
  std::string head;
  std::string headers;
  std::string lines;
  for (const collected_job& each : jobs) {
    const batch_work& w = *each.owner;
    const std::string_view line = w.line(each.line);
    const job_identity who = c_.returner.identify(w.what().msg, line, each.line);
    const decoded_job& job = *c_.returner.identified();
    const std::string_view own_headers = job.headers ? member_of(line, "headers") : std::string_view();
    if (head.empty()) {
      const registered_task& task = *each.owner->place_of(each.line).task;
      json::append_string_lossy(head.append("{\"task\":"), task.name);
      // A call of several jobs is never their last attempt.
      const std::int32_t retries = jobs.size() == 1 ? job.retries_with(task.max_retries) : 1;
      if (retries >= 0) head += ",\"max_retries\":" + std::to_string(retries);
      head += ",\"retry_count\":" + std::to_string(jobs.size() == 1 ? job.retry_count : 0);
      head += time_limits_of(job);
      headers = own_headers;
    } else if (headers != own_headers) {
      headers = common_headers(headers, own_headers);
    }
    lines.append({kBeforeJob, static_cast<char>(wish_of(w))});
    lines += rewrite_line(line, who.id, job.retry_count, nullptr, charging_.default_task);
  }
  if (!headers.empty()) head += ",\"headers\":" + headers;
  return head + '}' + lines + '\n';
}

// ---- the ends of calls ----

// NOLINTNEXTLINE(performance-unnecessary-value-param): the caller's pointer is reset meanwhile
void batch_collector::recall(std::shared_ptr<work> call, bool also_running) {
  also_running ? call->abandon_running() : call->stop_starting();
  if (also_running || !call->unstarted().empty()) on_call_ended(call);
}

void batch_collector::on_call_ended(const std::shared_ptr<work>& call) {
  const auto ended = calls_.extract(call);
  if (ended.empty()) return;  // it was recalled
  const std::vector<collected_job>& jobs = ended.mapped();
  calls_on_threads_ -= batch_of(*jobs.front().owner->place_of(jobs.front().line).task).defers ? 0 : 1;
  call_soon();
  watch_windows();
  std::vector<failed_line> failures = call->take_failures();
  if (failures.empty()) {
    for (const collected_job& job : jobs) add(job);
    return;
  }
  failed_line& of_call = failures.front();
  if (of_call.fate == line_fate::call_ended) {
    for (job_outcome& outcome : read_outcomes(of_call.text)) {
      const collected_job& job = jobs.at(outcome.place);
      const job_identity who = c_.returner.identify(job.owner->what().msg, job.owner->line(job.line), job.line);
      job.owner->end(job.line, who, std::move(outcome));
    }
    of_call.reason = kReasonMalformed;
  }
  // A process that has loaded other code than the worker does not know the call.
  const bool is_refused = of_call.reason == kReasonMalformed;
  if (is_refused) of_call.error = "the worker's process could not run it in a call of a batch task";
  for (const collected_job& job : jobs) {
    if (!job.owner->place_of(job.line).has_ended) charge(job, *call, of_call, jobs.size() > 1 || is_refused);
  }
}

void batch_collector::charge(const collected_job& job, const work& call, const failed_line& of_call, bool has_others) {
  const message& m = job.owner->what().msg;
  line_returner::charged charged =
      c_.returner.charge(m, job.owner->line(job.line), job.line, of_call.reason.c_str(), of_call.error, charging_,
                         max_crashes_of(m.headers, c_.settings.max_crashes), c_.events.wall(), false, has_others);
  charged.failure.started = of_call.started;
  call.apply_backoff(charged.failure);
  job.owner->end(job.line, charged.who, {0, false, {}, std::move(charged.failure), charged.attempts});
}

}  // namespace leveret::core
