#include "transports/rabbitmq/streams/control.hpp"

#include <algorithm>
#include <utility>

#include "base/text.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr std::chrono::seconds kLinkClosesIn{1};
// A restarted broker accepts connections before its streams are running.
constexpr std::chrono::milliseconds kAskAgainIn{250};
constexpr int kAskAgain = 20;
// RabbitMQ removes only whole segments from a stream.
constexpr std::int64_t kSegmentBytes = 1'000'000;
constexpr std::int64_t kStreamBytes = 100'000'000;
constexpr std::int64_t kFactsBytes = 40'000'000;  // facts are written again before they would be removed (facts.hpp)

// These arguments can never change: the broker logs an error for each declaration that differs from the stream.
void describe(table& arguments, const std::string& stream) {
  arguments.text("x-queue-type", "stream");
  // It keeps everything. With the broker's large segments, even a policy removes nothing for a long time.
  if (stream == kCancelledStream) return;
  arguments.integer("x-max-length-bytes", stream == kFactsStream ? kFactsBytes : kStreamBytes)
      .integer("x-stream-max-segment-size-bytes", kSegmentBytes);
  if (stream != kFactsStream) arguments.text("x-max-age", stream == kControlStream ? "30D" : "1h");
}

void send_declaration(operation& op, const std::string& stream, operation::step then) {
  table arguments;
  describe(arguments, stream);
  amqp_queue_declare_t method{};
  method.queue = as_bytes(stream);
  method.durable = 1;
  method.arguments = arguments.raw();
  op.call(AMQP_QUEUE_DECLARE_METHOD, &method, std::move(then));
}

// A stream that exists with other arguments is used unchanged, like every queue.
void declare_stream(operation& op, const std::string& stream, int tries_left, const std::function<void(bool)>& then) {
  const auto on_answer = [&op, stream, tries_left, then](const call_result& r) {
    if (r.done() && !counts_of(r).any()) {
      op.finish_after_creations(then);
    } else if (r.done() || (r.code == AMQP_PRECONDITION_FAILED && !is_queue_limit(r))) {
      op.finish();
      then(true);
    } else if (r.code != AMQP_NOT_FOUND) {
      op.refuse(errc::refused, r, kNeedsStreams);
    } else if (tries_left == 0) {
      op.refuse(errc::refused, r, "try again when the server that has the stream is running");
    } else {
      op.later(kAskAgainIn, [stream, tries_left, then](operation& again) {
        again.fresh_channel();
        if (!again.ended()) declare_stream(again, stream, tries_left - 1, then);
      });
    }
  };
  op.declare(declaration::passive(stream), [&op, stream, on_answer](const call_result& r) {
    if (r.done()) return on_answer(r);
    op.fresh_channel();
    op.create([&op, stream](operation::step next) { send_declaration(op, stream, std::move(next)); }, on_answer);
  });
}

}  // namespace

bool is_amazon_mq(std::string_view host) {
  return host.find(".mq.") != std::string_view::npos &&
         (ends_with(host, ".amazonaws.com") || ends_with(host, ".amazonaws.com.cn") || ends_with(host, ".on.aws"));
}

control::control(reactor& r, link& l, link& publishing, loop& to, operations& ops, const transport_limits& lim,
                 random_source random)
    : reactor_(r),
      link_(l),
      publishing_(publishing),
      loop_(to),
      operations_(ops),
      limits_(lim),
      random_(std::move(random)) {
  link::user u;
  u.on_up = [this] {
    const auto all = readers_;
    for (const auto& reader : all) reader->catch_up();
  };
  // The next connection may lead to another broker.
  u.on_down = [this](const failure&) { declared_.clear(); };
  link_.add(std::move(u));
}

void control::declare(const std::string& stream, done then) {
  if (declared_.count(stream) != 0) {
    then({});
    return;
  }
  const auto answer = std::make_shared<done>(std::move(then));
  operations_.run(
      "declare the stream \"" + stream + "\"",
      [this, stream, answer](operation& op) {
        declare_stream(op, stream, kAskAgain, [this, stream, answer](bool can_be_read) {
          if (can_be_read) declared_.insert(stream);
          (*answer)({});
        });
      },
      [answer](failure why) { (*answer)(std::move(why)); });
}

void control::tell(const std::string& stream, std::vector<message> messages, done then) {
  for (message& m : messages) {
    if (m.id.empty()) m.id = make_message_id(loop_.wall(), random_);
  }
  ++writing_;
  write(stream, std::move(messages), true, [this, then = std::move(then)](maybe_failure why) {
    --writing_;
    then(std::move(why));
  });
}

void control::tell(const std::string& stream, message m, done then) {
  tell(stream, std::vector<message>{std::move(m)}, std::move(then));
}

void control::write(const std::string& stream, std::vector<message> messages, bool may_repeat, const done& then) {
  declare(stream, [this, stream, messages = std::move(messages), may_repeat, then](maybe_failure refused) {
    if (!refused && closed_) refused = failure{errc::closed, "cannot write to the stream \"" + stream + "\": closed"};
    if (refused) return then(std::move(refused));
    std::shared_ptr<stream_writer>& writer = writers_[stream];
    if (!writer) writer = std::make_shared<stream_writer>(reactor_, publishing_, stream);
    writer->write(messages, [this, stream, messages, may_repeat, then](maybe_failure why) {
      if (why) doubt(stream);
      if (why && why->code == errc::not_found && may_repeat) return write(stream, messages, false, then);
      then(std::move(why));
    });
  });
}

void control::pump() {
  for (const auto& [stream, writer] : writers_) writer->pump();
}

std::shared_ptr<stream_reader> control::follow(followed_stream stream) {
  auto reader = std::make_shared<stream_reader>(reactor_, link_, *this, limits_, random_, std::move(stream));
  readers_.insert(reader);
  reactor_.at_round_end([reader] { reader->catch_up(); });
  return reader;
}

void control::forget(const std::shared_ptr<stream_reader>& reader) {
  reader->stop();
  readers_.erase(reader);
}

link& control::open_link(std::function<void()> on_up) {
  link& own = *own_links_.emplace_back(link_.twin("stream"));
  own.on_up(std::move(on_up));
  own.need();
  return own;
}

void control::close_link(link& own) {
  own.close();
  reactor_.after(kLinkClosesIn, [this, &own] {
    own.cut();
    own_links_.erase(
        std::find_if(own_links_.begin(), own_links_.end(), [&](const auto& l) { return l.get() == &own; }));
  });
}

void control::warn(const char* event, std::string text) {
  if (limits_.warn) loop_.post([to = limits_.warn, event, text = std::move(text)] { to(event, text); });
}

void control::warn_of_host(const std::string& host) {
  if (!is_amazon_mq(host)) return;
  warn("streams_unsupported",
       host + " may lose cancellations, pauses and schedules. " + kNeedsStreams + "; use another RabbitMQ");
}

void control::close() {
  closed_ = true;
  for (const auto& reader : std::exchange(readers_, {})) reader->close();
  for (const auto& [stream, writer] : writers_) writer->close();
}

bool control::ended() const {
  return std::all_of(own_links_.begin(), own_links_.end(), [](const auto& own) { return own->ended(); });
}

void control::cut() {
  for (const auto& own : own_links_) own->cut();
}

}  // namespace leveret::core::rabbitmq
