#include "transports/rabbitmq/publishing/sender.hpp"

#include <algorithm>
#include <iterator>

#include "base/faults.hpp"
#include "message/crashes.hpp"
#include "message/queue_names.hpp"
#include "transports/join_notices.hpp"
#include "transports/markers.hpp"
#include "transports/rabbitmq/publishing/fitting.hpp"
#include "transports/rpc_replies.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::uint32_t kMaxUnits = (1u << kDelayLevels) - 1;
// After this time, checks the binding of a queue to the delay levels again, because the queue may have been deleted and
// declared again.
constexpr std::chrono::seconds kDelaysChecked{10};
constexpr std::chrono::seconds kFillTimeout{1};

std::string to_queue(const std::string& queue) { return "to \"" + queue + "\""; }

void publish_one(publisher& by, outgoing item) {
  std::vector<outgoing> one;
  one.push_back(std::move(item));
  by.publish(std::move(one));
}

std::int64_t units_until(unix_ms due, unix_ms now) {
  return due <= now ? 0 : (due - now) / kDelayUnit + ((due - now) % kDelayUnit != 0 ? 1 : 0);
}

/// Such a message was accepted before, and no sender could make it smaller.
bool comes_from_gate(const message& m) {
  return is_group_reply(m.reply) || m.find_header(kHeaderPermit) != nullptr || m.find_header(kHeaderSteps) != nullptr;
}

/// Signs the parts of a message of notices, because its own signature does not fit them.
void sign_again(std::vector<outgoing>& parts, const std::function<void(message&)>& sign) {
  if (!sign) return;
  for (outgoing& part : parts) {
    message m;
    m.id = part.props.message_id;
    m.queue = part.routing_key;
    m.data = part.data;
    sign(m);
    part.props.headers = std::move(m.headers);
  }
}

}  // namespace

struct sender::settle_call {
  std::vector<settle_outcome> outcomes;
  std::size_t left = 0;
  std::function<void(std::vector<settle_outcome>)> then;
};

struct sender::one_settlement {
  std::shared_ptr<settle_call> call;
  std::size_t index = 0;
  delivery_token token = 0;
  bool final = true;
  std::optional<message> rest;  // replaces the delivery's content
  reactor::clock::time_point deadline;
  std::size_t messages = 0;      // the group's first messages are from `publish`, followed by `others`
  std::vector<outgoing> others;  // dead records, kept to be sent again
  bool made_dead_queues = false;
  int open = 1;  // of its two parts: messages and results
  maybe_failure results_failure;
  std::vector<message> notices;  // published after everything else is confirmed
  std::function<void(message&)> sign_notice;
  /// If there are any, this object only publishes their notices, and has no delivery of its own.
  std::vector<std::shared_ptr<one_settlement>> sharers;
};

sender::sender(reactor& r, link& publishing, link& consuming, loop& to, publisher& p, consumers& c, operations& ops,
               const transport_limits& lim, random_source random)
    : reactor_(r),
      loop_(to),
      publisher_(p),
      consumers_(c),
      operations_(ops),
      limits_(lim),
      random_(std::move(random)),
      replies_(r, publishing, to, p, lim) {
  consuming.on_down([this](const failure&) {
    // The next connection may lead to another broker.
    for (auto& entry : delays_) entry.second.levels = 0;
  });
}

// ---- publishing ----

outgoing sender::from_message(message& m) {
  outgoing o;
  o.routing_key = m.queue;
  o.what = to_queue(m.queue);
  o.props.message_id = m.id.empty() ? make_message_id(loop_.wall(), random_) : std::move(m.id);
  o.props.content_type = m.jobs == 1 ? "application/json" : kNdjson;
  if (is_dead_queue(m.queue) && m.find_header(kHeaderDeadRecord) != nullptr) o.props.type = kDeadType;
  o.props.reply_to = std::move(m.reply);
  o.props.headers = std::move(m.headers);
  o.props.jobs = m.jobs;
  o.props.due = m.due;
  o.data = std::move(m.data);
  return o;
}

