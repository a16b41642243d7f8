#include "transports/rabbitmq/streams/stream_reader.hpp"

#include <algorithm>
#include <utility>

#include "transports/rabbitmq/streams/control.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kMarkHeader = "x-leveret-mark";
constexpr const char* kStillCreating =
    "RabbitMQ may still be creating a queue; check its load, that all its servers answer, and that no other program "
    "consumes leveret.creating";
constexpr std::uint16_t kStreamPrefetch = 500;
constexpr std::uint16_t kWholeChunk = 65'535;  // the broker stores messages in chunks of at most this many
constexpr std::int64_t kFirstBack = 256;
constexpr std::int64_t kFurtherBack = 4;
constexpr std::int64_t kBrokersPlaces = 16;  // the broker takes a place for itself now and then
constexpr std::chrono::milliseconds kSeemsEmpty{100};
constexpr std::chrono::seconds kIsEmpty{1};
constexpr std::chrono::seconds kNoNews{10};  // a busy broker may be slow
constexpr std::chrono::seconds kReadTimeout{30};
constexpr int kMostDoublings = 3;  // of kChannelStart
constexpr int kQuietSteps = 12;    // of half a heartbeat interval
// While a stream gets another leader, no server has a running replica. These rounds take about 2 s.
constexpr std::uint32_t kRoundsWithoutReplica = 6;

}  // namespace

void consume_stream(channel& ch, std::string_view stream, const table& from, std::uint16_t prefetch, on_reply then) {
  amqp_basic_qos_t qos{};
  qos.prefetch_count = prefetch;
  ch.call(AMQP_BASIC_QOS_METHOD, &qos, nullptr);
  amqp_basic_consume_t method{};
  method.queue = as_bytes(stream);
  method.consumer_tag = as_bytes("leveret");
  method.arguments = from.raw();
  ch.call(AMQP_BASIC_CONSUME_METHOD, &method, std::move(then));
}

template <class F>
auto stream_reader::in_this_attempt(F then) {
  return [self = shared_from_this(), attempt = attempt_, then = std::move(then)](const auto&... answer) {
    if (self->attempt_ == attempt) then(answer...);
  };
}

void stream_reader::catch_up() {
  if (phase_ == phase::stopped || phase_ == phase::declaring) return;
  if (!std::exchange(behind_, true)) last_news_ = reactor::clock::now();
  leave_channel();
  if (timer_ == 0) watch();
  phase_ = phase::declaring;
  control_.declare(stream_.name, in_this_attempt([this](const maybe_failure& why) {
                     if (!why && control_.can_be_read(stream_.name)) return find_end();
                     problem_ = why ? why->text : kStillCreating;
                     try_again();
                     if (why && why->code != errc::broker_unavailable) fail(*why);
                   }));
}

void stream_reader::miss_message() {
  if (phase_ == phase::current) catch_up();
}

void stream_reader::begin_again() {
  place_ = -1;
  catch_up();
}

void stream_reader::leave_channel() {
  ++attempt_;
  last_attempt_ = reactor::clock::now();
  last_tag_ = 0;
  checks_place_ = is_starting_ = false;
  if (const auto old = std::exchange(channel_, nullptr)) old->close();
}

void stream_reader::consume(const table& from, std::uint16_t prefetch) {
  if (used_link().up() == nullptr) {
    phase_ = phase::waiting;  // for the next connection
    return;
  }
  const auto opened = channel_ = used_link().open_channel(weak_from_this());
  if (!opened) return on_closed(AMQP_CHANNEL_ERROR, "no channel of the connection is free");
  is_starting_ = true;
  consume_stream(*opened, stream_.name, from, prefetch, in_this_attempt([this](const call_result& answer) {
    if (answer.done()) on_started();
  }));
}

void stream_reader::on_started() {
  is_starting_ = false;
  // The time that the start took does not count as silence.
  const time now = reactor::clock::now();
  last_news_ += now - std::exchange(last_attempt_, now);
  const bool may_be_empty = phase_ == phase::finding_end || (phase_ == phase::catching_up && !stream_.age.empty());
  if (may_be_empty) mark_if_silent();
}

void stream_reader::consume_from(std::int64_t place) { consume(table().integer(kOffset, place), kStreamPrefetch); }

