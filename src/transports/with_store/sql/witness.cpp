#include "transports/with_store/sql/witness.hpp"

#include <charconv>
#include <memory>
#include <string_view>
#include <utility>
#include <vector>

#include "codec/json_fields.hpp"
#include "codec/record_lines.hpp"

namespace leveret::core {
namespace {

/// The last report of a killed worker stays for a while too, but says that it has its store.
std::vector<living_worker> workers_without_store(const std::vector<report>& reports) {
  std::vector<living_worker> found;
  for (const report& each : reports) {
    if (member_of(each.body, "store") == "true" || member_of(each.body, "state") == R"("stopped")") continue;
    living_worker& worker = found.emplace_back();
    worker.name = json::text_of(member_of(each.body, "name"));
    const std::string_view pid = member_of(each.body, "pid");
    std::from_chars(pid.data(), pid.data() + pid.size(), worker.pid);
  }
  return found;
}

}  // namespace

void vouch_by_reports(vouching_store& store, transport& broker, const open_calls& calls) {
  const auto is_busy = std::make_shared<bool>(false);
  const auto on_reports = calls.guarded([&store, is_busy](const std::vector<report>& reports, const maybe_failure&) {
    store.vouch(workers_without_store(reports), [is_busy](const maybe_failure&) { *is_busy = false; });
  });
  store.on_missed_worker(calls.guarded([&broker, is_busy, on_reports] {
    if (!std::exchange(*is_busy, true)) broker.control().known(kReportWorker, "", on_reports);
  }));
}

}  // namespace leveret::core