void sender::send(std::vector<message>& messages, const std::shared_ptr<publish_group>& group, std::size_t first,
                  bool settling) {
  std::vector<outgoing> now;
  now.reserve(messages.size());
  const unix_ms wall = loop_.wall();
  for (std::size_t i = 0; i < messages.size(); ++i) {
    message& m = messages[i];
    const std::size_t index = first + i;
    if (!settling && m.data.size() > limits_.max_message_bytes && !comes_from_gate(m)) {
      group->end(index, refused(errc::refused, "cannot publish " + to_queue(m.queue) + ": the message has " +
                                                   std::to_string(m.data.size()) + " bytes, at most " +
                                                   std::to_string(limits_.max_message_bytes) +
                                                   " are allowed; send fewer jobs in a message"));
      continue;
    }
    if (m.queue.empty() || m.queue.size() > kMaxQueueName) {
      group->end(index,
                 refused(errc::invalid_argument, "cannot publish " + to_queue(m.queue) + ": a queue's name has 1 to " +
                                                     std::to_string(kMaxQueueName) + " bytes"));
      continue;
    }
    // In a settlement, a delay that is too long becomes the longest possible one. If it were refused, the job would
    // never be settled.
    if (settling) m.due = std::min(m.due, wall + kMaxUnits * kDelayUnit);
    const std::int64_t units = m.due == 0 ? 0 : units_until(m.due, wall);
    if (units > kMaxUnits) {
      group->end(index, refused(errc::unsupported,
                                "cannot publish " + to_queue(m.queue) +
                                    ": on RabbitMQ a message can be due in at most 198 days; send it later"));
      continue;
    }
    const unix_ms due = m.due;
    const bool rough = m.rough_due;
    std::string queue = m.queue;
    outgoing o = from_message(m);
    o.group = group;
    o.index = index;
    if (units > 0) {
      send_delayed(std::move(o), due, queue, rough);
    } else {
      now.push_back(std::move(o));
    }
  }
  if (!now.empty()) publisher_.publish(std::move(now));
}

void sender::send_delayed(outgoing item, unix_ms due, const std::string& queue, bool rough) {
  // Uses levels for the remaining delay, which can only become shorter.
  const auto units_now = static_cast<std::uint32_t>(units_until(due, loop_.wall()));
  const std::uint32_t level = std::min(highest_level(std::max(units_now, 1u)) + (rough ? 1 : 0), kDelayLevels - 1);
  const auto held = std::make_shared<outgoing>(std::move(item));
  ++delayed_;
  auto publish = [this, held, due, queue, rough](maybe_failure why) {
    --delayed_;
    if (held->group->ended(held->index)) return;
    if (why) {
      publish_end e = refused(why->code, "cannot publish " + held->what + ": " + why->text);
      e.missing = why->code == errc::not_found;
      if (why->code == errc::broker_unavailable || why->code == errc::closed) {
        e.outcome.status = publish_status::unknown;
      }
      held->group->end(held->index, std::move(e));
      return;
    }
    auto units = static_cast<std::uint32_t>(units_until(due, loop_.wall()));
    if (units > 0) {
      // The delay of a retry is approximate, so it takes one hop instead of one for each bit.
      if (rough && highest_level(units) + 1 < kDelayLevels && (units & (units - 1)) != 0) {
        units = 2u << highest_level(units);
      }
      held->exchange = delay_name(highest_level(units));
      held->routing_key = delay_key(units, queue);
    }
    publish_one(publisher_, std::move(*held));
  };
  when_delays_ready(queue, {level, held->group, std::move(publish)});
}

void sender::when_delays_ready(const std::string& queue, delayed_message message) {
  const std::uint32_t level = message.level;
  if (!takes_delays(queue)) {
    message.then(
        failure{errc::unsupported, "on RabbitMQ a queue with '*' or '#' in its name takes no delayed messages"});
    return;
  }
  delays_of_queue& d = delays_[queue];
  const auto now = reactor::clock::now();
  if (d.levels > level && now - d.checked < kDelaysChecked) {
    operations_.unsaved().when_saved(queue, [then = std::move(message.then)] { then({}); });
    return;
  }
  d.waiting.push_back(std::move(message));
  if (d.asked > level) return;
  d.asked = level + 1;
  // A busy server may need longer for all levels than a send may take. That send waits as long as the server goes on.
  const auto progressed = [this, queue] {
    for (const delayed_message& each : delays_[queue].waiting) publisher_.restart_deadline(each.group);
  };
  declare_delay(operations_, queue, level, progressed, [this, queue, level](const maybe_failure& why) {
    delays_of_queue& found = delays_[queue];
    if (!why) {
      found.levels = std::max(found.levels, level + 1);
      found.checked = reactor::clock::now();
    }
    if (found.asked == level + 1) found.asked = 0;
    auto waiting = std::move(found.waiting);
    found.waiting.clear();
    for (auto& w : waiting) {
      if (w.level <= level) {
        w.then(why);
      } else {
        found.waiting.push_back(std::move(w));
      }
    }
  });
}

