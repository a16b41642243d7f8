#include "transports/rabbitmq/consuming/replies.hpp"

#include <algorithm>
#include <atomic>
#include <utility>

namespace leveret::core::rabbitmq {
namespace {

constexpr std::uint16_t kRepliesPrefetch = 256;
constexpr std::chrono::seconds kShortLife{50};  // a little less than the time after which clients count as long-lived
// How long a reply queue waits for its program after that was killed or lost its connection.
constexpr std::chrono::milliseconds kLastingReply{3'600'000};

std::uint32_t line_header(const properties& p, std::string_view name) {
  return static_cast<std::uint32_t>(std::clamp<std::int64_t>(number_header(p, name), 0, UINT32_MAX));
}

}  // namespace

struct replies::watch_state final : channel_events, std::enable_shared_from_this<watch_state> {
  void on_deliver(incoming&& message) override { owner->deliver(shared_from_this(), std::move(message)); }
  void on_cancelled() override {
    const auto self = shared_from_this();
    if (ch) ch->close();
    owner->closed(self, AMQP_NOT_FOUND, "the reply queue was deleted");
  }
  void on_closed(std::uint16_t code, const std::string& text) override {
    owner->closed(shared_from_this(), code, text);
  }

  replies* owner = nullptr;
  std::string reply;
  std::function<void(result_chunk)> on_result;
  done then;            // called when the first consumer is there
  bool proven = false;  // consumed once: retries from now on
  bool ended = false;
  bool starting = false;
  std::uint32_t failures = 0;
  std::shared_ptr<channel> ch;
  std::shared_ptr<std::atomic<bool>> alive = std::make_shared<std::atomic<bool>>(true);
  std::uint64_t last_tag = 0;  // posted and not acknowledged
  bool ack_armed = false;
};

replies::replies(reactor& r, link& l, loop& to, operations& ops, const transport_limits& lim, random_source random)
    : reactor_(r), link_(l), loop_(to), operations_(ops), limits_(lim), random_(std::move(random)) {
  link_.on_up([this] { up(); });
}

// A server remembers the name of each quorum queue until it restarts, so many short programs would fill its memory.
// Short programs get classic queues. Longer running ones get a queue that survives the loss of a server.
//
// The broker may refuse the queue while the limit of queues is reached or a permission is missing. Jobs can be sent
// anyway, and a program that watches the address learns why no results come.
void replies::make(std::function<void(std::string, maybe_failure)> then) {
  const std::string name = kReplyPrefix + make_message_id(loop_.wall(), random_);
  made_[name] = std::min<std::chrono::milliseconds>(
      limits_.result_ttl, reactor::clock::now() - since_ < kShortLife ? kShortReply : kLastingReply);
  declare(name, [name, then = std::move(then)](maybe_failure why) {
    const bool refused = why && (why->code == errc::refused || why->code == errc::not_found);
    then(why && !refused ? std::string() : name, refused ? maybe_failure() : std::move(why));
  });
}

// A single request, because the name is unique, and a program that sends its first job waits for it.
void replies::declare(const std::string& name, done then) {
  const auto answer = std::make_shared<done>(std::move(then));
  operations_.run(
      "make a queue for results",
      [this, name, answer](operation& op) {
        const auto made = made_.find(name);
        op.declare(declaration::full(name, (made != made_.end() ? made->second : kShortReply).count()),
                   [&op, answer](const call_result& r) {
                     if (!r.done() && r.code == AMQP_NOT_FOUND)
                       return op.refuse(errc::not_found, r, "start the server that has it");
                     if (!r.done()) {
                       op.refuse(errc::refused, r,
                                 "raise the limit, or send jobs whose results nobody needs with ignore_result");
                       return;
                     }
                     op.finish();
                     (*answer)({});
                   });
      },
      [answer](failure why) { (*answer)(std::move(why)); });
}

void replies::answer(const std::shared_ptr<watch_state>& w, maybe_failure why) {
  if (w->then) std::exchange(w->then, nullptr)(std::move(why));
}

void replies::watch(const std::string& reply, std::function<void(result_chunk)> on_result, done then) {
  if (watches_.count(reply) != 0) {
    then(failure{errc::invalid_argument, "cannot watch \"" + reply + "\": it is watched already"});
    return;
  }
  const auto w = std::make_shared<watch_state>();
  w->owner = this;
  w->reply = reply;
  w->on_result = std::move(on_result);
  w->then = std::move(then);
  watches_.emplace(reply, w);
  link_.need();
  start(w);
}

void replies::up() {
  const auto all = watches_;
  for (const auto& entry : all) {
    if (!entry.second->ch && !entry.second->starting) start(entry.second);
  }
}

// If a queue has disappeared, because its client was away for too long, it is declared again, so that running jobs can
// deliver their results.
void replies::start(const std::shared_ptr<watch_state>& w) {
  if (w->ended || closing_) return;
  w->starting = true;
  declare(w->reply, [this, w](maybe_failure why) {
    w->starting = false;
    if (w->ended || closing_) return;
    // Its server is down. A wait goes on, because the server may return, and a store has the results too.
    if (why && why->code == errc::not_found) return closed(w, AMQP_NOT_FOUND, why->text);
    if (why && !w->proven) {
      give_up(w, std::move(*why));
      return;
    }
    if (why && why->code == errc::refused) {
      closed(w, AMQP_ACCESS_REFUSED, why->text);
      return;
    }
    if (!why) w->ch = link_.open_channel(w);
    if (!w->ch) {
      if (link_.up() != nullptr) closed(w, AMQP_CHANNEL_ERROR, "no channel");
      return;
    }
    amqp_basic_qos_t qos{};
    qos.prefetch_count = kRepliesPrefetch;
    w->ch->call(AMQP_BASIC_QOS_METHOD, &qos, nullptr);
    amqp_basic_consume_t consume{};
    consume.queue = as_bytes(w->reply);
    consume.consumer_tag = as_bytes("leveret");
    w->ch->call(AMQP_BASIC_CONSUME_METHOD, &consume, [this, w](const call_result& r) {
      if (!r.done()) return;
      w->proven = true;
      w->failures = 0;
      answer(w, {});
    });
  });
}

void replies::deliver(const std::shared_ptr<watch_state>& w, incoming message) {
  if (w->ended) return;  // not acknowledged: it returns to the queue when the channel closes
  const auto pass_on = [&](result_chunk chunk) {
    chunk.reply = w->reply;
    chunk.data = message.data.view();
    loop_.post([w, alive = w->alive, shared = std::make_shared<result_chunk>(std::move(chunk))] {
      if (*alive) w->on_result(std::move(*shared));
    });
  };
  if (message.props.type == kResultsType) {
    result_chunk chunk;
    chunk.id = std::move(message.props.message_id);
    chunk.first_line = line_header(message.props, "first_line");
    chunk.last_line = line_header(message.props, "last_line");
    pass_on(std::move(chunk));
  }
  for (const header& h : message.props.headers) {
    if (h.name != kProgressHeader) continue;
    // Results have lines, and other messages do not.
    result_chunk chunk;
    chunk.id = h.value;
    pass_on(std::move(chunk));
  }
  // Drops messages that are not results. Another program may have published them.
  w->last_tag = message.tag;
  if (w->ack_armed) return;
  w->ack_armed = true;
  reactor_.at_round_end([w] {
    w->ack_armed = false;
    if (w->last_tag != 0 && w->ch) w->ch->ack(w->last_tag, true);
    w->last_tag = 0;
  });
}

void replies::give_up(const std::shared_ptr<watch_state>& w, failure why) {
  why.text = "cannot wait for results: " + why.text;
  w->ended = true;
  watches_.erase(w->reply);
  answer(w, std::move(why));
}

void replies::closed(const std::shared_ptr<watch_state>& w, std::uint16_t code, const std::string& text) {
  w->ch = nullptr;
  w->last_tag = 0;
  if (w->ended || closing_ || code == 0) return;  // a lost connection: `up` starts it again
  if (!w->proven && code == AMQP_ACCESS_REFUSED) {
    give_up(w, {errc::refused, text + " (" + std::to_string(code) + "); " + access_remedy(code, text, "read")});
    return;
  }
  w->starting = true;
  reactor_.after(full_jitter(w->failures++, limits_.reconnect_min, limits_.reconnect_max, random_),
                 [this, w] { start(w); });
}

void replies::unwatch(const std::string& reply, const done& then) {
  const auto found = watches_.find(reply);
  if (found == watches_.end()) {
    then({});
    return;
  }
  const auto w = found->second;
  watches_.erase(found);
  w->ended = true;
  if (w->ch) {
    if (w->last_tag != 0) w->ch->ack(w->last_tag, true);
    w->last_tag = 0;
    w->ch->close();
    w->ch = nullptr;
  }
  answer(w, failure{errc::closed, "cannot watch \"" + reply + "\": the watch was ended before it began"});
  // Runs on the loop, as `then` does. Earlier posts still deliver their results, and nothing is delivered after `then`.
  loop_.post([alive = w->alive] { *alive = false; });
  then({});
}

void replies::close() {
  closing_ = true;
  const auto all = watches_;
  for (const auto& entry : all) {
    const auto& w = entry.second;
    if (w->ch && w->last_tag != 0) w->ch->ack(w->last_tag, true);
    w->last_tag = 0;
    w->ended = true;
    answer(w, failure{errc::closed, "cannot watch \"" + w->reply + "\": closed"});
  }
  watches_.clear();
  // No other program knows these addresses. Does not wait for the answer, because the close of the connection follows.
  // Results that still come are returned, which counts as stored.
  const std::shared_ptr<channel> ch = made_.empty() ? nullptr : link_.open_channel();
  if (!ch) return;
  for (const auto& made : made_) {
    amqp_queue_delete_t method{};
    method.queue = as_bytes(made.first);
    method.nowait = 1;
    ch->send(AMQP_QUEUE_DELETE_METHOD, &method);
  }
}

}  // namespace leveret::core::rabbitmq
