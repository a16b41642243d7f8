#include "entry/awaited_jobs.hpp"

#include <algorithm>
#include <leveret/error.hpp>
#include <stdexcept>
#include <utility>

#include "codec/result_lines.hpp"
#include "jobs/job_finder.hpp"
#include "jobs/result_watch.hpp"

namespace leveret::core {
namespace {

/// After this time, a waiting thread checks whether something has changed without a message.
constexpr std::chrono::milliseconds kPushedPatience{500};
/// The time between two queries to a store, which does not send results itself.
constexpr std::chrono::milliseconds kLookAgain{50};

}  // namespace

message_ends::message_ends(std::shared_ptr<client> asked, std::string id, std::uint32_t jobs, bool pushed)
    : client_(std::move(asked)), id_(std::move(id)), jobs_(jobs), pushed_(pushed) {}

message_ends::~message_ends() {
  if (pushed_) client_->forget_results({id_});
}

void message_ends::read(std::string_view chunk, bool in_order, rows& into) {
  read_results(chunk, [&](std::uint32_t line, const job_result& end) {
    if (jobs_ != 0 && line > jobs_) return;
    if (into.size() < line) into.resize(std::max<std::size_t>(line, jobs_));
    awaited_end& known = into[line - 1];
    // Results that are sent may come twice, and in another order.
    const bool may_be_old =
        !is_finished(end.state) || (end.state == job_state::dead && known.how != job_state::unknown);
    if (!replaces_result(end.state, known.how) || (may_be_old && !in_order)) return;
    known = {end.state, end.attempts, end.result, keep_text(end.reason), keep_text(end.error)};
  });
}

awaited_end message_ends::end_of(const job_view& job) {
  const std::lock_guard<std::mutex> lock(mutex_);
  return {job.state, job.attempts, keep_text(job.result), keep_text(job.reason), keep_text(job.error)};
}

void message_ends::keep(std::vector<result_chunk> chunks) {
  for (result_chunk& chunk : chunks) read(keep_text(std::move(chunk.data)), false, rows_);
}

/// Reads everything that the store has, because only the store shows that a dead job was replayed.
void message_ends::look_up() {
  std::string all;
  for (const result_chunk& chunk : client_->fetch_results({id_})) (all += chunk.data) += '\n';
  const std::lock_guard<std::mutex> lock(mutex_);
  if (all == stored_) return;
  stored_ = keep_text(std::move(all));
  rows found;
  read(stored_, true, found);
  if (found.size() < rows_.size()) found.resize(rows_.size());
  for (std::size_t i = 0; i < rows_.size(); ++i) {
    if (found[i].how == job_state::unknown) found[i] = rows_[i];  // sent, and not in any store
  }
  rows_ = std::move(found);
}

awaited_end message_ends::wait(std::uint32_t line, clock::time_point deadline) {
  const auto known = [&]() -> awaited_end {
    if (line > rows_.size() || !is_finished(rows_[line - 1].how)) return {};
    return rows_[line - 1];
  };
  bool stored = !pushed_;  // whether to query the store next
  bool confirmed = false;  // a dead job was confirmed by the store
  std::unique_lock<std::mutex> lock(mutex_);
  while (true) {
    const awaited_end end = known();
    const bool can_look = end.how != job_state::succeeded && client_->get_abilities().keeps_results;
    if (end.how != job_state::unknown && (end.how != job_state::dead || confirmed || !can_look)) return end;
    if (end.how == job_state::dead) stored = confirmed = true;
    const clock::time_point now = clock::now();
    if (taking_) {
      if (now >= deadline) return {};
      changed_.wait_until(lock, std::min(deadline, now + kPushedPatience));
      continue;
    }
    if (stored && !can_look) {
      throw unsupported("cannot get the result of job \"" + id_ + "/" + std::to_string(line) +
                        "\": another program or connection sent it, and " + client_->where() +
                        " does not keep results; use SQLite, or RabbitMQ with a store");
    }
    const bool looks = stored || (now >= deadline && can_look);
    taking_ = true;
    lock.unlock();
    std::vector<result_chunk> chunks;
    const auto done = [&] {
      lock.lock();
      taking_ = false;
      changed_.notify_all();
    };
    try {
      if (looks) {
        look_up();
      } else {
        chunks = client_->take_results({id_}, std::min(deadline, now + kPushedPatience));
      }
    } catch (...) {
      done();
      throw;
    }
    done();
    stored = !pushed_ || (!looks && chunks.empty() && can_look);
    keep(std::move(chunks));
    if (const awaited_end found = known(); looks && found.how != job_state::unknown) return found;
    confirmed = false;  // it runs again
    if (now >= deadline && known().how == job_state::unknown) return {};
    if (!pushed_) changed_.wait_until(lock, std::min(deadline, now + kLookAgain));
  }
}

awaited_jobs::awaited_jobs(std::shared_ptr<client> asked, std::string task, std::string queue)
    : client_(std::move(asked)), task_(std::move(task)), queue_(std::move(queue)) {}

void awaited_jobs::add(std::shared_ptr<message_ends> message, std::uint32_t jobs, std::uint32_t only_line) {
  const std::size_t before = parts_.empty() ? 0 : parts_.back().end;
  parts_.push_back({std::move(message), before + jobs, only_line == 0 ? 1 : only_line});
}

std::size_t awaited_jobs::size() const noexcept {
  if (!places_.empty()) return places_.size();
  return parts_.empty() ? 0 : parts_.back().end;
}

awaited_jobs::place awaited_jobs::find(std::size_t index) const {
  if (index >= size()) {
    throw std::invalid_argument("there is no job " + std::to_string(index) + ": " + std::to_string(size()) +
                                " were sent, counted from 0");
  }
  if (!places_.empty()) return {parts_[places_[index].message].ends.get(), places_[index].line};
  const auto found = std::upper_bound(parts_.begin(), parts_.end(), index,
                                      [](std::size_t wanted, const part& each) { return wanted < each.end; });
  const std::size_t before = found == parts_.begin() ? 0 : std::prev(found)->end;
  return {found->ends.get(), static_cast<std::uint32_t>(index - before) + found->first_line};
}

job_id awaited_jobs::id_of(std::size_t index) const {
  const place at = find(index);
  return {at.message->id(), at.line};
}

awaited_end awaited_jobs::wait(std::size_t index, message_ends::clock::time_point deadline) const {
  const place at = find(index);
  const auto wait_until = [&](message_ends::clock::time_point time) {
    return at.message->wait(at.line, std::min(deadline, time));
  };
  awaited_end end = wait_until(message_ends::clock::now() + result_watch::kFirstLook);
  if (is_finished(end.how)) return end;
  result_watch watch(id_of(index), "job \"" + id(index) + "\"", !task_.empty());
  while (!is_finished(end.how) && message_ends::clock::now() < deadline) {
    if (const auto job = watch.take_turn() ? watch.look(*client_) : std::nullopt) return at.message->end_of(*job);
    end = wait_until(watch.next_look());
  }
  if (!is_finished(end.how)) last_late_->store(index);
  return end;
}

job_state awaited_jobs::state(std::size_t index) const {
  const place at = find(index);
  const job_state known = at.message->wait(at.line, message_ends::clock::now()).how;
  return is_finished(known) ? known : look_up_job(*client_, id_of(index)).state;
}

std::string awaited_jobs::why_missing() const {
  job_search how;
  how.starts = false;
  return why_no_result(*client_, look_up_job(*client_, id_of(last_late_->load()), how), task_, queue_);
}

std::shared_ptr<message_ends> shared_messages::find(const std::shared_ptr<client>& asked, const published& message) {
  if (message.jobs <= 1) return std::make_shared<message_ends>(asked, message.id, message.jobs, message.jobs != 0);
  const std::lock_guard<std::mutex> lock(mutex_);
  entry& known = open_[message.id];
  if (known.ends == nullptr) {
    known = {std::make_shared<message_ends>(asked, message.id, message.jobs, true), message.jobs};
  }
  std::shared_ptr<message_ends> ends = known.ends;
  if (--known.left == 0) open_.erase(message.id);
  return ends;
}

}  // namespace leveret::core
