#include "transports/rabbitmq/publishing/reply_publisher.hpp"

#include <algorithm>
#include <chrono>
#include <utility>

#include "transports/rabbitmq/operations/topology.hpp"
#include "transports/rabbitmq/publishing/fitting.hpp"

namespace leveret::core::rabbitmq {
namespace {

/// RabbitMQ stops reading a channel that has sent 400 messages to a queue that does not answer.
constexpr std::size_t kReplyWindow = 256;
constexpr std::size_t kReplyWindowBytes = 4u << 20;
constexpr std::size_t kMaxWaitingReplyBytes = 64u << 20;
constexpr std::chrono::seconds kReplySilence{3};
constexpr std::chrono::seconds kReplyTimeout{30};
/// The first pause between two tries. It doubles up to 6.4 s.
constexpr std::chrono::milliseconds kReplyTick{100};
constexpr std::uint32_t kReplyDoublings = 6;
/// Usually the sender of a missing queue is gone. But in a cluster, a server may learn of a new queue a little later
/// than the sender, and a classic queue cannot be reached while its server restarts.
constexpr std::uint32_t kMaxMisses = 4;
constexpr std::size_t kMaxGone = 10'000;
/// As long as a reply queue waits for its program.
constexpr std::chrono::minutes kNeededReplyTtl{60};
/// Only a sender without its workers' store depends on such a push.
constexpr std::chrono::minutes kStoredReplyTtl{1};

std::size_t memory_of(const outgoing& message) { return message.data.size() + 1024; }

outgoing message_of_result(result_chunk chunk) {
  outgoing o;
  o.what = "results to \"" + chunk.reply + '"';
  o.routing_key = std::move(chunk.reply);
  o.props.message_id = std::move(chunk.id);
  o.props.correlation = std::move(chunk.correlation);
  o.props.content_type = kNdjson;
  o.props.type = kResultsType;
  o.props.headers = {{"first_line", std::to_string(chunk.first_line)}, {"last_line", std::to_string(chunk.last_line)}};
  o.data = body(chunk.data);
  return o;
}

}  // namespace

struct reply_publisher::call {
  transport::done then;
  maybe_failure why{};

