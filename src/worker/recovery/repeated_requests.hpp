/// Gives a reply to an RPC caller that sends a request again, which would otherwise be dropped as a copy. Used on the
/// loop only.
///
/// | the first request | the second one |
/// | --- | --- |
/// | has its results in the store | gets them |
/// | has the same reply address and correlation id | is dropped, because that reply is its own |
/// | goes on in a SQL store | waits in the outbox of replies |
/// | otherwise | runs, as it would in a worker that has not seen the first |
#pragma once

#include <functional>
#include <unordered_map>
#include <utility>
#include <vector>

#include "worker/recovery/recent_ids.hpp"
#include "worker/settler.hpp"

namespace leveret::core {

class repeated_requests {
 public:
  struct listener {
    /// The delivery is a copy. Its caller gets these results, which are stored already.
    std::function<void(consumed_queue&, const delivery&, std::vector<result_chunk>)> drop;
    std::function<void(consumed_queue&, delivery&&)> run;
  };
  repeated_requests(tracker_context& context, settler& settlements, listener tell)
      : c_(context), settler_(settlements), tell_(std::move(tell)), first_calls_(c_.settings.deduplication) {}

  /// For each delivery that is not a copy.
  void on_first(const consumed_queue& queue, const delivery& d);
  void on_copy(consumed_queue& queue, delivery&& d);
  /// Returns true if the delivery was waiting for the store.
  bool on_lost(delivery_token token) { return asking_.erase(token) > 0; }
  [[nodiscard]] bool idle() const noexcept { return asking_.empty(); }

 private:
  [[nodiscard]] bool is_first_call(const consumed_queue& queue, const delivery& d) const;
  void ask_store(consumed_queue& queue, delivery_token token);
  void ask_again(consumed_queue& queue, delivery_token token);
  void wait_in_outbox(consumed_queue& queue, const delivery& d);
  void go_on_without_answer(consumed_queue& queue, delivery&& d);

  tracker_context& c_;
  settler& settler_;
  const listener tell_;
  recent_ids first_calls_;
  std::unordered_map<delivery_token, delivery> asking_;
};

}  // namespace leveret::core
