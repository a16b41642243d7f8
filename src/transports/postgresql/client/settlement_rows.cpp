#include "transports/postgresql/client/settlement_rows.hpp"

#include <string>
#include <utility>

#include "message/claim.hpp"
#include "transports/join_notices.hpp"
#include "transports/postgresql/client/message_rows.hpp"

namespace leveret::core::postgresql {

void declare_queues(const settlement& s, session& db) {
  for (const message& m : s.notices) db.declare(m.queue);
  for (const dead_job& d : s.dead) db.declare(d.queue);
  if (s.gates) declare_queues(*s.gates, db);
}

void settlement_rows::add(std::int64_t ref, const settlement& s, std::size_t first, unix_ms now,
                          const transport_limits& lim) {
  if (s.gates) gates.add(*s.gates, now);
  for (const result_chunk& r : s.results) {
    add_result(results, 0, r, lim);
    gates.add_ends(r);
  }
  for (const result_chunk& r : s.records) add_result(results, 0, r, lim);
  for (const claimed_key& k : s.released) {
    keys.add_row(ref, k.key, k.job, k.cancelled ? released_note(k.key) : std::string());
  }
  notices.insert(notices.end(), s.notices.begin(), s.notices.end());
  for (std::size_t i = first; i < s.publish.size(); ++i) add_message(messages, ref, s.publish[i], now);
  for (const dead_job& d : s.dead) dead.add_row(word{d.queue}, d.id, d.record);
}

void settlement_rows::add_notices(unix_ms now) {
  for (const message& m : join_notices(std::exchange(notices, {}))) add_message(messages, 0, m, now);
}

}  // namespace leveret::core::postgresql
