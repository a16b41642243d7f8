// Gives the job that has a send's key the arguments and the time of that send. The job keeps its id, which is part of
// the signature. So the sender first finds the job, and then makes its new message.
#include <algorithm>
#include <string>
#include <utility>

#include "message/claim.hpp"
#include "sending/client_state.hpp"

namespace leveret::core {
namespace {

/// The message in which a job waits for its first start. None if a worker has it, or the job is to be dropped.
std::optional<message> waiting_message(found_messages found, const std::string& job) {
  for (browsed_message& each : found.messages) {
    const std::optional<claim> key = claim_of(each.msg);
    if (each.state == message_state::running || !key || key->job != job || key->until != held_until::start) continue;
    if (each.msg.jobs == 1 && found.cancelled.empty()) return std::move(each.msg);
  }
  return std::nullopt;
}

/// `m` as a message of `job`, whose first message has the id `root`.
job_replacement replacement_of(message m, const std::string& root, const std::string& job,
                               std::optional<message> seen) {
  claim key = claim_of(m).value_or(claim{});
  key.job = job;
  m.id = root;
  // The first sender may wait at its own address. The others read the stored result.
  const bool keeps_reply = seen && !seen->reply.empty();
  if (keeps_reply) m.reply = seen->reply;
  const auto is_old = [&](const header& h) {
    return h.name == kHeaderClaim || (keeps_reply && h.name == kHeaderNoPush);
  };
  m.headers.erase(std::remove_if(m.headers.begin(), m.headers.end(), is_old), m.headers.end());
  m.headers.push_back({kHeaderClaim, claim_text(key)});
  return {std::move(m), std::move(seen)};
}

}  // namespace

void client::state::replace(const replacing_send& send, const std::string& job) {
  const auto end = [this, send](const publish_outcome& outcome) {
    unwant(send.made.id);
    send.then(send.made, outcome);
  };
  const auto refused = [end](const maybe_failure& why) { end({publish_status::refused, *why, {}}); };
  if (clock::now() >= send.deadline) {
    return refused(failure{errc::broker_unavailable, "cannot replace job " + job +
                                                         ": other senders and workers changed it " +
                                                         "until the publish deadline; send again"});
  }
  const auto on_replaced = [this, send, job, end](bool made, const maybe_failure& why) {
    if (why) {
      const bool is_certain = why->code == errc::unsupported || why->code == errc::refused;
      return end({is_certain ? publish_status::refused : publish_status::unknown, *why, {}});
    }
    made ? end({publish_status::accepted, {}, job}) : publish(send.msg, send.made, send.deadline, true, send.then);
  };
  const std::string root = job.substr(0, job.rfind('/'));
  const auto on_found = [this, send, root, job, refused, on_replaced](found_messages found, const maybe_failure& why) {
    if (why) return refused(why);
    job_replacement what = replacement_of(send.msg, root, job, waiting_message(std::move(found), job));
    ask_or_fail([&](transport& t) { t.index()->replace_waiting(std::move(what), on_replaced); }, refused);
  };
  ask_or_fail([&](transport& t) { t.index()->find_message({{job}, {root}}, on_found); }, refused);
}

}  // namespace leveret::core
