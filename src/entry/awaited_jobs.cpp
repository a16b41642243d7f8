#include "entry/awaited_jobs.hpp"

#include <algorithm>
#include <charconv>
#include <leveret/error.hpp>
#include <stdexcept>
#include <thread>
#include <utility>

#include "codec/scanner.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

/// After this time, a waiting thread checks whether something has changed without a message.
constexpr std::chrono::milliseconds kPushedPatience{500};
/// The time between two queries to a store, which does not send results itself.
constexpr std::chrono::milliseconds kLookAgain{50};
/// The largest number of jobs in a message. A store may contain wrong numbers.
constexpr std::uint32_t kMaxLines = 1'048'576;

job_end end_named(std::string_view state) noexcept {
  if (state == "succeeded") return job_end::succeeded;
  if (state == "dead") return job_end::dead;
  if (state == "expired") return job_end::expired;
  if (state == "cancelled") return job_end::cancelled;
  return state == "replayed" ? job_end::replayed : job_end::none;
}

std::uint32_t number_in(std::string_view text) noexcept {
  std::uint32_t number = 0;
  std::from_chars(text.data(), text.data() + text.size(), number);
  return number;
}

}  // namespace

message_ends::message_ends(std::shared_ptr<client> asked, std::string id, std::uint32_t jobs, bool pushed)
    : client_(std::move(asked)), id_(std::move(id)), jobs_(jobs), pushed_(pushed) {}

message_ends::~message_ends() {
  if (pushed_) client_->forget_results({id_});
}

void message_ends::note(std::uint32_t line, const awaited_end& end, bool in_order, rows& into) const {
  if (line == 0 || line > (jobs_ != 0 ? jobs_ : kMaxLines)) return;
  if (into.size() < line) into.resize(std::max<std::size_t>(line, jobs_));
  awaited_end& known = into[line - 1];
  // The first end is valid, but a dead job may have run again. Results that are sent may come twice, and in another
  // order.
  const bool passing = known.how == job_end::dead || known.how == job_end::replayed;
  if (known.how == job_end::none || (passing && (in_order || end.how != job_end::dead))) known = end;
}

void message_ends::read_line(std::string_view text, bool in_order, rows& into) {
  awaited_end end;
  end.how = job_end::succeeded;
  std::uint32_t line = 0;
  std::uint32_t count = 1;
  std::string_view results;
  std::string unescaped;
  json::member_scanner members(text);
  while (members.next()) {
    const std::string& key = members.key();
    const std::string_view value = members.raw_value();
    const auto word = [&] { return json::unescape(value, unescaped) ? std::string_view(unescaped) : ""; };
    if (key == "line") line = number_in(value);
    if (key == "count") count = number_in(value);
    if (key == "attempts") end.attempts = number_in(value);
    if (key == "result") end.result = value;
    if (key == "results") results = value;
    if (key == "state") end.how = end_named(word());
    if (key == "reason") end.reason = keep_text(std::string(word()));
    if (key == "error") end.error = keep_text(std::string(word()));
  }
  if (!results.empty()) {
    json::element_scanner each(results);
    for (; each.next(); ++line) {
      end.result = each.raw_value();
      note(line, end, in_order, into);
    }
    return;
  }
  if (end.how == job_end::replayed) {
    if (in_order) note(line, end, in_order, into);
    return;
  }
  if (end.how == job_end::none || (end.how == job_end::succeeded && end.result.empty())) return;
  for (std::uint32_t i = 0; i < std::min(count, kMaxLines); ++i) note(line + i, end, in_order, into);
}

void message_ends::read(std::string_view chunk, bool in_order, rows& into) {
  while (!chunk.empty()) {
    const std::size_t end = std::min(chunk.find('\n'), chunk.size());
    if (end != 0) read_line(chunk.substr(0, end), in_order, into);
    chunk.remove_prefix(std::min(end + 1, chunk.size()));
  }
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
    if (found[i].how == job_end::none) found[i] = rows_[i];  // sent, and not in any store
  }
  rows_ = std::move(found);
}

