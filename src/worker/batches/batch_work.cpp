#include "worker/batches/batch_work.hpp"

#include <algorithm>
#include <utility>

#include "worker/batches/batch_collector.hpp"

namespace leveret::core {
namespace {

bool is_running(const batch_work::line_place& place) { return place.call && place.call->started(); }

}  // namespace

batch_work::batch_work(delivery d, batch_collector& collector, loop& l, ended on_ended)
    : work(std::move(d)),
      collector_(collector),
      loop_(l),
      on_ended_(std::move(on_ended)),
      places_(lines()),
      open_(lines()),
      results_(what().msg.id, what().msg.reply) {}

void batch_work::end(std::uint32_t line, const job_identity& who, job_outcome outcome) {
  task_ = join(task_, places_[line].task->key);
  failed_line& failure = outcome.failure;
  if (outcome.succeeded) {
    ++succeeded_;
    if (wants_results()) results_.add(who.result_id, who.result_line, outcome.result, failure.started);
  } else {
    if (wants_results())
      results_.add_failure(who.result_id, who.result_line, failure, failure.reason, outcome.attempts);
    failures_.push_back(std::move(failure));
  }
  close(places_[line]);
}

void batch_work::close(line_place& place) {
  place.call = nullptr;
  place.has_ended = true;
  if (--open_ == 0) loop_.post([self = shared_from_this()] { self->on_ended_(self); });
}

void batch_work::withdraw(bool also_running) {
  for (const line_place& place : places_) {
    if (place.call) collector_.recall(place.call, also_running);
  }
  for (std::uint32_t line = 0; line < lines(); ++line) {
    line_place& place = places_[line];
    if (place.has_ended || place.call) continue;
    collector_.remove(place);
    unstarted_.push_back(line);
    close(place);
  }
  std::sort(unstarted_.begin(), unstarted_.end());
}

bool batch_work::started() const noexcept {
  return task_ != kNoTask || std::any_of(places_.begin(), places_.end(), is_running);
}

bool batch_work::has_unstarted() const noexcept {
  return std::any_of(places_.rbegin(), places_.rend(), [this](const line_place& place) {
    return !place.has_ended && !place.call && collector_.has_surplus(*place.task);
  });
}

std::vector<std::uint32_t> batch_work::unended() const {
  std::vector<std::uint32_t> open;
  for (std::uint32_t line = 0; line < lines(); ++line) {
    if (!places_[line].has_ended) open.push_back(line);
  }
  return open;
}

std::vector<result_chunk> batch_work::take_results() {
  std::vector<result_collector> mine;
  mine.push_back(results_.take());
  return result_collector::write(mine);
}

bool batch_work::is_in_handler(bool defers) const {
  return std::any_of(places_.begin(), places_.end(),
                     [defers](const line_place& place) { return place.call && place.call->is_in_handler(defers); });
}

std::vector<std::uint32_t> batch_work::running_lines(std::size_t most) const {
  std::vector<std::uint32_t> running;
  for (std::uint32_t line = 0; line < lines() && running.size() < most; ++line) {
    if (is_running(places_[line])) running.push_back(line);
  }
  return running;
}

}  // namespace leveret::core
