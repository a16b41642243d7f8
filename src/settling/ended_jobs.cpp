#include "settling/ended_jobs.hpp"

#include <algorithm>
#include <charconv>
#include <optional>
#include <string_view>
#include <unordered_map>
#include <utility>

#include "codec/json_fields.hpp"
#include "codec/scanner.hpp"
#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

/// Removes digits from the front, and returns their value.
std::int64_t take_number(std::string_view& text) {
  std::int64_t number = 0;
  const auto read = std::from_chars(text.data(), text.data() + text.size(), number);
  text.remove_prefix(static_cast<std::size_t>(read.ptr - text.data()));
  return number;
}

bool take(std::string_view& text, std::string_view expected) {
  if (text.substr(0, expected.size()) != expected) return false;
  text.remove_prefix(expected.size());
  return true;
}

/// Calls `then` for each result in a chunk, with its line, its value, and the value's type if it has one.
/// result_collector.hpp and append_result have written the chunk. Leaves out jobs that did not succeed.
template <class Then>
void for_each_result(std::string_view chunk, Then&& then) {
  while (!chunk.empty()) {
    const std::string_view whole = json::take_line(chunk);
    std::string_view left = whole;
    if (!take(left, R"({"line":)")) continue;
    auto line = static_cast<std::uint32_t>(take_number(left));
    left = left.substr(1, left.size() - 2);  // the text between the comma and the last bracket
    if (take(left, R"("results":)")) {
      for (json::element_scanner each(left); each.next(); ++line) then(line, each.raw_value(), std::string_view());
      continue;
    }
    std::int64_t count = 1;
    if (take(left, R"("count":)")) {
      count = take_number(left);
      left.remove_prefix(1);
    }
    std::string_view type;
    if (take(left, R"("value_type":)")) {
      json::member_scanner members(whole);
      // The scanner refuses a type that is too deep. The notice then leaves it out with the result, so it does not
      // matter where exactly the type ends.
      type = members.next() && members.next() ? members.raw_value() : left.substr(0, left.rfind(R"(,"result":)"));
      left.remove_prefix(std::min(left.size(), type.size() + 1));
    }
    if (!take(left, R"("result":)")) continue;
    for (; count > 0; --count) then(line++, left, type);
  }
}

/// Finds when the attempts of a chunk's lines began.
class start_finder {
 public:
  explicit start_finder(const result_chunk& chunk) : starts_(chunk.starts) {
    std::sort(starts_.begin(), starts_.end(), [](const auto& a, const auto& b) { return a.line < b.line; });
  }
  /// 0: unknown.
  [[nodiscard]] unix_ms of(std::uint32_t line) const noexcept {
    const auto found = std::partition_point(starts_.begin(), starts_.end(),
                                            [line](const auto& each) { return each.line + each.count <= line; });
    return found != starts_.end() && found->line <= line ? found->time : 0;
  }

 private:
  std::vector<result_chunk::start> starts_;
};

/// Finds the lines of a message by their jobs. A job's number is usually the position of its line, unless the job was
/// published again.
class line_finder {
 public:
  line_finder(const work& w, line_returner& returner) : work_(w), returner_(returner) {}

  /// Returns the position, and leaves the job as `who` and in the returner's `identified`. Nullopt if no line has this
  /// job.
  std::optional<std::uint32_t> find(std::string_view root, std::uint32_t number) {
    const std::uint32_t likely = number - 1;
    if (likely < work_.lines() && is(likely, root, number)) return likely;
    if (places_.empty()) {
      for (std::uint32_t i = 0; i < work_.lines(); ++i) {
        identify(i);
        places_.emplace(make_job_id(who_.result_id, who_.result_line), i);
      }
    }
    const auto found = places_.find(make_job_id(root, number));
    return found != places_.end() && is(found->second, root, number) ? std::optional(found->second) : std::nullopt;
  }
  [[nodiscard]] const job_identity& who() const noexcept { return who_; }

 private:
  void identify(std::uint32_t place) { who_ = returner_.identify(work_.what().msg, work_.line(place), place); }
  bool is(std::uint32_t place, std::string_view root, std::uint32_t number) {
    identify(place);
    return who_.result_line == number && who_.result_id == root;
  }

  const work& work_;
  line_returner& returner_;
  job_identity who_;
  std::unordered_map<std::string, std::uint32_t> places_;
};

/// Recognises lines without decoding them: the task is the same as in a decoded line, and without an id the job belongs
/// to its position.
class like_lines {
 public:
  void remember(std::string_view task, std::string_view line) {
    begin_.assign(kTask).append(task).append("\"");
    if (line.substr(0, begin_.size()) != begin_) begin_.clear();
  }
  [[nodiscard]] bool has(std::string_view line) const noexcept {
    if (begin_.empty() || line.substr(0, begin_.size()) != begin_) return false;
    line.remove_prefix(begin_.size());
    if (line.find('\\') != std::string_view::npos) return false;
    for (std::size_t at = line.find(kId); at != std::string_view::npos; at = line.find(kId, at + 1)) {
      if (line[at - 1] == '"') return false;
    }
    return true;
  }
  [[nodiscard]] std::string_view task() const noexcept {
    return std::string_view(begin_).substr(kTask.size(), begin_.size() - kTask.size() - 1);
  }

 private:
  static constexpr std::string_view kTask = R"({"task":")";
  static constexpr std::string_view kId = "id\"";

  std::string begin_;
};

/// Empty if the job continues.
std::string_view state_of(line_fate fate) {
  switch (fate) {
    case line_fate::dead:
      return "dead";
    case line_fate::expired:
      return "expired";
    case line_fate::cancelled:
      return "cancelled";
    case line_fate::retry:
    case line_fate::retry_after:
    case line_fate::parked:
    case line_fate::put_back:
    case line_fate::held:
    case line_fate::call_ended:
      break;
  }
  return {};
}

