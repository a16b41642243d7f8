#include "transports/rabbitmq/consuming/deliveries.hpp"

#include <algorithm>

#include "codec/foreign.hpp"
#include "message/crashes.hpp"
#include "transports/rabbitmq/consuming/moderation.hpp"
#include "transports/rabbitmq/consuming/subscription.hpp"
#include "transports/signing.hpp"

namespace leveret::core::rabbitmq {

namespace {

constexpr std::size_t kMaxUnseen = 65'536;

/// Whether one more return could make a job dead or a suspect.
bool must_not_return(const incoming& m) {
  const auto is_count = [](const header& h) { return h.name == kHeaderCrashes; };
  const std::vector<header>& headers = m.props.headers;
  return m.redelivered || m.props.message_id.empty() || starts_once(headers) ||
         std::any_of(headers.begin(), headers.end(), is_count);
}

}  // namespace

delivery deliveries::add(const channel_ptr& from, incoming&& message) {
  const subscription_state& s = from->sub().state();
  from->sub().out().take_room(message.data.size());
  delivery d;
  d.token = ++last_token_;
  handed_.emplace(d.token, handed{from, message.tag, message.data.size(), false});
  properties& p = message.props;
  d.redelivered = message.redelivered;
  if (p.returns >= 0 || s.counts) {
    // Since 3.13 the headers are missing until there is something to count.
    d.returns = static_cast<std::int32_t>(std::clamp<std::int64_t>(p.returns, d.redelivered ? 1 : 0, INT32_MAX));
  } else {
    // The queue is not known to count, but a first delivery was never returned in any case.
    d.returns = from->sub().is_classic() || d.redelivered ? -1 : 0;
  }
  // Each delivery of such a message gets another id, so no store can tell what became of the earlier one.
  if (p.message_id.empty() && d.redelivered) set_header(p.headers, kHeaderBegun, "1");
  d.msg.id = p.message_id.empty() ? make_message_id(context_.events.wall(), context_.random) : std::move(p.message_id);
  if (d.returns > 0 && !unseen_.empty()) {
    const auto unseen = unseen_.find(d.msg.id);
    if (unseen != unseen_.end()) d.returns = std::max(d.returns - unseen->second, 0);
  }
  d.msg.queue = s.queue;
  d.msg.data = std::move(message.data);
  d.msg.jobs = static_cast<std::uint32_t>(std::clamp<std::int64_t>(p.jobs, 0, UINT32_MAX));
  d.msg.due = p.due;
  d.msg.reply = std::move(p.reply_to);
  d.msg.headers = std::move(p.headers);
  d.plain_headers = std::move(p.plain_headers);
  if (!p.correlation.empty() && !d.msg.reply.empty()) {
    set_header(d.msg.headers, kHeaderCorrelation, std::move(p.correlation));
  }
  if (d.msg.jobs == 0 && d.msg.find_header(kHeaderSignature) == nullptr) {
    if (const std::string line = joined_object(d.msg.data.view()); !line.empty()) d.msg.data = body(line);
  }
  return d;
}

deliveries::handed* deliveries::find(delivery_token token) {
  const auto found = handed_.find(token);
  return found == handed_.end() ? nullptr : &found->second;
}

std::optional<deliveries::handed> deliveries::remove(delivery_token token) {
  const auto found = handed_.extract(token);
  if (!found) return std::nullopt;
  found.mapped().from->sub().out().free_room(found.mapped().size);
  return std::move(found.mapped());
}

std::vector<delivery_token> deliveries::tokens_of(const channel_ptr& from) const {
  std::vector<delivery_token> tokens;
  for (const auto& [token, h] : handed_) {
    if (h.from == from) tokens.push_back(token);
  }
  std::sort(tokens.begin(), tokens.end());
  return tokens;
}

std::unordered_set<channel_ptr> deliveries::take_overdue(reactor::clock::duration age) {
  const auto now = reactor::clock::now();
  std::unordered_set<channel_ptr> overdue;
  for (auto& [token, h] : handed_) {
    if (h.seen == reactor::clock::time_point()) h.seen = now;
    if (h.seen > now - age) continue;
    h.seen = reactor::clock::time_point::max();
    overdue.insert(h.from);
  }
  return overdue;
}

void deliveries::note_unseen(const std::vector<std::string>& ids) {
  if (unseen_.size() >= kMaxUnseen) unseen_.clear();
  for (const std::string& id : ids) ++unseen_[id];
}

void delivery_window::add(const channel_ptr& from, incoming&& message) {
  if (waiting_.empty() && has_room(message.data.size())) return deliver(from, std::move(message));
  waiting_.push_back({from, std::move(message)});
  fill();
}

void delivery_window::add_while_stopping(const channel_ptr& from, incoming&& message) {
  const bool may_return = !must_not_return(message);
  if (may_return && !from->state().holding) return from->acks().requeue(message.tag);
  waiting_.push_back({from, std::move(message)});
  if (!may_return) hand_over();
}

bool delivery_window::has_room(std::size_t size) const {
  const subscription_state& s = of_.state();
  // Waiting messages are returned when the cancel is confirmed.
  if (s.stopping || context_.draining || (s.ordered && of_.current() && of_.current()->state().leaving)) return false;
  // The queue is paused. Messages that were on their way are still delivered, so that the worker can return them.
  return out_ == 0 || s.w.messages == 0 || (out_ < s.w.messages && out_bytes_ + size <= s.w.bytes);
}

void delivery_window::take_room(std::size_t size) noexcept {
  ++out_;
  out_bytes_ += size;
}

void delivery_window::free_room(std::size_t size) noexcept {
  --out_;
  out_bytes_ -= size;
}

void delivery_window::fill() {
  for (; !waiting_.empty() && has_room(waiting_.front().message.data.size()); waiting_.pop_front()) {
    deliver(waiting_.front().from, std::move(waiting_.front().message));
  }
}

void delivery_window::hand_over() {
  for (held& h : std::exchange(waiting_, {})) {
    if (of_.state().ordered ? starts_once(h.message.props.headers) : must_not_return(h.message)) {
      deliver(h.from, std::move(h.message));
    } else {
      waiting_.push_back(std::move(h));
    }
  }
  post_batch();
}

void delivery_window::deliver(const channel_ptr& from, incoming&& message) {
  if (batch_.empty()) batch_.reserve(last_batch_);
  batch_.push_back(all_.add(from, std::move(message)));
  if (std::exchange(batch_posted_, true) || of_.state().stopping) return;
  context_.io.at_round_end([this, keep = of_.shared_from_this()] { post_batch(); });
}

void delivery_window::post_batch() {
  batch_posted_ = false;
  if (batch_.empty()) return;
  last_batch_ = batch_.size();
  context_.events.post([events = events_, batch = std::exchange(batch_, {})]() mutable {
    for (delivery& d : batch) events->on_delivery(std::move(d));
  });
  // Each round wakes three threads, on processors that the broker needs. Messages that waited here came earlier, so
  // they do not mean that more will come.
  const channel_ptr& ch = of_.current();
  if (!ch || !ch->state().consuming || !waiting_.empty()) return;
  const std::size_t unsettled = ch->acks().counts().out() + ch->acks().counts().finished();
  if (is_flood(last_batch_, of_.mean_size(), unsettled, ch->state().prefetch)) context_.io.moderate(kModeration);
}

std::size_t delivery_window::waiting_from(const consumer_channel& from) const {
  const auto is_its = [&from](const held& h) { return h.from.get() == &from; };
  return static_cast<std::size_t>(std::count_if(waiting_.begin(), waiting_.end(), is_its));
}

// Starts with the last one: RabbitMQ returns each message to its own place, and older versions put it in front.
void delivery_window::return_waiting() {
  while (!waiting_.empty()) {
    const held h = std::move(waiting_.back());
    waiting_.pop_back();
    h.from->acks().requeue(h.message.tag);
  }
}

void delivery_window::lose(const channel_ptr& from) {
  std::vector<std::string> unseen;
  for (held& h : std::exchange(waiting_, {})) {
    if (h.from != from) {
      waiting_.push_back(std::move(h));
    } else if (!h.message.props.message_id.empty()) {
      unseen.push_back(h.message.props.message_id);
    }
  }
  all_.note_unseen(unseen);
  std::vector<delivery_token> lost = all_.tokens_of(from);
  for (const delivery_token token : lost) all_.remove(token);
  from->abandon();
  fill();
  if (lost.empty() || !events_->on_lost) return;
  // At the end of the round, so that it comes after the deliveries themselves if those are not posted yet.
  context_.io.at_round_end([&to = context_.events, events = events_, lost = std::move(lost)] {
    to.post([events, lost] { events->on_lost(lost); });
  });
}

}  // namespace leveret::core::rabbitmq
