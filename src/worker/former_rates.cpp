#include "worker/former_rates.hpp"

#include <utility>

#include "message/queue_names.hpp"

namespace leveret::core {
namespace {

constexpr std::string_view kGatesOfLimits = "limit ";
constexpr std::size_t kGatesOfAPage = 1000;

}  // namespace

void former_rates::declare(const registered_task& task, const std::string& queue) {
  queues_.insert(queue);
  for (const task_limit& limit : task.limits) silent_.insert(limit.gates);
}

void former_rates::look() {
  if (broker_.gates() != nullptr && !std::exchange(looking_, true)) read_after({}, 1);
}

void former_rates::read_after(std::string gate, std::size_t count) {
  gate_query query;
  query.prefix = kGatesOfLimits;
  query.after = std::move(gate);
  query.limit = count;
  query.holders = 1;
  broker_.gates()->read_gates(std::move(query), [this](const std::vector<gate_info>& gates, const maybe_failure&) {
    looking_ = !gates.empty() && !stopped_;
    if (looking_) on_page(gates);
  });
}

bool former_rates::may_be_former(const std::string& limit) const {
  const bool is_rate = !limit.empty() && limit[limit.find('\t') + 1] != '0';
  return is_rate && silent_.count(limit) == 0;
}

void former_rates::on_page(const std::vector<gate_info>& gates) {
  std::string limit;
  for (const gate_info& each : gates) {
    limit = limit_of_gate(each.gate);
    // A job whose turn has come opens the gate by itself.
    if (!may_be_former(limit) || each.holders.empty() || each.holders.front().since <= loop_.wall()) continue;
    silent_.insert(limit);
    if (queues_.count(base_queue(each.holders.front().queue)) == 0) continue;  // other workers run those jobs
    const std::string name = limit.substr(kGatesOfLimits.size(), limit.find('\t') - kGatesOfLimits.size());
    log_.log(LEVERET_WARNING, "former_rate", each.holders.front().job,
             "jobs wait for a rate that this worker's tasks do not declare; if it was removed or changed, let them go: "
             "leveret limits release --name " +
                 name);
  }
  if (limit.empty() || may_be_former(limit)) return read_after(gates.back().gate, kGatesOfAPage);
  limit.back() = '\n';  // behind all of its keys
  read_after(std::move(limit), 1);
}

}  // namespace leveret::core
