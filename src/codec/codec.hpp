/// The wire contract (contracts/README.md) in C++. Each line of NDJSON is decoded and validated once. Only codec/ knows
/// JSON and includes simdjson.
///
/// Arguments are not interpreted here. Handlers read them through the value functions of the C ABI (leveret/abi.h).
#pragma once

#include <leveret/abi.h>

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "message/large.hpp"
#include "message/message.hpp"

namespace leveret::core {

inline constexpr std::size_t kMaxLineBytes = kMaxValueBytes;  ///< of a job as its producer writes it
/// Of a job that is published again, with its id and its errors.
inline constexpr std::size_t kMaxRewrittenBytes = kMaxLineBytes + (32u << 10);
/// Of a notice, which has a job's line and its result.
inline constexpr std::size_t kMaxNoticeBytes = 2 * kMaxValueBytes + kSmallBytes;
inline constexpr std::size_t kMaxTaskNameBytes = 255;
inline constexpr std::size_t kMaxJobIdBytes = 255;
inline constexpr std::size_t kMaxDepth = 128;  ///< the job object has depth 1
inline constexpr std::uint32_t kMaxRetryCount = 1'000'000;

/// Why a line is refused. The contract defines the names (`to_string`), and the golden vectors test them.
enum class refusal : std::uint8_t {
  none,
  empty_line,
  byte_order_mark,
  too_long,
  not_utf8,
  not_json,      ///< syntax, NaN, trailing bytes, control characters in strings, lone surrogates
  number_range,  ///< an integer outside -2^63 … 2^64-1, or a number too large for a double
  too_deep,
  duplicate_key,
  not_object,
  bad_field,         ///< a field of the contract with a wrong type or value; the text names it
  unsupported_field  ///< a reserved field that this worker does not implement
};
[[nodiscard]] const char* to_string(refusal code) noexcept;

struct refused_line {
  refusal code = refusal::none;
  std::string text;  ///< for people: what is wrong, and where
  std::string task;  ///< if it could be read
  std::string id;    ///< if it could be read
};

/// A decoded line. Its views are valid until the next `decode` of the same codec, or as long as the line's own bytes.
struct decoded_job {
  /// False: the job has only a task, `args` and a retry count. All other fields have their defaults.
  bool says_more = true;
  bool foreign = false;  ///< no `task`: `args` is an empty array, and a default task gets `whole`
  std::string_view task;
  /// Lines of one codec with the same number belong to the same task, unless the number is 0.
  std::uint64_t task_number = 0;
  std::string_view id;  ///< explicit id; empty: `<message id>/<line>`; foreign: the label as text
  std::uint32_t retry_count = 0;
  std::optional<std::int32_t> max_retries;
  bool retries_of_task = false;             ///< `max_retries` is from the sender's declaration; undefined without that
  std::optional<std::int64_t> deadline_ms;  ///< relative: the attempt should end within this time
  /// Its process is killed after this time. Otherwise the task's limit applies.
  std::optional<std::int64_t> hard_limit_ms;
  std::optional<std::int64_t> soft_limit_ms;  ///< its Python handler is interrupted after this time
  std::optional<unix_ms> expires_at;          ///< the job must not start from then on
  leveret_value whole{};                      ///< a foreign object, also one that a worker has wrapped
  leveret_value args{};
  leveret_value kwargs{};
  /// An object with the types of arguments that JSON has no type for. For handlers that have such types.
  std::optional<leveret_value> value_types;
  /// An object with headers from the application that sent the job.
  std::optional<leveret_value> headers;

  [[nodiscard]] bool has_whole() const noexcept { return whole.document != nullptr; }
  /// The job's limit of retries in a worker whose task has this one. -1: none.
  [[nodiscard]] std::int32_t retries_with(std::int32_t of_task) const noexcept {
    return retries_of_task && of_task >= 0 ? -1 : max_retries.value_or(-1);
  }
  /// The task that runs the job in a worker with this default task, which may be empty.
  [[nodiscard]] std::string_view task_with(std::string_view default_task) const noexcept {
    return has_whole() && !default_task.empty() ? default_task : task;
  }
};

/// Decodes lines. Each thread needs its own, because it has the parser's buffers.
class line_codec {
 public:
  line_codec();
  ~line_codec();
  line_codec(line_codec&&) noexcept;
  line_codec& operator=(line_codec&&) noexcept;