void sender::publish(std::vector<message> messages, reactor::clock::time_point deadline,
                     std::function<void(std::vector<publish_outcome>)> then) {
  if (messages.size() == 1 && messages.front().queue == kReplyOutbox) {
    const auto answer = [then = std::move(then)](const maybe_failure& why) {
      then({{why ? publish_status::unknown : publish_status::accepted, why.value_or(failure{}), {}}});
    };
    owed_reply owed = owed_reply::read(messages.front());
    if (owed.awaits_results()) return answer(failure{errc::unsupported, "a reply can wait only in a SQL store"});
    return replies_.send_once(std::move(owed.chunk), answer);
  }
  const auto group = std::make_shared<publish_group>(reactor_, messages.size(),
                                                     [then = std::move(then)](std::vector<publish_end> ends) {
                                                       std::vector<publish_outcome> outcomes;
                                                       outcomes.reserve(ends.size());
                                                       for (publish_end& e : ends)
                                                         outcomes.push_back(std::move(e.outcome));
                                                       then(std::move(outcomes));
                                                     });
  if (messages.empty()) {
    group->nothing();
    return;
  }
  publisher_.set_deadline(group, deadline);
  send(messages, group, 0, false);
}

void sender::fill(const std::string& queue, std::size_t count, std::function<void()> then) {
  if (count == 0) return then();
  const auto group = std::make_shared<publish_group>(
      reactor_, count, [then = std::move(then)](const std::vector<publish_end>&) { then(); });
  publisher_.set_deadline(group, reactor::clock::now() + kFillTimeout);
  std::vector<outgoing> fillers(count);
  for (std::size_t i = 0; i < count; ++i) {
    fillers[i].routing_key = queue;
    fillers[i].props.type = kFillerType;
    fillers[i].group = group;
    fillers[i].index = i;
  }
  publisher_.publish(std::move(fillers));
}

// ---- settling ----

void sender::add_dead(std::vector<outgoing>& out, std::vector<dead_job>& jobs, std::size_t bytes) {
  std::map<std::string, std::string> packs;  // by dead queue
  const auto close_pack = [&](const std::string& queue, std::string& text) {
    outgoing o;
    o.routing_key = queue;
    o.what = to_queue(queue);
    o.props.message_id = make_message_id(loop_.wall(), random_);
    o.props.content_type = kNdjson;
    o.props.type = kDeadType;
    o.props.jobs = std::count(text.begin(), text.end(), '\n');
    o.data = body(text);
    out.push_back(std::move(o));
    text.clear();
  };
  for (const dead_job& job : jobs) {
    const std::string queue = dead_queue(job.queue);
    std::string& text = packs[queue];
    if (!text.empty() && text.size() + job.record.size() + 1 > bytes) close_pack(queue, text);
    text += job.record;
    text += '\n';
  }
  for (auto& entry : packs) {
    if (!entry.second.empty()) close_pack(entry.first, entry.second);
  }
}

void sender::replace_dead(std::vector<message> messages, std::vector<dead_job> stay,
                          std::function<void(maybe_failure)> then) {
  std::vector<outgoing> records;
  add_dead(records, stay, kDeadPack);
  publish_dead(std::move(messages), std::move(records), std::move(then));
}

void sender::publish_dead(std::vector<message> messages, std::vector<outgoing> records,
                          std::function<void(maybe_failure)> then) {
  const std::size_t first = messages.size();
  const std::size_t total = messages.size() + records.size();
  ++settling_;
  const auto group = std::make_shared<publish_group>(
      reactor_, total, [this, first, records, then = std::move(then)](std::vector<publish_end> ends) {
        --settling_;
        std::vector<outgoing> smaller;
        for (std::size_t i = 0; i < ends.size(); ++i) {
          if (ends[i].outcome.status == publish_status::accepted) continue;
          if (i < first || !ends[i].too_large || records[i - first].props.type != kDeadType)
            return then(std::move(ends[i].outcome.why));
          const auto make_id = [this] { return make_message_id(loop_.wall(), random_); };
          for (outgoing& part : fit(records[i - first], publisher_.largest(), make_id))
            smaller.push_back(std::move(part));
        }
        smaller.empty() ? then({}) : publish_dead({}, std::move(smaller), then);
      });
  if (total == 0) {
    group->nothing();
    return;
  }
  publisher_.set_deadline(group, reactor::clock::now() + kSettleTimeout);
  send(messages, group, 0, true);
  for (std::size_t i = 0; i < records.size(); ++i) {
    records[i].group = group;
    records[i].index = first + i;
  }
  if (!records.empty()) publisher_.publish(std::move(records));
}