// Calls `then` when everything has come that the broker's channel has read so far. This request changes nothing.
void stream_reader::after_deliveries(std::function<void()> then) {
  if (!channel_) return;
  amqp_channel_flow_t flow{};
  flow.active = 1;
  channel_->call(AMQP_CHANNEL_FLOW_METHOD, &flow, in_this_attempt([then = std::move(then)](const call_result& answer) {
                   if (answer.done()) then();
                 }));
}

void stream_reader::find_end() {
  phase_ = phase::finding_end;
  end_ = -1;
  consume(table().text(kOffset, "last"), kWholeChunk);
}

void stream_reader::mark_if_silent() {
  const auto mark = [this] {
    if (last_tag_ != 0) return;
    message m;
    m.data = body(std::string_view("{}\n"));
    m.headers = {{kMarkHeader, "1"}};
    // During an alarm the broker takes no mark, and workers must still start.
    reactor_.after(kIsEmpty, in_this_attempt([this] {
                     if (last_tag_ != 0 || !control_.blocked()) return;
                     end_ = -1;
                     phase_ == phase::finding_end ? read_to_end() : reach_end();
                   }));
    control_.tell(stream_.name, std::move(m), in_this_attempt([this](const maybe_failure& why) {
                    if (why && why->code == errc::refused && last_tag_ == 0) fail(*why);
                  }));
  };
  reactor_.after(kSeemsEmpty, in_this_attempt([this, mark] {
                   if (last_tag_ == 0) after_deliveries(mark);
                 }));
}

void stream_reader::read_to_end() {
  back_ = std::max(back_, kFirstBack);
  if (!stream_.age.empty() || place_ < 0 || place_ > end_) return begin();
  leave_channel();
  phase_ = phase::catching_up;
  checks_place_ = true;
  consume_from(place_);
}

void stream_reader::begin() {
  leave_channel();
  phase_ = phase::catching_up;
  first_ = place_ = -1;
  from_ = stream_.has_enough ? std::max<std::int64_t>(end_ - back_, 0) : 0;
  if (stream_.on_begin) stream_.on_begin();
  stream_.age.empty() ? consume_from(from_) : consume(table().text(kOffset, stream_.age), kStreamPrefetch);
  if (end_ < 0 && phase_ == phase::catching_up) reach_end();
}

void stream_reader::on_deliver(incoming&& message) {
  const auto self = shared_from_this();
  const std::int64_t place = number_header(message.props, kOffset);
  const bool first = std::exchange(last_tag_, message.tag) == 0;
  if (phase_ == phase::finding_end) {
    end_ = place;
    if (first) after_deliveries([this] { read_to_end(); });
    return;
  }
  // On a stream, acknowledgements only allow the broker to send more.
  if (!std::exchange(ack_armed_, true)) {
    reactor_.at_round_end([self] {
      self->ack_armed_ = false;
      if (self->channel_ && self->last_tag_ != 0) self->channel_->ack(self->last_tag_, true);
    });
  }
  last_news_ = reactor::clock::now();
  if (!std::exchange(checks_place_, false)) {
    take(message, place);
  } else if (place != place_ || message.props.message_id != place_id_) {
    return begin();
  }
  if (phase_ == phase::catching_up && place >= end_) reach_end();
}

void stream_reader::take(const incoming& message, std::int64_t place) {
  if (first_ < 0) first_ = place;
  place_ = place;
  place_id_ = message.props.message_id;
  stream_.on_message(message, place);
}

void stream_reader::reach_end() {
  const bool has_earlier = from_ > 0 && first_ <= from_ + kBrokersPlaces;
  if (has_earlier && !stream_.has_enough()) {
    back_ *= kFurtherBack;
    return begin();
  }
  phase_ = phase::current;
  from_ = back_ = 0;
  behind_ = told_late_ = false;
  failures_ = 0;
  late_starts_ = 0;
  servers_tried_ = 0;
  problem_.clear();
  stream_.on_current();
}

