#include "pools/outcome_stream.hpp"

#include <unistd.h>

#include <algorithm>
#include <climits>
#include <cstring>

#include "base/system.hpp"
#include "gates/stored_form.hpp"

namespace leveret::core {
namespace {

constexpr std::uint32_t kLookForClosedMs = 100;

}  // namespace

void outcome_writer::begin(outcome_event::kind what) {
  buffer_.clear();
  number(std::uint32_t{0});  // the length, which is set at the end
  number(static_cast<std::uint8_t>(what));
}

void outcome_writer::text(std::string_view bytes) {
  number(static_cast<std::uint32_t>(bytes.size()));
  buffer_.append(bytes);
}

void outcome_writer::result(packed_line line, const job_identity& who, std::string_view json, unix_ms started) {
  // Called once for each job. Written in one piece, because each append costs as much as running a short job.
  buffer_.resize(sizeof(std::uint32_t) + sizeof(outcome_event::kind) + sizeof line + sizeof(std::uint32_t) +
                 who.result_id.size() + sizeof who.result_line + sizeof(std::uint32_t) + json.size() + sizeof started);
  char* to = buffer_.data();
  const auto add_number = [&to](auto value) {
    std::memcpy(to, &value, sizeof value);
    to += sizeof value;
  };
  const auto add_text = [&](std::string_view bytes) {
    add_number(static_cast<std::uint32_t>(bytes.size()));
    to = std::copy(bytes.begin(), bytes.end(), to);
  };
  add_number(std::uint32_t{0});  // as in `begin`
  add_number(outcome_event::kind::result);
  add_number(line);
  add_text(who.result_id);
  add_number(who.result_line);
  add_text(json);
  add_number(started);
  send();
}

void outcome_writer::failure(packed_line line, const job_identity& who, const failed_line& failed,
                             std::string_view dead_reason, std::uint32_t attempts) {
  begin(outcome_event::kind::failure);
  number(line);
  text(who.result_id);
  number(who.result_line);
  number(static_cast<std::uint8_t>(failed.fate));
  number(failed.next_retry_count);
  number(std::int64_t{failed.delay.count()});
  number(std::int64_t{failed.started});
  text(failed.id);
  text(failed.text);
  text(failed.reason);
  text(failed.error);
  text(failed.task);
  text(dead_reason);
  number(attempts);
  number(static_cast<std::uint32_t>(failed.holds.size()));
  for (const rate_hold& hold : failed.holds) {
    text(hold.gate);
    number(hold.until);
  }
  if (failed.fate == line_fate::parked) {
    const job_wait& wait = failed.wait;
    const stored_wait until = stored_form(wait.until);
    for (const std::string* each : {&wait.steps, &wait.until.gate, &until.from, &until.to}) text(*each);
    number(until.entries);
    number(wait.due);
  }
  send();
}

void outcome_writer::progress(std::string_view job_id, std::string_view reply, std::string_view body) {
  begin(outcome_event::kind::progress);
  text(job_id);
  text(reply);
  text(body);
  send();
}

void outcome_writer::steps(std::string_view message_id, std::string_view job_id, std::string_view gate) {
  begin(outcome_event::kind::steps);
  text(job_id);
  text(message_id);
  text(gate);
  send();
}

void outcome_writer::stack(std::string_view job_id, const std::optional<std::string>& found) {
  begin(outcome_event::kind::stack);
  text(job_id);
  text(found.value_or(""));
  number(static_cast<std::uint8_t>(found.has_value()));
  send();
}

void outcome_writer::task(const described_task& t) {
  begin(outcome_event::kind::task);
  text(t.name);
  text(t.queue);
  number(t.max_retries);
  number(t.hard_limit_ms);
  text(t.signature);
  text(t.source);
  send();
}

void outcome_writer::fact(std::string_view name, std::string_view value) {
  begin(outcome_event::kind::fact);
  text(name);
  text(value);
  send();
}

void outcome_writer::notify() const noexcept {
  // If it was set, the worker process has been told, and has not started to look yet.
  if (state_.header().news.exchange(1, std::memory_order_seq_cst) != 0) return;
  os::set_event(news_);
}

void outcome_writer::send() {
  const auto length = static_cast<std::uint32_t>(buffer_.size() - sizeof(std::uint32_t));
  std::memcpy(buffer_.data(), &length, sizeof length);
  shared_writer& w = state_.writer(writer_);
  char* ring = state_.ring(writer_);
  std::size_t sent = 0;
  while (sent < buffer_.size()) {
    const std::uint64_t written = w.written.load(std::memory_order_relaxed);
    const std::uint32_t space = w.space.load(std::memory_order_acquire);
    const std::size_t room = kRingBytes - static_cast<std::size_t>(written - w.read.load(std::memory_order_acquire));
    if (room == 0) {
      // Set before this thread checks again. The reader first moves `read`, and then checks this flag, so at least one
      // of them sees the other. The reader cannot decide by the ring being full at its start, because it may fill up in
      // between.
      w.blocked.store(1, std::memory_order_seq_cst);
      if (written - w.read.load(std::memory_order_seq_cst) == kRingBytes) {
        // A closed pool reads nothing any more. A child that was still starting must be able to end.
        if (state_.header().closed.load(std::memory_order_acquire) != 0) return;
        notify();
        os::futex_wait(w.space, space, kLookForClosedMs);
      }
      w.blocked.store(0, std::memory_order_relaxed);
      continue;
    }
    const std::size_t begin = written % kRingBytes;
    const std::size_t n = std::min({buffer_.size() - sent, room, kRingBytes - begin});
    std::memcpy(ring + begin, buffer_.data() + sent, n);
    sent += n;
    w.written.store(written + n, std::memory_order_release);
  }
  if (sent > kSmallBytes) std::string().swap(buffer_);
}

void outcome_reader::take(const shared_state& state, std::uint32_t writer) {
  shared_writer& w = state.writer(writer);
  const std::uint64_t written = w.written.load(std::memory_order_acquire);
  std::uint64_t read = w.read.load(std::memory_order_relaxed);
  // In the second case, a child has written to the wrong place.
  if (written == read || written - read > kRingBytes) return;
  const char* ring = state.ring(writer);
  while (read < written) {
    const std::size_t begin = read % kRingBytes;
    const std::size_t n = std::min(static_cast<std::size_t>(written - read), kRingBytes - begin);
    kept_.append(ring + begin, n);
    read += n;
  }
  w.read.store(read, std::memory_order_seq_cst);
  w.space.fetch_add(1, std::memory_order_seq_cst);
  if (w.blocked.load(std::memory_order_seq_cst) != 0) os::futex_wake(w.space, INT_MAX);
}

bool outcome_reader::next(std::size_t& at, std::string_view& event) const noexcept {
  std::uint32_t length = 0;
  if (kept_.size() - at < sizeof length) return false;
  std::memcpy(&length, kept_.data() + at, sizeof length);
  if (kept_.size() - at - sizeof length < length) return false;
  event = std::string_view(kept_).substr(at + sizeof length, length);
  at += sizeof length + length;
  return true;
}

void outcome_reader::reset(const shared_state& state, std::uint32_t writer) noexcept {
  kept_.clear();
  shared_writer& w = state.writer(writer);
  w.read.store(w.written.load(std::memory_order_acquire), std::memory_order_release);
}

namespace {

class fields {
 public:
  explicit fields(std::string_view event) : left_(event) {}
  template <class T>
  T number() noexcept {
    T value{};
    if (left_.size() >= sizeof value) {
      std::copy_n(left_.begin(), sizeof value, reinterpret_cast<char*>(&value));
      left_.remove_prefix(sizeof value);
    }
    return value;
  }
  std::string_view text() noexcept {
    const std::size_t n = std::min<std::size_t>(number<std::uint32_t>(), left_.size());
    const std::string_view all = left_.substr(0, n);
    left_.remove_prefix(n);
    return all;
  }