  /// The last one that has the call answers it.
  static void release(std::shared_ptr<call>& one, const maybe_failure& failed = {}) {
    const std::shared_ptr<call> last = std::exchange(one, nullptr);
    if (last && failed) last->why = failed;
    if (last.use_count() == 1) last->then(std::move(last->why));
  }
};

void reply_publisher::send(std::vector<result_chunk> results, wait_until until, transport::done then) {
  auto caller = std::make_shared<call>(call{std::move(then)});
  for (result_chunk& chunk : results) {
    if (chunk.reply.empty() || is_group_reply(chunk.reply) || is_record(chunk)) continue;  // no program waits for it
    const bool is_needed = !chunk.is_stored || chunk.reply.rfind(kReplyPrefix, 0) != 0;
    add({message_of_result(std::move(chunk)), is_needed ? reply_kind::needed : reply_kind::stored,
         is_needed && until == wait_until::confirmed, reactor::clock::now(), caller},
        ++last_number_);
  }
  make_room();
  call::release(caller);
}

void reply_publisher::send_once(result_chunk result, transport::done then) {
  add({message_of_result(std::move(result)), reply_kind::once, true, reactor::clock::now(),
       std::make_shared<call>(call{std::move(then)})},
      ++last_number_);
}

void reply_publisher::send_progress(outgoing progress, transport::done then) {
  const auto found = outboxes_.find(progress.routing_key);
  if (found != outboxes_.end() && (!found->second.problem.empty() || !found->second.waiting.empty())) {
    return then(failure{errc::refused, "cannot publish " + progress.what + ": that queue does not keep up"});
  }
  add({std::move(progress), reply_kind::progress, true, reactor::clock::now(),
       std::make_shared<call>(call{std::move(then)})},
      ++last_number_);
}

void reply_publisher::stop_waiting(reply& one, const std::string& problem) {
  call::release(one.caller, one.kind == reply_kind::once ? failure{errc::refused, problem} : maybe_failure());
}

void reply_publisher::add(reply one, std::uint64_t number) {
  outbox& box = outboxes_[one.message.routing_key];
  if (!box.problem.empty()) {
    stop_waiting(one, box.problem);
    if (one.kind == reply_kind::once) return;
  }
  box.waiting_bytes += memory_of(one.message);
  waiting_bytes_ += memory_of(one.message);
  box.waiting.emplace(number, std::move(one));
  pump(box);
  if (!std::exchange(is_ticking_, true)) reactor_.after(kReplyTick, [this] { tick(); });
}

reply_publisher::reply reply_publisher::take_first(outbox& box) {
  reply first = std::move(box.waiting.extract(box.waiting.begin()).mapped());
  box.waiting_bytes -= memory_of(first.message);
  waiting_bytes_ -= memory_of(first.message);
  return first;
}

void reply_publisher::pump(outbox& box) {
  const reactor::clock::time_point now = reactor::clock::now();
  const std::size_t most = box.problem.empty() ? kReplyWindow : now >= box.next_try ? 1 : 0;
  while (!box.waiting.empty() && box.unconfirmed.size() < most && box.unconfirmed_bytes < kReplyWindowBytes) {
    const std::uint64_t number = box.waiting.begin()->first;
    reply first = take_first(box);
    if (first.kind == reply_kind::once && !first.caller) continue;  // its caller tries again
    reply& one = box.unconfirmed.emplace(number, std::move(first)).first->second;
    box.unconfirmed_bytes += one.message.data.size();
    std::vector<outgoing> going(1, one.message);
    going.front().is_reply = true;
    going.front().group = std::make_shared<publish_group>(
        reactor_, 1, [this, queue = one.message.routing_key, number](const std::vector<publish_end>& ends) {
          on_answer(queue, number, ends.front());
        });
    one.message.group = going.front().group;
    publisher_.publish(std::move(going));
    if (!one.awaits_confirmation) call::release(one.caller);
  }
}

void reply_publisher::on_answer(const std::string& queue, std::uint64_t number, const publish_end& end) {
  outbox& box = outboxes_.at(queue);
  reply one = std::move(box.unconfirmed.extract(number).mapped());
  box.unconfirmed_bytes -= one.message.data.size();
  box.answered = reactor::clock::now();
  const failure& why = end.outcome.why;
  if (end.outcome.status == publish_status::accepted) {
    box.problem.clear();
    box.tries = box.misses = 0;
    gone_.erase(queue);
    call::release(one.caller);
  } else if (one.kind == reply_kind::progress || (one.kind == reply_kind::once && !end.too_large)) {
    call::release(one.caller, why);
  } else if (end.too_large) {
    for (outgoing& part : fit(one.message, publisher_.largest(), {})) {
      add({std::move(part), one.kind, one.awaits_confirmation, one.since, one.caller}, ++last_number_);
    }
    call::release(one.caller);
  } else if (end.nacked || end.missing) {
    retry(box, std::move(one), number, end);
  } else {
    drop(std::move(one), why.text);
  }
  pump(box);
}

void reply_publisher::retry(outbox& box, reply one, std::uint64_t number, const publish_end& end) {
  const std::string& queue = one.message.routing_key;
  if (end.missing && gone_.count(queue) != 0) {
    box.problem.clear();
    return call::release(one.caller);
  }
  set_failing(box, end.outcome.why.text);
  if (box.answered >= box.next_try) {  // once for all that were sent together
    box.next_try = box.answered + kReplyTick * (1u << std::min(box.tries++, kReplyDoublings));
    if (end.missing && ++box.misses == kMaxMisses) {
      if (gone_.size() == kMaxGone) gone_.clear();
      gone_.insert(queue);
    }
  }
  add(std::move(one), number);
}

void reply_publisher::set_failing(outbox& box, const std::string& problem) {
  if (!std::exchange(box.problem, problem).empty()) return;
  for (replies* const all : {&box.unconfirmed, &box.waiting}) {
    for (auto& [number, one] : *all) stop_waiting(one, problem);
  }
}

void reply_publisher::drop(reply one, const std::string& why) {
  if (one.caller && one.awaits_confirmation) return call::release(one.caller, failure{errc::broker_unavailable, why});
  call::release(one.caller);
  if (one.kind != reply_kind::needed || !warn_ || reactor::clock::now() < next_warning_) return;
  next_warning_ = reactor::clock::now() + std::chrono::minutes(1);
  loop_.post([warn = warn_, text = one.message.what + " are dropped: " + (why.empty() ? link_.detail() : why)] {
    warn("replies_dropped", text + "; let the caller read its queue, or raise the queue's limit");
  });
}

// Drops the oldest results of the queue that has most. Those with a caller are bounded by the worker's prefetch.
void reply_publisher::make_room() {
  while (waiting_bytes_ > kMaxWaitingReplyBytes) {
    outbox* largest = nullptr;
    for (auto& [queue, box] : outboxes_) {
      if (box.waiting.empty() || box.waiting.begin()->second.caller) continue;
      if (largest == nullptr || box.waiting_bytes > largest->waiting_bytes) largest = &box;
    }
    if (largest == nullptr) return;
    drop(take_first(*largest), largest->problem);
  }
}

// No caller waits for an absent broker forever.
void reply_publisher::time_out(outbox& box) {
  const reactor::clock::time_point long_ago = reactor::clock::now() - kReplyTimeout;
  for (auto& [number, one] : box.unconfirmed) {
    if (one.caller && one.since <= long_ago) publisher_.expire(one.message.group);
  }
  for (auto& [number, one] : box.waiting) {
    if (one.since > long_ago) break;
    if (!one.awaits_confirmation) call::release(one.caller);
  }
}

void reply_publisher::tick() {
  const reactor::clock::time_point now = reactor::clock::now();
  // Then no queue is to blame, and the jobs of all senders wait.
  const bool is_broker_away = link_.up() == nullptr || link_.blocked();
  const auto has_expired = [now](const reply& one) {
    return now - one.since >= (one.kind == reply_kind::needed ? kNeededReplyTtl : kStoredReplyTtl);
  };
  for (auto at = outboxes_.begin(); at != outboxes_.end();) {
    outbox& box = at->second;
    if (is_broker_away) {
      box.answered = now;
      time_out(box);
    }
    if (!box.unconfirmed.empty() && now - box.answered >= kReplySilence) set_failing(box, "RabbitMQ does not answer");
    while (!box.waiting.empty() && has_expired(box.waiting.begin()->second)) drop(take_first(box), box.problem);
    pump(box);
    at = box.waiting.empty() && box.unconfirmed.empty() ? outboxes_.erase(at) : std::next(at);
  }
  is_ticking_ = !outboxes_.empty();
  if (is_ticking_) reactor_.after(kReplyTick, [this] { tick(); });
}

bool reply_publisher::idle() const {
  return std::all_of(outboxes_.begin(), outboxes_.end(), [](const auto& each) {
    const outbox& box = each.second;
    const auto counts = [&box](const auto& one) {
      return box.problem.empty() || one.second.kind == reply_kind::needed;
    };
    return std::none_of(box.waiting.begin(), box.waiting.end(), counts) &&
           std::none_of(box.unconfirmed.begin(), box.unconfirmed.end(), counts);
  });
}

void reply_publisher::close() {
  for (auto& [queue, box] : outboxes_) {
    while (!box.waiting.empty()) {
      reply one = take_first(box);
      if (box.misses == 0 || one.caller) drop(std::move(one), "the transport is closed");
    }
  }
}

}  // namespace leveret::core::rabbitmq
