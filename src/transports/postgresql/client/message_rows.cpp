#include "transports/postgresql/client/message_rows.hpp"

#include <algorithm>
#include <optional>

#include "gates/turns.hpp"
#include "message/claim.hpp"
#include "transports/replayed.hpp"
#include "transports/stored_headers.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core::postgresql {

std::int64_t window_of(const claim& c, unix_ms now) {
  return c.expires > now ? std::min<unix_ms>(c.expires - now, INT64_MAX / 2) : 0;
}

void add_message(array& to, std::int64_t ref, const message& m, unix_ms now, const std::string& claim_prefix) {
  const claim c = claim_of(m).value_or(claim{});
  const char* const until = c.until == held_until::window ? "window" : c.until == held_until::start ? "start" : "end";
  std::string headers = encode_headers(m.headers);
  if (asks_for_turn(m)) {  // see turns.sql
    const parked_message p = waiting_for_turn(m);
    headers.insert(0, encode_headers({{kHeaderJoins, p.until.gate + '\n' + std::to_string(p.since) + '\n' + p.job}}));
  }
  to.add_row(ref, word{m.queue}, m.id, m.reply, m.due, std::int64_t{m.jobs}, std::int64_t{m.priority}, word{until},
             m.has_its_key ? 0 : window_of(c, now), c.key, claim_prefix + c.job, headers, m.data.view());
}

void add_result(array& to, std::int64_t ref, const result_chunk& r, const transport_limits& lim) {
  const std::int64_t keep_ms = lim.time_to_keep(r) / std::chrono::milliseconds(1);
  to.add_row(ref, r.id, r.reply, std::int64_t{r.first_line}, std::int64_t{r.last_line}, keep_ms, r.data);
}

message read_message(const row& from, int shift) {
  message m;
  m.queue = from.text(shift + 1);
  m.id = from.text(shift + 2);
  m.reply = from.text(shift + 3);
  m.due = from.number(shift + 4);
  m.jobs = static_cast<std::uint32_t>(from.number(shift + 5));
  m.priority = static_cast<std::uint8_t>(from.number(shift + 6));
  m.headers = decode_headers(from.view(shift + 7));
  m.data = body(from.view(shift + 8));
  return m;
}

result_chunk read_result(const row& from) {
  return {from.text(0), from.text(1), static_cast<std::uint32_t>(from.number(2)),
          static_cast<std::uint32_t>(from.number(3)), from.text(4)};
}

std::vector<result_chunk> fetch_results(session& db, const std::vector<std::string>& message_ids) {
  std::vector<result_chunk> found;
  for (const row& each : db.call("v1_fetch", {array(message_ids)})) found.push_back(read_result(each));
  return found;
}

void publication::add(const message& m, unix_ms now, const transport_limits& lim) {
  add_message(messages, size, m, now);
  if (const std::optional<result_chunk> again = restarted_chunk(m); again && !m.has_its_key)
    add_result(results, size, *again, lim);
  ++size;
}

maybe_failure wrong_message(const message& m, const transport_limits& lim) {
  if (m.id.empty()) {
    return failure{errc::invalid_argument, "cannot publish to \"" + m.queue + "\": the message has no id"};
  }
  if (m.data.size() <= lim.max_message_bytes) return std::nullopt;
  return failure{errc::refused, "cannot publish to \"" + m.queue + "\": the message has " +
                                    std::to_string(m.data.size()) + " bytes, the limit is " +
                                    std::to_string(lim.max_message_bytes) +
                                    "; send fewer jobs in a message, or smaller arguments"};
}

}  // namespace leveret::core::postgresql
