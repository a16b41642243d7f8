#include "handlers/batch_call.hpp"

#include <utility>

#include "codec/id_since.hpp"

namespace leveret::core {
namespace {

/// The outcomes of a call pass between processes as one text, whose size has 32 bits.
constexpr std::size_t kMaxCallResultBytes = std::size_t{1} << 30;

}  // namespace

void batch_call::reset(const registered_task& task, const leveret_call& of_call) {
  task_ = &task;
  queue_ = of_call.queue;
  started_ = loop_.wall();
  frames_.clear();
  is_alone_ = false;
  result_id_.clear();
}

batch_call::member* batch_call::read(std::string_view line, const leveret_call& of_call) {
  if (members_.size() == frames_.size()) members_.push_back(std::make_unique<member>());
  member& m = *members_[frames_.size()];
  if (refused_line refused; !m.codec.decode(line, m.job, refused)) return nullptr;
  leveret_call& frame = m.frame;
  frame.reset();
  frame.outcome.reset();
  frame.fails_with_call = false;
  frame.job = &m.job;
  frame.line = line;
  frame.queue = queue_;
  frame.log = of_call.log;
  frame.retries = of_call.retries;
  frame.task_retries = task_->max_retries;
  return &m;
}

void batch_call::begin(const registered_task& task, const leveret_call& of_call, std::string_view jobs) {
  reset(task, of_call);
  for (std::uint32_t place = 0; jobs.size() > 2; ++place) {
    const auto wish = static_cast<result_wish>(jobs[1]);
    const std::string_view line = head_of_call(jobs.substr(2));
    jobs.remove_prefix(2 + line.size());
    member* const m = read(line, of_call);
    if (m == nullptr) continue;  // the worker's loop notices that it has no outcome
    m->place = place;
    m->frame.job_id = m->id = m->job.id;
    m->frame.wants_result = wish != result_wish::none;
    m->frame.reply = wish == result_wish::sender ? kCallReply : std::string_view();
    running_attempt attempt = attempt_of(*m);
    attempt.started = 0;
    outcome_sink& sink = outcomes_.of(place);
    // A cancellation comes before the expiry, because a look-up may already have called the job cancelled.
    if (settings_.control != nullptr && settings_.control->cancelled_at(m->id) != 0 &&
        settings_.control->is_cancelled(m->id, id_since(line))) {
      attempt.end_otherwise(sink, line_fate::cancelled, {}, attempt.retry_count);
    } else if (attempt.is_in_time(sink) && attempt.is_within_limits(task, sink)) {
      frames_.push_back(&m->frame);
    }
  }
}

void batch_call::begin_alone(const registered_task& task, const leveret_call& of_call, const job_identity& who) {
  reset(task, of_call);
  is_alone_ = true;
  result_id_ = who.result_id;
  result_line_ = who.result_line;
  member& m = *read(of_call.line, of_call);  // the runner has read it already
  m.frame.job_id = m.id = who.id;
  m.frame.wants_result = of_call.wants_result;
  m.frame.reply = of_call.reply.empty() ? std::string_view() : kCallReply;
  frames_.push_back(&m.frame);
}

running_attempt batch_call::attempt_of(const member& m) const {
  return {settings_,
          loop_,
          {m.id, result_id_, result_line_},
          queue_,
          task_->name,
          m.frame.line,
          m.job.retry_count,
          m.job.retries_with(task_->max_retries),
          task_->max_retries,
          m.job.expires_at,
          started_,
          m.job.foreign};
}

void batch_call::end(outcome_sink& sink, leveret_outcome outcome, std::string_view failure, std::int64_t delay_ms,
                     const std::optional<next_attempt>& next) {
  std::size_t bytes = 0;
  std::size_t together = 0;
  for (leveret_call* const frame : frames_) {
    bytes += frame->result.text().size();
    if (!frame->outcome) {
      frame->outcome = outcome;
      frame->failure = failure;
      frame->delay_ms = delay_ms;
      frame->next = next;
      frame->fails_with_call = outcome != LEVERET_SUCCEEDED;
    } else if (bytes > kMaxCallResultBytes && frames_.size() > 1) {
      frame->outcome = LEVERET_BAD_RESULT;
      frame->failure = "the results of its call have more than 1 GiB; give the task a smaller size";
      frame->fails_with_call = true;
      ++together;  // it is not the cause, even if it is the only such job
    }
    together += frame->fails_with_call ? 1 : 0;
  }
  for (std::size_t i = 0; i < frames_.size(); ++i) {
    member& m = *members_[i];
    leveret_call& frame = m.frame;
    running_attempt attempt = attempt_of(m);
    attempt.shares_failure = frame.fails_with_call && together > 1;
    const std::string& result = frame.result.text();
    attempt.end(is_alone_ ? sink : outcomes_.of(m.place), frame.outcome.value_or(outcome), result,
                result.empty() || frame.result.complete(), frame.failure, frame.delay_ms, frame.next);
    frame.result.clear();  // it may be large
    if (frame.line.size() > kSmallBytes) m.codec.shrink();
  }
  if (is_alone_) return;
  failed_line ended;
  ended.fate = line_fate::call_ended;
  ended.text = outcomes_.take();
  sink.failed({}, std::move(ended), {}, 0);
}

}  // namespace leveret::core
