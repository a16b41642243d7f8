// RabbitMQ shows a message only by handing it out. A pass takes the messages of a dead queue in rounds, while it has
// the queue's lock (dead_lock.cpp). See ADR 55.
//
// A pass that ends in its first round returns the messages by closing the channel. This keeps their order, because they
// belong to a single consumer. Any other pass *renews* the queue: it publishes all that stays again, message for
// message, and acknowledges the old messages.
//
// So does a pass that finds a message that was returned before. Leveret sets the delivery limit of a dead queue to a
// million. But an operator's policy with a lower limit wins, the broker does not tell the limit, and deletes messages
// that exceed it.
#include "transports/rabbitmq/operations/dead_pass.hpp"

#include <algorithm>
#include <chrono>
#include <deque>
#include <iterator>
#include <map>
#include <memory>
#include <unordered_map>
#include <unordered_set>
#include <utility>

#include "codec/id_since.hpp"
#include "message/queue_names.hpp"
#include "transports/stored_jobs.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::uint64_t kRoundMessages = 256;
// The broker's client for a quorum queue holds back acknowledgements while 32 of them are not applied, and loses them
// when the channel ends.
constexpr std::size_t kSingleAcks = 16;
// The messages that wait for the confirmation of their replacements together.
constexpr std::size_t kReplacedBytes = 1u << 20;
constexpr std::chrono::milliseconds kLookAgain{5};
constexpr int kLooks = 200;
// How long a round waits for messages that were counted and do not come.
constexpr std::chrono::seconds kDeliveryPatience{1};
constexpr int kLooksForDeliveries = 3;

class dead_pass final : public channel_events, public std::enable_shared_from_this<dead_pass> {
 public:
  dead_pass(std::string queue, replace_dead replace, dead_visitor visitor)
      : queue_(std::move(queue)),
        dead_(dead_queue(queue_)),
        replace_(std::move(replace)),
        visitor_(std::move(visitor)) {}

  // Called again after a lost connection, when all messages that were not acknowledged are back in the queue.
  void begin(operation& op) {
    op_ = op.weak_from_this();
    start_over_ = unconfirmed_ > 0;  // the answer tells which jobs are gone
    if (start_over_) return;
    taken_.clear();
    revised_.clear();
    seen_.clear();
    equal_.clear();
    seen_.insert(removed_.begin(), removed_.end());
    taking_ = renewing_ = false;
    returned_ = 0;
    visitor_.start();
    op.needs("read");
    op.count_dead_alone(dead_, [this, &op](const call_result& r, const queue_counts& found) {
      if (!r.done()) return cannot_read(op, r);
      ahead_ = found.messages;
      if (ahead_ > 0) op.fresh_channel(weak_from_this());
      take(op);
    });
  }

  void end(maybe_failure why) const { visitor_.then(removed_.size(), std::move(why)); }

  void on_deliver(incoming&& message) override {
    const std::shared_ptr<operation> op = op_.lock();
    if (!taking_ || !op) return;
    taken_.push_back(std::move(message));
    if (taken_.size() == asked_) visit_round(*op);
  }

 private:
  /// A message whose jobs were visited.
  struct revised {
    std::uint64_t tag = 0;
    std::size_t bytes = 0;
    std::vector<std::pair<browse_entry, dead_fate>> leaving;  // unless `prepare` lets them stay
    std::vector<dead_job> stay;
    bool changed = false;
  };

  // Without a dead queue there are no dead jobs, if the queue itself exists.
  void cannot_read(operation& op, const call_result& why) {
    if (why.code != AMQP_NOT_FOUND) return op.refuse(errc::refused, why);
    op.fresh_channel();
    op.declare(declaration::passive(queue_),
               [this, &op](const call_result& r) { r.done() ? finish(op) : op.refuse(error_of(r), r); });
  }

  void finish(operation& op) const {
    op.finish();
    end({});
  }

  [[nodiscard]] std::string consumer_tag() const { return "dead." + std::to_string(round_); }

  // Each round has its own consumer, with a prefetch of exactly its messages. So no message is on its way when the
  // consumer is cancelled, and none that the pass has published comes back to it.
  void take(operation& op) {
    if (ahead_ == 0) return finish(op);
    // A pass that is cut off within a round leaves records twice.
    if (renewing_ && op.is_draining()) return op.fail({errc::closed, "cannot read \"" + dead_ + "\": closed"});
    op.progressed();
    ++round_;
    taking_ = true;
    asked_ = std::min(ahead_, kRoundMessages);
    amqp_basic_qos_t qos{};
    qos.prefetch_count = static_cast<std::uint16_t>(asked_);
    op.call(AMQP_BASIC_QOS_METHOD, &qos, [](const call_result&) {});
    const std::string tag = consumer_tag();
    amqp_basic_consume_t consume{};
    consume.queue = as_bytes(dead_);
    consume.consumer_tag = as_bytes(tag);
    op.call(AMQP_BASIC_CONSUME_METHOD, &consume,
            [this, &op](const call_result& r) { r.done() ? watch(op, round_, 0, 0) : cannot_read(op, r); });
  }

