#include "codec/notices.hpp"

#include <algorithm>
#include <optional>
#include <utility>

#include "codec/scanner.hpp"
#include "message/ids.hpp"

namespace leveret::core {
namespace {

/// One thread processes all jobs of a notice, one after another.
constexpr std::uint32_t kMaxJobs = 128;
/// A notice with this size gets no more jobs, because it may be published again and should be short.
constexpr std::size_t kFullBytes = std::size_t{16} << 10;
constexpr std::size_t kOwnDepth = 5;      // levels of the notice around the job's data
constexpr std::size_t kEntryBytes = 128;  // room for the names in an entry, and for the end of the notice
constexpr std::string_view kNoticeEnd = R"(]}],"retry_count":0})";

/// How much of a job the notice contains.
enum class detail : std::uint8_t { all, no_result, no_arguments, no_job };

void add_text(std::string& out, std::string_view name, std::string_view text) {
  if (text.empty()) return;
  out.append(out.back() == '{' ? "\"" : ",\"").append(name).append("\":");
  json::append_string_lossy(out, text);
}

void add_number(std::string& out, std::string_view name, std::int64_t number) {
  if (number == 0) return;
  out.append(out.back() == '{' ? "\"" : ",\"").append(name).append("\":");
  json::append_integer(out, number);
}

void add_headers(std::string& out, std::string_view line) {
  out.append("{");
  for (json::member_scanner members(line); members.next();) {
    if (members.key() == "headers") out.append(R"("headers":)").append(members.raw_value());
  }
  out.append("}");
}

void add_job(std::string& out, std::uint32_t number, const ended_job& job, detail told) {
  out.append(R"({"line":)");
  json::append_unsigned(out, number);
  if (job.state != "succeeded") {
    add_text(out, "state", job.state);
    add_text(out, "reason", job.reason);
    add_text(out, "error", job.error);
    add_number(out, "attempts", job.attempts);
  }
  add_number(out, "started", job.started);
  if (told != detail::all) out.append(R"(,"cut":true)");
  if (told == detail::all && !job.result.empty()) {
    if (!job.value_type.empty()) out.append(R"(,"value_type":)").append(job.value_type);
    out.append(R"(,"result":)").append(job.result);
  }
  if (told != detail::no_job && !job.line.empty()) {
    out.append(R"(,"job":)");
    told == detail::no_arguments ? add_headers(out, job.line) : static_cast<void>(out.append(job.line));
  }
  out.push_back('}');
}

bool is_deeper(std::string_view text, std::size_t most) {
  if (text.size() <= most) return false;
  // Usually there are fewer brackets in total.
  const auto brackets = std::count(text.begin(), text.end(), '[') + std::count(text.begin(), text.end(), '{');
  return static_cast<std::size_t>(brackets) > most && json::nesting(text, most + 1) > most;
}

/// The members of a line between its task and its retry count, each with a comma in front. Nullopt if it is not the
/// line of a first attempt, or was not written by `append_job`.
std::optional<std::string_view> members_of(std::string_view line, std::string_view task) {
  constexpr std::string_view kBegin = R"({"task":")";
  constexpr std::string_view kEnd = R"(,"retry_count":0})";
  const std::size_t head = kBegin.size() + task.size() + 1;
  if (line.size() < head + kEnd.size()) return std::nullopt;
  const std::size_t tail = line.size() - kEnd.size();
  const bool is_plain = line.substr(0, kBegin.size()) == kBegin && line.substr(kBegin.size(), task.size()) == task &&
                        line[head - 1] == '"' && line[head] == ',' && line.substr(tail) == kEnd;
  return is_plain ? std::optional(line.substr(head, tail - head)) : std::nullopt;
}

/// Adds a value of `jobs`, and a comma. If a job has only positional arguments, the value is their array.
void add_sent(text_buffer& out, std::string_view members) {
  constexpr std::string_view kArgs = R"(,"args":[)";
  // Any further member would have a colon.
  if (members.substr(0, kArgs.size()) == kArgs && members.find(':', kArgs.size()) == std::string_view::npos) {
    out.append(members.substr(kArgs.size() - 1));
  } else {
    out.push('{');
    if (!members.empty()) out.append(members.substr(1));
    out.push('}');
  }
  out.push(',');
}

/// Replaces `entry` with an entry for each of its jobs.
void split_entry(std::string_view entry, std::vector<std::string>& into) {
  std::string shared = "{";
  std::vector<std::pair<std::string_view, json::element_scanner>> columns;  // a value for each job
  for (json::member_scanner members(entry); members.next();) {
    if (members.key() == "lines" || members.key() == "results" || members.key() == "jobs") {
      columns.emplace_back(members.raw_key(), members.raw_value());
    } else {
      shared.append(members.raw_key()).append(":").append(members.raw_value()).append(",");
    }
  }
  if (columns.empty()) into.emplace_back(entry);
  const auto next = [](auto& column) { return column.second.next(); };
  while (!columns.empty() && std::all_of(columns.begin(), columns.end(), next)) {
    std::string& one = into.emplace_back(shared);
    for (const auto& [key, values] : columns) one.append(key).append(":[").append(values.raw_value()).append("],");
    one.back() = '}';
  }
}

/// The entry of a single job with less detail. At most `most_error` bytes of its error remain.
std::string cut_entry(std::string_view entry, detail told, std::size_t most_error) {
  std::string out = R"({"cut":true)";
  for (json::member_scanner members(entry); members.next();) {
    const std::string& key = members.key();
    std::string_view value = members.raw_value();
    if (key == "lines" || key == "jobs") value = value.substr(1, value.size() - 2);  // a list of one
    if (key == "line" || key == "lines") {
      out.append(R"(,"line":)").append(value);
    } else if (key == "job" || key == "jobs") {
      if (told == detail::no_job) continue;
      out.append(R"(,"job":)");
      if (told == detail::no_arguments) {
        add_headers(out, value);
      } else if (value.substr(0, 1) == "[") {
        out.append(R"({"args":)").append(value).append("}");
      } else {
        out.append(value);
      }
    } else if (std::string error; key == "error" && json::unescape(value, error)) {
      add_text(out, key, std::string_view(error).substr(0, most_error));
    } else if (key != "result" && key != "results" && key != "value_type" && key != "cut" && key != "whole") {
      out.append(",").append(members.raw_key()).append(":").append(value);
    }
  }
  return out.append("}");
}

/// A notice, taken apart.
struct notice_parts {
  std::string before = R"({"task":"leveret.ended","args":[{)";
  std::vector<std::string> entries;  ///< one for each job; none if the line is not a notice
  std::string behind = "]}]";

