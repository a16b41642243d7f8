/// The roles for which a transport has asked to lead.
///
/// The row of a role names the slot of the transport that leads. If its process has died, its slot is unlocked. If the
/// process is stopped, its beats do not grow. So no clocks are compared, and a leader writes nothing to keep its role.
#pragma once

#include <chrono>
#include <functional>
#include <map>
#include <string>
#include <utility>

#include "transports/sqlite/writer/observer.hpp"
#include "transports/sqlite/writer/open_file.hpp"

namespace leveret::core::sqlite {

[[nodiscard]] change_op giving_up(const std::string& role, transport::done then);

class roles {
 public:
  /// `write`: adds an operation to the next transaction.
  roles(open_file& file, std::function<void(change_op)> write) : file_(file), write_(std::move(write)) {}

  void lead(lead_op& op);
  void give_up_unasked();

 private:
  using steady = std::chrono::steady_clock;
  struct role {
    bool leads = false;
    steady::time_point asked;
    silence leader;  // of another transport that leads
  };

  open_file& file_;
  const std::function<void(change_op)> write_;
  std::map<std::string, role> roles_;
};

}  // namespace leveret::core::sqlite