  // A policy, or a program that takes no lock, may remove messages after they were counted.
  void watch(operation& op, std::uint64_t round, std::size_t before, int looks) {
    op.later(kDeliveryPatience, [this, round, before, looks](operation& same) {
      if (!taking_ || round != round_) return;
      same.count(dead_, [this, &same, round, before, looks](const call_result& r, const queue_counts& found) {
        if (!taking_ || round != round_) return;
        if (!r.done()) return cannot_read(same, r);
        if (taken_.size() != before) same.progressed();
        const int vain = taken_.size() == before && found.messages == 0 ? looks + 1 : 0;
        if (vain < kLooksForDeliveries) return watch(same, round, taken_.size(), vain);
        ahead_ = taken_.size();
        visit_round(same);
      });
    });
  }

  void visit_round(operation& op) {
    taking_ = false;
    ahead_ -= taken_.size();
    for (const incoming& message : std::exchange(taken_, {})) {
      renewing_ = renewing_ || message.props.returns > 0;
      revised_.push_back(visit(message));
    }
    const auto unchanged = [](const revised& m) { return !m.changed; };
    const auto same = static_cast<std::size_t>(std::count_if(revised_.begin(), revised_.end(), unchanged));
    renewing_ = renewing_ || (ahead_ > 0 && !visitor_.enough()) || revised_.size() - same > kSingleAcks;
    if (!renewing_) {
      revised_.erase(std::remove_if(revised_.begin(), revised_.end(), unchanged), revised_.end());
      returned_ = same;
      if (revised_.empty()) return give_back(op);
    }
    const std::string tag = consumer_tag();
    amqp_basic_cancel_t cancel{};
    cancel.consumer_tag = as_bytes(tag);
    op.call(AMQP_BASIC_CANCEL_METHOD, &cancel,
            [this, &op](const call_result& r) { r.done() ? replace_some(op) : op.refuse(errc::refused, r); });
  }

  revised visit(const incoming& message) {
    revised out;
    out.tag = message.tag;
    out.bytes = message.data.size();
    for (browse_entry& job : dead_jobs_in(message, queue_, codec_)) {
      const bool leaves = visit(job, out);
      out.changed = out.changed || leaves;
      if (!leaves) out.stay.push_back({std::move(job.queue), std::move(job.id), std::move(job.record)});
    }
    return out;
  }

  // Gives a job its cursor, which does not depend on its place. Returns whether the job leaves.
  //
  // A death has two records if a program was cut off while it stored the death or renewed the queue. The second is not
  // visited, and leaves.
  bool visit(browse_entry& job, revised& out) {
    const std::optional<std::string> death = death_of(job);
    const std::size_t hash = std::hash<std::string>()(death ? *death : job.record);
    job.cursor = std::to_string(hash) + ":" + (death ? job.id : std::to_string(equal_[hash]++));
    if (death && !seen_.insert(job.cursor).second) return true;
    dead_fate fate = visitor_.enough() ? dead_fate{} : visitor_.visit(job);
    if (fate.is_last) ahead_ = 0;
    if (fate.stays) return false;
    out.leaving.emplace_back(job, std::move(fate));
    return true;
  }

  void replace_some(operation& op) {
    op.progressed();
    if (revised_.empty()) return renewing_ ? take(op) : give_back(op);
    std::size_t count = 0;
    for (std::size_t bytes = 0; count < revised_.size() && bytes < kReplacedBytes; ++count) {
      // The broker may refuse a large one, and the others must not be replaced without being removed.
      if (count > 0 && revised_[count].bytes >= kReplacedBytes) break;
      bytes += revised_[count].bytes;
    }
    unconfirmed_ = 1;
    // The oldest job gets a shared id. It may not be the first: a job that dies during a renewal overtakes older ones.
    std::multimap<unix_ms, dead_fate*> by_age;
    for (std::size_t i = 0; i < count; ++i) {
      for (auto& [job, fate] : revised_[i].leaving) {
        if (fate.prepare) by_age.emplace(fate.if_id_taken ? id_since(read_dead_record(job.record).line) : 0, &fate);
      }
    }
    for (const auto& [since, fate] : by_age) prepare(*fate, count);
    if (--unconfirmed_ == 0) publish_replacements(count);
  }

