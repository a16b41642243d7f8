#include "transports/replayed.hpp"

#include <algorithm>
#include <utility>

#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"
#include "codec/result_lines.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/signing.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core {

namespace {

/// Looks for a success in `ends`, which are those of the dead job's first message. An id that Leveret has not made may
/// belong to several jobs, which only `id_since` tells apart.
replay_verdict judge(const browse_entry& dead, std::vector<result_chunk> ends, bool claims_id) {
  std::string_view root;
  std::uint32_t line = 0;
  replay_verdict verdict = replay_verdict::publish;
  if (!split_job_id(dead.id, root, line)) return verdict;
  const unix_ms since = is_unique_id(root) ? 0 : id_since(read_dead_record(dead.record).line);
  for (result_chunk& end : ends) {
    if (line < end.first_line || line > end.last_line) continue;
    const unix_ms mark = take_mark(end);
    bool has_succeeded = false;
    read_results(end.data, [&](std::uint32_t number, const job_result& job) {
      has_succeeded = has_succeeded || (number == line && job.state == job_state::succeeded);
    });
    if (!has_succeeded) continue;
    if (mark == since && (since != 0 || is_unique_id(root))) return replay_verdict::remove;
    if (mark > since && claims_id) verdict = replay_verdict::stay;
  }
  return verdict;
}

void note_replay(parts::result_store& store, const browse_entry& dead, const result_chunk& note, dead_fate& fate) {
  fate.prepare = [&store, dead, note, if_succeeded = fate.if_succeeded,
                  if_id_taken = fate.if_id_taken](const auto& then) {
    store.fetch({note.id}, [=, &store](std::vector<result_chunk> ends, maybe_failure why) {
      if (why) return then(replay_verdict::stay, std::move(why));
      const replay_verdict verdict = judge(dead, std::move(ends), if_id_taken != nullptr);
      if (verdict == replay_verdict::publish) {
        return store.keep_results({note},
                                  [then](maybe_failure failed) { then(replay_verdict::publish, std::move(failed)); });
      }
      if (const auto& tell = verdict == replay_verdict::stay ? if_id_taken : if_succeeded) tell();
      then(verdict, std::nullopt);
    });
  };
}

}  // namespace

dead_fate decide_with_reply(const dead_decision& decide, browse_entry entry,
                            const std::function<std::vector<result_chunk>(const std::string&)>& ends_of,
                            const std::function<bool(const std::string&)>& is_held) {
  dead_fate fate = decide(entry);
  std::string_view root;
  std::uint32_t line = 0;
  if (!fate.publish || !split_job_id(entry.id, root, line)) return fate;
  // The key first, because its job may succeed in between.
  const bool is_taken = fate.if_id_taken && is_held(key_of_id(std::string(root)));
  const std::vector<result_chunk> ends = ends_of(std::string(root));
  const replay_verdict verdict = judge(entry, ends, fate.if_id_taken != nullptr);
  if (verdict == replay_verdict::remove) {
    fate.publish.reset();
    if (fate.if_succeeded) fate.if_succeeded();
    return fate;
  }
  if (is_taken || verdict == replay_verdict::stay) {
    fate.if_id_taken();
    fate.stays = true;
    fate.publish.reset();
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

bool has_kept_its_id(const browse_entry& dead, std::vector<result_chunk> ends) {
  if (json::text_of(member_of(dead.record, "error")).rfind(kDeadLettered, 0) != 0) return false;
  const unix_ms since = id_since(read_dead_record(dead.record).line);
  return std::none_of(ends.begin(), ends.end(), [since](result_chunk& end) { return take_mark(end) > since; });
}

dead_decision watched(dead_decision decide, shared_progress progress) {
  if (!progress) return decide;
  return [decide = std::move(decide), progress = std::move(progress)](const browse_entry& dead) {
    dead_fate fate = decide(dead);
    if (!fate.stays) ++progress->jobs;
    fate.is_last = fate.is_last || progress->stopped;
    return fate;
  };
}

// The note comes before the replay, because it would hide an end that came in between.
dead_decision noting_in(parts::result_store& store, dead_decision decide) {
  return [&store, decide = std::move(decide)](const browse_entry& dead) {
    dead_fate fate = decide(dead);
    if (fate.result) {
      fate.prepare = [&store, end = *fate.result](const auto& then) {
        store.keep_results({end}, [then](maybe_failure why) { then(replay_verdict::remove, std::move(why)); });
      };
    } else if (const auto note = fate.publish ? replayed_chunk(dead, *fate.publish) : std::nullopt) {
      note_replay(store, dead, *note, fate);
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
