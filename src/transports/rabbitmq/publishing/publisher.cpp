#include "transports/rabbitmq/publishing/publisher.hpp"

#include <algorithm>
#include <charconv>

#include "transports/rabbitmq/operations/operations.hpp"

namespace leveret::core::rabbitmq {
namespace {

// The most that the connection may have beyond what the socket accepted. More would only wait in memory there instead
// of in `ready_`.
constexpr std::size_t kUnwritten = 8u << 20;
constexpr std::chrono::milliseconds kNackRetryMin{50};
constexpr std::chrono::milliseconds kNackRetryMax{2'000};
// If a channel was opened while a quorum queue elected a leader, the broker may refuse its messages forever (3.10.8
// never registers its enqueuer). A new channel solves this.
constexpr std::uint32_t kNacksToDoubt = 3;
constexpr std::chrono::milliseconds kDoubtAgain{1'000};

/// The limit in the broker's text when it closes a channel because a message is too large: "message size 200036 is
/// larger than configured max size 131072". 0 for other causes.
std::size_t named_limit(std::uint16_t code, std::string_view text) {
  constexpr std::string_view kBefore = "max size ";
  const std::size_t at = text.rfind(kBefore);
  std::size_t limit = 0;
  if (code != AMQP_PRECONDITION_FAILED || at == std::string_view::npos) return 0;
  (void)std::from_chars(text.data() + at + kBefore.size(), text.data() + text.size(), limit);
  return limit;
}

}  // namespace

publish_end refused(errc code, std::string text) {
  publish_end e;
  e.outcome.status = publish_status::refused;
  e.outcome.why = {code, std::move(text)};
  return e;
}

void publish_group::end(std::size_t index, publish_end how) {
  if (told_[index]) return;
  told_[index] = true;
  ends_[index] = std::move(how);
  if (--left_ > 0) return;
  reactor_.cancel(timer);
  reactor_.at_round_end([then = std::move(then_), ends = std::move(ends_)]() mutable {
    if (then) then(std::move(ends));
  });
}

publisher::publisher(reactor& r, link& l, unsaved_queues& unsaved, const transport_limits& lim, random_source random)
    : reactor_(r), link_(l), unsaved_(unsaved), limits_(lim), random_(std::move(random)) {}

void publisher::start() {
  link::user u;
  u.on_up = [this] { up(); };
  u.is_stuck = [this] { return is_stuck(); };
  link_.add(std::move(u));  // the channel reports a lost connection
  link_.on_refused([this](reactor::clock::time_point login) {
    for (const outgoing& m : ready_) {
      if (m.group->waits_since <= login && !m.group->all_ended()) expire(m.group);
    }
  });
}

bool publisher::is_stuck() {
  const bool waits = open_ > 0 || !waiting_.empty();
  return std::exchange(waited_, waits) && !std::exchange(accepted_, false) && waits;
}

void publisher::up() {
  // Messages that were sent when the connection broke are probably fine. Only a channel error makes the publisher
  // careful.
  largest_ = SIZE_MAX;  // the next server may have another configuration
  open_channel();
}

void publisher::open_channel() {
  channel_ = link_.open_channel(weak_from_this());
  if (!channel_) return;
  amqp_confirm_select_t select{};
  channel_->call(AMQP_CONFIRM_SELECT_METHOD, &select, nullptr);
  base_tag_ = 1;
  nacks_ = 0;
  opened_ = reactor::clock::now();
  pump();
}

// Only if all messages are confirmed, because others would have to be sent twice.
bool publisher::doubted() const {
  return nacks_ >= kNacksToDoubt && open_ == 0 && reactor::clock::now() - opened_ > kDoubtAgain;
}

void publisher::publish(std::vector<outgoing> messages) {
  link_.need();
  for (outgoing& m : messages) {
    unsaved_.has(m.routing_key) ? hold_until_saved(std::move(m)) : ready_.push_back(std::move(m));
  }
  if (closed_) {
    close();
  } else {
    pump();
  }
}

void publisher::hold_until_saved(outgoing message) {
  const std::string queue = message.routing_key;
  std::vector<outgoing>& held = until_saved_[queue];
  message.last_problem = "the queue is new, and RabbitMQ needs a second to save it";
  held.push_back(std::move(message));
  if (held.size() > 1) return;
  unsaved_.when_saved(queue, [this, queue] {
    auto saved = until_saved_.extract(queue);
    if (!saved) return;  // closed
    for (outgoing& m : saved.mapped()) m.last_problem.clear();
    publish(std::move(saved.mapped()));
  });
}

void publisher::set_deadline(const std::shared_ptr<publish_group>& group, reactor::clock::time_point deadline) {
  if (group->all_ended()) return;
  group->waits_since = reactor::clock::now();
  group->allowed = deadline - group->waits_since;
  group->timer = reactor_.at(deadline, [this, group] { expire(group); });
}

void publisher::restart_deadline(const std::shared_ptr<publish_group>& group) {
  reactor_.cancel(group->timer);
  set_deadline(group, reactor::clock::now() + group->allowed);
}

void publisher::pump() {
  if (!channel_ || !channel_->open() || link_.blocked()) return;
  if (doubted()) {
    unconfirmed_.clear();
    std::exchange(channel_, nullptr)->close();
    open_channel();
    return;
  }
  while (!ready_.empty() && channel_->open()) {
    outgoing& next = ready_.front();
    if (next.group->ended(next.index)) {  // answered at its deadline
      ready_.pop_front();
      continue;
    }
    const std::size_t size = next.data.size();
    if (size > largest_) {
      publish_end e =
          refused(errc::refused, "cannot publish " + next.what + ": the message has " + std::to_string(size) +
                                     " bytes, and the broker takes at most " + std::to_string(largest_) +
                                     " (406); send less at once, or raise max_message_size in rabbitmq.conf");
      e.too_large = true;
      next.group->end(next.index, std::move(e));
      ready_.pop_front();
      continue;
    }
    if ((careful_ > 0 && open_ > 0) || in_window_ >= limits_.confirm_window_messages) return;
    if (in_window_ > 0 && window_bytes_ + size > limits_.confirm_window_bytes) return;
    // The socket is slow. The next confirmation calls this function again.
    if (open_ > 0 && link_.up()->unwritten() > kUnwritten) return;
    if (!channel_->publish(next.exchange, next.routing_key, next.props, next.data)) {
      next.group->end(next.index, refused(errc::refused, "cannot publish " + next.what +
                                                             ": its headers or id are too large for AMQP"));
      ready_.pop_front();
      continue;
    }
    if (!channel_->open()) return;  // lost while writing: `take_back` did not know the message yet, and it stays ready
    next.sent = true;
    next.returned = false;
    if (!next.is_reply) {
      ++in_window_;
      window_bytes_ += size;
    }
    unconfirmed_.push_back({std::move(next), true});
    ready_.pop_front();
    ++open_;
  }
}

void publisher::on_returned(incoming&& message) {
  // The broker returns a message before it confirms it, without a tag. Returns come in the order of publishing. So if
  // several messages have the same id, it means the first one that was not returned yet.
  for (slot& s : unconfirmed_) {
    if (!s.open || s.message.returned || s.message.props.message_id != message.props.message_id ||
        s.message.routing_key != message.routing_key) {
      continue;
    }
    s.message.returned = true;
    s.message.last_problem = std::to_string(message.reply_code) + " " + message.reply_text;
    return;
  }
}

void publisher::pop_front() {
  while (!unconfirmed_.empty() && !unconfirmed_.front().open) {
    unconfirmed_.pop_front();
    ++base_tag_;
  }
}

void publisher::finish(slot& s, bool acked) {
  if (!s.open) return;
  s.open = false;
  --open_;
  if (!s.message.is_reply) {
    --in_window_;
    window_bytes_ -= s.message.data.size();
  }
  if (careful_ > 0) --careful_;
  nacks_ = acked ? 0 : nacks_ + 1;
  accepted_ = accepted_ || acked;
  outgoing message = std::move(s.message);
  s.message = {};
  if (message.group->ended(message.index)) return;
  if (!acked) {
    message.last_problem = "the broker refused it for now (nack: the queue is full, or its leader unavailable)";
    if (!message.is_reply) return retry(std::move(message));
    publish_end e = refused(errc::refused, "cannot publish " + message.what + ": " + message.last_problem);
    e.nacked = true;
    return message.group->end(message.index, std::move(e));
  }
  if (message.returned) {
    publish_end e = refused(errc::not_found, "cannot publish " + message.what + ": there is no such queue (" +
                                                 message.last_problem + "); declare the queue first");
    e.missing = true;
    message.group->end(message.index, std::move(e));
    return;
  }
  publish_end e;
  e.outcome.status = publish_status::accepted;
  message.group->end(message.index, std::move(e));
}

void publisher::on_confirm(std::uint64_t tag, bool multiple, bool acked) {
  if (unconfirmed_.empty() || tag < base_tag_ || tag - base_tag_ >= unconfirmed_.size()) return;
  const auto self = shared_from_this();
  const auto last = static_cast<std::size_t>(tag - base_tag_);
  for (std::size_t i = multiple ? 0 : last; i <= last; ++i) finish(unconfirmed_[i], acked);
  pop_front();
  channel_errors_ = 0;
  pump();
}

void publisher::retry(outgoing message) {
  const std::chrono::milliseconds wait =
      full_jitter(message.nacks++, kNackRetryMin, kNackRetryMax, random_) + std::chrono::milliseconds(1);
  // The timer's number is known only after its creation. It always runs later.
  const auto number = std::make_shared<reactor::timer_id>(0);
  *number = reactor_.after(wait, [this, number] {
    auto node = waiting_.extract(*number);
    if (node.empty()) return;
    ready_.push_back(std::move(node.mapped()));
    pump();
  });
  waiting_.emplace(*number, std::move(message));
}

// Puts all unconfirmed messages back in front of the ready ones, in their order.
void publisher::take_back() {
  for (auto s = unconfirmed_.rbegin(); s != unconfirmed_.rend(); ++s) {
    if (s->open && !s->message.group->ended(s->message.index)) ready_.push_front(std::move(s->message));
  }
  unconfirmed_.clear();
  open_ = in_window_ = window_bytes_ = 0;
  channel_ = nullptr;
}

void publisher::on_closed(std::uint16_t code, const std::string& text) {
  const auto self = shared_from_this();
  const std::size_t suspects = unconfirmed_.size();
  const bool alone = open_ == 1 && careful_ > 0;
  take_back();
  if (code == 0) {
    for (outgoing& m : ready_) {
      if (m.sent) m.last_problem = "the connection was lost before the broker confirmed it (" + text + ")";
    }
    careful_ = 0;
    return;
  }
  // The broker closed the channel because of one of these messages, without naming it (a missing permission or
  // exchange). Then messages are sent one by one, so that the next error shows which one it is. A message that is too
  // large is found by its size.
  if (const std::size_t limit = named_limit(code, text); limit > 0 && limit < largest_) {
    largest_ = limit;
  } else if (alone && !ready_.empty()) {
    outgoing guilty = std::move(ready_.front());
    ready_.pop_front();
    careful_ = careful_ > 0 ? careful_ - 1 : 0;
    const std::string remedy = access_remedy(code, text, "write");
    publish_end e =
        refused(errc::refused, "cannot publish " + guilty.what + ": the broker refused it (" + std::to_string(code) +
                                   " " + text + ")" + (remedy.empty() ? "" : "; " + remedy));
    e.missing = code == AMQP_NOT_FOUND;
    guilty.group->end(guilty.index, std::move(e));
  } else {
    careful_ = std::max(careful_, suspects);
  }
  ++channel_errors_;
  const auto reopen = [weak = weak_from_this()] {
    if (const auto p = weak.lock(); p && !p->channel_) p->open_channel();
  };
  // After several errors, waits before opening a new channel. Otherwise a broker that closes each channel would cause a
  // busy loop.
  if (channel_errors_ < 3) {
    reactor_.at_round_end(reopen);
  } else {
    reactor_.after(full_jitter(channel_errors_, kNackRetryMin, kNackRetryMax, random_), reopen);
  }
}

publish_end publisher::unanswered(const outgoing& message) const {
  publish_end e;
  e.outcome.status = publish_status::unknown;
  std::string why = message.last_problem;
  if (link_.up() == nullptr) {
    why = "there is no connection (" + link_.detail() + ")";
  } else if (link_.blocked()) {
    why = link_.detail();
  } else if (why.empty()) {
    why = std::string("the broker did not answer in time") + kWithoutLeader;
  }
  e.outcome.why.code = message.sent ? errc::unknown_outcome : errc::broker_unavailable;
  e.outcome.why.text =
      "cannot tell whether the message " + message.what + " is stored: " + why + "; publish it again with the same id";
  if (!message.sent) {
    e.outcome.why.text = "cannot publish " + message.what + ": " + why + "; it was not sent, publish it again later";
  }
  return e;
}

void publisher::expire(const std::shared_ptr<publish_group>& group) {
  const auto self = shared_from_this();
  const auto expire_one = [&](outgoing& m) {
    if (m.group != group || m.group->ended(m.index)) return;
    if (m.nacks > 0) {
      m.group->end(m.index, refused(errc::refused, "cannot publish " + m.what + ": " + m.last_problem));
    } else {
      m.group->end(m.index, unanswered(m));
    }
  };
  for (auto& entry : waiting_) expire_one(entry.second);
  for (slot& s : unconfirmed_) {
    if (s.open) expire_one(s.message);
  }
  for (outgoing& m : ready_) expire_one(m);
  for (auto& [queue, held] : until_saved_) std::for_each(held.begin(), held.end(), expire_one);
  // Messages that are in no list because they wait for their delay levels.
  for (std::size_t i = 0; i < group->size(); ++i) {
    outgoing m;
    m.what = "to a delayed queue";
    m.last_problem = std::string("the broker has not yet created the queues leveret.delay.*, which can take seconds") +
                     kWithoutLeader;
    if (!group->ended(i)) group->end(i, unanswered(m));
  }
}

bool publisher::idle() const noexcept {
  // Messages that were answered at their deadline may still be unconfirmed, but no caller waits for them.
  const auto waits = [](const outgoing& m) { return !m.is_reply && !m.group->ended(m.index); };
  for (const slot& s : unconfirmed_) {
    if (s.open && waits(s.message)) return false;
  }
  for (const auto& entry : waiting_) {
    if (waits(entry.second)) return false;
  }
  for (const auto& [queue, held] : until_saved_) {
    if (std::any_of(held.begin(), held.end(), waits)) return false;
  }
  return std::none_of(ready_.begin(), ready_.end(), waits);
}

void publisher::close() {
  closed_ = true;
  const auto self = shared_from_this();
  const auto end = [](outgoing& m) {
    publish_end e;
    e.outcome.status = publish_status::unknown;
    e.outcome.why = {errc::closed,
                     "cannot tell whether the message " + m.what +
                         " is stored: closed before the broker answered; publish it again with the same id"};
    m.group->end(m.index, std::move(e));
  };
  for (slot& s : unconfirmed_) {
    if (s.open) end(s.message);
  }
  for (auto& entry : waiting_) end(entry.second);
  for (outgoing& m : ready_) end(m);
  for (auto& [queue, held] : std::exchange(until_saved_, {})) std::for_each(held.begin(), held.end(), end);
  unconfirmed_.clear();
  waiting_.clear();
  ready_.clear();
  open_ = in_window_ = window_bytes_ = 0;
}

}  // namespace leveret::core::rabbitmq
