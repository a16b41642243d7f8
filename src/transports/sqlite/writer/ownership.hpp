/// This transport's row among the owners of leases, with its numbers of consumers. Removes the owners that are gone.
#pragma once

#include <map>
#include <unordered_set>
#include <vector>

#include "transports/sqlite/writer/observer.hpp"

namespace leveret::core::sqlite {

class ownership {
 public:
  ownership(store& db, const seat& here) : store_(db), seat_(here) {}

  /// 0: it has no row.
  [[nodiscard]] owner_key key() const noexcept { return owner_; }
  /// The row that the running transaction has added, or 0.
  [[nodiscard]] owner_key new_key() const noexcept { return new_owner_; }
  void add_consumers(queue_key queue, int count);
  void note_new_seat() noexcept { owner_moved_ = owner_ != 0; }
  /// Returns true, once, if another transport has removed the row. All leases are lost then.
  [[nodiscard]] bool find_removal();
  void look_at_others() { gone_ = observer_.look(store_, seat_, owner_, boot_time()); }

  [[nodiscard]] bool needs_transaction() const;
  void step();
  /// Returns true if the transaction has replaced a removed row. All earlier leases are lost then.
  [[nodiscard]] bool committed();

 private:
  store& store_;
  const seat& seat_;
  observer observer_;
  owner_key new_owner_ = 0;
  owner_key owner_ = 0;
  bool owner_moved_ = false;
  std::map<queue_key, std::int64_t> consumers_;  // as the database should have them
  bool consumers_changed_ = false;
  std::unordered_set<queue_key> recounted_;  // the queues for which the database has another number
  std::vector<owner_key> gone_;
};

}  // namespace leveret::core::sqlite
