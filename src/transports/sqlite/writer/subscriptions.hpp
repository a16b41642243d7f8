/// The queues that a transport consumes: how much room their windows have, and which messages a transaction leases.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "message/queue_names.hpp"
#include "transports/sqlite/writer/open_file.hpp"
#include "transports/sqlite/writer/ownership.hpp"

namespace leveret::core::sqlite {

struct subscription {
  std::string queue;
  queue_key key = 0;
  window w;
  std::shared_ptr<subscriber> events;
  std::uint64_t messages = 0;  // delivered or leased
  std::uint64_t bytes = 0;
  std::uint64_t freed_messages = 0;  // by the running transaction
  std::uint64_t freed_bytes = 0;
  bool maybe_ready = true;  // a message may be waiting in its queue
  // For an ordered queue (otherwise `base` is empty): the queue to which it belongs; from how many such queues this
  // process takes a message before it leaves them to others; whether others have had their chance (`share_out`).
  std::string base;
  std::uint64_t share = kOrderedShards;
  bool overdue = false;
  bool active = true;  // false: unsubscribed, but kept to report which of its deliveries are lost

  [[nodiscard]] bool is_full() const noexcept { return messages >= w.messages || bytes >= w.bytes; }
};

struct leased {
  lease l;
  subscription_id sub = 0;
};

class subscriptions {
 public:
  subscriptions(open_file& file, ownership& owner) : file_(file), owner_(owner) {}

  /// These two return false if the queue or the subscription does not exist.
  bool subscribe(subscribe_op& op);
  bool resize(subscription_id id, window w);
  void unsubscribe(subscription_id id);
  void close();

  [[nodiscard]] const subscription& at(subscription_id id) const { return subs_.at(id); }
  [[nodiscard]] std::size_t active() const noexcept { return active_subs_; }
  [[nodiscard]] bool any_is_full() const;
  /// Whether the last transaction left messages in a queue from which it tried to take some.
  [[nodiscard]] bool has_backlog() const noexcept { return has_backlog_; }
  /// Whether a consumer waits for `count` acknowledgements to be stored: it leaves, its queue is ordered, or its window
  /// is full and it is about to run out of work.
  [[nodiscard]] bool any_awaits_acks(std::size_t count) const;
  /// When the next delayed message must be moved to its queue.
  [[nodiscard]] std::optional<unix_ms> first_due() const { return active_subs_ > 0 ? first_due_ : std::nullopt; }

  [[nodiscard]] std::uint64_t interest() const;
  void note_rings(std::uint64_t rung);
  void share_out();

  // In a transaction.
  [[nodiscard]] bool needs_transaction();
  /// The transaction ends this delivery, so it may lease another.
  void free_room(const leased& ended);
  void move_due();
  void lease_messages();
  /// Calls `take` with each new lease.
  void committed(const std::function<void(const leased&)>& take);
  void rolled_back();

  // When deliveries have changed or ended.
  void replace(const leased& old, const lease& now);
  void remove(const leased& ended);

 private:
  [[nodiscard]] bool has_room(const subscription& s) const;
  [[nodiscard]] bool has_its_share(const subscription& s) const;
  void end_transaction();

  open_file& file_;
  ownership& owner_;
  std::map<subscription_id, subscription> subs_;
  std::size_t active_subs_ = 0;
  std::optional<unix_ms> first_due_;
  bool look_for_due_ = true;
  bool has_backlog_ = false;
  // About the running transaction.
  std::vector<leased> leased_;
  std::vector<subscription_id> exhausted_;
};

}  // namespace leveret::core::sqlite