  /// Decodes `line`, which has no newline. A trailing CR is ignored as part of the line's end. At least body::kPadding
  /// readable bytes must follow the line. Returns false if the line is refused; then `why` has the reason, and `out` is
  /// undefined. Reserved fields are refused (unsupported_field). Of a foreign object, only `retry_count` is checked.
  [[nodiscard]] bool decode(std::string_view line, decoded_job& out, refused_line& why);

  /// The same checks for a publisher. Accepts any bytes, and copies them to add the padding.
  [[nodiscard]] bool check(std::string_view line, refused_line& why);

  /// Frees the buffers of a large line. The last decoded job is invalid afterwards.
  void shrink();

 private:
  struct state;
  std::unique_ptr<state> state_;
};

/// Splits a body into lines. The last newline is optional. Returns offsets: line i has the bytes from offsets[i] to
/// offsets[i+1] - 1, without its '\n'. There is one more offset than there are lines.
[[nodiscard]] std::vector<std::uint32_t> split_lines(std::string_view data);

/// As `leveret_host::arguments`.
[[nodiscard]] std::size_t read_arguments(const decoded_job& job, leveret_value* values, std::size_t most,
                                         std::size_t* keywords) noexcept;
/// As `leveret_host::decoded_arguments`.
[[nodiscard]] std::size_t decode_arguments(const decoded_job& job, leveret_argument* arguments, std::size_t most,
                                           std::size_t* keywords) noexcept;
/// One value of a decoded line, with its kind and its content.
[[nodiscard]] leveret_argument decode_value(leveret_value value) noexcept;
/// Sets the value functions, except for kind … raw, in a host's table.
void set_value_functions(leveret_host& host) noexcept;
/// The value as JSON without white space.
[[nodiscard]] std::string to_json(leveret_value value);
/// The same in the form that idempotency keys use (contracts/README.md): objects sorted by key, and numbers as Python
/// writes them.
[[nodiscard]] std::string to_canonical_json(leveret_value value);

/// Writes one JSON value, and adds commas and colons itself. `clear` prepares it for the next value. Ignores a second
/// top-level value. After a wrong call (a value without its key, a bracket that does not match, more than 127 levels),
/// `complete` returns false. Does not check for duplicate keys in an object.
class json_writer {
 public:
  void clear() noexcept {
    if (started_ || broken_) clear_all();
  }
  void null();
  void boolean(bool value);
  void integer(std::int64_t value);
  /// Reserves the place of a number that will not be read, without its digits. At the top level it leaves no trace, and
  /// the text is not JSON.
  void unread_number() {
    if (!open_.empty()) (void)enter_value();
  }
  void uinteger(std::uint64_t value);
  /// Writes the shortest form that reads back as the same value. False, and nothing written: NaN or infinite.
  [[nodiscard]] bool real(double value);
  [[nodiscard]] bool string(std::string_view utf8);  ///< false, and nothing written: not UTF-8
  void string_lossy(std::string_view bytes);         ///< replaces invalid bytes with U+FFFD
  [[nodiscard]] bool raw(std::string_view json);     ///< false: not a single valid JSON value
  void raw_trusted(std::string_view json);
  void begin_array();
  void end_array();
  void begin_object();
  [[nodiscard]] bool key(std::string_view utf8);
  /// Writes a key that is known to be UTF-8. Its value follows, as in `out.member("time").integer(now)`.
  [[nodiscard]] json_writer& member(std::string_view name) {
    (void)key(name);
    return *this;
  }
  void end_object();
  /// Whether a value was written correctly, and all brackets are closed.
  [[nodiscard]] bool complete() const noexcept;
  [[nodiscard]] const std::string& text() const noexcept { return out_; }

