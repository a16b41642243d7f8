/// Runs a suspect alone in its worker, so that the next crash is its own and not that of another queue's job
/// (docs/adr/0010-suspects.md). Used on the loop only.
///
/// While such a job is about to run and while it runs, the worker takes nothing from its other queues. The suspect does
/// not wait here for jobs that still run, because their crash would count for it too: it returns to its queue for a
/// moment. After `alone_patience` it starts next to them, or else one long job would hold up the worker.
#pragma once

#include <functional>
#include <optional>
#include <utility>

#include "worker/intake/consumed_queues.hpp"
#include "worker/settler.hpp"

namespace leveret::core {

class quarantine {
 public:
  quarantine(tracker_context& context, consumed_queues& queues, const held_deliveries& held, settler& settlements,
             std::function<void(consumed_queue&, delivery&&)> run)
      : c_(context), queues_(queues), held_(held), settler_(settlements), run_(std::move(run)) {}

  /// Returns true if the delivery must run alone, and keeps it until then.
  bool keep(consumed_queue& queue, delivery& d);
  /// Returns true if the delivery was kept.
  bool on_lost(delivery_token token);
  /// Decides what becomes of a kept delivery, and whether the other queues go on. Call it when anything has ended.
  void look();
  [[nodiscard]] bool idle() const noexcept { return queue_ == nullptr; }

 private:
  [[nodiscard]] bool is_quiet() const;
  void put_off();

  tracker_context& c_;
  consumed_queues& queues_;
  const held_deliveries& held_;
  settler& settler_;
  const std::function<void(consumed_queue&, delivery&&)> run_;
  consumed_queue* queue_ = nullptr;  ///< the only one that the worker consumes; null: it consumes all
  std::optional<delivery> kept_;
  loop::clock::time_point since_{};
  loop::clock::time_point expected_until_{};  ///< a suspect that was put off may come back until then
  bool looking_ = false;
};

}  // namespace leveret::core
