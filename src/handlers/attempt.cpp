#include "handlers/attempt.hpp"

#include <algorithm>
#include <charconv>
#include <thread>

#include "base/faults.hpp"
#include "codec/caught.hpp"
#include "codec/id_since.hpp"
#include "codec/progressed.hpp"
#include "codec/record_lines.hpp"
#include "handlers/batch_call.hpp"
#include "message/crashes.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {

message_view view_of(const message& m) {
  const bool heard = m.find_header(kHeaderEnded) != nullptr;
  message_view v{m.id, m.queue, 0, heard || !m.reply.empty(), m.progress_address(), heard, m.due, starts_once(m)};
  if (const std::string* text = m.find_header(kHeaderUnknownSince)) {
    std::from_chars(text->data(), text->data() + text->size(), v.unknown_since);
  }
  return v;
}

namespace {

constexpr std::size_t kMaxDigits = 10;  // of a line's number

/// A job's own limit. Cut to a time that clocks can handle, because the contract allows 285,000 years.
std::chrono::milliseconds limit_of(std::int64_t ms) noexcept {
  constexpr std::int64_t kCentury = 3'155'760'000'000;
  return std::chrono::milliseconds(std::min(ms, kCentury));
}

/// Copies everything that refers to the runner's buffers. The line itself exists as long as its message.
class deferred_attempt final : public pending_attempt {
 public:
  deferred_attempt(const running_attempt& now, loop::clock::time_point begin, task_key task,
                   std::shared_ptr<batch_call> batch, std::unique_ptr<outcome_sink> sink)
      : begin_(begin),
        key_(task),
        id_(now.who.id),
        result_id_(now.who.result_id),
        task_(now.task),
        queue_(now.queue),
        attempt_(now),
        batch_(std::move(batch)),
        sink_(std::move(sink)) {
    attempt_.who.id = id_;
    attempt_.who.result_id = result_id_;
    attempt_.task = task_;
    attempt_.queue = queue_;
  }

  void finish(leveret_outcome outcome, std::string_view result, std::string_view failure,
              std::int64_t delay_ms) override {
    faults::hit(faults::point::after_effect);
    shared_times* const times = attempt_.settings.parked_times;
    if (times != nullptr) times->add(key_, attempt_.time.now() - begin_);
    if (batch_) return batch_->end(*sink_, outcome, failure, delay_ms, next_);
    json_writer checked;
    const bool complete = result.empty() || checked.raw(result);
    attempt_.end(*sink_, outcome, result, complete, failure, delay_ms, next_);
  }
  void begin() override { sink_->begun(); }
  void next(next_attempt how) override { next_ = std::move(how); }

 private:
  const loop::clock::time_point begin_;
  const task_key key_;
  std::string id_;
  std::string result_id_;
  std::string task_;
  std::string queue_;
  running_attempt attempt_;
  std::optional<next_attempt> next_;
  std::shared_ptr<batch_call> batch_;
  std::unique_ptr<outcome_sink> sink_;
};

}  // namespace

attempt_runner::attempt_runner(const run_settings& settings, const loop& l, times_table* times)
    : settings_(settings), loop_(l), own_(settings.tasks->tasks().size(), nullptr), times_(times, l) {
  frame_.job = &job_;
  frame_.stopping = settings.stop_flag;
  frame_.retries = &settings.retries;
  frame_.control = settings.control;
  frame_.log = settings.log;
  frame_.worker = settings.worker;
  frame_.deferring = this;
}

attempt_runner::~attempt_runner() {
  for (const auto& task : settings_.tasks->tasks()) {
    void* self = own_[task->index];
    if (self == nullptr || task->abi.destroy_self == nullptr) continue;
    if (task->context != inside_) enter(task->context);
    task->abi.destroy_self(self);
  }
  rest();
  for (handler_context* context : entered_) context->end_thread();
}

[[gnu::noinline]] void attempt_runner::enter(handler_context* context) {
  rest();
  if (context != nullptr) {
    if (std::find(entered_.begin(), entered_.end(), context) == entered_.end()) entered_.push_back(context);
    context->enter();
    inside_ = context;
  }
  times_.go_on();  // `rest` has stopped it
}

void attempt_runner::rest() {
  times_.rest();
  if (inside_ == nullptr) return;
  inside_->leave();
  inside_ = nullptr;
}