  explicit notice_parts(std::string_view line) {
    std::string_view jobs;
    bool is_notice = false;
    for (json::member_scanner members(line); members.next();) {
      if (members.key() == "args") {
        jobs = read_argument(members.raw_value());
      } else if (members.key() == "task") {
        is_notice = members.raw_value() == R"("leveret.ended")";
      } else if (members.key() != "id") {
        behind.append(",").append(members.raw_key()).append(":").append(members.raw_value());
      }
    }
    before.append(R"("jobs":[)");
    behind.append("}");
    for (json::element_scanner each(jobs); is_notice && each.next();) split_entry(each.raw_value(), entries);
  }
  [[nodiscard]] std::string with(const std::string& entry) const { return before + entry + behind; }

 private:
  /// Returns the list of entries.
  std::string_view read_argument(std::string_view list) {
    std::string_view jobs;
    json::element_scanner args(list);
    static_cast<void>(args.next());
    for (json::member_scanner each(args.raw_value()); each.next();) {
      if (each.key() == "jobs") {
        jobs = each.raw_value();
      } else {
        before.append(each.raw_key()).append(":").append(each.raw_value()).append(",");
      }
    }
    return jobs;
  }
};

}  // namespace

void notice_writer::begin(std::string_view message, const ended_job& job) {
  message_ = message;
  task_ = job.task;
  queue_ = job.queue;
  ended_ = job.ended;
  text_.append(R"({"task":")").append(kEndedTask).append(R"(","args":[{)");
  add_text(text_, "message", message);
  add_text(text_, "task", job.task);
  add_text(text_, "queue", job.queue);
  add_number(text_, "ended", job.ended);
  text_.append(R"(,"jobs":[)");
}

bool notice_writer::add(const ended_job& job) {
  std::string_view message = job.id;
  std::uint32_t number = job.number;
  if (number == 0 && !split_job_id(job.id, message, number)) number = 1;  // another program chose the id
  if (jobs_ == 0) {
    begin(message, job);
  } else if (job.ended != ended_ || message != message_ || job.task != task_ || job.queue != queue_) {
    return false;
  }
  return add_alike(number, job);
}

