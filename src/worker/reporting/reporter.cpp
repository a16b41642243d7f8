#include "worker/reporting/reporter.hpp"

#include <algorithm>

namespace leveret::core {

void reporter::start(std::chrono::milliseconds every) {
  every_ = every;
  publish();
}

void reporter::end() {
  has_ended_ = true;
  worker_facts last = from_.facts();
  last.stopped = true;
  transport_.control().publish_report({kReportWorker, id_, worker_report(last), {}, 0, kReportTtl},
                                      [](const maybe_failure&) {});
}

void reporter::publish() {
  if (has_ended_) return;
  const worker_facts facts = from_.facts();
  reported_ = {facts.held, facts.has_store, facts.cancellation};
  report next{kReportWorker, id_, worker_report(facts), {}, 0, kReportTtl};
  transport_.control().publish_report(std::move(next), [this](const maybe_failure& why) {
    if (why && !has_failed_) log_.log(LEVERET_WARNING, "report_failed", {}, why->text);
    has_failed_ = why.has_value();
  });
  publish_later(loop_.now() + every_, facts.held);
}

// Reports earlier than `due` if its jobs have changed and then come to rest, because counts of queues and states of
// jobs use them. So it does if it has lost its store, or has it again.
void reporter::publish_later(loop::clock::time_point due, std::vector<held_jobs> seen) {
  constexpr std::chrono::milliseconds kLookForRest{500};
  loop_.at(std::min(due, loop_.now() + kLookForRest), [this, due, seen = std::move(seen)] {
    if (has_ended_) return;
    summary now = from_.look();
    if (loop_.now() >= due || now.has_store != reported_.has_store) return publish();
    const bool may_have_cancelled = !now.held.empty() && now.cancellation != reported_.cancellation;
    if (now.held == seen && (now.held != reported_.held || may_have_cancelled)) return publish();
    publish_later(due, std::move(now.held));
  });
}

}  // namespace leveret::core