ended_job told_of(const failed_line& failed) {
  ended_job job;
  job.id = failed.id;
  job.state = state_of(failed.fate);
  job.reason = failed.reason;
  if (failed.fate != line_fate::cancelled) job.error = failed.error;
  job.attempts = failed.next_retry_count;
  job.started = failed.started;
  return job;
}

}  // namespace

void add_again(packer& lines, const message& m, std::string_view line) {
  if (is_notice_queue(m.queue)) {
    const std::vector<std::string> singles = single_notices(line);
    for (const std::string& each : singles) lines.add(each);
    if (!singles.empty()) return;
  }
  lines.add(line);
}

std::string own_notice_queue(const std::vector<std::string>& queues) {
  const auto found =
      std::find_if(queues.begin(), queues.end(), [](const auto& each) { return each != kFailureNotices; });
  return found == queues.end() ? std::string() : *found;
}

void set_notice_queue(delivery& d, const std::string& own_queue) {
  std::vector<header>& headers = d.msg.headers;
  if (d.refused) remove_header(headers, kHeaderEnded);
  if (own_queue.empty() || d.msg.find_header(kHeaderEnded) != nullptr) return;
  if (is_notice_queue(d.msg.queue)) return;
  headers.push_back({kHeaderEnded, own_queue});
}

void copy_to_own_queue(std::vector<message>& notices, const std::vector<std::string>& own, unix_ms now,
                       const random_source& random) {
  if (own.empty()) return;
  for (std::size_t i = 0, told = notices.size(); i < told; ++i) {
    if (std::find(own.begin(), own.end(), notices[i].queue) != own.end()) continue;
    message copy = notices[i];
    copy.queue = own_notice_queue(own);
    if (copy.queue.empty()) return;
    copy.id = make_message_id(now, random);
    notices.push_back(std::move(copy));
  }
}

void ended_jobs::add(const message& m, ended_job job) {
  const std::string* const queue = m.headers.empty() ? nullptr : m.find_header(kHeaderEnded);
  if (queue == nullptr || queue->empty()) return;
  queue_ = *queue;
  const std::string came_from = base_queue(m.queue);
  job.queue = came_from;
  if (job.ended == 0) job.ended = wall_clock_now();
  put(job);
}

void ended_jobs::put(const ended_job& job) {
  if (!last_) last_.emplace();
  if (last_->add(job)) return;
  lines_.add(last_->take());
  static_cast<void>(last_->add(job));  // always fits: it is the first one now
}

void ended_jobs::finish_last() {
  if (last_) lines_.add(last_->take());
  last_.reset();
}

void ended_jobs::add(const work& w, const std::vector<result_chunk>& results, const std::vector<failed_line>& failures,
                     unix_ms now, line_returner& returner) {
  const message& m = w.what().msg;
  const std::string* const queue = m.headers.empty() ? nullptr : m.find_header(kHeaderEnded);
  if (queue == nullptr || queue->empty()) return;
  queue_ = *queue;
  const std::string came_from = base_queue(m.queue);
  line_finder lines(w, returner);
  like_lines alike;
  const auto add_line = [&](std::uint32_t place, ended_job job) {
    const decoded_job* const decoded = returner.identified();
    if (decoded != nullptr && !decoded->foreign) {
      job.task = decoded->task;
      job.line = w.line(place);
      alike.remember(decoded->task, job.line);
    }
    put(job);
  };
  for (const result_chunk& chunk : results) {
    if (queue_ == kFailureNotices) break;
    const std::uint32_t own = chunk.id == m.id ? w.lines() : 0;
    const start_finder starts(chunk);
    ended_job job;
    job.state = "succeeded";
    job.queue = came_from;
    job.ended = now;
    for_each_result(chunk.data, [&](std::uint32_t number, std::string_view result, std::string_view type) {
      job.started = starts.of(number);
      job.result = result;
      job.value_type = type;
      if (number - 1 < own && alike.has(w.line(number - 1))) {
        const bool follows = std::exchange(job.number, number) != 0;  // the job before it came this way too
        job.id = m.id;
        job.task = alike.task();
        job.line = w.line(number - 1);
        if (!follows || !last_ || !last_->add_alike(number, job)) put(job);
        return;
      }
      job.number = 0;
      job.task = job.line = {};
      const std::optional<std::uint32_t> place = lines.find(chunk.id, number);
      if (!place) return;
      job.id = lines.who().id;
      add_line(*place, job);
    });
  }
  for (const failed_line& failed : failures) {
    if (state_of(failed.fate).empty()) continue;
    ended_job job = told_of(failed);
    job.queue = came_from;
    job.ended = now;
    std::string_view root;
    std::uint32_t number = 0;
    const auto place = split_job_id(failed.id, root, number) ? lines.find(root, number) : std::nullopt;
    place ? add_line(*place, job) : put(job);
  }
}

void ended_jobs::add(ended_jobs&& others) {
  if (others.empty()) return;
  others.finish_last();
  queue_ = std::move(others.queue_);
  for (const packed& batch : others.lines_.take()) {
    for (std::string_view left = batch.lines; !left.empty();) lines_.add(json::take_line(left));
  }
}

std::vector<message> ended_jobs::take(unix_ms now, const random_source& random) {
  finish_last();
  std::vector<message> all;
  for (const packed& batch : lines_.take()) {
    message& m = all.emplace_back();
    m.id = make_message_id(now, random);
    m.queue = queue_;
    m.data = body(batch.lines);
    m.jobs = batch.jobs;
  }
  return all;
}

}  // namespace leveret::core
