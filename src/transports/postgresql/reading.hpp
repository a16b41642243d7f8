/// Counts and lists queues, messages and dead jobs: the transport's functions with the same names.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <vector>

#include "transports/postgresql/driver/requests.hpp"

namespace leveret::core::postgresql {

/// Counts exactly up to 10,000 rows of each kind. Larger queues are counted as a whole only from time to time, so that
/// a dashboard cannot keep the server busy.
class queue_counter {
 public:
  void stats(requests& server, const std::string& queue, transport::reply<std::vector<queue_stats>> then);

 private:
  struct counted {
    queue_stats all;
    time_point valid_until;
  };
  void complete(queue_stats& capped, session& db, loop& clock);

  std::map<std::string, counted> large_;  // on the driver's thread
};

void glance(requests& server, const std::string& queue, transport::reply<std::vector<queue_stats>> then);
void browse(requests& server, const browse_query& query, transport::reply<message_page> then);
void find_message(requests& server, const message_search& search, transport::reply<found_messages> then);
void find_without_record(requests& server, const std::string& cursor, transport::reply<record_page> then);
void read_records(requests& server, const std::string& part, const std::string& cursor,
                  transport::reply<record_page> then);
void browse_dead(requests& server, const std::string& queue, const std::string& cursor, std::size_t limit,
                 transport::reply<browse_page> then);
void find_dead(requests& server, const std::string& queue, const std::vector<std::string>& ids,
               transport::reply<browse_page> then);

/// The rows of v1_dead or v1_dead_by_id, at most `limit`.
[[nodiscard]] browse_page read_dead_page(const rows& found, const std::string& queue, std::size_t limit);
/// Throws not_found if the queue does not exist.
void need_queue(session& db, const std::string& queue, const std::string& doing, const address& at);

/// How many of `ids`, or else of the dead jobs behind `after`, a page has room for. At most `most`.
[[nodiscard]] std::size_t dead_that_fit(session& db, const std::string& queue, std::int64_t after, std::size_t most,
                                        const std::vector<std::string>& ids);

}  // namespace leveret::core::postgresql
