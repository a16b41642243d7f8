/// Decoding. simdjson's DOM validates a line once, and the values of the C ABI point into its tape. For short plain
/// lines, plain.cpp writes the tape. Headers that several lines share are parsed once.
///
/// The hot path is one parse, one pass over the members, and a pass over nested containers for duplicate keys and for
/// the one depth that simdjson does not count (an empty container). There is no allocation for each line. A line that
/// is refused goes to `explain`, which reads the text again by hand. So the reason does not depend on simdjson's
/// version, or on which of several errors its algorithm finds first.
///
/// If a line has several errors, the first in this order is the reason (contracts/README.md): empty_line,
/// byte_order_mark, too_long, not_utf8, too_deep, not_json, number_range, duplicate_key, not_object, unsupported_field,
/// bad_field.
#include <algorithm>
#include <cstring>
#include <limits>
#include <new>
#include <type_traits>
#include <utility>

#include "codec/last_headers.hpp"
#include "codec/plain.hpp"
#include "codec/profile_walk.hpp"
#include "codec/scanner.hpp"
#include "codec/values.hpp"

namespace leveret::core {

namespace {

namespace dom = simdjson::dom;

static_assert(kMaxPlainBytes <= 4096, "its tape goes where a parser's initial capacity has room");
static_assert(simdjson::SIMDJSON_PADDING <= body::kPadding, "a body must have the room that simdjson reads");

constexpr std::size_t kInitialCapacity = 4096;

/// Older versions of simdjson destroy the object for this processor in `exit`, while a program may still send: uWSGI
/// runs Python's exit functions after that. So simdjson gets a copy that lasts. Only its virtual functions are used.
const simdjson::implementation* keep_implementation() noexcept {
  if (!std::has_virtual_destructor_v<simdjson::implementation>) return nullptr;
  void* const copy = ::operator new(sizeof(simdjson::implementation), std::nothrow);
  if (copy == nullptr) return nullptr;
  static_cast<void>(json::is_utf8(" "));  // the first use chooses it
  const simdjson::implementation* const chosen = simdjson::get_active_implementation();
  std::memcpy(copy, static_cast<const void*>(chosen), sizeof(simdjson::implementation));
  return simdjson::get_active_implementation() = static_cast<const simdjson::implementation*>(copy);
}
[[gnu::used]] const simdjson::implementation* const kImplementation = keep_implementation();

constexpr std::int64_t kMaxDeadlineMs = (std::int64_t{1} << 53) - 1;  // exact in the numbers of every JSON library

/// The most bytes that a line may have. Its first bytes tell whether a worker has written it.
std::size_t most_bytes_of(std::string_view line) noexcept {
  constexpr std::string_view kWithId = R"({"id":)";
  constexpr std::string_view kOfNotice = R"("task":"leveret.ended",)";
  const bool has_id = line.substr(0, kWithId.size()) == kWithId;
  const std::size_t task = has_id ? line.find(',') + 1 : 1;
  if (line.substr(task, kOfNotice.size()) == kOfNotice) return kMaxNoticeBytes;
  return has_id ? kMaxRewrittenBytes : kMaxLineBytes;
}

/// The contract's fields, in the order of their bits.
enum field : std::size_t {
  kTask,
  kId,
  kArgs,
  kKwargs,
  kRetryCount,
  kMaxRetries,
  kDeadlineMs,
  kHardLimitMs,
  kSoftLimitMs,
  kErrors,
  kExpiresAt,
  kValueTypes,
  kKey,
  kThen,
  kHeaders,
  kForeignObject,
  kRetriesOfTask,
  kFieldCount,
  kUnknown = kFieldCount
};
constexpr std::string_view kFieldNames[kFieldCount] = {"task",
                                                       "id",
                                                       "args",
                                                       "kwargs",
                                                       "retry_count",
                                                       "max_retries",
                                                       "deadline_ms",
                                                       "hard_limit_ms",
                                                       "soft_limit_ms",
                                                       "errors",
                                                       "expires_at",
                                                       "value_types",
                                                       "key",
                                                       "then",
                                                       "headers",
                                                       "foreign_object",
                                                       "retries_of_task"};
constexpr std::uint32_t bit(field f) noexcept { return std::uint32_t{1} << f; }

field find_field(std::string_view key) noexcept {
  switch (key.size()) {
    case 2:
      return key == "id" ? kId : kUnknown;
    case 3:
      return key == "key" ? kKey : kUnknown;
    case 4:
      return key == "task" ? kTask : key == "args" ? kArgs : key == "then" ? kThen : kUnknown;
    case 6:
      return key == "kwargs" ? kKwargs : key == "errors" ? kErrors : kUnknown;
    case 7:
      return key == "headers" ? kHeaders : kUnknown;
    case 10:
      return key == "expires_at" ? kExpiresAt : kUnknown;
    case 11:
      return key == "retry_count"   ? kRetryCount
             : key == "max_retries" ? kMaxRetries
             : key == "deadline_ms" ? kDeadlineMs
             : key == "value_types" ? kValueTypes
                                    : kUnknown;
    case 13:
      return key == "hard_limit_ms" ? kHardLimitMs : key == "soft_limit_ms" ? kSoftLimitMs : kUnknown;
    case 14:
      return key == "foreign_object" ? kForeignObject : kUnknown;
    case 15:
      return key == "retries_of_task" ? kRetriesOfTask : kUnknown;
    default:
      return kUnknown;
  }
}

/// Makes room for a line of `size` bytes. Doubles the buffers, so that lines of growing length do not each cause an
/// allocation.
void reserve(dom::parser& parser, std::size_t size) {
  if (size <= parser.capacity()) return;
  std::size_t capacity = kInitialCapacity;
  while (capacity < size) capacity += std::min(capacity, kSmallBytes);
  // One level more than the contract allows, so that the walk and `explain` decide, in the same way for every version.
  if (parser.allocate(capacity, kMaxDepth + 1) != simdjson::SUCCESS ||
      parser.doc.allocate(capacity) != simdjson::SUCCESS) {
    throw std::bad_alloc();
  }
}

/// A duplicate key at the top level is reported as it appears in the text.
std::string quoted(std::string_view name) {
  std::string text;
  json::append_string_lossy(text, name.substr(0, 64));
  return text;
}

bool refuse(refused_line& why, refusal code, std::string text) {
  why.code = code;
  why.text = std::move(text);
  return false;
}

/// The example has other arguments than the job, because `--hide` and logs must not show those.
[[gnu::noinline]] bool refuse_without_count(std::string_view task, refused_line& why) {
  std::string text = R"(the field "retry_count" is missing; a new job has 0 there, as in {"task":)";
  json::append_string_lossy(text, task);
  return refuse(why, refusal::bad_field, text + R"(,"args":[1,2],"retry_count":0})");
}

/// Reads the task and id of a line that is refused, if they come before the error.
void identify(std::string_view line, refused_line& why) {
  why.task.clear();
  why.id.clear();
  const auto read = [](std::string_view literal, std::string& out) {
    if (!json::unescape(literal, out) || out.size() > kMaxJobIdBytes || !json::is_utf8(out)) out.clear();
  };
  bool task = false;
  bool id = false;
  json::member_scanner members(line);
  while ((!task || !id) && members.next()) {
    if (!task && members.key() == "task") {
      task = true;
      read(members.raw_value(), why.task);
    } else if (!id && members.key() == "id") {
      id = true;
      read(members.raw_value(), why.id);
    }
  }
}

/// Finds the reason for a line that the parser or the walk refused. `found` is what the walk found, if it was the walk.
bool explain(std::string_view line, refusal found, std::string_view name, const char* parser_error, refused_line& why) {
  identify(line, why);
  if (!json::is_utf8(line)) {
    return refuse(why, refusal::not_utf8, "the line is not valid UTF-8; encode it as UTF-8");
  }
  if (json::nesting(line, kMaxDepth + 1) > kMaxDepth) {
    return refuse(why, refusal::too_deep,
                  "nested deeper than " + std::to_string(kMaxDepth) + " levels; flatten the arguments");
  }
  if (const std::size_t feed = line.find('\n'); feed != std::string_view::npos) {
    return refuse(why, refusal::not_json,
                  "a line feed at byte " + std::to_string(feed) + " of the line; write a job without line breaks");
  }
  if (line == "{") {
    return refuse(why, refusal::not_json, "the line has only \"{\"; write a job on one line, without indentation");
  }
  if (found == refusal::none) {
    const json::fault fault = json::check_grammar(line);
    if (fault.code == refusal::number_range) {
      return refuse(why, fault.code,
                    "at byte " + std::to_string(fault.offset) + ": " + fault.what + "; send it as a string");
    }
    if (fault.code != refusal::none) {
      return refuse(why, fault.code, "not valid JSON at byte " + std::to_string(fault.offset) + ": " + fault.what);
    }
    // The two readers disagree. The line is refused, and the text says so, so that fuzzers and users can report it.
    return refuse(why, refusal::not_json, std::string("not valid JSON: ") + parser_error);
  }
  return refuse(why, found, "the key " + quoted(name) + " appears twice in one object; keep one of them");
}

/// Clears the fields that not every line sets. One by one, because compilers clear the whole object with `rep stos`,
/// which takes longer than reading a plain line.
void clear(decoded_job& out) noexcept {
  out.foreign = false;
  out.task_number = 0;
  out.id = {};
  out.max_retries.reset();
  out.deadline_ms.reset();
  out.hard_limit_ms.reset();
  out.soft_limit_ms.reset();
  out.expires_at.reset();
  out.value_types.reset();
  out.headers.reset();
  out.whole = {};
}

/// Reads a field that must be an integer from `low` to `high`.
bool read_integer(const tape& nodes, std::size_t at, std::int64_t low, std::int64_t high, std::int64_t& out) noexcept {
  if (nodes.type(at) != 'l') return false;
  out = nodes.integer(at);
  return out >= low && out <= high;
}

}  // namespace

struct line_codec::state {
  dom::parser parser;
  std::vector<std::string_view> keys;  // scratch: unknown top-level keys
  walk_buffers deeper;                 // scratch: for one nested object
  std::string padded;                  // for `check`
  std::string label;                   // the text of a foreign object's id
  plain_reader plainly;
  last_headers before;
  const leveret_value no_args = empty_array();
  const leveret_value no_kwargs = empty_object();
  std::size_t values[kFieldCount];  // of the current line, if `seen` has the bit
  std::uint32_t seen = 0;

