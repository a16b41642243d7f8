/// Settles the jobs of a message that have ended while others of it go on, so that a crash does not repeat them
/// (docs/adr/0063-checkpoints.md). Also gives unstarted jobs to other workers. Used on the loop only.
///
/// A checkpoint stores the outcomes, and leaves only the other jobs in the message. If the broker has neither
/// `replaces_in_place` nor `has_checkpoints`, it stores only results.
///
/// A message that ends within `result_flush` gets none.
#pragma once

#include <utility>

#include "worker/settler.hpp"

namespace leveret::core {

class checkpoints {
 public:
  /// `on_ended` is called again for a work whose end has waited for a checkpoint.
  checkpoints(tracker_context& context, held_deliveries& held, settler& settlements, work::ended on_ended)
      : c_(context), held_(held), settler_(settlements), on_ended_(std::move(on_ended)) {}

  /// Call it when the pool has got a message of several jobs.
  void watch();
  /// Makes a checkpoint if jobs have ended since the last one. Returns whether it did.
  bool make(held_delivery& a);
  /// Stops starting jobs of the delivery. If some have started, the others return to the queue now.
  void split(held_delivery& a);
  void on_answer(pending_settlement&& p, const settle_outcome& outcome);

  /// Adds the records of jobs to any settlement of the delivery.
  void add_records(settlement& s, held_delivery& a);
  /// For idle workers: how many jobs this worker starts in the time that a job may wait, based on this delivery.
  [[nodiscard]] std::uint32_t jobs_per_part(const held_delivery& a) const;

 private:
  void tick();
  [[nodiscard]] bool can_drop_lines(held_delivery& a);
  /// `gives_away`: the lines in `work::unstarted` return to the queue.
  bool settle_ended(held_delivery& a, bool gives_away);
  /// Returns the unstarted jobs of a yielded queue in a way that needs no store. If it does, it takes over `failed`.
  bool yield_unstarted(held_delivery& a, pending_settlement* failed);
  void begin(held_delivery& a, pending_settlement&& p);

  tracker_context& c_;
  held_deliveries& held_;
  settler& settler_;
  const work::ended on_ended_;
  bool ticking_ = false;
};

}  // namespace leveret::core