  // `revised_` does not change while anything is unconfirmed.
  void prepare(dead_fate& fate, std::size_t count) {
    ++unconfirmed_;
    fate.prepare([self = shared_from_this(), &fate, count](replay_verdict verdict, const maybe_failure& why) {
      self->replace_.on_thread([self, &fate, count, verdict, why] {
        if (why) self->failed_ = why;
        if (verdict != replay_verdict::publish) fate.publish.reset();
        fate.stays = verdict == replay_verdict::stay;
        if (--self->unconfirmed_ == 0) self->publish_replacements(count);
      });
    });
  }

  void publish_replacements(std::size_t count) {
    const std::shared_ptr<operation> op = op_.lock();
    if (!op || op->ended()) return;
    if (failed_) return op->fail(*failed_);
    // One call for each message, so that the broker's count of them stays the same.
    unconfirmed_ = count + 1;
    std::vector<result_chunk> results;
    for (std::size_t i = 0; i < count; ++i) {
      std::vector<message> instead;
      for (auto& [job, fate] : revised_[i].leaving) {
        if (fate.stays) revised_[i].stay.push_back({job.queue, job.id, job.record});
        if (fate.publish) instead.push_back(std::move(*fate.publish));
        for (message& notice : fate.notices) instead.push_back(std::move(notice));
        if (fate.result) results.push_back(*fate.result);
      }
      replace_.publish(std::move(instead), std::move(revised_[i].stay),
                       [self = shared_from_this(), i, count](const maybe_failure& why) {
                         if (why) self->failed_ = why;
                         if (!why) self->finish_replays(self->revised_[i], count);
                         self->confirmed(count);
                       });
    }
    if (results.empty()) return confirmed(count);
    replace_.reply(std::move(results),
                   [self = shared_from_this(), count](const maybe_failure&) { self->confirmed(count); });
  }

  void finish_replays(const revised& done, std::size_t count) {
    for (const auto& [job, fate] : done.leaving) {
      if (!fate.publish || !fate.finish) continue;
      ++unconfirmed_;
      fate.finish(
          [self = shared_from_this(), count] { self->replace_.on_thread([self, count] { self->confirmed(count); }); });
    }
  }

  void confirmed(std::size_t count) {
    if (--unconfirmed_ == 0) acknowledge(count);
  }

  void acknowledge(std::size_t count) {
    const std::shared_ptr<operation> op = op_.lock();
    if (!op || op->ended()) return;
    if (failed_) return op->fail(*failed_);
    for (; count > 0; --count, revised_.pop_front()) {
      revised& done = revised_.front();
      for (auto& [job, fate] : done.leaving) {
        if (!fate.stays) removed_.push_back(std::move(job.cursor));
      }
      if (!start_over_ && (!renewing_ || count == 1)) op->ack(done.tag, renewing_);
    }
    start_over_ ? begin(*op) : replace_some(*op);
  }

  // Returns the unchanged messages to their places. The next operation that gets the lock finds all of them.
  void give_back(operation& op) {
    if (returned_ == 0) return finish(op);
    op.fresh_channel();
    finish_when_back(op, 0);
  }

  // The broker returns the messages of a closed channel a little after its answer. Until then it counts the channel as
  // a consumer.
  void finish_when_back(operation& op, int looks) {
    op.count(dead_, [this, &op, looks](const call_result& r, const queue_counts& found) {
      const bool back = !r.done() || (found.messages >= returned_ + ahead_ && found.consumers == 0);
      if (back || looks == kLooks) return finish(op);  // a program that takes no lock may have some
      op.later(kLookAgain, [this, looks](operation& same) { finish_when_back(same, looks + 1); });
    });
  }

  const std::string queue_;
  const std::string dead_;
  const replace_dead replace_;
  const dead_visitor visitor_;
  std::weak_ptr<operation> op_;  // owns this pass, and calls none of its steps after it has ended
  line_codec codec_;

  std::uint64_t ahead_ = 0;  // messages to visit; those that arrive during the pass are not included
  std::uint64_t round_ = 0;
  std::uint64_t asked_ = 0;  // the messages of this round
  bool taking_ = false;
  bool renewing_ = false;
  std::vector<incoming> taken_;
  std::deque<revised> revised_;
  std::size_t returned_ = 0;
  std::size_t unconfirmed_ = 0;
  bool start_over_ = false;
  maybe_failure failed_;
  std::unordered_set<std::string> seen_;                // cursors
  std::unordered_map<std::size_t, std::size_t> equal_;  // the number of records with each hash
  std::vector<std::string> removed_;                    // the cursors of jobs whose replacements are confirmed
};

}  // namespace

void pass_dead_queue(operations& ops, std::string what, const std::string& queue, replace_dead replace,
                     dead_visitor visitor) {
  const auto pass = std::make_shared<dead_pass>(queue, std::move(replace), std::move(visitor));
  ops.run(
      std::move(what), [pass](operation& op) { pass->begin(op); }, [pass](failure why) { pass->end(std::move(why)); });
}

}  // namespace leveret::core::rabbitmq
