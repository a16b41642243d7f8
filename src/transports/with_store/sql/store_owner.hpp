/// Which virtual host may keep its jobs in a SQL store. Used on the loop only.
///
/// The store has the answer under a key (message/claim.hpp). A new store belongs to the first virtual host that uses
/// it. A store of an earlier release belongs to none until `leveret setup`, because older programs do not look for
/// dead jobs there.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "transports/transport.hpp"
#include "transports/with_store/open_calls.hpp"

namespace leveret::core {

/// The value of `kOwnerKey` for the virtual host of a RabbitMQ URL without a store.
[[nodiscard]] std::string owner_of_url(const std::string& url);

/// For `leveret setup` and `doctor`: the owner of the SQL store in a RabbitMQ URL. Empty if it has none, and nullopt if
/// it is that URL's virtual host, or will be. With `take`, that virtual host first becomes the owner. Blocks, and
/// throws.
[[nodiscard]] std::optional<std::string> other_owner(const std::string& url, bool take);

class store_owner {
 public:
  /// `own` is the answer of `owner_of_url`.
  store_owner(transport& store, std::string own, const open_calls& calls);

  /// Calls `then` when the answers below are recent, or the store does not answer. That may be immediately.
  void refresh(std::function<void()> then);
  /// Makes the store belong to no virtual host, because two of them need its queues.
  void share(const transport::done& then);

  /// The store has answered the last question.
  [[nodiscard]] bool is_known() const { return has_answer_; }
  [[nodiscard]] bool is_own() const { return owner_ == own_; }
  /// The jobs in the store are those of another virtual host.
  [[nodiscard]] bool is_foreign() const { return !owner_.empty() && !is_own(); }
  /// This program may take jobs from the store.
  [[nodiscard]] bool may_work() const { return is_worker_ && !is_foreign(); }
  /// Jobs move into the store.
  [[nodiscard]] bool hands_over() const { return is_worker_ && is_own(); }
  [[nodiscard]] bool is_store_down() const { return store_.how_it_is().state == health_state::connecting; }

 private:
  void read(const std::string& expected, const std::string& value);
  void answer();

  transport& store_;
  const std::string own_;
  const open_calls& calls_;
  std::string owner_;
  bool has_answer_ = false;
  bool is_worker_ = false;  ///< by its role in the store
  loop::clock::time_point stale_at_{};
  std::vector<std::function<void()>> waiting_;
};

}  // namespace leveret::core
