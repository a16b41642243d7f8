#include "transports/rabbitmq/streams/stream_writer.hpp"

#include <algorithm>
#include <utility>

#include "transports/rabbitmq/streams/stream_reader.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::chrono::seconds kConfirmedIn{10};

}  // namespace

void stream_writer::write(std::vector<message> messages, done then) {
  link_.need();
  const auto c = std::make_shared<call>();
  c->left = messages.size();
  c->then = std::move(then);
  c->timer = reactor_.after(kConfirmedIn, [this, c] { late(c); });
  for (message& m : messages) {
    item i;
    i.props.message_id = std::move(m.id);
    i.props.content_type = m.jobs == 1 ? "application/json" : "application/x-ndjson";
    i.props.headers = std::move(m.headers);
    i.props.jobs = m.jobs;
    i.data = std::move(m.data);
    i.of = c;
    items_.push_back(std::move(i));
  }
  pump();
}

void stream_writer::pump() {
  if (link_.up() == nullptr || link_.blocked() || sent_ == items_.size()) return;
  if (!channel_) {
    channel_ = link_.open_channel(weak_from_this());
    if (!channel_) return;  // no channel is free: the next call tries again
    amqp_confirm_select_t select{};
    channel_->call(AMQP_CONFIRM_SELECT_METHOD, &select, nullptr);
  }
  while (channel_ && sent_ < items_.size()) {
    const item& next = items_[sent_];
    if (!channel_->publish({}, stream_, next.props, next.data)) {
      fail_all({errc::refused, "cannot write to the stream \"" + stream_ + "\": a name is too large for AMQP"});
      return;
    }
    if (channel_) ++sent_;  // otherwise lost while writing
  }
}

// Called later, because the callback may write more.
void stream_writer::answer(call& c, maybe_failure why) {
  if (!c.then) return;
  c.left = 0;
  reactor_.cancel(c.timer);
  reactor_.at_round_end([then = std::exchange(c.then, nullptr), why = std::move(why)] { then(why); });
}

void stream_writer::fail_all(const failure& why) {
  for (const item& i : items_) {
    if (i.of) answer(*i.of, why);
  }
  leave_channel();
}

// Drops answered messages, and prepares the others to be sent again.
void stream_writer::leave_channel() {
  if (const auto old = std::exchange(channel_, nullptr)) old->close();
  sent_ = 0;
  first_tag_ = 1;
  items_.erase(std::remove_if(items_.begin(), items_.end(), [](const item& i) { return !i.of || !i.of->then; }),
               items_.end());
}

// If a channel did not learn of the stream's new leader, it would wait forever. A new channel asks for the leader.
void stream_writer::late(const std::shared_ptr<call>& c) {
  if (const auto until = last_confirmed_ + kConfirmedIn; reactor::clock::now() < until) {
    c->timer = reactor_.at(until, [this, c] { late(c); });
    return;
  }
  std::string why = "the broker did not confirm it";
  if (link_.up() == nullptr) {
    why = "there is no connection (" + link_.detail() + ")";
  } else if (link_.blocked()) {
    why = link_.detail();
  }
  answer(*c,
         failure{errc::unknown_outcome, "cannot tell whether the stream \"" + stream_ + "\" has it, after " +
                                            std::to_string(kConfirmedIn.count()) + " s: " + why + "; try it again"});
  if (link_.up() == nullptr || link_.blocked() || reactor::clock::now() < keeps_channel_until_) return;
  keeps_channel_until_ = reactor::clock::now() + kChannelStart;
  leave_channel();
  pump();
}

void stream_writer::on_returned(incoming&& /*message*/) {
  fail_all({errc::not_found, "cannot write to the stream \"" + stream_ + "\": it was deleted; try it again"});
}

void stream_writer::on_confirm(std::uint64_t tag, bool multiple, bool acked) {
  if (tag < first_tag_ || tag - first_tag_ >= sent_) return;
  if (!acked) {
    fail_all(
        {errc::broker_unavailable, "cannot write to the stream \"" + stream_ + "\": the broker refuses it for now"});
    return;
  }
  if (multiple || tag == first_tag_) last_confirmed_ = reactor::clock::now();
  const auto last = static_cast<std::size_t>(tag - first_tag_);
  for (std::size_t i = multiple ? 0 : last; i <= last; ++i) {
    const std::shared_ptr<call> c = std::exchange(items_[i].of, nullptr);
    if (!c || c->left == 0) continue;
    --c->left;
    if (c->left == 0) answer(*c, {});
  }
  while (sent_ > 0 && !items_.front().of) {
    items_.pop_front();
    --sent_;
    ++first_tag_;
  }
}

void stream_writer::on_closed(std::uint16_t code, const std::string& text) {
  channel_ = nullptr;
  if (code == 0) {
    leave_channel();  // after a lost connection, `pump` sends it on the next one
    return;
  }
  const std::string remedy = access_remedy(code, text, "write");
  fail_all({errc::refused, "cannot write to the stream \"" + stream_ + "\": the broker refused it (" +
                               std::to_string(code) + " " + text + ")" + (remedy.empty() ? "" : "; " + remedy)});
}

void stream_writer::close() {
  fail_all(
      {errc::closed, "cannot tell whether the stream \"" + stream_ + "\" has it: closed before the broker answered"});
}

}  // namespace leveret::core::rabbitmq
