#include "worker/recovery/store_watch.hpp"

#include <chrono>

#include "worker/reporting/worker_report.hpp"

namespace leveret::core {
namespace {

/// In this time, the other workers report whether they have lost the store too.
constexpr std::chrono::seconds kOthersReportIn{2};

}  // namespace

bool store_watch::has_store() const {
  const health is = transport_.how_it_is();
  return is.is_of_store && is.state == health_state::connected;
}

void store_watch::check() {
  const health is = transport_.how_it_is();
  if (!is.is_of_store) return;
  const bool had_lost_store = std::exchange(has_lost_store_, is.state != health_state::connected);
  if (!has_lost_store_) return set_yielded({});
  if (!had_lost_store) read_at_ = loop_.now() + kOthersReportIn;
  if (loop_.now() < read_at_ || std::exchange(is_reading_, true)) return;
  transport_.control().known(kReportWorker, "", [this](const std::vector<report>& workers, const maybe_failure& why) {
    is_reading_ = false;
    read_at_ = loop_.now() + kReportEvery;
    if (!why && has_lost_store_) decide(workers);
  });
}

void store_watch::decide(const std::vector<report>& workers) {
  std::set<std::string> served;
  for (const report& each : workers) {
    if (each.id != report_id_) served.merge(queues_served_if(each.body, kHasStore));
  }
  set_yielded(std::move(served));
}

void store_watch::set_yielded(std::set<std::string> queues) {
  if (queues == yielded_) return;
  yielded_ = std::move(queues);
  on_change_(yielded_);
}

}  // namespace leveret::core
