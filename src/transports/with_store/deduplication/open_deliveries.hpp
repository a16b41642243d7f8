/// The broker's deliveries that the consumer has, and their settlements on the way. Used on the loop only.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <unordered_map>
#include <utility>

#include "transports/transport.hpp"
#include "transports/with_store/open_calls.hpp"

namespace leveret::core {

enum class delivery_phase { held, settling, lost_while_settling };
/// Whether a delivery may still store anything.
enum class delivery_standing {
  current,
  overtaken,  ///< another delivery of the message has changed a marker
  duplicate   ///< as `overtaken`, and that was a second message with the same id
};
/// For a job that must not start twice.
enum class begin_state {
  unmarked,
  left,  ///< the delivery has written the marker `begun` to move the job, which has not begun
  begun  ///< it has written that marker to begin the job, or counts as begun without that
};
/// What a failed settlement has left for its repetition.
enum class failed_try { none, hand_over_failed, gates_stored };

struct open_delivery {
  message whole;  ///< as the broker has it
  body left;      ///< its jobs that have not left it
  bool is_redelivery = false;
  std::string move_marker{};   ///< the value of its marker `moved`
  std::string begin_marker{};  ///< the value of its marker `begun`, as far as this delivery knows it
  std::uint32_t moves = 0;
  delivery_phase phase = delivery_phase::held;
  delivery_standing standing = delivery_standing::current;
  begin_state begin = begin_state::unmarked;
  failed_try last_try = failed_try::none;
};

struct routed_settlement {
  settlement what;
  std::function<void(settle_outcome)> then;
  /// The content that replaces the delivery's, if a marker can say so. Then it is not in `what.publish`.
  std::optional<message> rest{};
  std::optional<result_chunk> ended{};  ///< that marker

  [[nodiscard]] bool has_only_results() const {
    return what.publish.empty() && what.dead.empty() && what.notices.empty() && !what.gates && !rest &&
           (what.released.empty() || !what.final);
  }
  /// Finds the jobs that leave the message with this settlement, and sets `rest` and `ended`.
  void find_leavers(const open_delivery& from);
};

class open_deliveries {
 public:
  open_deliveries(transport& broker, const open_calls& calls);

  void add(delivery_token token, open_delivery d) { all_.emplace(token, std::move(d)); }
  [[nodiscard]] std::size_t size() const noexcept { return all_.size(); }
  /// Null if the consumer no longer has it.
  [[nodiscard]] open_delivery* find(delivery_token token);
  /// The delivery was released or lost.
  void remove(delivery_token token);
  /// Whether a settlement of any delivery of the message is on its way.
  [[nodiscard]] bool is_settling(const message& m) const;
  /// A value for markers that no other delivery has, in any worker.
  [[nodiscard]] std::string unique_value(delivery_token token) const;

  /// The delivery stays here until the settlement has its answer. Without a delivery, the settlement becomes empty.
  void begin_settling(routed_settlement& s);
  /// Answers `fenced`. The last settlement of an overtaken delivery returns it, so that its markers are read again.
  void fence(routed_settlement&& s);

 private:
  transport& broker_;
  const open_calls& calls_;
  const std::string id_;
  std::unordered_map<delivery_token, open_delivery> all_;
};

}  // namespace leveret::core
