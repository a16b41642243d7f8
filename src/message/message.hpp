/// What producers, transports and workers exchange. ARCHITECTURE.md defines the words: a *message* has one or more
/// *jobs*, each one line of JSON. A *delivery* is a received message.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/wall_clock.hpp"
#include "message/body.hpp"

namespace leveret::core {

/// Headers that Leveret writes.
/// Since when (unix_ms) no worker knows the task.
inline constexpr const char* kHeaderUnknownSince = "x-leveret-unknown-since";
/// Why the jobs of a body that cannot be read are dead.
inline constexpr const char* kHeaderReason = "x-leveret-reason";
inline constexpr const char* kHeaderError = "x-leveret-error";      ///< the error text
inline constexpr const char* kHeaderCrashes = "x-leveret-crashes";  ///< crashes counted before the last clean return
inline constexpr const char* kHeaderSuspect = "x-leveret-suspect";  ///< "batch" or "single", see tracker.hpp
inline constexpr const char* kHeaderMaxCrashes = "x-leveret-max-crashes";  ///< 1: no fault starts a job twice
inline constexpr const char* kHeaderEnded = "x-leveret-ended";             ///< the queue for notices of its ended jobs
/// The sender reads the results from the store, so a worker with a store need not push them through the broker.
inline constexpr const char* kHeaderNoPush = "x-leveret-no-push";
/// The AMQP property `correlation_id` of a request, percent-encoded, because it may have any bytes.
inline constexpr const char* kHeaderCorrelation = "x-leveret-correlation-id";
/// `delivery::plain_headers`, while the message's foreign objects wait for a worker with a default task.
inline constexpr const char* kHeaderPlain = "x-leveret-headers";

/// Progress for this address is stored, but not pushed: an RPC client would take it for the answer.
inline constexpr std::string_view kNoProgressAddress = "leveret.no-progress";

struct header {
  std::string name;
  std::string value;
};

inline void remove_header(std::vector<header>& all, std::string_view name) {
  all.erase(std::remove_if(all.begin(), all.end(), [name](const header& h) { return h.name == name; }), all.end());
}

/// Replaces the headers of that name by one at the end.
inline void set_header(std::vector<header>& all, const char* name, std::string value) {
  remove_header(all, name);
  all.push_back({name, std::move(value)});
}

struct message {
  std::string id;  ///< a UUIDv7 as text, or the id that another producer chose; never empty after it was accepted
  std::string queue;
  body data;                  ///< NDJSON: one job a line
  std::uint32_t jobs = 0;     ///< lines in `data`; 0: unknown (a message from another program that is not split yet)
  unix_ms due = 0;            ///< the earliest time of delivery; 0: immediately
  bool rough_due = false;     ///< `due` is approximate (a backoff): up to twice the delay is fine if that is cheaper
  std::uint8_t priority = 0;  ///< reserved
  std::string reply;          ///< the address for results; empty: no results are wanted
  std::vector<header> headers;
  bool has_its_key = false;  ///< for `publish` only: its claim is reserved already, so the store must not check it

  [[nodiscard]] const std::string* find_header(std::string_view name) const {
    for (const header& h : headers) {
      if (h.name == name) return &h.value;
    }
    return nullptr;
  }
  /// The value of `kHeaderCorrelation`, or an empty text.
  [[nodiscard]] std::string_view correlation() const {
    const std::string* const value = find_header(kHeaderCorrelation);
    return value != nullptr ? *value : std::string_view();
  }
  [[nodiscard]] std::string_view progress_address() const {
    return reply.empty() || correlation().empty() ? reply : kNoProgressAddress;
  }
};

/// Results of some lines of a message, in the form in which they are stored and sent to the producer. `id` is the id of
/// the job's first message, which the producer has. The lines of `data` are results as in the contract
/// (`{"line":7,"result":…}`, `{"line":8,"results":[…]}`, `{"line":9,"count":700,"result":null}`), in any order, all
/// from `first_line` to `last_line` (the first line is 1).
struct result_chunk {
  /// The attempts of `count` consecutive lines began in this millisecond.
  struct start {
    std::uint32_t line;
    std::uint32_t count;
    unix_ms time;
  };