  [[nodiscard]] bool decode(std::string_view line, decoded_job& out, refused_line& why);
  [[nodiscard]] bool decode_any(std::string_view line, decoded_job& out, refused_line& why);
  [[nodiscard]] bool decode_headers(std::string_view line, std::string_view rest, decoded_job& out, refused_line& why);
  [[nodiscard]] bool read_members(const tape& nodes, profile_walk& walk);
  [[nodiscard]] bool read_job(const tape& nodes, decoded_job& out, refused_line& why);
  [[nodiscard]] bool read_rare_fields(const tape& nodes, decoded_job& out, refused_line& why);
  [[nodiscard]] bool read_foreign(const tape& nodes, decoded_job& out, refused_line& why);
  bool bad(field f, const char* expected, refused_line& why) const;

  [[nodiscard]] bool has(field f) const noexcept { return (seen & bit(f)) != 0; }
};

line_codec::line_codec() : state_(std::make_unique<state>()) { reserve(state_->parser, kInitialCapacity); }
line_codec::~line_codec() = default;
line_codec::line_codec(line_codec&&) noexcept = default;
line_codec& line_codec::operator=(line_codec&&) noexcept = default;

bool line_codec::decode(std::string_view line, decoded_job& out, refused_line& why) {
  return state_->decode(line, out, why);
}

void line_codec::shrink() {
  if (state_->parser.capacity() <= kSmallBytes) return;
  state_->parser = dom::parser();
  reserve(state_->parser, kInitialCapacity);
}

bool line_codec::check(std::string_view line, refused_line& why) {
  if (line.size() > kMaxLineBytes) line = line.substr(0, most_bytes_of(line) + 2);  // too long, whatever follows
  state_->padded.reserve(line.size() + body::kPadding);
  state_->padded.assign(line);
  state_->padded.append(body::kPadding, '\0');
  decoded_job ignored;
  return state_->decode({state_->padded.data(), line.size()}, ignored, why);
}

bool line_codec::state::decode(std::string_view line, decoded_job& out, refused_line& why) {
  if (!line.empty() && line.back() == '\r') line.remove_suffix(1);
  plain_job plain;
  if (!plainly.read(line, parser.doc.tape.get(), parser.doc.string_buf.get(), plain)) return decode_any(line, out, why);
  if (plain.headers != 0) return decode_headers(line, line.substr(plain.headers), out, why);
  if (std::exchange(out.says_more, false)) {
    clear(out);
    out.kwargs = no_kwargs;
  }
  out.task = plainly.task();  // outlives the line, as with simdjson
  out.task_number = plainly.task_number();
  out.retry_count = plain.retry_count;
  out.args = plain.args ? to_value(parser.doc, tape::kRoot) : no_args;
  return true;
}

/// Decodes a line that is plain except for its headers. `rest` is the text behind its arguments.
[[gnu::noinline]] bool line_codec::state::decode_headers(std::string_view line, std::string_view rest, decoded_job& out,
                                                         refused_line& why) {
  if (!before.are_in(rest)) {
    if (!decode_any(line, out, why)) return false;
    before.remember(rest);
    return true;
  }
  out.says_more = true;
  clear(out);
  out.task = plainly.task();
  out.task_number = plainly.task_number();
  out.retry_count = 0;
  out.args = to_value(parser.doc, tape::kRoot);
  out.kwargs = no_kwargs;
  out.headers = before.value();
  return true;
}

// A separate function, so that plain lines do not pay for its stack frame.
[[gnu::noinline]] bool line_codec::state::decode_any(std::string_view line, decoded_job& out, refused_line& why) {
  out.says_more = true;
  if (line.empty()) {
    why.task.clear();
    why.id.clear();
    return refuse(why, refusal::empty_line, "the line is empty; a line is one JSON object");
  }
  if (static_cast<unsigned char>(line.front()) == 0xef && line.substr(0, 3) == "\xef\xbb\xbf") {
    identify(line.substr(3), why);
    return refuse(why, refusal::byte_order_mark, "the line begins with a byte order mark; write UTF-8 without one");
  }
  if (line.size() > kMaxLineBytes && line.size() > most_bytes_of(line)) {
    identify(line, why);
    return refuse(why, refusal::too_long,
                  "the line is longer than " + std::to_string(most_bytes_of(line)) +
                      " bytes; send a reference to the data instead");
  }
  reserve(parser, line.size());
  const simdjson::error_code error = parser.parse(line.data(), line.size(), false).error();
  if (error == simdjson::MEMALLOC) throw std::bad_alloc();
  // A line feed is white space in JSON, but ends the line in NDJSON.
  if (error != simdjson::SUCCESS || std::memchr(line.data(), '\n', line.size()) != nullptr) {
    return explain(line, refusal::none, {}, simdjson::error_message(error), why);
  }
  const tape nodes(parser.doc);
  profile_walk walk(nodes, deeper, kMaxDepth);
  if (nodes.type(tape::kRoot) != '{') {
    if (nodes.is_container(tape::kRoot) && !walk.container(tape::kRoot, 1)) {
      return explain(line, walk.found, walk.name, "", why);
    }
    why.task.clear();
    why.id.clear();
    return refuse(why, refusal::not_object, "the line is JSON, but not an object; a job is one JSON object");
  }
  if (!read_members(nodes, walk)) return explain(line, walk.found, walk.name, "", why);
  if (has(kTask) ? read_job(nodes, out, why) : read_foreign(nodes, out, why)) return true;
  identify(line, why);
  return false;
}

/// One pass over the top level: stores where the contract's fields are in `values`, and checks nested values.
bool line_codec::state::read_members(const tape& nodes, profile_walk& walk) {
  seen = 0;
  keys.clear();
  const std::size_t end = nodes.behind(tape::kRoot) - 1;
  for (std::size_t at = tape::kRoot + 1; at < end;) {
    const std::string_view key = nodes.string(at++);
    const field f = find_field(key);
    if (f == kUnknown) {
      keys.push_back(key);
    } else {
      if (has(f)) return walk.fail(refusal::duplicate_key, key);
      seen |= bit(f);
      values[f] = at;
    }
    if (nodes.is_container(at) && !walk.container(at, 2)) return false;
    at = nodes.after(at);
  }
  return keys.size() < 2 || walk.unique(keys);
}

bool line_codec::state::bad(field f, const char* expected, refused_line& why) const {
  return refuse(why, refusal::bad_field, "the field \"" + std::string(kFieldNames[f]) + "\" must be " + expected);
}

bool line_codec::state::read_job(const tape& nodes, decoded_job& out, refused_line& why) {
  constexpr std::uint32_t kCommon = bit(kTask) | bit(kRetryCount) | bit(kArgs) | bit(kKwargs);
  clear(out);
  if ((seen & ~kCommon) != 0 && !read_rare_fields(nodes, out, why)) return false;

  if (nodes.type(values[kTask]) != '"') return bad(kTask, "a string of 1 to 255 bytes", why);
  out.task = nodes.string(values[kTask]);
  if (out.task.empty() || out.task.size() > kMaxTaskNameBytes) return bad(kTask, "a string of 1 to 255 bytes", why);

  std::int64_t number = 0;
  if (!has(kRetryCount)) return refuse_without_count(out.task, why);
  if (!read_integer(nodes, values[kRetryCount], 0, kMaxRetryCount, number)) {
    return bad(kRetryCount, "an integer from 0 to 1000000", why);
  }
  out.retry_count = static_cast<std::uint32_t>(number);

  out.args = no_args;
  if (has(kArgs)) {
    const char type = nodes.type(values[kArgs]);
    if (type == '[') {
      out.args = to_value(parser.doc, values[kArgs]);
      const bool wraps = has(kForeignObject) && nodes.type(values[kForeignObject]) == 't';
      if (wraps && nodes.count(values[kArgs]) == 1 && nodes.type(values[kArgs] + 1) == '{') {
        out.whole = to_value(parser.doc, values[kArgs] + 1);
      }
    } else if (type != 'n') {
      return bad(kArgs, "an array", why);
    }
  }
  out.kwargs = no_kwargs;
  if (has(kKwargs)) {
    const char type = nodes.type(values[kKwargs]);
    if (type == '{') {
      out.kwargs = to_value(parser.doc, values[kKwargs]);
    } else if (type != 'n') {
      return bad(kKwargs, "an object", why);
    }
  }
  return true;
}

/// Reads all fields except for task, retry_count, args and kwargs.
bool line_codec::state::read_rare_fields(const tape& nodes, decoded_job& out, refused_line& why) {
  // Null means the same as a missing optional field, because encoders of many languages write missing values as null.
  for (const field f : {kId, kMaxRetries, kDeadlineMs, kHardLimitMs, kSoftLimitMs, kErrors, kExpiresAt, kValueTypes,
                        kKey, kThen, kHeaders}) {
    if (has(f) && nodes.type(values[f]) == 'n') seen &= ~bit(f);
  }
  for (const field f : {kKey, kThen}) {
    if (!has(f)) continue;
    return refuse(why, refusal::unsupported_field,
                  "the field \"" + std::string(kFieldNames[f]) +
                      "\" is reserved and this worker does not implement it; leave it out or use a newer worker");
  }
  if (has(kId)) {
    if (nodes.type(values[kId]) != '"') return bad(kId, "a string of 1 to 255 bytes", why);
    out.id = nodes.string(values[kId]);
    if (out.id.empty() || out.id.size() > kMaxJobIdBytes) return bad(kId, "a string of 1 to 255 bytes", why);
  }
  std::int64_t number = 0;
  if (has(kMaxRetries)) {
    if (!read_integer(nodes, values[kMaxRetries], 0, std::numeric_limits<std::int32_t>::max(), number)) {
      return bad(kMaxRetries, "an integer from 0 to 2147483647", why);
    }
    out.max_retries = static_cast<std::int32_t>(number);
    out.retries_of_task = has(kRetriesOfTask) && nodes.type(values[kRetriesOfTask]) == 't';
  }
  const auto read_ms = [&](field f, std::optional<std::int64_t>& into) {
    if (!read_integer(nodes, values[f], 1, kMaxDeadlineMs, number)) {
      return bad(f, "an integer from 1 to 9007199254740991 (milliseconds)", why);
    }
    into = number;
    return true;
  };
  if (has(kDeadlineMs) && !read_ms(kDeadlineMs, out.deadline_ms)) return false;
  if (has(kHardLimitMs) && !read_ms(kHardLimitMs, out.hard_limit_ms)) return false;
  if (has(kSoftLimitMs) && !read_ms(kSoftLimitMs, out.soft_limit_ms)) return false;
  if (has(kExpiresAt)) {
    if (!read_integer(nodes, values[kExpiresAt], 0, kMaxDeadlineMs, number)) {
      return bad(kExpiresAt, "an integer from 0 to 9007199254740991 (milliseconds since 1970)", why);
    }
    out.expires_at = number;
  }
  if (has(kValueTypes)) {
    if (nodes.type(values[kValueTypes]) != '{') return bad(kValueTypes, "an object", why);
    out.value_types = to_value(parser.doc, values[kValueTypes]);
  }
  if (has(kHeaders)) {
    if (nodes.type(values[kHeaders]) != '{') return bad(kHeaders, "an object", why);
    out.headers = to_value(parser.doc, values[kHeaders]);
  }
  return !has(kErrors) || nodes.type(values[kErrors]) == '[' || bad(kErrors, "an array", why);
}

bool line_codec::state::read_foreign(const tape& nodes, decoded_job& out, refused_line& why) {
  clear(out);
  out.foreign = true;
  out.task = {};
  out.retry_count = 0;
  out.whole = to_value(parser.doc, tape::kRoot);
  out.args = no_args;
  out.kwargs = no_kwargs;
  if (has(kRetryCount) && nodes.type(values[kRetryCount]) != 'n') {
    std::int64_t number = 0;
    if (!read_integer(nodes, values[kRetryCount], 0, kMaxRetryCount, number)) {
      return bad(kRetryCount, "an integer from 0 to 1000000", why);
    }
    out.retry_count = static_cast<std::uint32_t>(number);
  }
  if (!has(kId)) return true;
  // A label for people: a string or an integer. Anything else, or a long one, is ignored without an error.
  const std::size_t at = values[kId];
  if (nodes.type(at) == '"') {
    out.id = nodes.string(at);
    if (out.id.size() > kMaxJobIdBytes) out.id = {};
  } else if (nodes.type(at) == 'l' || nodes.type(at) == 'u') {
    label = nodes.type(at) == 'l' ? std::to_string(nodes.integer(at)) : std::to_string(nodes.uinteger(at));
    out.id = label;
  }
  return true;
}

namespace json {

bool is_utf8(std::string_view text) noexcept { return simdjson::validate_utf8(text.data(), text.size()); }

refusal check_value(std::string_view text, std::size_t max_depth) {
  // A parser for each thread, for results that handlers write as raw JSON.
  struct buffers {
    dom::parser parser;
    walk_buffers scratch;
    std::string padded;
  };
  thread_local buffers kept;
  std::optional<buffers> large;
  auto& [parser, scratch, padded] = text.size() > kSmallBytes ? large.emplace() : kept;
  if (!is_utf8(text)) return refusal::not_utf8;
  if (nesting(text, max_depth + 1) > max_depth) return refusal::too_deep;
  reserve(parser, text.size());
  padded.reserve(text.size() + body::kPadding);
  padded.assign(text);
  padded.append(body::kPadding, '\0');
  if (parser.parse(padded.data(), text.size(), false).error() != simdjson::SUCCESS) {
    const fault why = check_grammar(text);
    return why.code == refusal::none ? refusal::not_json : why.code;
  }
  const tape nodes(parser.doc);
  profile_walk walk(nodes, scratch, max_depth);
  return !nodes.is_container(tape::kRoot) || walk.container(tape::kRoot, 1) ? refusal::none : walk.found;
}

}  // namespace json

}  // namespace leveret::core