void sender::settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then) {
  const auto call = std::make_shared<settle_call>();
  call->outcomes.resize(settlements.size());
  call->left = settlements.size();
  call->then = std::move(then);
  if (settlements.empty()) {
    call->then({});
    return;
  }
  // The consumer that is being cancelled would get a share of the returned jobs, and others would overtake these.
  const auto waits_for_cancel = [](const message& m) { return m.due == 0 || starts_once(m); };
  for (std::size_t i = 0; i < settlements.size(); ++i) {
    ++settling_;
    settlement& s = settlements[i];
    if (s.final ? !consumers_.begin_settle(s.token) : !consumers_.holds(s.token)) {
      complete(*call, i, settle_status::fenced, "this worker no longer holds the message; its jobs may run again");
    } else if (s.final && s.publish.empty() && s.dead.empty() && s.results.empty() && s.notices.empty()) {
      acknowledge(call, i, s.token);
    } else if (std::any_of(s.publish.begin(), s.publish.end(), waits_for_cancel)) {
      const auto later = std::make_shared<settlement>(std::move(s));
      consumers_.after_cancel(later->token, [this, call, i, later] { settle_one(call, i, std::move(*later)); });
    } else {
      settle_one(call, i, std::move(s));
    }
  }
}

void sender::acknowledge(const std::shared_ptr<settle_call>& call, std::size_t index, delivery_token token) {
  faults::hit(faults::point::before_ack);
  consumers_.finish(token, [this, call, index](bool acked) {
    if (acked) {
      complete(*call, index, settle_status::settled, {});
    } else {
      complete(*call, index, settle_status::fenced,
               "the delivery was lost before it could be acknowledged: it will come again");
    }
  });
}

void sender::settle_one(const std::shared_ptr<settle_call>& call, std::size_t index, settlement s) {
  const auto one = std::make_shared<one_settlement>();
  one->call = call;
  one->index = index;
  one->token = s.token;
  one->final = s.final;
  one->notices = std::move(s.notices);
  one->sign_notice = std::move(s.sign_notice);
  if (!s.final && !s.keeps_content && !s.publish.empty()) {
    one->rest = std::move(s.publish.front());
    s.publish.erase(s.publish.begin());
  }
  const bool packs = s.dead.size() > 1 && single_dead_ + s.dead.size() > kSingleDead;
  if (packs && on_packed_) on_packed_(s.dead.front().queue);
  const std::size_t singles = packs ? 0 : s.dead.size();
  single_dead_ += singles;
  add_dead(one->others, s.dead, packs ? kDeadPack : 0);
  one->messages = s.publish.size();
  one->deadline = reactor::clock::now() + kSettleTimeout;
  const std::size_t total = one->messages + one->others.size();
  ++one->open;
  const auto send_results = [&] {
    replies_.send(std::move(s.results), reply_publisher::wait_until::confirmed, [this, one](maybe_failure why) {
      one->results_failure = std::move(why);
      on_confirmed(one);
    });
  };
  if (total == 0) {
    on_confirmed(one);
    return send_results();
  }
  const auto group =
      std::make_shared<publish_group>(reactor_, total, [this, one, singles](std::vector<publish_end> ends) {
        single_dead_ -= singles;
        published(one, std::move(ends));
      });
  publisher_.set_deadline(group, one->deadline);
  send(s.publish, group, 0, true);
  std::vector<outgoing> now = one->others;
  for (std::size_t i = 0; i < now.size(); ++i) {
    now[i].group = group;
    now[i].index = one->messages + i;
  }
  if (!now.empty()) publisher_.publish(std::move(now));
  send_results();
}

void sender::published(const std::shared_ptr<one_settlement>& s, std::vector<publish_end> ends) {
  std::vector<outgoing> again;
  bool made_dead_queues = false;
  for (std::size_t i = 0; i < ends.size(); ++i) {
    const publish_end& e = ends[i];
    if (e.outcome.status == publish_status::accepted) continue;
    if (i >= s->messages) {
      outgoing& other = s->others[i - s->messages];
      if (e.too_large) {
        const auto make_id = [this] { return make_message_id(loop_.wall(), random_); };
        std::vector<outgoing> parts = fit(other, publisher_.largest(), make_id);
        if (!s->sharers.empty()) sign_again(parts, s->sharers.front()->sign_notice);
        std::move(parts.begin(), parts.end(), std::back_inserter(again));
        continue;
      }
      if (e.missing && !s->made_dead_queues) {
        made_dead_queues = true;
        again.push_back(std::move(other));
        continue;
      }
    }
    const errc code = e.outcome.why.code;
    if (i < s->messages && (e.too_large || code == errc::unsupported || code == errc::invalid_argument))
      s->call->outcomes[s->index].refused = i + (s->rest ? 1 : 0);
    if (s->sharers.empty()) fail(*s, e.outcome.why);
    for (const auto& each : s->sharers) fail(*each, e.outcome.why);
    return;
  }
  if (!again.empty()) {
    s->made_dead_queues |= made_dead_queues;
    publish_again(s, std::move(again), made_dead_queues);
    return;
  }
  on_confirmed(s);
}

