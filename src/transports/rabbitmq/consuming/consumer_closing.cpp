// Closes a stream's channel without losing acknowledgements: docs/adr/0011.
//
// Acknowledgements and returns have no reply. Each frame becomes a command for the quorum queue, which is open until it
// is on the broker's disk. While more than 32 are open, the broker's channel holds further ones back. If the channel is
// closed then, they are lost, and their jobs run again.
#include <utility>

#include "transports/rabbitmq/consuming/consumer_state.hpp"
#include "transports/rabbitmq/operations/topology.hpp"

namespace leveret::core::rabbitmq {
namespace {

/// Less than 32, because a frame that covers the deliveries of several consumers becomes several commands.
constexpr std::uint64_t kSafeFrames = 24;

// Calls `then` when the broker has written the commands that its queues have now, or if it refuses to tell.
//
// Every request that waits for the disk changes its queue. But all quorum queues of a server write to one log, in
// order. So this purges a temporary queue.
void await_disk(operations& ops, const std::string& temporary, const std::function<void()>& then) {
  const auto remove = [temporary, then](operation& op) {
    amqp_queue_delete_t method{};
    method.queue = as_bytes(temporary);
    op.call(AMQP_QUEUE_DELETE_METHOD, &method, [&op, then](const call_result&) {
      op.finish();
      then();
    });
  };
  const auto purge = [temporary, remove](operation& op) {
    amqp_queue_purge_t method{};
    method.queue = as_bytes(temporary);
    op.call(AMQP_QUEUE_PURGE_METHOD, &method,
            [&op, remove](const call_result& r) { r.done() ? remove(op) : op.refuse(errc::refused, r); });
  };
  const auto declare = [temporary, purge](operation& op) {
    declaration d = declaration::full(temporary, 0);
    op.call(AMQP_QUEUE_DECLARE_METHOD, d.method(),
            [&op, purge](const call_result& r) { r.done() ? purge(op) : op.refuse(errc::refused, r); });
  };
  ops.run("wait for the broker's disk", declare, [then](const failure&) { then(); });
}

}  // namespace

// Calls `then` when the broker's channel has read everything that was sent on it, and the queue has received the
// commands that the channel does not hold back. The queue answers without waiting for its disk.
void consumers::caught_up(const std::shared_ptr<stream>& st, stopped then) {
  ++st->asking;
  st->count([this, st, then = std::move(then)](const call_result& r, const queue_counts&) {
    --st->asking;
    then(r.done());
    give_back(st);
    if (r.done()) retire(st);
  });
}

// If the broker's channel may hold acknowledgements back, starts to wait until it has passed them on, and returns true.
// Calls `retire` afterwards.
bool consumers::secure_acks(const std::shared_ptr<stream>& st) {
  // A classic queue has no such limit. An ordered queue delivers a message only after the previous one's command.
  if (!st->sub->counts || st->sub->ordered) return false;
  if (st->last_ack <= st->passed_on || st->last_ack <= st->written + kSafeFrames) return false;
  st->passed_on = st->written = st->ch->settling_frames();
  caught_up(st, [this, st](bool open) {
    if (!open) return;
    ++st->asking;
    await_disk(operations_, running_queue("closing", random_()), [this, st] {
      --st->asking;
      caught_up(st, [](bool) {});
    });
  });
  return true;
}

// Ends a cancelled stream that has nothing left to settle. Does not end a paused one.
void consumers::retire(const std::shared_ptr<stream>& st) {
  if (st->asking > 0 || (draining_ && secure_acks(st))) return;
  if (!st->leaving && st->sub->current == st) return;
  if (st->consuming || st->acks.out() > 0 || st->acks.finished() > 0 || !st->waiting.empty()) return;
  if (std::exchange(st->behind, false)) {
    caught_up(st, [](bool) {});  // calls this function again
    return;
  }
  if (secure_acks(st)) return;
  st->ch->close();
  streams_.erase(st);
  if (!st->leaving) return;
  if (st->sub->current == st) st->sub->current = nullptr;
  end_leaving(st, true);
}

}  // namespace leveret::core::rabbitmq
