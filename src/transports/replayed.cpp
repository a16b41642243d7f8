#include "transports/replayed.hpp"

#include <algorithm>
#include <utility>

#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "codec/result_lines.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/signing.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core {

namespace {

/// Whether `ends`, which are those of its first message, have the success of this dead job. An id that Leveret has not
/// made may belong to several jobs, which only `id_since` tells apart.
bool has_succeeded(const browse_entry& dead, std::vector<result_chunk> ends) {
  std::string_view root;
  std::uint32_t line = 0;
  if (!split_job_id(dead.id, root, line)) return false;
  const unix_ms since = is_unique_id(root) ? 0 : id_since(read_dead_record(dead.record).line);
  if (!is_unique_id(root) && since == 0) return false;
  return std::any_of(ends.begin(), ends.end(), [&](result_chunk& end) {
    if (line < end.first_line || line > end.last_line || take_mark(end) != since) return false;
    bool found = false;
    read_results(end.data, [&](std::uint32_t number, const job_result& job) {
      found = found || (number == line && job.state == job_state::succeeded);
    });
    return found;
  });
}

void note_replay(parts::result_store& store, const browse_entry& dead, const result_chunk& note,
                 const std::function<void()>& if_succeeded, const std::function<void(bool, maybe_failure)>& then) {
  store.fetch({note.id}, [&store, dead, note, if_succeeded, then](std::vector<result_chunk> ends, maybe_failure why) {
    if (why) return then(false, std::move(why));
    if (!has_succeeded(dead, std::move(ends))) {
      return store.keep_results({note}, [then](maybe_failure failed) { then(true, std::move(failed)); });
    }
    if (if_succeeded) if_succeeded();
    then(false, std::nullopt);
  });
}

}  // namespace

dead_fate decide_with_reply(const dead_decision& decide, browse_entry entry,
                            const std::function<std::vector<result_chunk>(const std::string&)>& ends_of) {
  dead_fate fate = decide(entry);
  std::string_view root;
  std::uint32_t line = 0;
  if (!fate.publish || !split_job_id(entry.id, root, line)) return fate;
  const std::vector<result_chunk> ends = ends_of(std::string(root));
  if (has_succeeded(entry, ends)) {
    fate.publish.reset();
    if (fate.if_succeeded) fate.if_succeeded();
    return fate;
  }
  if (!fate.publish->reply.empty()) return fate;
  for (const result_chunk& end : ends) {
    if (end.reply.empty() || line < end.first_line || line > end.last_line) continue;
    // Calls `decide` again, because it may sign the message.
    add_reply_to_record(entry.record, end.reply);
    fate = decide(entry);
    if (fate.publish && fate.publish->find_header(kHeaderSignature) == nullptr) fate.publish->reply = end.reply;
    return fate;
  }
  return fate;
}

// The note comes before the replay, because it would hide an end that came in between.
dead_decision noting_in(parts::result_store& store, dead_decision decide) {
  return [&store, decide = std::move(decide)](const browse_entry& dead) {
    dead_fate fate = decide(dead);
    if (fate.result) {
      fate.prepare = [&store, end = *fate.result](const std::function<void(bool, maybe_failure)>& then) {
        store.keep_results({end}, [then](maybe_failure why) { then(false, std::move(why)); });
      };
    } else if (const auto note = fate.publish ? replayed_chunk(dead, *fate.publish) : std::nullopt) {
      fate.prepare = [&store, dead, note = *note, if_succeeded = fate.if_succeeded](const auto& then) {
        note_replay(store, dead, note, if_succeeded, then);
      };
    }
    return fate;
  };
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
