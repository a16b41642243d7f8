#include "worker/starting/job_starts.hpp"

#include <utility>

#include "message/claim.hpp"
#include "message/crashes.hpp"
#include "worker/starting/ordered_work.hpp"

namespace leveret::core {
namespace {

/// Without `replaces_in_place`, the transport decides whether a missing mark proves that the job has not begun.
bool gets_mark(const broker_behaviour& can, const message& m) {
  return (can.replaces_in_place || can.has_checkpoints) && starts_once(m);
}

}  // namespace

std::shared_ptr<work> job_starts::start(const consumed_queue& queue, delivery&& d, work::ended on_ended,
                                        batch_collector* collector, bool has_thread) {
  if (!d.msg.headers.empty()) {
    const std::optional<claimed_key> key = key_of(d.msg);
    if ((key || gets_mark(c_.can, d.msg)) && split_lines(d.msg.data.view()).size() == 2) {
      const auto before = [this, token = d.token, key](const answer& then) { before_begin(token, key, then); };
      claimed_work::job_start collect;
      if (collector != nullptr) {
        collect = [collector](delivery job, work::ended then) {
          return collector->collect(std::move(job), std::move(then));
        };
      }
      auto w = claimed_work::run(std::move(d), c_.handlers, c_.events, before, std::move(on_ended), std::move(collect));
      if (queue.ordered && gets_mark(c_.can, w->what().msg)) w->keep_place();
      return w;
    }
  }
  if (collector != nullptr) return collector->collect(std::move(d), std::move(on_ended));
  if (queue.ordered) return ordered_work::run(std::move(d), c_.handlers, c_.events, c_.returner, std::move(on_ended));
  // Not a message of many jobs, which would take all threads from the other queues.
  if (has_thread && d.msg.jobs <= 1) return c_.handlers.run_reserved(std::move(d), std::move(on_ended));
  return c_.handlers.run(std::move(d), std::move(on_ended));
}

std::optional<claimed_key> job_starts::key_of(const message& m) {
  const std::optional<claim> claimed = claim_of(m);
  if (!claimed || claimed->until == held_until::window) return std::nullopt;
  if (c_.broker.results() == nullptr && !std::exchange(keys_stay_logged_, true)) {
    c_.log.log(
        LEVERET_WARNING, "keys_stay", claimed->job,
        "a job that is unique until it starts or ends came from a sender with a store, and this worker has none: "
        "keys stay until their windows end; give the worker the sender's results= too");
  }
  if (c_.broker.results() == nullptr || claimed->until != held_until::start) return std::nullopt;
  return claimed_key{claimed->key, claimed->job};
}

// From here on a job that may start only once counts as begun, whatever happens to this worker. Not with the settler,
// because this does not settle the running jobs.
void job_starts::before_begin(delivery_token token, const std::optional<claimed_key>& key, const answer& then) {
  held_delivery& a = held_.at(token);
  a.marked = gets_mark(c_.can, a.running->what().msg);
  settlement s;
  s.token = a.running->token();
  s.final = false;
  if (key) s.released = {*key};
  if (a.marked) {
    s.publish.push_back(a.running->what().msg);
    s.publish.back().queue = a.queue->name;
    s.publish.back().headers.push_back({kHeaderBegun, "1"});
  }
  const char* const event = key ? "key_not_let_go" : "begin_not_noted";
  c_.broker.settle({s}, [this, token, event, then](const std::vector<settle_outcome>& outcomes) {
    const settle_outcome& outcome = outcomes.front();
    if (outcome.status == settle_status::failed) return on_failure(token, event, outcome.why, then);
    then(outcome.status == settle_status::settled ? key_answer::start : key_answer::give_back);
  });
}

void job_starts::on_failure(delivery_token token, const char* event, const std::string& why, const answer& then) {
  const auto found = held_.find(token);
  if (found == held_.end() || found->second.is_lost() || c_.stopping || queues_.is_yielded(*found->second.queue))
    return then(key_answer::give_back);
  const work& w = *found->second.running;
  c_.log.log(LEVERET_ERROR, event, c_.returner.identify(w.what().msg, w.line(0), 0).id, why + "; tried again");
  then(key_answer::again);
}

}  // namespace leveret::core
