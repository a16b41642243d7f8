/// Reads the results of watched addresses, stores results for another broker, and removes what has expired.
///
/// Results come without a notification, because each one would wake every program of the database. A watcher looks
/// twice a second. While a caller waits, it looks more often: the longer nothing has happened, the longer the pause.
#pragma once

#include <atomic>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "transports/postgresql/driver/driver.hpp"
#include "transports/postgresql/driver/requests.hpp"
#include "transports/result_cap.hpp"

namespace leveret::core::postgresql {

class results final : public activity {
 public:
  results(driver& d, requests& one_by_one) : driver_(d), one_by_one_(one_by_one) {}

  // Any thread.
  void watch(const std::string& reply, std::function<void(result_chunk)> on_result, const transport::done& then);
  void unwatch(const std::string& reply, const transport::done& then);
  void expect(time_point until);
  /// Notes that results may come soon.
  void note_activity() { last_activity_ = driver_.now(); }
  void keep(std::vector<result_chunk> chunks, transport::done then);
  /// From now on, this transport removes what has expired. Workers do that.
  void start_cleaning() { cleans_ = true; }
  /// The driver's thread. Some worker has cleaned so long `ago`. Another call is expected within 5 s.
  void on_cleaned(std::chrono::milliseconds ago);

  [[nodiscard]] time_point prepare() override;
  void work(session& db) override;
  void expire() override;
  [[nodiscard]] bool has_work() const override { return !kept_.empty(); }
  void finish(session* db) override;

 private:
  struct watcher {
    std::shared_ptr<std::function<void(result_chunk)>> on_result;  // null while the address is not watched
    /// Whether the loop has a page. One at a time, so that results do not pile up there.
    std::shared_ptr<std::atomic<bool>> is_posted = std::make_shared<std::atomic<bool>>(false);
    time_point looked;
    // The arguments of v1_results.
    std::string seen = "1:1:";
    std::string up_to;
    std::int64_t after_xid = 0;
    std::int64_t after_n = 0;
    std::int64_t last_xid = 0;  // of the last result of a complete pass
    std::int64_t session_id = 0;
    std::int64_t server = 0;
  };
  /// A call of `keep`. All that wait share a statement.
  struct kept {
    std::vector<result_chunk> chunks;
    transport::done then;
    time_point deadline = {};  // for waiting for a connection
  };

  [[nodiscard]] time_point due(const watcher& w) const;
  static void rewind(watcher& w, const session& db);
  void look(const std::string& reply, watcher& w, session& db);
  void store(session& db);
  void store_first_alone();
  void answer_first(const maybe_failure& why);
  void clean(session& db);

  driver& driver_;
  requests& one_by_one_;  // for the calls of a statement that has failed
  std::map<std::string, watcher> watchers_;
  bool is_blocked_ = false;
  std::atomic<time_point> last_activity_{};
  std::atomic<time_point> expected_until_{};
  time_point announce_at_ = kNever;  // that a caller waits: see gathering.hpp
  time_point announced_;
  std::atomic<bool> cleans_{false};
  time_point clean_at_;
  bool has_more_to_clean_ = false;
  drop_warning drop_warning_;
  std::deque<kept> kept_;
};

}  // namespace leveret::core::postgresql
