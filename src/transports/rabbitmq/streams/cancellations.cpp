#include "transports/rabbitmq/streams/cancellations.hpp"

#include <algorithm>
#include <utility>

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kCancelTask = "leveret.cancel";
constexpr const char* kTerminateTask = "leveret.terminate";
constexpr const char* kKeptHeader = "x-leveret-kept";  // its writer sends it to both streams
constexpr const char* kReading = "it reads the cancellations";
constexpr std::size_t kCancelPack = 64u << 10;
constexpr std::uint64_t kCopyWithinMs = 10'000;

std::size_t hash_of(const incoming& m) {
  return std::hash<std::string>()(m.props.message_id + std::string(m.data.view()));
}

void write_cancellation(json_writer& line, const cancellation& job) {
  line.clear();
  line.begin_object();
  (void)line.member("task").string(job.terminate ? kTerminateTask : kCancelTask);
  line.member("id").string_lossy(job.id);
  line.member("retry_count").integer(0);
  line.end_object();
}

}  // namespace

cancellations::cancellations(reactor& r, link& l, control& c, loop& to, random_source random)
    : reactor_(r), control_(c), loop_(to), random_(std::move(random)) {
  l.on_down([this](const failure&) {
    current_.clear();
    if (watched() && problem_.empty()) set_problem(kReading);
  });
}

void cancellations::cancel(const std::vector<cancellation>& jobs, done then) {
  if (jobs.empty()) return then({});
  std::vector<message> messages;
  std::string text;
  std::uint32_t count = 0;
  const unix_ms now = loop_.wall();
  unix_ms time = 0;  // of all cancellations in `text`
  const auto close_pack = [&] {
    message& m = messages.emplace_back();
    m.id = make_message_id(time, random_);
    m.data = body(text);
    m.jobs = std::exchange(count, 0);
    m.headers = {{kKeptHeader, "1"}};
    text.clear();
  };
  json_writer line;
  for (const cancellation& job : jobs) {
    write_cancellation(line, job);
    if (!text.empty() && (text.size() + line.text().size() >= kCancelPack || job.time_at(now) != time)) close_pack();
    time = job.time_at(now);
    text += line.text();
    text += '\n';
    ++count;
  }
  close_pack();
  const auto written = [left = std::make_shared<int>(2), failed = std::make_shared<maybe_failure>(),
                        then = std::move(then)](const maybe_failure& why) {
    if (why) *failed = failure{why->code, "cannot cancel jobs: " + why->text};
    if (--*left == 0) then(*failed);
  };
  control_.tell(kCancelledStream, messages, written);
  control_.tell(kControlStream, std::move(messages), written);
}

void cancellations::watch(std::function<void(cancelled_job)> on_cancelled, done then) {
  then_ = std::move(then);
  if (watched()) {
    current_.clear();
    for (const auto& [stream, reader] : followed_) reader->catch_up();
    return;
  }
  on_cancelled_ = std::make_shared<std::function<void(cancelled_job)>>(std::move(on_cancelled));
  set_problem(kReading);
  follow(kCancelledStream, [this](const incoming& m, std::int64_t place) { take_kept(m, place); });
}

void cancellations::follow(const char* stream, std::function<void(const incoming&, std::int64_t)> on_message) {
  if (followed_.count(stream) != 0) return;
  followed_stream s;
  s.name = stream;
  s.on_message = std::move(on_message);
  s.on_current = [this, stream] { become_current(stream); };
  s.on_behind = [this, stream] {
    current_.erase(stream);
    if (problem_.empty()) set_problem(kReading);
  };
  s.on_late = [this, stream](failure why) {
    current_.erase(stream);
    set_problem(why.text);
    if (then_) {
      std::exchange(then_, nullptr)(std::move(why));
    } else if (why.code != errc::closed) {
      control_.warn("cancelled_jobs_unknown", why.text + kStartsNoJob);
    }
  };
  followed_[stream] = control_.follow(std::move(s));
}

// `leveret.control` is read second, when it is known which of its messages have a copy.
void cancellations::become_current(const std::string& stream) {
  current_.insert(stream);
  follow(kControlStream, [this](const incoming& m, std::int64_t) { take_recent(m); });
  if (current_.size() != followed_.size()) return;
  set_problem({});
  if (then_) std::exchange(then_, nullptr)({});
}

void cancellations::set_problem(std::string text) {
  problem_ = std::move(text);
  on_problem_();
}

void cancellations::take_kept(const incoming& m, std::int64_t place) {
  if (!std::exchange(has_first_, true) && place > 0) {
    control_.warn("cancellations_lost", std::string("the stream \"") + kCancelledStream + "\" has lost its first " +
                                            std::to_string(place) + " messages, so cancelled jobs may run; " +
                                            kStreamPolicy);
  }
  if (text_header(m.props, kKeptHeader).empty()) {
    const std::size_t hash = hash_of(m);
    if (!copied_.insert(hash).second || to_copy_.erase(hash) != 0) return;  // it was passed on before
  }
  pass_on(m);
}

void cancellations::take_recent(const incoming& m) {
  if (!text_header(m.props, kKeptHeader).empty()) return;
  const std::size_t hash = hash_of(m);
  if (copied_.count(hash) != 0 || !pass_on(m)) return;
  message& same = to_copy_[hash];
  same.id = m.props.message_id;
  same.data = m.data;
  copy_later();
}

bool cancellations::pass_on(const incoming& m) {
  const std::string_view data = m.data.view();
  const std::vector<std::uint32_t> offsets = split_lines(data);
  // Another program's message may have no time. Then its cancellations concern every job with these ids.
  const unix_ms time = is_unique_id(m.props.message_id) ? time_of(m.props.message_id) : INT64_MAX / 2;
  std::vector<cancelled_job> jobs;
  for (std::size_t i = 0; i + 1 < offsets.size(); ++i) {
    decoded_job job;
    refused_line why;
    const std::string_view line = data.substr(offsets[i], offsets[i + 1] - 1 - offsets[i]);
    if (!codec_.decode(line, job, why) || job.foreign) continue;
    const bool terminate = job.task == kTerminateTask;
    if (terminate || job.task == kCancelTask) jobs.push_back({std::string(job.id), terminate, time});
  }
  if (jobs.empty()) return false;
  loop_.post([to = on_cancelled_, jobs = std::move(jobs)]() mutable {
    for (cancelled_job& job : jobs) (*to)(std::move(job));
  });
  return true;
}

// Each worker waits for a random time, so that the others see the first one's copies and make none.
void cancellations::copy_later() {
  if (std::exchange(copy_armed_, true)) return;
  reactor_.after(std::chrono::milliseconds(random_() % kCopyWithinMs), [this] {
    copy_armed_ = false;
    copy();
  });
}

void cancellations::copy() {
  if (to_copy_.empty()) return;
  std::vector<message> messages;
  messages.reserve(to_copy_.size());
  for (const auto& [hash, m] : to_copy_) messages.push_back(m);
  const auto sent = std::make_shared<std::map<std::size_t, message>>(std::exchange(to_copy_, {}));
  control_.tell(kCancelledStream, std::move(messages), [this, sent](const maybe_failure& why) {
    if (!why || why->code == errc::closed) return;
    for (auto& [hash, m] : *sent) {
      if (copied_.count(hash) == 0) to_copy_.emplace(hash, std::move(m));
    }
    copy_later();
  });
}

}  // namespace leveret::core::rabbitmq
