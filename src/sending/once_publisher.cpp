#include "sending/once_publisher.hpp"

#include <condition_variable>
#include <exception>
#include <mutex>
#include <string>
#include <utility>

#include "sending/chosen_id.hpp"
#include "sending/client_state.hpp"
#include "sending/window_publisher.hpp"

namespace leveret::core {
namespace {

constexpr std::uint64_t kOnTheirWay = 256;

}  // namespace

struct once_batch::shared_state {
  struct answer {
    std::string message;  // its id; empty: none yet, or `failed` has the reason
    std::exception_ptr failed;
    bool existed = false;
  };
  std::mutex mutex;
  std::condition_variable answered;
  std::vector<answer> jobs;
  std::uint64_t on_their_way = 0;
  bool failed = false;
};

once_batch::once_batch(client& to) : to_(to), shared_(std::make_shared<shared_state>()) {}

once_batch::~once_batch() { wait_for_at_most(0); }

void once_batch::wait_for_at_most(std::uint64_t on_their_way) const {
  shared_state& s = *shared_;
  std::unique_lock<std::mutex> lock(s.mutex);
  s.answered.wait(lock, [&] { return s.on_their_way <= on_their_way; });
}

void once_batch::throw_first_failure() const {
  std::exception_ptr first;
  {
    const std::lock_guard<std::mutex> lock(shared_->mutex);
    if (!shared_->failed) return;
    for (auto each = shared_->jobs.begin(); !first; ++each) first = each->failed;
  }
  std::rethrow_exception(first);
}

void once_batch::publish_in_order() {
  if (in_order_.empty()) return;
  client::state& s = *to_.state_;
  const std::vector<message> messages = std::exchange(in_order_, {});
  const std::vector<std::string> ids = std::exchange(in_order_ids_, {});
  in_order_bytes_ = 0;
  const auto publish = [&] {
    return s.wait_for<std::vector<publish_outcome>>([&](transport& t, const auto& then) {
      t.publish(messages, s.publish_deadline(), [then](const auto& outcomes) { then(outcomes, std::nullopt); });
    });
  };
  std::vector<publish_outcome> outcomes = publish();
  if (outcomes.front().status == publish_status::refused && outcomes.front().why.code == errc::not_found) {
    to_.declare(messages.front().queue);  // it was idle, and removed
    outcomes = publish();
  }
  for (std::size_t i = 0; i < outcomes.size(); ++i) {
    shared_state::answer& job = shared_->jobs.emplace_back();
    try {
      if (outcomes[i].status != publish_status::accepted) throw_outcome(outcomes[i]);
      job.existed = !outcomes[i].existing.empty();
      job.message = job.existed ? outcomes[i].existing.substr(0, outcomes[i].existing.rfind('/')) : ids[i];
      if (!job.existed && s.options.on_publish && claim_of(messages[i])) s.options.on_publish(messages[i]);
    } catch (...) {
      job.failed = std::current_exception();
      shared_->failed = true;
    }
  }
}

void once_batch::add_in_order(const envelope& e, std::string_view line) {
  client::state& s = *to_.state_;
  s.check_open();
  s.check_turns();
  envelope to = e.is_too_small_for(line) ? e.for_large() : e;
  if (!to.chosen_id.empty() && to.once.key.empty()) to = claiming_id(to);
  const bool is_full = in_order_.size() == kOnTheirWay || in_order_bytes_ + line.size() > kSmallBytes;
  if (is_full || (!in_order_.empty() && in_order_.back().queue != to.queue)) publish_in_order();
  throw_first_failure();
  if (in_order_.empty()) s.prepare(to);
  message& m = in_order_.emplace_back(s.compose(to, 0, line, 1));
  if (s.has_store) m.headers.push_back({kHeaderNoPush, "1"});
  in_order_ids_.push_back(to.chosen_id.empty() ? m.id : to.chosen_id);
  in_order_bytes_ += line.size();
}

void once_batch::add(const envelope& e, std::string_view line) {
  if (!e.turn.empty()) return add_in_order(e, line);
  wait_for_at_most(kOnTheirWay - 1);
  std::size_t number = 0;
  {
    std::unique_lock<std::mutex> lock(shared_->mutex);
    if (shared_->failed) {
      lock.unlock();
      return finish();
    }
    number = shared_->jobs.size();
    shared_->jobs.emplace_back();
    ++shared_->on_their_way;
  }
  const auto answered = [s = shared_, number](sent_job sent, std::exception_ptr failed) {
    const std::lock_guard<std::mutex> lock(s->mutex);
    shared_state::answer& job = s->jobs[number];
    job.failed = std::move(failed);
    job.existed = !sent.existing.empty();
    if (job.failed) {
      s->failed = true;
    } else if (sent.existing.empty()) {
      job.message = std::move(sent.message.id);
    } else {
      job.message = sent.existing.substr(0, sent.existing.rfind('/'));  // alone in its message, like each of these jobs
    }
    --s->on_their_way;
    s->answered.notify_all();
  };
  try {
    to_.send_soon(e, {}, line, answered);
  } catch (...) {
    answered({}, std::current_exception());
    throw;
  }
}

void once_batch::finish() {
  publish_in_order();
  wait_for_at_most(0);
  throw_first_failure();
}

once_batch::result once_batch::accepted() const {
  result out;
  const std::lock_guard<std::mutex> lock(shared_->mutex);
  const auto is_accepted = [](const shared_state::answer& job) { return !job.message.empty(); };
  auto job = shared_->jobs.begin();
  for (; job != shared_->jobs.end() && is_accepted(*job); ++job) {
    if (job->existed) out.duplicates.push_back(out.messages.size());
    out.messages.push_back({job->message, 1});
  }
  for (; job != shared_->jobs.end(); ++job) out.accepted_behind += is_accepted(*job) ? 1 : 0;
  return out;
}

}  // namespace leveret::core