// When a stream gets another leader, RabbitMQ may silently stop sending to its readers. So a reader without news takes
// a new channel, which costs the broker no message. It also gives up its own link, whose server may be cut off.
void stream_reader::replace_quiet_channel(reactor::clock::duration quiet, std::chrono::milliseconds step) {
  if (is_starting_) {
    if (quiet < kChannelStart * (1 << late_starts_)) return;
    late_starts_ = std::min(late_starts_ + 1, kMostDoublings);
    leave_channel();
    close_own_link();
    catch_up();
  } else if (phase_ != phase::current) {
    if (quiet >= kNoNews) catch_up();
  } else if (quiet >= kQuietSteps * step) {
    leave_channel();
    close_own_link();
    consume_from(place_ + 1);
  }
}

void stream_reader::watch() {
  const auto step = std::clamp<std::chrono::milliseconds>(limits_.heartbeat, kIsEmpty, kNoNews) / 2;
  timer_ = reactor_.after(step, [this, self = shared_from_this(), step] {
    watch();
    const time now = reactor::clock::now();
    if (channel_) replace_quiet_channel(now - std::max(last_news_, last_attempt_), step);
    if (!behind_ || now < last_news_ + kReadTimeout) return;
    const std::string why = used_link().up() == nullptr ? "there is no connection (" + used_link().detail() + ")"
                            : problem_.empty()          ? std::string("the broker did not answer")
                                                        : problem_;
    fail({errc::broker_unavailable, "cannot read the stream \"" + stream_.name + "\" within " +
                                        std::to_string(kReadTimeout.count()) + " s: " + why});
  });
}

void stream_reader::on_cancelled() { on_closed(AMQP_NOT_FOUND, "the stream was deleted"); }

void stream_reader::on_closed(std::uint16_t code, const std::string& text) {
  const auto self = shared_from_this();
  leave_channel();
  phase_ = phase::waiting;
  if (!std::exchange(behind_, true)) last_news_ = reactor::clock::now();
  if (stream_.on_behind) stream_.on_behind();
  if (code == 0) return;  // for the next connection
  problem_ = text;
  if (text.find("replica on the local node") != std::string::npos) return find_replica();
  control_.doubt(stream_.name);
  try_again();
  const std::string cannot = "cannot read the stream \"" + stream_.name + "\": " + text;
  if (code == AMQP_ACCESS_REFUSED) {
    fail({errc::refused, cannot + " (" + std::to_string(code) + "); " + access_remedy(code, text, "read")});
  } else if (text.find(kOffset) != std::string::npos) {
    // Only RabbitMQ's own words tell that a queue of another type has the name.
    const bool is_queue = text.find("of queue type rabbit_classic") != std::string::npos ||
                          text.find("of queue type rabbit_quorum") != std::string::npos;
    fail({errc::refused, cannot + (is_queue ? "; it is not a stream: delete that queue. " : ". ") + kNeedsStreams});
  }
}

void stream_reader::find_replica() {
  const std::string& name = stream_.name;
  problem_ =
      "no server of the URL has a running replica; start the servers that rabbitmq-streams stream_status -p VHOST " +
      name + " lists, and give each server a replica: rabbitmq-streams add_replica -p VHOST " + name + " NODE";
  if (own_link_ == nullptr) {
    servers_tried_ = 0;
    own_link_ = &control_.open_link([weak = weak_from_this()] {
      if (const auto self = weak.lock()) self->catch_up();
    });
  } else if (++servers_tried_ >= own_link_->server_count() || !own_link_->leave("it has no replica of " + name)) {
    try_again();
    if (failures_ < kRoundsWithoutReplica) return;
    fail({errc::broker_unavailable, "cannot read the stream \"" + name + "\": " + problem_});
  }
}

void stream_reader::close_own_link() {
  if (link* const own = std::exchange(own_link_, nullptr)) control_.close_link(*own);
}

void stream_reader::try_again() {
  close_own_link();
  phase_ = phase::waiting;
  reactor_.after(full_jitter(failures_++, limits_.reconnect_min, limits_.reconnect_max, random_),
                 in_this_attempt([this] { catch_up(); }));
}

void stream_reader::fail(failure why) {
  if (phase_ != phase::stopped && !std::exchange(told_late_, true)) stream_.on_late(std::move(why));
}

void stream_reader::stop() {
  phase_ = phase::stopped;
  leave_channel();
  close_own_link();
  reactor_.cancel(timer_);
}

void stream_reader::close() {
  if (phase_ != phase::current) fail({errc::closed, "cannot read the stream \"" + stream_.name + "\": closed"});
  stop();
}

}  // namespace leveret::core::rabbitmq