void sender::on_confirmed(const std::shared_ptr<one_settlement>& s) {
  if (--s->open > 0) return;
  if (const maybe_failure& why = s->results_failure) return fail(*s, *why);
  if (!s->notices.empty()) {
    // The program that learns of a dead job may replay it, so the dead record must be stored first.
    if (telling_.empty()) reactor_.at_round_end([this] { publish_notices(); });
    telling_[s->notices.front().queue].push_back(s);
    return;
  }
  if (s->sharers.empty()) finish(*s);
  for (const auto& each : s->sharers) finish(*each);
}

// Settlements share messages only if their notices go to the same queue. So a queue that refuses notices does not hold
// up the jobs of other applications.
void sender::publish_notices() {
  for (auto& entry : std::exchange(telling_, {})) {
    const auto shared = std::make_shared<one_settlement>();
    shared->sharers = std::move(entry.second);
    std::vector<message> notices;
    for (const auto& each : shared->sharers) {
      std::move(each->notices.begin(), each->notices.end(), std::back_inserter(notices));
      shared->deadline = std::max(shared->deadline, each->deadline);
    }
    std::vector<outgoing> told;
    for (message& m : join_notices(std::move(notices))) told.push_back(from_message(m));
    publish_again(shared, std::move(told), false);
  }
}

void sender::finish(one_settlement& s) {
  if (s.final) {
    acknowledge(s.call, s.index, s.token);
    return;
  }
  if (s.rest) replace(s.token, std::move(*s.rest));
  complete(*s.call, s.index, settle_status::settled, {});
}

void sender::fail(const one_settlement& s, const failure& why) {
  consumers_.give_up_settle(s.token);
  complete(*s.call, s.index, settle_status::failed, "cannot settle a delivery: " + why.text);
}

// The other messages must be stored first, because then the whole message can go. No caller waits for this; see
// running_rests.hpp.
void sender::replace(delivery_token token, message rest) {
  const auto held = std::make_shared<outgoing>(from_message(rest));
  held->props.type = make_message_id(loop_.wall(), random_);
  consumers_.replace(token, held->props.type, [this, held](const std::string& queue) {
    held->group = std::make_shared<publish_group>(reactor_, 1, [](const std::vector<publish_end>&) {});
    held->routing_key = queue;
    held->what = to_queue(queue);
    publisher_.set_deadline(held->group, reactor::clock::now() + kSettleTimeout);
    publish_one(publisher_, std::move(*held));
  });
}

void sender::publish_again(const std::shared_ptr<one_settlement>& s, std::vector<outgoing> others,
                           bool make_dead_queues) {
  const auto group = std::make_shared<publish_group>(
      reactor_, others.size(), [this, s](std::vector<publish_end> ends) { published(s, std::move(ends)); });
  publisher_.set_deadline(group, s->deadline);
  s->messages = 0;
  s->others = others;
  std::vector<outgoing> now;
  for (std::size_t i = 0; i < others.size(); ++i) {
    others[i].group = group;
    others[i].index = i;
    if (!make_dead_queues) {
      now.push_back(std::move(others[i]));
      continue;
    }
    const auto item = std::make_shared<outgoing>(std::move(others[i]));
    declare_queue(operations_, item->routing_key, {}, [this, item](found_queue, maybe_failure why) {
      if (why) {
        item->group->end(item->index, refused(why->code, why->text));
        return;
      }
      publish_one(publisher_, std::move(*item));
    });
  }
  if (!now.empty()) publisher_.publish(std::move(now));
}

void sender::complete(settle_call& call, std::size_t index, settle_status status, std::string why) {
  --settling_;
  call.outcomes[index].status = status;
  call.outcomes[index].why = std::move(why);
  if (--call.left > 0) return;
  const auto then = std::move(call.then);
  then(std::move(call.outcomes));
}

}  // namespace leveret::core::rabbitmq
