/// Results and records of jobs that any process can look up, and keys with values.
#pragma once

#include <chrono>
#include <utility>
#include <vector>

#include "message/message.hpp"
#include "transports/parts/part.hpp"

namespace leveret::core {

/// A page of the records of finished jobs, newest first. A store reads up to kRecordPageRows and kRecordPageBytes for
/// each page, so a page may be empty although more follow. Redis has no order and does not search: it gives only the
/// `message_id` of all records.
struct record_page {
  struct entry {
    std::string message_id;  ///< the first message of its jobs
    std::string cursor;      ///< of the page that starts with it
    std::string data;
  };
  std::vector<entry> entries;
  std::optional<std::string> next;  ///< the cursor of the next page
};
inline constexpr std::size_t kRecordPageRows = 5000;
inline constexpr std::size_t kRecordPageBytes = 2u << 20;

/// What `erase` takes out of a store.
struct erasure {
  /// Each result or record with this id and data gets other data. It keeps its place and its lifetime.
  struct chunk {
    std::string id;
    std::string data;
    std::string instead;
  };
  std::vector<chunk> chunks;
  std::vector<std::string> gates;     ///< of jobs; removed with their entries
  std::vector<std::string> progress;  ///< the ids of jobs
};

/// How `exchange` changes a key's value.
struct exchanged_value {
  std::string key;
  std::string expected;
  std::string value;
  std::chrono::milliseconds ttl{0};
};

namespace parts {

class result_store : public part {
 public:
  using kept = std::function<void(std::vector<maybe_failure>)>;

  /// Whether records of finished jobs are wanted: see `transport_limits::keep_finished`.
  [[nodiscard]] virtual bool wants_records() const = 0;
  /// Looks up result chunks by message id, and records by `record_id`. Those of one message come in the order in which
  /// they were first stored.
  virtual void fetch(std::vector<std::string> message_ids, reply<std::vector<result_chunk>> then) = 0;
  /// The results are durable when `then` is called. After a failure they may have been stored. Storing a chunk again is
  /// always allowed. If a line has several ends, the first one that was stored is valid.
  virtual void keep_results(std::vector<result_chunk> results, done then) = 0;
  /// As `keep_results`, with an answer for each chunk, in the given order. By default they share a transaction.
  virtual void keep_each(std::vector<result_chunk> results, kept then) {
    const std::size_t count = results.size();
    keep_results(std::move(results), [count, then = std::move(then)](const maybe_failure& why) {
      then(std::vector<maybe_failure>(count, why));
    });
  }
  /// The records that contain `part`, which is lower-case ASCII without `%`, `_` and `\`, and matches upper case too.
  /// An empty cursor starts with the newest one.
  virtual void read_records(const std::string& part, const std::string& cursor, reply<record_page> then) = 0;
  /// A page of the messages that have a handler's result, and no record for its job. Entries have only `message_id`,
  /// which may repeat. Only SQL stores can find them.
  // NOLINTNEXTLINE(performance-unnecessary-value-param): other stores keep it
  virtual void find_without_record(const std::string& /*cursor*/, reply<record_page> then) {
    then({}, failure{errc::unsupported, "cannot find results without a record: use SQLite or PostgreSQL"});
  }
  virtual void erase(erasure what, done then) = 0;
  /// If the key's value is `expected`, it becomes `value`; if it was empty before, it expires after `ttl`. An empty
  /// string means no value. Returns the value after this step. In memory: errc::unsupported.
  virtual void exchange(exchanged_value what, reply<std::string> then) = 0;
  /// The time since which the store has certainly lost nothing, such as its last start. Nullopt if it cannot tell. A
  /// store that may lose data learns this time from the first call after each loss.
  // NOLINTNEXTLINE(performance-unnecessary-value-param): other stores keep it
  virtual void intact_since(reply<std::optional<unix_ms>> then) { then(unix_ms{0}, {}); }
};

}  // namespace parts
}  // namespace leveret::core