 private:
  std::string_view left_;
};

}  // namespace

bool outcome_reader::parse(std::string_view event, outcome_event& out, child_description& said) {
  fields f(event);
  const auto kind = f.number<std::uint8_t>();
  // No child of this pool writes other kinds.
  if (kind < 1 || kind > static_cast<std::uint8_t>(outcome_event::kind::stack)) return false;
  out.what = static_cast<outcome_event::kind>(kind);
  if (out.what == outcome_event::kind::fact) {
    const std::string_view name = f.text();
    said.facts[std::string(name)] = f.text();
    return false;
  }
  if (out.what == outcome_event::kind::task) {
    described_task& task = said.tasks.emplace_back();
    task.name = f.text();
    task.queue = f.text();
    task.max_retries = f.number<std::int32_t>();
    task.hard_limit_ms = f.number<std::int64_t>();
    task.signature = f.text();
    task.source = f.text();
    return false;
  }
  if (out.what == outcome_event::kind::progress || out.what == outcome_event::kind::steps) {
    out.result_id = f.text();
    out.dead_reason = f.text();
    out.json = f.text();
    return true;
  }
  if (out.what == outcome_event::kind::stack) {
    out.result_id = f.text();
    out.json = f.text();
    out.answered = f.number<std::uint8_t>() != 0;
    return true;
  }
  out.line = f.number<packed_line>();
  out.result_id = f.text();
  out.result_line = f.number<std::uint32_t>();
  if (out.what == outcome_event::kind::result) {
    out.json = f.text();
    out.started = f.number<unix_ms>();
    return true;
  }
  out.failure.fate = static_cast<line_fate>(f.number<std::uint8_t>());
  out.failure.next_retry_count = f.number<std::uint32_t>();
  out.failure.delay = std::chrono::milliseconds(f.number<std::int64_t>());
  out.failure.started = f.number<std::int64_t>();
  out.failure.id = f.text();
  out.failure.text = f.text();
  out.failure.reason = f.text();
  out.failure.error = f.text();
  out.failure.task = f.text();
  out.dead_reason = f.text();
  out.attempts = f.number<std::uint32_t>();
  out.failure.holds.resize(std::min<std::size_t>(f.number<std::uint32_t>(), event.size()));
  for (rate_hold& hold : out.failure.holds) hold = {std::string(f.text()), f.number<unix_ms>()};
  job_wait& wait = out.failure.wait;  // empty unless the job is parked
  std::string gate;
  stored_wait until;
  for (std::string* each : {&wait.steps, &gate, &until.from, &until.to}) *each = f.text();
  until.entries = f.number<std::uint64_t>();
  wait.until = read_wait(std::move(gate), std::move(until), false);
  wait.due = f.number<unix_ms>();
  return true;
}

}  // namespace leveret::core
