#include "transports/sqlite/writer/open_file.hpp"

#include <algorithm>

#include "transports/sqlite/file/schema.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::chrono::milliseconds kRetryPause{500};

store_options options_of(const transport_limits& lim) {
  store_options o;
  o.lease = lim.lease;
  o.result_ttl = lim.keep_results();
  o.record_ttl = lim.keep_records();
  o.result_cap_bytes = lim.result_cap_bytes;
  o.client_name = lim.client_name;
  o.patience_ms = static_cast<int>(std::min<std::int64_t>(lim.connect_timeout.count(), 600'000));
  return o;
}

file_identity identity_of(const std::string& path) {
  file_identity found;
  if (!identify(path, found)) throw storage_failed("cannot open the SQLite file " + path + ": it was removed");
  return found;
}

}  // namespace

open_file::open_file(const location& where, loop& l, const transport_limits& lim)
    : at(where), events(l), db(at, options_of(lim)), identity(identity_of(at.path)) {}

void open_file::check_identity() const {
  file_identity now;
  if (!identify(at.path, now) || !(now == identity)) throw moved_error();
}

health file_health::get() const {
  const std::lock_guard lock(mutex_);
  return health_;
}

void file_health::set(health_state state, const std::string& detail) {
  blocked_ = state != health_state::connected;
  const std::lock_guard lock(mutex_);
  health_.state = state;
  health_.detail = detail;
}

void file_health::fail(const database_error& e) {
  retry_at_ = std::chrono::steady_clock::now() + kRetryPause;
  set(e.corrupt() ? health_state::failed : health_state::blocked, describe(e, "use the queues").text);
}

void file_health::committed() {
  retry_at_ = {};
  if (blocked_) set(health_state::connected, {});
}

failure file_health::describe(const database_error& e, const std::string& doing) const {
  std::string text = "cannot " + doing + ": ";
  if (e.corrupt()) {
    text += corrupt_text(path_, e.what());
  } else if (e.disk_full()) {
    text += "the disk of " + path_ + " is full (" + e.what() + "); free some space";
  } else {
    text += "the file " + path_ + " failed (" + e.what() + "); look at its disk and permissions";
  }
  return {errc::storage, text};
}

}  // namespace leveret::core::sqlite
