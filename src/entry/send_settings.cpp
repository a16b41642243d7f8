#include "entry/send_settings.hpp"

#include <algorithm>
#include <cstddef>
#include <cstring>
#include <leveret/error.hpp>
#include <leveret/version.hpp>
#include <stdexcept>

#include "base/wall_clock.hpp"
#include "codec/scanner.hpp"
#include "gates/turns.hpp"
#include "handlers/abi_text.hpp"
#include "handlers/limit_key.hpp"
#include "message/body.hpp"
#include "message/ordered.hpp"
#include "message/queue_names.hpp"
#include "message/shards.hpp"
#include "sending/chosen_id.hpp"
#include "sending/inherited_headers.hpp"
#include "sending/once.hpp"
#include "worker/worker.hpp"

namespace leveret::core {
namespace {

/// The size of the options in the first version of the headers.
constexpr std::size_t kFirstOptions = offsetof(leveret_send_options, ordered);
constexpr std::int64_t kLongestMs = 3'155'760'000'000;  // a hundred years, because more would overflow clocks

leveret_send_options known_options(const leveret_send_options& given) {
  if (given.size < kFirstOptions) {
    throw std::invalid_argument("cannot send: the options have a size of " + std::to_string(given.size) +
                                "; set it to sizeof(leveret_send_options)");
  }
  const char* const bytes = reinterpret_cast<const char*>(&given);
  if (given.size > sizeof given &&
      std::any_of(bytes + sizeof given, bytes + given.size, [](char byte) { return byte != 0; })) {
    throw unsupported("cannot send: libleveret " LEVERET_VERSION
                      " does not know one of the options; install the version of the headers");
  }
  leveret_send_options known{};
  std::memcpy(&known, bytes, std::min(given.size, sizeof known));
  return known;
}

/// Returns nullopt if no key was given. Throws std::invalid_argument for an invalid key.
std::optional<std::string> key_text(leveret_string key, const char* what, const std::string& task) {
  if (key.data == nullptr) return std::nullopt;
  const auto refuse = [&](const char* why) {
    throw std::invalid_argument(std::string("the ") + what + " of a job of \"" + task + "\" is " + why);
  };
  if (key.size == 0) refuse("empty: jobs with nothing in common would wait for each other");
  if (!json::is_utf8(view(key))) refuse("not UTF-8; give the text of it, or a hash in hexadecimal digits");
  return std::string(view(key));
}

wanted_claim claim_of_options(const leveret_send_options& options) {
  if (options.unique_until < LEVERET_UNTIL_WINDOW || options.unique_until > LEVERET_UNTIL_END) {
    throw std::invalid_argument(R"(unique_until must be "start" or "end", not )" +
                                std::to_string(options.unique_until));
  }
  const std::int64_t window = options.idempotency_window_ms;
  if (window < 0 || window > kLongestMs) {
    throw std::invalid_argument("idempotency_window must be at least 0 seconds and at most a hundred years, not " +
                                std::to_string(window) + " ms");
  }
  return {{},
          static_cast<held_until>(options.unique_until),
          window == 0 ? kClaimWindow : std::chrono::milliseconds(window)};
}

/// The members of a line that all jobs of a batch share, and that most jobs do not have.
std::string rare_members(const leveret_send_options& options, bool many) {
  std::string text;
  if (options.headers.size != 0) {
    const std::string_view own = view(options.headers);
    if (own.front() != '{' || json::check_value(own, kMaxDepth - 1) != refusal::none) {
      throw std::invalid_argument("the headers of a job must be a JSON object, not " + std::string(own.substr(0, 100)));
    }
  }
  const std::string headers = with_inherited_headers(view(options.headers), many);
  if (!headers.empty() && json::member_scanner(headers).next()) (text += ",\"headers\":") += headers;
  for (const std::int64_t time : {options.hard_limit_ms, options.expires_ms}) {
    if (time < 0 || time > kLongestMs) {
      throw std::invalid_argument(
          "hard_limit and expires must be at least 0 seconds and at most a hundred years, not " + std::to_string(time) +
          " ms");
    }
  }
  if (options.id.data != nullptr) {
    text += ",\"id\":";
    json::append_string(text, chosen_job_id(view(options.id)));
  }
  if (options.hard_limit_ms != 0) (text += ",\"hard_limit_ms\":") += std::to_string(options.hard_limit_ms);
  if (options.expires_ms != 0) {
    (text += ",\"expires_at\":") += std::to_string(wall_clock_now() + options.expires_ms);
  }
  return text;
}

}  // namespace

send_settings::send_settings(const leveret_send_options& options, bool many) {
  const leveret_send_options said = known_options(options);
  task_ = view(said.task);
  to_.queue = said.queue.size == 0 ? std::string(kNativeQueue) : std::string(view(said.queue));
  check_queue_name(to_.queue);
  to_.want_results = said.want_results != 0;
  if (said.delay_ms > 0) to_.due = wall_clock_now() + said.delay_ms;
  if (said.max_retries < -1) throw std::invalid_argument("cannot send: max_retries must be 0 or more");
  if (said.max_retries >= 0) max_retries_ = said.max_retries;
  if (said.shards != 0) {
    check_shards(to_.queue, said.shards);
    to_.shards = said.shards;
  }
  strict_ = said.strict != 0;
  ordered_ = strict_ || said.ordered != 0;
  if (ordered_) check_queue_name(strict_ ? strict_queue(to_.queue) : ordered_queue(to_.queue, kOrderedShards - 1));
  if (strict_ && to_.due != 0) {
    throw std::invalid_argument("cannot send \"" + task_ +
                                "\": a job in strict order takes its place now; leave out the delay");
  }
  key_ = key_text(said.key, "key", task_);
  if (key_) check_takes_key();
  idempotency_key_ = key_text(said.idempotency_key, "idempotency key", task_);
  to_.once = claim_of_options(said);
  more_ = rare_members(said, many);
  to_.chosen_id = view(said.id);
  if (said.priority.data == nullptr) return;
  if (ordered_) throw std::invalid_argument("cannot send \"" + task_ + "\": jobs in order have no priority");
  to_.queue = priority_queue(to_.queue, view(said.priority));
  to_.shards = 1;
}

void send_settings::check_takes_key() const {
  if (ordered_) return;
  throw std::invalid_argument("cannot send \"" + task_ + "\": an ordering key needs the option `ordered`");
}

void send_settings::check_many() const {
  if (!to_.chosen_id.empty()) {
    throw std::invalid_argument("cannot send many jobs of \"" + task_ + "\" with one id: send each with its own");
  }
  if (!idempotency_key_) return;
  throw std::invalid_argument("cannot send many jobs of \"" + task_ +
                              "\" with one idempotency key: only the first would be stored; send each with its own");
}

void send_settings::append_line(std::string& out, std::string_view args, std::string_view kwargs,
                                line_codec& codec) const {
  const std::size_t start = out.size();
  append_job(out, {task_, args, kwargs, max_retries_, {}});
  out.insert(out.size() - 2, more_);  // before the brace and the newline
  const std::string_view line(out.data() + start, out.size() - start - 1);
  refused_line refused;
  if (!codec.check(line, refused)) {
    throw std::invalid_argument("cannot send \"" + task_ + "\": " + refused.text);
  }
}

std::string send_settings::ordering_key(leveret_string key) const {
  const std::optional<std::string> own = key_text(key, "key", task_);
  if (!own && !key_) {
    throw std::invalid_argument("cannot send \"" + task_ + "\": it is ordered, and this job has no key; give it one");
  }
  return own ? *own : *key_;
}

envelope send_settings::place(leveret_string key, std::string_view line, line_codec& codec) const {
  envelope to = to_;
  if (ordered_) {
    to.queue = strict_ ? strict_queue(to.queue) : ordered_queue(to.queue, shard_of(ordering_key(key)));
    if (strict_) to.turn = turn_gate(to.queue, key_text_of_string(ordering_key(key)));
    to.shards = 1;
  }
  if (!claims()) return to;
  if (idempotency_key_) {
    to.once.key = claim_key(task_, *idempotency_key_);
    return to;
  }
  const body padded(line.substr(0, line.size() - 1));
  decoded_job job;
  refused_line refused;
  if (!codec.decode(padded.view(), job, refused)) throw std::invalid_argument(refused.text);
  to.once.key = claim_key(task_, job.args, job.kwargs);
  return to;
}

}  // namespace leveret::core
