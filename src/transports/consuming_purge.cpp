#include "transports/consuming_purge.hpp"

#include <chrono>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "codec/codec.hpp"
#include "message/claim.hpp"
#include "transports/early_ends.hpp"

namespace leveret::core {
namespace {

constexpr window kPurgeWindow{256, 4u << 20};
constexpr std::chrono::milliseconds kPurgeLookEvery{200};
/// Workers may take the messages that were counted. One empty count is not enough, because some may be on their way.
constexpr int kPurgeEmptyLooks = 3;

class consuming_purge : public std::enable_shared_from_this<consuming_purge> {
 public:
  consuming_purge(transport& broker, loop& l, std::string queue, transport::reply<std::uint64_t> then,
                  shared_progress progress)
      : broker_(broker), loop_(l), queue_(std::move(queue)), then_(std::move(then)), progress_(std::move(progress)) {}

  void begin(std::uint64_t ready) {
    wanted_ = ready;
    subscriber events;
    events.on_delivery = [self = shared_from_this()](const delivery& d) { self->take(d); };
    events.on_ended = [self = shared_from_this()](const failure& why) { self->leave(why); };
    subscription_ = broker_.subscribe(queue_, kPurgeWindow, std::move(events));
    look_later();
  }

 private:
  void look_later() {
    loop_.after(kPurgeLookEvery, [self = shared_from_this()] {
      if (self->leaving_) return;
      self->broker_.glance(self->queue_, [self](const std::vector<queue_stats>& found, const maybe_failure& why) {
        if (why || (found.front().ready == 0 && ++self->empty_looks_ >= kPurgeEmptyLooks)) return self->leave(why);
        self->look_later();
      });
    });
  }

  void take(const delivery& d) {
    empty_looks_ = 0;
    if (taken_.empty()) {
      ++open_;
      loop_.post([self = shared_from_this()] { self->end_all(std::exchange(self->taken_, {})); });
    }
    if (!d.is_settled) progress_->jobs += d.msg.jobs != 0 ? d.msg.jobs : jobs_of(d.msg).size();
    taken_.push_back(d);
    if (++seen_ == wanted_ || progress_->stopped) leave({});
  }

  void end_all(const std::vector<delivery>& batch) {
    std::vector<settlement> ends;
    for (const delivery& d : batch) {
      settlement& s = ends.emplace_back();
      s.token = d.token;
      // Jobs of a message that has come back may have finished, and keep their ends.
      if (!d.refused && !d.is_settled) end_jobs(s, d.msg, d.ends);
    }
    acknowledge(ends);
  }

  void end_jobs(settlement& s, const message& m, const std::vector<result_chunk>& stored) const {
    early_end end = end_purged(m, loop_.wall(), stored);
    s.results = std::move(end.change.results);
    s.notices = std::move(end.change.notices);
    s.dead = std::move(end.dead);
    const bool has_keys = broker_.results() != nullptr;
    if (const std::optional<claim> key = claim_of(m); key && key->until != held_until::window && has_keys) {
      s.released.push_back({key->key, key->job});
      for (dead_job& dead : s.dead) add_claim_to_record(dead.record, claim_text(*key));
    }
    const std::optional<permits> held = permits_of(m);
    if (broker_.gates() == nullptr || (!held && end.finished.empty())) return;
    gate_changes& gates = s.changed_gates();
    gates.finished = std::move(end.finished);
    if (!held) return;
    for (const std::string& gate : held->gates) gates.permit_changes.emplace_back(release_permit{gate, held->ticket});
  }

  void acknowledge(const std::vector<settlement>& batch) {
    broker_.settle(batch, [self = shared_from_this(), batch](const std::vector<settle_outcome>& outcomes) {
      std::vector<delivery_token> failed;
      failure why;
      for (std::size_t i = 0; i < outcomes.size(); ++i) {
        if (outcomes[i].status == settle_status::settled) ++self->removed_;
        if (outcomes[i].status != settle_status::failed) continue;
        failed.push_back(batch[i].token);
        why.text = outcomes[i].why;
      }
      failed.empty() ? self->end_step() : self->give_up(std::move(failed), why);
    });
  }

  void give_up(std::vector<delivery_token> tokens, const failure& why) {
    leave(why);
    broker_.release(std::move(tokens), [self = shared_from_this()](const maybe_failure&) { self->end_step(); });
  }

  void leave(const maybe_failure& why) {
    if (why && !why_) why_ = failure{why->code, "cannot purge queue \"" + queue_ + "\": " + why->text};
    if (std::exchange(leaving_, true)) return;
    broker_.unsubscribe(subscription_, [self = shared_from_this()](const maybe_failure&) { self->end_step(); });
  }

  void end_step() {
    if (--open_ == 0) then_(removed_, why_);
  }

  transport& broker_;
  loop& loop_;
  const std::string queue_;
  const transport::reply<std::uint64_t> then_;
  const shared_progress progress_;
  subscription_id subscription_ = 0;
  std::uint64_t wanted_ = 0;
  std::uint64_t seen_ = 0;
  std::uint64_t removed_ = 0;
  std::vector<delivery> taken_;
  int empty_looks_ = 0;
  int open_ = 1;  // the subscription, and batches
  bool leaving_ = false;
  maybe_failure why_;
};

}  // namespace

void purge_by_consuming(transport& broker, loop& l, const std::string& queue, transport::reply<std::uint64_t> then,
                        shared_progress progress) {
  broker.glance(queue, [&broker, &l, queue, then = std::move(then), progress = std::move(progress)](
                           const std::vector<queue_stats>& found, const maybe_failure& why) {
    if (why || found.front().ready == 0) return then(0, why);
    std::make_shared<consuming_purge>(broker, l, queue, then, progress)->begin(found.front().ready);
  });
}

}  // namespace leveret::core