bool notice_writer::add_alike(std::uint32_t number, const ended_job& job) {
  const std::size_t bytes = text_.size() + lines_.size() + results_.size() + sent_.size() + job.line.size() +
                            job.result.size() + job.value_type.size() + job.error.size();
  if (jobs_ >= kMaxJobs || (jobs_ > 0 && bytes >= kFullBytes)) return false;
  ++jobs_;
  if (!add_shared(number, job)) add_alone(number, job);
  return true;
}

// Most jobs succeed at their first attempt, and begin in the same millisecond as the next one. Together they need a
// third of the space, and are much faster to read.
bool notice_writer::add_shared(std::uint32_t number, const ended_job& job) {
  constexpr std::size_t kDeepest = kMaxDepth - kOwnDepth - 2;  // another list, and the object around the members
  if (job.state != "succeeded" || job.result.empty() || !job.value_type.empty()) return false;
  const std::string_view result = job.result;
  const std::optional<std::string_view> members = members_of(job.line, job.task);
  if (!members || result.size() + members->size() > kFullBytes || is_deeper(result, kDeepest) ||
      is_deeper(*members, kDeepest)) {
    return false;
  }
  if (job.started != started_) end_shared();
  started_ = job.started;
  lines_.append_integer(number);
  lines_.push(',');
  results_.append(result);
  results_.push(',');
  add_sent(sent_, *members);
  return true;
}

void notice_writer::end_shared() {
  if (lines_.size() == 0) return;
  const auto add_column = [this](std::string_view opening, text_buffer& values) {
    text_.append(opening).append(values.view()).back() = ']';
    values.clear();
  };
  text_.reserve(text_.size() + lines_.size() + results_.size() + sent_.size() + kEntryBytes);
  begin_entry();
  add_column(R"({"lines":[)", lines_);
  add_number(text_, "started", started_);
  add_column(R"(,"results":[)", results_);
  add_column(R"(,"jobs":[)", sent_);
  text_.push_back('}');
}

void notice_writer::begin_entry() {
  if (text_.back() != '[') text_.push_back(',');
}

void notice_writer::add_alone(std::uint32_t number, const ended_job& job) {
  constexpr std::size_t kDeepest = kMaxDepth - kOwnDepth + 1;  // includes the brackets around the job's data
  end_shared();
  begin_entry();
  const std::size_t begun = text_.size();
  const auto fits = [&] { return !is_deeper(std::string_view(text_).substr(begun), kDeepest); };
  add_job(text_, number, job, detail::all);
  if (fits()) return;
  // As a string, the entry has no levels. Readers that do not know `whole` get what fits next to it.
  const std::string whole = text_.substr(begun);
  for (const detail told : {detail::no_result, detail::no_arguments, detail::no_job}) {
    text_.resize(begun);
    add_job(text_, number, job, told);
    if (fits()) break;
  }
  if (text_.size() + 2 * whole.size() + kFullBytes > kMaxNoticeBytes) return;  // escapes may double its size
  text_.pop_back();
  add_text(text_, "whole", whole);
  text_.push_back('}');
}

std::string notice_writer::take() {
  end_shared();
  text_.append(kNoticeEnd);
  jobs_ = 0;
  return std::exchange(text_, {});
}

std::vector<std::string> single_notices(std::string_view line) {
  const notice_parts parts(line);
  std::vector<std::string> all;
  if (parts.entries.size() == 1) return all;
  for (const std::string& entry : parts.entries) all.push_back(parts.with(entry));
  return all;
}

std::vector<std::string> notices_within(std::string_view line, std::size_t most) {
  constexpr std::size_t kErrorShare = 8;  // a byte of text can take six in JSON
  const notice_parts parts(line);
  std::vector<std::string> all;
  for (const std::string& entry : parts.entries) {
    std::string& notice = all.emplace_back(parts.with(entry));
    for (const detail told : {detail::no_result, detail::no_arguments, detail::no_job}) {
      if (notice.size() > most) notice = parts.with(cut_entry(entry, told, most / kErrorShare));
    }
  }
  return all;
}

}  // namespace leveret::core