bool attempt_runner::is_behind() {
  const std::time_t second = std::time(nullptr);  // first, because the thread may be suspended in between
  if (settings_.control != nullptr && settings_.control->is_behind()) return true;
  checked_second_ = second;
  return false;
}

void attempt_runner::wait() {
  rest();
  std::this_thread::sleep_for(std::chrono::milliseconds(10));
  times_.go_on();
}

void* attempt_runner::handler_of(const registered_task& task) {
  if (task.abi.per_thread == 0) return task.abi.state;
  void*& self = own_[task.index];
  if (self == nullptr) self = task.abi.make(task.abi.state, &frame_);
  return self;
}

void attempt_runner::begin(const message_view& m) {
  message_ = m;
  frame_.queue = without_permit(m.queue);
  frame_.message_id = m.id;
  frame_.reply = m.reply;
  frame_.wants_result = m.wants_results;
  frame_.starts_once = m.starts_once;
  times_.begin(frame_.queue, m.id, m.due);
  id_.assign(m.id);
  id_.push_back('/');
  id_.resize(m.id.size() + 1 + kMaxDigits);
  id_size_ = 0;
  task_number_ = 0;
}

// Usually only the last digit of the number changes.
std::string_view attempt_runner::id_of(std::uint32_t number) {
  const std::uint32_t more = number - id_number_;
  id_number_ = number;
  if (id_size_ != 0 && more <= 9 && id_[id_size_ - 1] + static_cast<char>(more) <= '9') {
    id_[id_size_ - 1] = static_cast<char>(id_[id_size_ - 1] + static_cast<char>(more));
  } else {
    const char* const end = std::to_chars(id_.data() + message_.id.size() + 1, id_.data() + id_.size(), number).ptr;
    id_size_ = static_cast<std::size_t>(end - id_.data());
  }
  return {id_.data(), id_size_};
}

[[gnu::noinline]] void attempt_runner::take_id(std::string_view own, std::uint32_t index) {
  frame_.id_since = cancellable_since(frame_.line);
  own_id_ = own;
  who_.id = own_id_;
  if (!split_job_id(own_id_, who_.result_id, who_.result_line)) who_ = {own_id_, message_.id, index + 1};
  times_.sent_with(who_.result_id);
}

[[gnu::noinline]] void attempt_runner::end_refused(std::uint32_t index, outcome_sink& sink) {
  if (message_.reply == kCallReply && run_call(sink)) return;
  const char* reason = kReasonMalformed;
  if (refused_.code == refusal::unsupported_field) reason = kReasonUnsupported;
  if (refused_.code == refusal::too_long) reason = kReasonTooLong;
  if (!refused_.id.empty()) take_id(refused_.id, index);
  const running_attempt none{settings_, loop_, who_, message_.queue, refused_.task, frame_.line};
  none.end_dead(sink, reason, refused_.text, false);
}

/// For failures, and for handlers that continue without their thread. Most lines do not need it.
[[gnu::noinline]] running_attempt attempt_runner::current() const {
  const std::int32_t of_task = task_ != nullptr ? task_->max_retries : -1;
  return {settings_,
          loop_,
          who_,
          message_.queue,
          task_name(),
          frame_.line,
          job_.retry_count,
          job_.retries_with(of_task),
          of_task,
          job_.expires_at,
          started_,
          job_.foreign,
          catches_cancel()};
}

std::string_view attempt_runner::task_name() const { return job_.task_with(settings_.default_task); }

inline bool attempt_runner::is_cancelled() const {
  return settings_.control != nullptr && settings_.control->is_cancelled(who_.id, frame_.id_since) &&
         (!catches_cancel() || settings_.control->is_terminated(who_.id, frame_.id_since));
}

[[gnu::noinline]] bool attempt_runner::catches_cancel() const {
  const registered_task* const task = job_.foreign ? nullptr : settings_.tasks->find(task_name());
  return task != nullptr && task->catches_cancel;
}

[[gnu::noinline]] void attempt_runner::end_cancelled(outcome_sink& sink) const {
  current().end_otherwise(sink, line_fate::cancelled, {}, job_.retry_count);
}

