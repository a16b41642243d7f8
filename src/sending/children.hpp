/// Sends the children of a job: all or none, and once. It stages them in the store while they are added, so it needs
/// little memory. One transaction then keeps the parent's step and lets them out.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "gates/commands.hpp"
#include "sending/client.hpp"

namespace leveret::core {

/// Not thread-safe. Its client must outlive it. All functions may block, and throw as `client::change_gates`.
class child_sender {
 public:
  /// `steps` is the parent's `steps_gate`, and `since` its `cancellable_since`.
  child_sender(client& through, std::string parent, std::string steps, unix_ms since);

  [[nodiscard]] const std::string& group() const noexcept { return group_; }
  /// Adds one line with its newline. `e` has no idempotency key, and `start` replaces its due time.
  void add(const envelope& e, start_time start, std::string_view task, std::string_view line);
  /// Adds an entry of the parent's steps, which saves it a transaction of its own.
  void keep(std::string key, std::string value);
  /// Lets the children out if the entry with this key and value is the first one of the parent's steps with that key.
  [[nodiscard]] gate_answer finish(std::string key, std::string value);

 private:
  void end_message();
  [[nodiscard]] gate_changes take_changes();

  client& client_;
  const std::string parent_;
  const std::string steps_;
  const unix_ms since_;
  const std::string group_;
  // The message that is being filled.
  envelope to_;
  start_time start_;
  std::string task_;
  std::string lines_;
  std::uint32_t jobs_ = 0;

  gate_changes changes_;  // not sent yet
  std::size_t bytes_ = 0;
  std::uint64_t messages_ = 0;
  std::uint32_t children_ = 0;
  std::vector<message> captured_;  // for `client_options::on_publish`, if it is set
};

}  // namespace leveret::core
