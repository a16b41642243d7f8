/// Stores new messages and entries of gates, as long as the disk keeps enough space for what ends jobs.
#pragma once

#include <optional>

#include "transports/sqlite/writer/open_file.hpp"

namespace leveret::core::sqlite {

class intake {
 public:
  intake(open_file& file, const transport_limits& lim) : file_(file), limits_(lim) {}

  void begin_transaction() noexcept { published_bytes_ = 0; }
  void step(publish_op& op);
  void step(change_gates_op& op);

 private:
  [[nodiscard]] bool has_disk_for(std::uint64_t bytes);

  open_file& file_;
  const transport_limits& limits_;
  std::uint64_t published_bytes_ = 0;        // by the running transaction
  std::optional<std::uint64_t> refused_at_;  // the room at the last refusal, until there is more
};

}  // namespace leveret::core::sqlite