  std::string id;
  std::string reply;
  std::uint32_t first_line = 0;
  std::uint32_t last_line = 0;
  std::string data;
  std::vector<start> starts = {};  ///< in any order; only for notices of ended jobs, and not stored
  bool push = true;                ///< false: once a store has it, it need not go to `reply` (kHeaderNoPush)
  std::string correlation = {};    ///< that of the message; only for the push, and not stored
  bool is_stored = false;          ///< a store has it, so a sender that is Leveret's does not depend on the push
};

/// Identifies one delivery at the transport that made it. The transport object never reuses it.
using delivery_token = std::uint64_t;

/// Why a message's jobs may not run.
struct refused_delivery {
  std::string reason;  ///< of its dead jobs
  std::string text;
};

struct delivery {
  delivery_token token = 0;
  message msg;
  std::optional<refused_delivery> refused;  ///< if set, do not trust the content; see signing.hpp
  /// How often this message was delivered before without being settled or released. -1: the broker does not count. With
  /// `broker_behaviour::release_counts_as_return`, a release counts too.
  std::int32_t returns = 0;
  bool redelivered = false;
  /// Changes when the broker may have lost its last commits, as in a failover or a restore. A message that was settled
  /// in an earlier session may then be there again, and is no copy.
  std::uint64_t session = 0;
  /// A store next to the broker notes where its jobs go, by the ids of messages. So it must not be published again
  /// under its own id.
  bool needs_new_ids = false;
  /// An earlier delivery of the message was settled, and only its acknowledgement was lost.
  bool is_settled = false;
  /// The results that earlier deliveries of the message have stored, if the message still has their jobs.
  std::vector<result_chunk> ends = {};
  /// The AMQP headers that another program has set, as a JSON object (codec/foreign.hpp). Empty: none.
  std::string plain_headers = {};

  [[nodiscard]] bool was_returned() const noexcept { return returns > 0 || (returns < 0 && redelivered); }
};

/// What is kept of finished jobs besides their results is a *record*. It is stored as a chunk for this address, which
/// no program watches. So a store finds its oldest records without a further index.
inline constexpr std::string_view kRecordAddress = "leveret.records";

/// The id with which `result_store::fetch` finds the records of a message's jobs.
[[nodiscard]] inline std::string record_id(std::string_view message_id) { return "record\t" + std::string(message_id); }
[[nodiscard]] inline result_chunk record_chunk(std::string_view message_id, std::uint32_t first_line,
                                               std::uint32_t last_line, std::string data) {
  return {record_id(message_id), std::string(kRecordAddress), first_line, last_line, std::move(data)};
}
[[nodiscard]] inline bool is_record(const result_chunk& chunk) { return chunk.reply == kRecordAddress; }

/// A dead job, kept until it is purged or replayed. `record` is the contract's dead record, a JSON object with id,
/// task, queue, reason, error, attempts and body.
struct dead_job {
  std::string queue;  ///< the queue from which it was consumed, not the dead queue
  std::string id;
  std::string record;
};

/// A key to release (claim.hpp). Has no effect if another job has it.
struct claimed_key {
  std::string key;
  std::string job;
  bool cancelled = false;  ///< the job was cancelled, so its key may be released already: see `released_note`
};

struct gate_changes;

/// Everything that follows from one delivery. SQLite does it in one transaction. RabbitMQ publishes, waits for the
/// confirmations, and then acknowledges.
struct settlement {
  delivery_token token = 0;
  /// false: the message stays; only `results` are stored and keys released, if the token is still valid.
  bool final = true;
  /// Not final, and `publish` has no replacement for the delivery's content. Only between transports.
  bool keeps_content = false;
  std::vector<message> publish;  ///< retries, returned lines, parts of a split message
  std::vector<dead_job> dead;
  std::vector<result_chunk> results;
  std::vector<claimed_key> released;  ///< also done if the settlement is not final
  /// Notices of ended jobs, also from a settlement that is not final. They are published after everything else here is
  /// stored.
  std::vector<message> notices;
  /// Signs a notice that the transport had to split or shorten. Empty if messages are not signed.
  std::function<void(message&)> sign_notice;
  /// Done in the same transaction, also if the settlement is not final. Null: none. Copies of a settlement share them.
  std::shared_ptr<const gate_changes> gates;
  std::vector<result_chunk> records;  ///< from `record_chunk`; stored like `results`. Needs `wants_records`

  /// `gates` for changing them, without changing those of a copy.
  [[nodiscard]] gate_changes& changed_gates();
};

}  // namespace leveret::core