[[gnu::noinline]] bool attempt_runner::find_task(outcome_sink& sink) {
  const std::string_view name = task_name();
  if (task_ == nullptr || task_->name != name) task_ = settings_.tasks->find(name);
  task_number_ = task_ != nullptr ? job_.task_number : 0;
  if (task_ == nullptr) {
    end_unknown(sink);
    return false;
  }
  frame_.task_retries = task_->max_retries;
  sink.of_task(*task_);
  times_.of_task(*task_);
  if (task_->limits.empty() && !task_->batch) return true;
  task_number_ = 0;  // so that the next job comes here too, and other tasks need no check
  if (!current().is_within_limits(*task_, sink)) return false;
  if (task_->batch) run_batch(sink, {});
  return !task_->batch;
}

[[gnu::noinline]] void attempt_runner::end_unknown(outcome_sink& sink) const {
  const std::string_view name = task_name();
  const std::string patience = std::to_string(settings_.unknown_task_patience.count() / 60'000) + " minutes";
  if (has_waited_enough()) {
    const std::string error =
        job_.foreign
            ? "the object has no \"task\"; name a default task for this queue (--default-task) to run such jobs"
            : "no worker knew the task \"" + std::string(name) + "\" for " + patience +
                  "; known here: " + settings_.tasks->names();
    current().end_dead(sink, job_.foreign ? kReasonMalformed : kReasonUnknownTask, error, false);
    return;
  }
  if (!job_.foreign) return put_back(sink, kReasonUnknownTask, "unknown task \"" + std::string(name) + "\"");
  put_back(sink, kReasonMalformed,
           "a JSON object without a task is dead unless a worker starts with --default-task NAME within " + patience);
}

bool attempt_runner::has_waited_enough() const {
  const unix_ms waited = message_.unknown_since != 0 ? loop_.wall() - message_.unknown_since : 0;
  return waited >= settings_.unknown_task_patience.count();
}

void attempt_runner::put_back(outcome_sink& sink, const char* reason, std::string error) const {
  failed_line line;
  line.fate = line_fate::put_back;
  line.id = who_.id;
  line.next_retry_count = job_.retry_count;
  line.task = task_name();
  line.reason = reason;
  line.error = std::move(error);
  line.text = job_.foreign ? std::string(frame_.line) : rewrite_line(frame_.line, who_.id, job_.retry_count, nullptr);
  sink.failed(who_, std::move(line), {}, 0);
}

// An ordered job would lose its place.
bool attempt_runner::leave_to_other_version(std::string_view why) {
  if (!settings_.has_other_versions || is_ordered(message_.queue) || has_waited_enough()) return false;
  if (member_of(frame_.line, "checked") != "true") return false;
  put_back(*std::exchange(sink_, nullptr), kReasonBadArguments,
           "unknown argument of \"" + task_->name + "\" (" + std::string(why) + ")");
  return true;
}

[[gnu::noinline]] void attempt_runner::end_failed(outcome_sink& sink, leveret_outcome outcome) const {
  const std::string& result = frame_.result.text();
  const bool complete = result.empty() || frame_.result.complete();
  current().end(sink, outcome, result, complete, frame_.failure, frame_.delay_ms, frame_.next);
}

[[gnu::always_inline]] inline std::optional<leveret_outcome> attempt_runner::call_handler(outcome_sink& sink) {
  const registered_task* const task = task_;
  void* self = handler_of(*task);
  if (self == nullptr && task->abi.per_thread != 0) {
    if (frame_.failure.empty()) frame_.failure = "the factory of \"" + task->name + "\" made no handler";
    return LEVERET_FAILED;
  }
  const auto limit = job_.hard_limit_ms ? limit_of(*job_.hard_limit_ms) : task->hard_limit;
  if (limit.count() > 0) {
    sink.limit(limit);
    if (settings_.on_hard_limit && std::exchange(last_limited_, task) != task) settings_.on_hard_limit(*task);
  }
  if (message_.wants_results) {
    if (message_.tells_start || !times_.in_lap()) wall_ = loop_.wall();  // very short jobs share a reading
    started_ = wall_;
  }
  sink_ = &sink;
  const leveret_outcome outcome = task->abi.call(self, &frame_);
  if (std::exchange(sink_, nullptr) == nullptr) return std::nullopt;
  faults::hit(faults::point::after_effect);
  return outcome;
}

[[gnu::noinline]] bool attempt_runner::run_call(outcome_sink& sink) {
  const std::string_view head = head_of_call(frame_.line);
  if (refused_line refused; !codec_.decode(head, job_, refused) || head.size() == frame_.line.size()) return false;
  task_ = settings_.tasks->find(job_.task);
  task_number_ = 0;
  if (task_ == nullptr || !task_->batch) return false;
  frame_.task_retries = task_->max_retries;
  frame_.reply = {};
  times_.of_task(*task_);
  const std::string_view jobs = std::exchange(frame_.line, head).substr(head.size());
  run_batch(sink, jobs);
  return true;
}

[[gnu::noinline]] void attempt_runner::run_batch(outcome_sink& sink, std::string_view jobs) {
  frame_.reset();
  frame_.job_id = who_.id;
  frame_.deadline = job_.deadline_ms ? loop_.wall() + *job_.deadline_ms : 0;
  if (task_->context != inside_) enter(task_->context);
  if (is_cancelled()) return end_cancelled(sink);
  if (last_batch_.use_count() != 1) last_batch_ = std::make_shared<batch_call>(settings_, loop_);
  jobs.empty() ? last_batch_->begin_alone(*task_, frame_, who_) : last_batch_->begin(*task_, frame_, jobs);
  frame_.batch = last_batch_;
  const bool wants_result = std::exchange(frame_.wants_result, false);  // the jobs' frames get the results
  const std::optional<leveret_outcome> outcome = last_batch_->frames().empty() ? LEVERET_SUCCEEDED : call_handler(sink);
  frame_.wants_result = wants_result;
  frame_.batch = nullptr;
  if (!outcome) {
    last_batch_ = nullptr;  // another thread may still use it
    return;
  }
  if (times_.ended()) times_.look({});
  last_batch_->end(sink, *outcome, frame_.failure, frame_.delay_ms, frame_.next);
}

// What few lines need is in functions that are not inlined, so that this one keeps its values in registers.
[[gnu::always_inline]] inline void attempt_runner::run_task(outcome_sink& sink) {
  if (is_cancelled()) return end_cancelled(sink);
  // Lines of a message usually have the same task. It is reported again for each message.
  if ((job_.task_number == 0 || job_.task_number != task_number_) && !find_task(sink)) return;

  frame_.reset();
  frame_.job_id = who_.id;
  frame_.deadline = job_.deadline_ms ? loop_.wall() + *job_.deadline_ms : 0;

  if (task_->context != inside_) {
    enter(task_->context);
    if (is_cancelled()) return end_cancelled(sink);  // another handler may have kept Python's lock for long
  }
  const std::optional<leveret_outcome> ended = call_handler(sink);
  if (!ended) return;
  const leveret_outcome outcome = *ended;
  if (times_.ended()) times_.look(outcome == LEVERET_SUCCEEDED ? who_.id : std::string_view());
  const std::string& result = frame_.result.text();
  const bool usable = result.empty() || (frame_.result.complete() && result.size() <= kMaxResultBytes);
  if (outcome != LEVERET_SUCCEEDED || !usable) return end_failed(sink, outcome);
  faults::hit(faults::point::after_result);
  sink.succeeded(who_, result, started_);
}

void attempt_runner::run(std::string_view line, std::uint32_t index, outcome_sink& sink) {
  started_ = 0;
  // The fields are set one by one. A whole object would be built elsewhere and copied in pairs of words (see
  // plain_reader::task).
  who_.id = id_of(index + 1);
  who_.result_id = message_.id;
  who_.result_line = index + 1;
  frame_.line = line;
  frame_.id_since = 0;
  if (!codec_.decode(line, job_, refused_)) return end_refused(index, sink);
  if (job_.says_more) {
    if (!job_.foreign && !job_.id.empty()) take_id(job_.id, index);
    // A cancellation comes first, because a look-up may already have called the job cancelled.
    if (job_.expires_at && !is_cancelled() && !current().is_in_time(sink)) return;
  }
  run_task(sink);
}

std::unique_ptr<pending_attempt> attempt_runner::defer() {
  auto pending =
      std::make_unique<deferred_attempt>(current(), times_.deferred(), task_->key, frame_.batch, sink_->park());
  sink_ = nullptr;
  return pending;
}

line_returner::returned line_returner::give_back(const message& m, std::string_view line, std::uint32_t index) {
  returned out;
  refused_line refused;
  if (!codec_.decode(line, job_, refused)) {
    out.dead = true;
    out.id = refused.id.empty() ? make_job_id(m.id, index + 1) : refused.id;
    out.task = refused.task;
    out.error = refused.text;
    out.reason = refused.code == refusal::unsupported_field ? kReasonUnsupported : kReasonMalformed;
    out.text = dead_record(out.id, refused.task, base_queue(m.queue), out.reason, refused.text, nullptr, line);
    return out;
  }
  out.id = !job_.foreign && !job_.id.empty() ? std::string(job_.id) : make_job_id(m.id, index + 1);
  out.task = job_.task_with(default_task_);
  out.text = rewrite_line(line, out.id, job_.retry_count, nullptr, default_task_);
  return out;
}

std::string_view line_returner::task_of(std::string_view line) {
  return codec_.decode(line, job_, refused_) ? job_.task : refused_.task;
}

job_identity line_returner::identify(const message& m, std::string_view line, std::uint32_t index) {
  id_ = make_job_id(m.id, index + 1);
  job_identity who{id_, m.id, index + 1};
  refused_line refused;
  readable_ = codec_.decode(line, job_, refused);
  if (readable_ && !job_.foreign && !job_.id.empty()) {
    id_ = job_.id;
    who.id = id_;
    if (!split_job_id(id_, who.result_id, who.result_line)) who = {id_, m.id, index + 1};
  }
  return who;
}

bool line_returner::catches_cancel() const {
  const registered_task* const task =
      tasks_ != nullptr && readable_ && !job_.foreign ? tasks_->find(job_.task) : nullptr;
  return task != nullptr && task->catches_cancel;
}

line_returner::charged line_returner::charge(const message& m, std::string_view line, std::uint32_t index,
                                             const char* reason, std::string_view error, const run_settings& settings,
                                             std::int32_t max_crashes, unix_ms now, bool kept_step,
                                             bool shares_failure) {
  const std::string afresh = kept_step ? progressed(line) : std::string();
  if (kept_step) line = afresh;
  charged out;
  out.who = identify(m, line, index);
  const bool readable = readable_;  // it was readable when it ran
  const std::uint32_t retry_count = readable ? job_.retry_count : 0;
  const std::string_view name = readable ? job_.task_with(settings.default_task) : std::string_view();
  const registered_task* task = settings.tasks->find(name);
  const std::int32_t of_task = task != nullptr ? task->max_retries : -1;
  const bool again = readable && count_crashes(line) + 1 < max_crashes &&
                     (kept_step || may_retry(settings.retries, retry_count, job_.retries_with(of_task), of_task));
  failed_line& f = out.failure;
  f.id = id_;
  f.task = name;
  f.error = error;
  // Marks the error, so that crashes can be counted later.
  const bool crashed = std::string_view(reason) == kReasonCrashed;
  const failed_attempt attempt{now, settings.worker, (crashed ? std::string(kCrashError) : std::string()) + f.error};
  if (again || (shares_failure && readable)) {
    f.fate = line_fate::retry;
    f.next_retry_count = retry_count + 1;
    f.text = rewrite_line(line, id_, f.next_retry_count, &attempt, name);
    if (!again) f.text = to_run_alone(std::move(f.text));
  } else {
    f.fate = line_fate::dead;
    f.reason = reason;
    f.next_retry_count = retry_count + 1;
    f.text = dead_record(id_, name, base_queue(m.queue), reason, error, &attempt, line);
    out.dead_reason = reason;
    out.attempts = retry_count + 1;
  }
  return out;
}

line_returner::returned line_returner::refused(const message& m, std::string_view line, std::uint32_t index,
                                               const refused_delivery& why) {
  returned out = give_back(m, line, index);
  out.dead = true;
  out.error = why.text;
  out.text = dead_record(out.id, out.task, base_queue(m.queue), why.reason, why.text, nullptr, line);
  return out;
}

line_returner::returned line_returner::crashed(const message& m, std::string_view line, std::uint32_t index,
                                               std::int32_t crashes) {
  returned out = give_back(m, line, index);
  if (out.dead) return out;
  out.dead = true;
  out.error = starts_once(m)
                  ? "it may have begun when its worker was lost or stopped, and its max_crashes of 1 allows "
                    "no second start"
                  : "the worker was lost " + std::to_string(crashes) + " times while this job ran in quarantine";
  out.text = dead_record(out.id, out.task, base_queue(m.queue), kReasonCrashed, out.error, nullptr, line);
  return out;
}

}  // namespace leveret::core
