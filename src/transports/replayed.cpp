#include "transports/replayed.hpp"

#include <utility>

#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/signing.hpp"

namespace leveret::core {

dead_fate decide_with_reply(const dead_decision& decide, browse_entry entry,
                            const std::function<std::vector<result_chunk>(const std::string&)>& ends_of) {
  dead_fate fate = decide(entry);
  std::string_view root;
  std::uint32_t line = 0;
  if (!fate.publish || !fate.publish->reply.empty() || !split_job_id(entry.id, root, line)) return fate;
  for (const result_chunk& end : ends_of(std::string(root))) {
    if (end.reply.empty() || line < end.first_line || line > end.last_line) continue;
    // Calls `decide` again, because it may sign the message.
    add_reply_to_record(entry.record, end.reply);
    fate = decide(entry);
    if (fate.publish && fate.publish->find_header(kHeaderSignature) == nullptr) fate.publish->reply = end.reply;
    return fate;
  }
  return fate;
}

std::optional<result_chunk> replayed_chunk(const browse_entry& dead, const message& again) {
  std::string_view root;
  result_chunk chunk;
  if (!split_job_id(dead.id, root, chunk.first_line)) return std::nullopt;
  chunk.id = root;
  chunk.reply = again.reply;
  chunk.last_line = chunk.first_line;
  append_replayed_result(chunk.data, chunk.first_line, again.id);
  return chunk;
}

std::string replayed_in(std::string_view chunk) {
  constexpr std::string_view kMark = R"(,"count":0,"state":"replayed","message":")";
  const std::size_t at = chunk.find(kMark);
  if (at == std::string_view::npos || chunk.find('\n') + 1 != chunk.size()) return {};
  chunk.remove_prefix(at + kMark.size());
  return std::string(chunk.substr(0, chunk.find('"')));
}

bool has_chosen_id(const message& m) {
  const std::optional<claim> c = claim_of(m);
  return c && c->job != make_job_id(m.id, 1);
}

std::optional<result_chunk> restarted_chunk(const message& m) {
  const std::optional<claim> c = claim_of(m);
  if (!c || !has_chosen_id(m)) return std::nullopt;
  browse_entry earlier;
  earlier.id = c->job;
  std::optional<result_chunk> chunk = replayed_chunk(earlier, m);
  if (chunk) mark_result(*chunk, m);
  return chunk;
}

}  // namespace leveret::core