 private:
  void clear_all() noexcept;
  [[nodiscard]] bool enter_value();
  void begin(char bracket);
  void end(char open, char close);

  std::string out_;
  std::vector<char> open_;   // the bracket of each level: '[' or '{'
  std::size_t ignored_ = 0;  // open brackets of a second top-level value
  bool need_comma_ = false;
  bool after_key_ = false;
  bool started_ = false;
  bool broken_ = false;  // after a wrong call: never complete
};

/// A failed attempt, as in a job's `errors` and a dead record's `attempts`.
struct failed_attempt {
  unix_ms time = 0;
  std::string worker;
  std::string error;
};

/// The error of an attempt that crashed its process starts with this.
inline constexpr std::string_view kCrashError = "crashed: ";
/// How many of a job's earlier attempts (those in `errors`) crashed their process. `line` must be a valid job.
[[nodiscard]] std::int32_t count_crashes(std::string_view line);
/// The error of a job's last failed attempt, from its `errors`. Empty if there is none. `line` must be a valid job.
[[nodiscard]] std::string last_error(std::string_view line);

/// The line for the job's next publication. It has the same fields (unknown ones byte for byte), an explicit `id` and
/// the given `retry_count`. `attempt`, if any, is added to `errors`, which keeps the newest 16, or fewer if the line
/// would get too long. Error texts are cut at 1 KiB. `decode` must have accepted `line`. The result has no newline.
/// In a foreign object only `retry_count` changes, because the object is its handler's argument. To keep its id and its
/// errors, it is wrapped in a job of `default_task`, if there is one (foreign.hpp).
[[nodiscard]] std::string rewrite_line(std::string_view line, std::string_view id, std::uint32_t retry_count,
                                       const failed_attempt* attempt, std::string_view default_task = {});

/// New arguments for a job: JSON texts, or empty for none.
struct other_arguments {
  std::string_view args;
  std::string_view kwargs;
  std::string_view value_types;
};
/// The same job with other arguments, without a newline. `decode` must have accepted `line`, and it must not be a
/// foreign object.
[[nodiscard]] std::string with_arguments(std::string_view line, const other_arguments& other);

/// The reasons in dead records.
inline constexpr const char* kReasonMalformed = "malformed";
inline constexpr const char* kReasonUnknownTask = "unknown_task";
inline constexpr const char* kReasonBadArguments = "bad_arguments";
inline constexpr const char* kReasonRejected = "rejected";
inline constexpr const char* kReasonException = "exception";  ///< retries used up
inline constexpr const char* kReasonBadResult = "bad_result";
inline constexpr const char* kReasonCrashed = "crashed";
inline constexpr const char* kReasonTimeLimit = "time_limit";
inline constexpr const char* kReasonUnsupported = "unsupported_field";
inline constexpr const char* kReasonTooLong = "too_long";
inline constexpr const char* kReasonUnsigned = "unsigned";           ///< signing.hpp
inline constexpr const char* kReasonBadSignature = "bad_signature";  ///< signing.hpp
inline constexpr const char* kReasonDelivery = "delivery_limit";     ///< the broker dead-lettered it

/// A dead record: {"id","task","queue","reason","error","attempts":[{"time","worker","error"}…],"body"}. Times are RFC
/// 3339 in UTC. `line` is the original line of the job, and earlier attempts come from its `errors`. If it is not
/// UTF-8, the record has "body_base64" instead of "body". Of a line that exceeds every broker's limit (a foreign one,
/// which no worker runs) only the first 64 KiB are kept, and `error` says so.
[[nodiscard]] std::string dead_record(std::string_view id, std::string_view task, std::string_view queue,
                                      std::string_view reason, std::string_view error, const failed_attempt* last,
                                      std::string_view line);

/// Adds the claim of the job's message (claim.hpp) to a dead record, as `once`.
void add_claim_to_record(std::string& record, std::string_view claim);
/// Adds the address for the job's results, as `reply`. Does nothing if it is empty.
void add_reply_to_record(std::string& record, std::string_view reply);
/// Adds the AMQP headers of a foreign object, unless they are empty.
void add_headers_to_record(std::string& record, std::string_view headers);
/// Adds the value of `kHeaderCorrelation`, unless it is empty.
void add_correlation_to_record(std::string& record, std::string_view correlation);
/// Adds the queue for notices of the job's end (kHeaderEnded), as `ended`. Does nothing if it is empty.
void add_ended_to_record(std::string& record, std::string_view queue);
/// Adds how often the job may crash (kHeaderMaxCrashes), as `max_crashes`. Does nothing if the text is empty.
void add_max_crashes_to_record(std::string& record, std::string_view most);
/// Adds the gate of the job's turn (gates/turns.hpp), as `turn`. Does nothing if it is empty.
void add_turn_to_record(std::string& record, std::string_view gate);
/// Adds when the job died, as `died`.
void add_time_to_record(std::string& record, unix_ms died);

/// Appends `{"line":n,"result":json}\n` to a result chunk. An empty `json` means null. If it starts with `{,`, which is
/// not valid JSON, it contains the other members of the line's object: `{,"value_type":"date","result":"2026-01-02"}`.
void append_result(std::string& chunk, std::uint32_t line, std::string_view json);
/// Appends `{"line":n,"results":[…]}\n` with the results of `count` lines, starting at `line`. For a single one, it
/// does the same as `append_result`. `json` has all results, each followed by a comma.
void append_results(std::string& chunk, std::uint32_t line, std::string_view json, std::size_t count);
/// Appends `{"line":n,"count":m,"result":null}\n`: `count` lines, starting at `line`, returned nothing. For a single
/// one, it does the same as `append_result`.
void append_nothings(std::string& chunk, std::uint32_t line, std::size_t count);
/// Appends `{"line":n,"state":"dead","reason":…,"error":…,"attempts":n}\n`.
void append_dead_result(std::string& chunk, std::uint32_t line, std::string_view reason, std::string_view error,
                        std::uint32_t attempts);
/// Appends `{"line":n,"state":"cancelled"}\n`.
void append_cancelled_result(std::string& chunk, std::uint32_t line);

/// Appends `{"line":n,"count":0,"state":"replayed","message":id}\n`: the dead job of this line runs again in that
/// message, so its earlier end is no longer valid.
void append_replayed_result(std::string& chunk, std::uint32_t line, std::string_view message_id);

/// The line for a dead job's new publication, made from its record: with an explicit id, retry_count 0 and its errors.
/// It does not expire, because its time may be over and the person who replays a job wants it to run. Nullopt if no
/// worker would accept the record's line.
struct replayed_job {
  std::string id;
  std::string line;
  std::string claim;          ///< the record's `once`; empty: none
  std::string reply;          ///< the record's `reply`; empty: no results are wanted
  std::string correlation;    ///< the record's `correlation_id`
  std::string plain_headers;  ///< for `kHeaderPlain`, if the record has no task in which to wrap its object
  std::string ended;          ///< the record's `ended`; empty: nobody hears of its end
  std::string max_crashes;    ///< the record's `max_crashes`, the header's text; empty: the worker's counts
  std::string turn;           ///< the record's `turn`; empty: it is not in strict order
};
[[nodiscard]] std::optional<replayed_job> replay_record(std::string_view record);

/// Appends `{"line":n,"state":"expired"}\n`, with `"error":…,"attempts":n` if there were attempts.
void append_expired_result(std::string& chunk, std::uint32_t line, std::string_view error = {},
                           std::uint32_t attempts = 0);

/// A job to be written by a producer. `args` and `kwargs` are JSON texts (an array, an object) or empty.
struct new_job {
  std::string_view task;
  std::string_view args;
  std::string_view kwargs;
  std::optional<std::int32_t> max_retries;
  std::optional<std::int64_t> deadline_ms;
};
/// Appends the job's line and a newline. The texts are trusted to be JSON; nothing else is checked.
void append_job(std::string& out, const new_job& job);

}  // namespace leveret::core