awaited_end message_ends::wait(std::uint32_t line, clock::time_point deadline) {
  const auto known = [&]() -> awaited_end {
    if (line > rows_.size() || rows_[line - 1].how == job_end::replayed) return {};
    return rows_[line - 1];
  };
  bool stored = !pushed_;  // whether to query the store next
  bool confirmed = false;  // a dead job was confirmed by the store
  std::unique_lock<std::mutex> lock(mutex_);
  while (true) {
    const awaited_end end = known();
    const bool can_look = end.how != job_end::succeeded && client_->get_capabilities().fetch;
    if (end.how != job_end::none && (end.how != job_end::dead || confirmed || !can_look)) return end;
    if (end.how == job_end::dead) stored = confirmed = true;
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
    if (const awaited_end found = known(); looks && found.how != job_end::none) return found;
    confirmed = false;  // it runs again
    if (now >= deadline && known().how == job_end::none) return {};
    if (!pushed_) changed_.wait_until(lock, std::min(deadline, now + kLookAgain));
  }
}

std::string shown_job_id(std::string id) {
  const std::size_t slash = id.rfind('/');
  if (slash != std::string::npos && id.substr(slash) == "/1" && !is_unique_id(id.substr(0, slash))) id.resize(slash);
  return id;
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

std::string awaited_jobs::broker_id(std::size_t index) const {
  const place at = find(index);
  return make_job_id(at.message->id(), at.line);
}

awaited_end awaited_jobs::wait(std::size_t index, message_ends::clock::time_point deadline) const {
  const place at = find(index);
  return at.message->wait(at.line, deadline);
}

std::string awaited_jobs::state(std::size_t index) const {
  const place at = find(index);
  const auto ended = [&]() -> const char* {
    switch (at.message->wait(at.line, message_ends::clock::now()).how) {
      case job_end::succeeded:
        return "succeeded";
      case job_end::dead:
        return "dead";
      case job_end::expired:
        return "expired";
      case job_end::cancelled:
        return "cancelled";
      case job_end::none:
      case job_end::replayed:
        break;
    }
    return nullptr;
  };
  if (const char* how = ended()) return how;
  const auto is_parked = [&] {
    if (!client_->get_capabilities().gates) return false;
    return !client_->browse({{}, message_state::parked, broker_id(index), {}, 1, false}).entries.empty();
  };
  if (is_parked()) return "parked";
  if (!client_->get_capabilities().browse_live) return "pending";
  // In the order in which a message passes through these states, so that a message that moves is not missed. After a
  // failed attempt or a replay, the job is in another message, whose line has the job's id.
  constexpr std::pair<message_state, const char*> kWhere[] = {
      {message_state::delayed, "scheduled"}, {message_state::ready, "queued"}, {message_state::running, "running"}};
  bool missed = false;
  for (const std::string& id : {at.message->id(), make_job_id(at.message->id(), at.line)}) {
    for (const auto& [where, word] : kWhere) {
      for (const queue_stats& stats : client_->glance("")) {
        try {
          const message_page page = client_->browse({stats.queue, where, id, {}, 1});
          if (!page.entries.empty()) return word;
          missed = missed || page.more;
        } catch (const not_found&) {
          continue;  // it was removed in the meantime
        }
      }
    }
    if (is_parked()) return "parked";
  }
  if (const char* how = ended()) return how;
  return missed ? "pending" : "unknown";
}

std::string awaited_jobs::why_missing() const {
  std::string text = " from " + client_->where();
  if (queue_.empty()) return text;
  try {
    const std::vector<queue_stats> stats = client_->glance(queue_);
    if (stats.empty() || !stats.front().consumers) return text;
    const std::uint64_t workers = *stats.front().consumers;
    text += workers == 0   ? ": no worker takes"
            : workers == 1 ? ": 1 worker takes"
                           : ": " + std::to_string(workers) + " workers take";
    text += " jobs of queue \"" + queue_ + "\"";
    text += workers == 0 ? "; start one: leveret worker" : "; ask why the job waits: leveret jobs why ID";
  } catch (const error& wrong) {
    text += std::string("; cannot find out whether a worker takes its jobs: ") + wrong.what();
  }
  return text;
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
