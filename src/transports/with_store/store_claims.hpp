/// Idempotency keys for a broker that cannot store them: they are in the store next to it.
/// docs/adr/0023-idempotent-sends.md has the reasons, and what each crash leaves behind.
///
/// While a sender publishes the job's message, the key has the value `?<job id> <mark of the sender>`. After the
/// confirmation, the value is `!<job id>`. A second sender that finds the first value waits. If the value does not
/// change for `transport_limits::sending_lease`, the first sender is considered dead. The second sender then writes its
/// own mark, and publishes the message under the same message id. So a key never leads to two different jobs, whatever
/// happened to the first message.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <unordered_set>
#include <vector>

#include "base/loop.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

/// Used on the loop only.
class store_claims {
 public:
  /// In front of the job's id in the value of a key whose message is stored.
  static constexpr char kSent = '!';

  /// An id is free before its job's result is stored. So this key has the `id_since` of the last success with the id.
  [[nodiscard]] static std::string success_key(const std::string& key_of_id) { return "succeeded:" + key_of_id; }

  store_claims(backend& store, loop& l, const transport_limits& lim);

  /// The reservation for a message.
  struct reserved {
    bool publish = false;  ///< then call `settle` afterwards
    claim what;            ///< `job`: the job that has the key, perhaps another sender's
    std::string value;     ///< of the key while the message is published
    publish_outcome outcome;
  };
  /// Reserves a message's key, or finds the job that has it. `then` may be called immediately.
  /// `restart` is stored if it gets the key: see `restarted_chunk`.
  void reserve(const claim& c, loop::clock::time_point deadline, std::function<void(reserved)> then,
               std::optional<result_chunk> restart = {});
  /// Records whether the message was published: the key belongs to its job, or is free again. If the outcome is
  /// unknown, the value stays unchanged.
  void settle(const reserved& r, const publish_outcome& published, std::function<void()> then);
  /// Releases the keys of settlements. Passes on the first failure.
  void release_keys(const std::vector<settlement>& settlements, std::function<void(maybe_failure)> then);
  /// Frees the chosen id of a job that was cancelled.
  void release_id(const cancellation& job, const std::function<void(maybe_failure)>& then);

  /// Answers all waiting calls, and accepts nothing new.
  void close();

 private:
  struct attempt;
  using attempt_ptr = std::shared_ptr<attempt>;

  void ask(const attempt_ptr& a);
  void take_over(const attempt_ptr& a, const std::string& value, const std::string& job);
  void found(const attempt_ptr& a, const std::string& value, const maybe_failure& why);
  void wait(const attempt_ptr& a, const std::string& value, const std::string& job);
  void end(const attempt_ptr& a, reserved r);
  void refuse(const attempt_ptr& a, errc code, const std::string& why);
  void overwrite(const exchanged_value& what, const std::function<void(maybe_failure)>& then);
  void release_one(const claimed_key& key, const std::string& expected, const std::function<void(maybe_failure)>& then);
  [[nodiscard]] std::string new_value(const std::string& job);

  parts::result_store& store_;
  parts::hand_over_store* in_one_step_;  // null unless the store takes a key and a chunk in one transaction
  const std::string where_;
  loop& loop_;
  const std::chrono::milliseconds lease_;
  const random_source random_;
  std::unordered_set<attempt_ptr> open_;
  bool closed_ = false;
};

}  // namespace leveret::core
