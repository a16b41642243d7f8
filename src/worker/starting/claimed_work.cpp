#include "worker/starting/claimed_work.hpp"

#include <chrono>
#include <utility>

namespace leveret::core {
namespace {

constexpr std::chrono::seconds kKeyPatience{1};

}  // namespace

std::shared_ptr<claimed_work> claimed_work::run(delivery d, pool& p, loop& l, key_release key, ended on_ended,
                                                job_start start) {
  auto w = std::make_shared<claimed_work>(std::move(d), p, l, std::move(key), std::move(on_ended));
  w->start_ = std::move(start);
  w->wait_for_thread();
  return w;
}

claimed_work::claimed_work(delivery d, pool& p, loop& l, key_release key, ended on_ended)
    : work(std::move(d)), pool_(p), loop_(l), release_key_(std::move(key)), on_ended_(std::move(on_ended)) {}

void claimed_work::wait_for_thread() {
  asked_ = false;
  delivery place;
  place.token = what().token;
  place.msg.id = what().msg.id;
  place.msg.queue = what().msg.queue;
  place.msg.data = body("\n");
  place.msg.jobs = 1;
  // A weak pointer, because this object owns the line. Its owner keeps it until it has ended.
  place_ = pool_.reserve(std::move(place), [at = weak_from_this()](const std::shared_ptr<work>& line) {
    if (const auto self = at.lock()) self->has_thread(line);
  });
}

void claimed_work::has_thread(const std::shared_ptr<work>& place) {
  if (ended_ || place != place_ || std::exchange(asked_, true)) return;
  has_thread_ = true;
  if (stop_ || !place->unstarted().empty()) {
    give_back();
    return;
  }
  patience_ = loop_.after(kKeyPatience, [place] { place->release_thread(); });
  release_key_([at = weak_from_this()](key_answer answer) {
    if (const auto self = at.lock()) self->on_answer(answer);
  });
}

void claimed_work::on_answer(key_answer answer) {
  loop_.cancel(patience_);
  if (ended_) return;
  if (!stop_ && answer == key_answer::start) return run_job();
  if (stop_ || winds_down_ || answer == key_answer::give_back) return give_back();
  place_->release_thread();
  has_thread_ = false;
  loop_.after(kKeyPatience, [at = weak_from_this()] {
    const auto self = at.lock();
    if (self && !self->ended_) self->stop_ ? self->give_back() : self->wait_for_thread();
  });
}

void claimed_work::run_job() {
  const ended then = [at = weak_from_this()](const std::shared_ptr<work>& job) {
    const auto self = at.lock();
    if (!self) return;
    self->unstarted_ = job->unstarted();
    self->finish();
  };
  job_ = start_ ? start_(what(), then) : pool_.run_reserved(what(), then);
  place_->release_thread();
}

void claimed_work::give_back() {
  place_->release_thread();
  unstarted_ = {0};
  finish();
}

void claimed_work::finish() {
  if (std::exchange(ended_, true)) return;
  loop_.post([self = shared_from_this()] { self->on_ended_(self); });
}

// From the moment that it has a thread, so that it is not offered to other workers without its key.
bool claimed_work::started() const noexcept { return has_thread_; }

bool claimed_work::has_unstarted() const noexcept { return !stop_ && !ended_ && !has_thread_; }

void claimed_work::stop_starting() {
  stop_ = true;
  (job_ ? job_ : place_)->stop_starting();
}

void claimed_work::wind_down() {
  winds_down_ = keeps_place_ && has_thread_;
  if (!winds_down_) stop_starting();
}

void claimed_work::abandon_running() {
  stop_ = true;
  if (job_) {
    job_->abandon_running();
  } else {
    place_->stop_starting();
    give_back();
  }
}

std::vector<result_chunk> claimed_work::take_results() {
  return job_ ? job_->take_results() : std::vector<result_chunk>();
}

std::vector<failed_line> claimed_work::take_failures() {
  return job_ ? job_->take_failures() : std::vector<failed_line>();
}

std::vector<std::uint32_t> claimed_work::running_lines(std::size_t most) const {
  return job_ ? job_->running_lines(most) : std::vector<std::uint32_t>();
}

std::vector<std::uint32_t> claimed_work::unended() const {
  return ended_ ? std::vector<std::uint32_t>() : std::vector<std::uint32_t>{0};
}

std::uint64_t claimed_work::succeeded_lines() const noexcept { return job_ ? job_->succeeded_lines() : 0; }

}  // namespace leveret::core
