/// Warns of jobs that wait for a rate which their task no longer declares. They go on when their old turn has come,
/// which may be in a year. The worker does not let them go itself, because it may be the older version. Used on the
/// loop only.
#pragma once

#include <set>
#include <string>
#include <vector>

#include "handlers/registry.hpp"
#include "message/gates.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

class former_rates {
 public:
  former_rates(transport& t, loop& l, log_sink& log) : broker_(t), loop_(l), log_(log) {}

  void declare(const registered_task& task, const std::string& queue);
  /// Asks once for each limit in use, and reads all keys only of rates that this worker lacks.
  void look();
  void stop() noexcept { stopped_ = true; }

 private:
  void read_after(std::string gate, std::size_t count);
  void on_page(const std::vector<gate_info>& gates);
  [[nodiscard]] bool may_be_former(const std::string& limit) const;

  transport& broker_;
  loop& loop_;
  log_sink& log_;
  std::set<std::string> queues_;
  std::set<std::string> silent_;  // the `task_limit::gates` that it declares, or has warned of
  bool looking_ = false;
  bool stopped_ = false;
};

}  // namespace leveret::core
