#include "transports/rabbitmq/operations/operations.hpp"

#include "base/text.hpp"
#include "message/queue_names.hpp"

namespace leveret::core::rabbitmq {

// ---- the machinery ----

void operation::call(amqp_method_number_t id, void* method, step then) {
  call_on(channel_, id, method, std::move(then));
}

void operation::call_on(const std::shared_ptr<channel>& on, amqp_method_number_t id, void* method, step then) {
  if (ended_ || !on) return;
  on->call(id, method, [self = shared_from_this(), attempt = attempt_, then = std::move(then)](const call_result& r) {
    if (self->ended_ || self->attempt_ != attempt || r.how == call_result::kind::lost) return;
    then(r);
  });
}

void operation::count(const std::string& queue, on_counts then) {
  ask_counts([self = shared_from_this()](amqp_method_number_t id, void* method,
                                         on_reply reply) { self->call(id, method, std::move(reply)); },
             queue, std::move(then));
}

void operation::publish(const std::string& queue) {
  if (!ended_ && channel_) (void)channel_->publish("", queue, {}, body(""));
}

void operation::fresh_channel(const std::weak_ptr<channel_events>& events) {
  ++attempt_;  // ignores late answers of the old channel
  if (channel_) channel_->close();
  channel_ = open_channel(events);
}

std::shared_ptr<channel> operation::open_channel(const std::weak_ptr<channel_events>& events) {
  link& broker = owner_->link_;
  std::shared_ptr<channel> opened = broker.open_channel(events);
  if (opened || broker.up() == nullptr) return opened;
  if (!broker.out_of_channels().empty()) {
    fail({errc::broker_unavailable, "cannot " + what_ + ": " + broker.out_of_channels()});
    return nullptr;
  }
  ++attempt_;
  close_channels();
  later(kChannelPause, [](operation& op) { op.owner_->begin(op.shared_from_this()); });
  return nullptr;
}

void operation::close_channels() {
  if (channel_) channel_->close();
  if (lock_) lock_->close();
  channel_ = lock_ = nullptr;
}

void operation::refuse(errc code, const call_result& answer, const std::string& remedy) {
  const std::string allow =
      is_queue_limit(answer)
          ? "delete queues that nobody uses (rabbitmqctl list_queues -p VHOST name messages consumers), or raise the "
            "limit: rabbitmqctl set_vhost_limits -p VHOST '{\"max-queues\": N}'"
          : access_remedy(answer.code, answer.text, permission_);
  const std::string& advice = allow.empty() ? remedy : allow;
  fail({code, "cannot " + what_ + ": " + answer.text + " (" + std::to_string(answer.code) + ")" +
                  (advice.empty() ? "" : "; " + advice)});
}

void operation::fail(failure why) {
  if (ended_) return;
  const auto then = std::move(on_fail_);
  finish();
  if (then) then(std::move(why));
}

void operation::progressed() {
  if (ended_) return;
  owner_->reactor_.cancel(timer_);
  owner_->start_timer(shared_from_this());
}

void operation::later(std::chrono::milliseconds delay, std::function<void(operation&)> then) {
  owner_->reactor_.after(delay, [self = shared_from_this(), attempt = attempt_, then = std::move(then)] {
    if (!self->ended_ && self->attempt_ == attempt) then(*self);
  });
}

void operation::finish() {
  if (ended_) return;
  const auto self = shared_from_this();
  ended_ = true;
  owner_->reactor_.cancel(timer_);
  close_channels();
  // `begin_` owns the function that is running now.
  owner_->reactor_.at_round_end([self] {
    self->begin_ = nullptr;
    self->on_fail_ = nullptr;
  });
  owner_->running_.erase(self);
}

operations::operations(reactor& r, link& l, unsaved_queues& unsaved) : reactor_(r), link_(l), unsaved_(unsaved) {
  link_.on_up([this] {
    const auto running = running_;
    for (const auto& op : running) begin(op);
  });
  link_.on_refused([this](reactor::clock::time_point login) {
    const auto running = running_;
    for (const auto& op : running) {
      if (op->since_ <= login) op->fail({errc::broker_unavailable, "cannot " + op->what_ + ": " + link_.detail()});
    }
  });
}

void operations::run(std::string what, std::function<void(operation&)> begin_op, std::function<void(failure)> on_fail) {
  const auto op = std::make_shared<operation>();
  op->owner_ = this;
  op->what_ = std::move(what);
  op->begin_ = std::move(begin_op);
  op->on_fail_ = std::move(on_fail);
  if (closed_) {
    op->on_fail_({errc::closed, "cannot " + op->what_ + ": closed"});
    return;
  }
  running_.insert(op);
  start_timer(op);
  link_.need();
  if (link_.up() != nullptr) begin(op);
}

void operations::start_timer(const std::shared_ptr<operation>& op) {
  op->timer_ = reactor_.after(kOperationTimeout, [this, op] {
    std::string why = "the broker did not answer";
    if (op->locked_out_) why = "another program lists or changes these dead jobs; try again when it has finished";
    if (link_.blocked()) why = link_.detail();
    if (link_.up() == nullptr) why = "there is no connection (" + link_.detail() + ")";
    op->fail({errc::broker_unavailable,
              "cannot " + op->what_ + " within " + std::to_string(kOperationTimeout.count()) + " s: " + why});
  });
}

void operations::begin(const std::shared_ptr<operation>& op) {
  if (op->ended_) return;
  op->channel_ = op->lock_ = nullptr;
  op->locked_out_ = false;
  op->fresh_channel();
  if (op->channel_) op->begin_(*op);
}

bool operation::is_draining() const noexcept { return owner_->draining_; }

void operations::close() {
  closed_ = true;
  const auto running = running_;
  for (const auto& op : running) op->fail({errc::closed, "cannot " + op->what_ + ": closed"});
}

// ---- declare ----

bool is_queue_limit(const call_result& answer) {
  return answer.code == AMQP_PRECONDITION_FAILED && answer.text.find("queue limit") != std::string::npos;
}

namespace {

/// Whether the queue exists, perhaps with other arguments.
bool is_there(const call_result& r) { return r.done() || (r.code == AMQP_PRECONDITION_FAILED && !is_queue_limit(r)); }

/// Whether one program may consume the queue while another one creates it.
bool is_shared(std::string_view queue) { return has_dead_queue(queue) || is_empty_queue(queue); }

struct declare_state {
  unsaved_queues& unsaved;
  std::string queue;
  declare_options options;
  found_queue found;
  std::function<void(found_queue, maybe_failure)> then;
  bool runs = false;
};
using declaring = std::shared_ptr<declare_state>;

void declare_done(operation& op, const declaring& s) {
  const auto answer = [s](bool can_be_read) {
    s->found.can_be_read = can_be_read;
    s->then(s->found, {});
  };
  if (!s->runs && s->found.ours && is_shared(s->queue)) {
    return op.finish_after_creations([s, answer](bool can_be_read) {
      if (!s->found.created && has_dead_queue(s->queue)) s->unsaved.add_unused(s->queue);
      answer(can_be_read);
    });
  }
  op.finish();
  answer(true);
}

void declare_exchange(operation& op, const std::string& name, const char* type, operation::step then) {
  table arguments;
  if (name == kDelayOut) arguments.text("alternate-exchange", kLost);
  amqp_exchange_declare_t method{};
  method.exchange = as_bytes(name);
  method.type = as_bytes(type);
  method.durable = 1;
  method.arguments = arguments.raw();
  op.call(AMQP_EXCHANGE_DECLARE_METHOD, &method, std::move(then));
}

void bind_queue(operation& op, const std::string& queue, const std::string& exchange, const std::string& key,
                operation::step then) {
  amqp_queue_bind_t method{};
  method.queue = as_bytes(queue);
  method.exchange = as_bytes(exchange);
  method.routing_key = as_bytes(key);
  op.call(AMQP_QUEUE_BIND_METHOD, &method, std::move(then));
}

// If a queue was deleted and declared again, delayed messages for it may still exist, and its old binding is gone. An
// error here is ignored, because declare_delay also binds the queue and reports the problem.
void bind_to_delays(operation& op, const declaring& s) {
  if (!has_dead_queue(s->queue) || !takes_delays(s->queue)) {
    declare_done(op, s);
    return;
  }
  declare_exchange(op, kDelayOut, "topic", [&op, s](const call_result& r) {
    if (!r.done()) {
      declare_done(op, s);
      return;
    }
    bind_queue(op, s->queue, kDelayOut, destination_pattern(s->queue),
               [&op, s](const call_result&) { declare_done(op, s); });
  });
}

// A dead queue that exists with other arguments is used unchanged, like every queue.
void declare_dead(operation& op, const declaring& s, std::function<void(operation&)> next) {
  if (!has_dead_queue(s->queue)) {
    next(op);
    return;
  }
  op.declare(declaration::full(dead_queue(s->queue), 0), [&op, next = std::move(next)](const call_result& r) {
    if (!is_there(r)) {
      op.refuse(errc::refused, r, "the user of the url needs permission to configure queues");
      return;
    }
    if (!r.done()) op.fresh_channel();
    next(op);
  });
}

void create_queue(operation& op, const declaring& s) {
  s->runs = false;
  const bool keeps_messages = !is_empty_queue(s->queue);
  if (keeps_messages) s->unsaved.announce();
  declare_dead(op, s, [s, keeps_messages](operation& same) {
    const auto declare = [&same, s](operation::step then) {
      same.declare(declaration::full(s->queue, s->options.reply_expires_ms), std::move(then));
    };
    const auto on_answer = [&same, s, keeps_messages](const call_result& r) {
      if (r.done()) {
        s->found.created = true;
        if (keeps_messages) s->unsaved.add_created(s->queue);
        bind_to_delays(same, s);
      } else if (is_there(r)) {
        // Another program has declared the queue in the meantime.
        s->found.ours = false;
        declare_done(same, s);
      } else {
        same.refuse(errc::refused, r, "the user of the url needs permission to configure queues");
      }
    };
    is_shared(s->queue) ? same.create(declare, on_answer) : declare(on_answer);
  });
}

// Checks whether a queue of another program is a classic one, which does not count deliveries. The broker names the
// first argument that differs: "inequivalent arg 'x-queue-type' for queue …: received 'classic' but current is
// 'quorum'", or "but current is none" if the type was not given. If it names another argument first, the type stays
// unknown; see consumers::make_delivery.
void look_for_classic(operation& op, const declaring& s) {
  table arguments;
  arguments.text("x-queue-type", "classic");
  amqp_queue_declare_t method{};
  method.queue = as_bytes(s->queue);
  method.durable = 1;
  method.arguments = arguments.raw();
  op.call(AMQP_QUEUE_DECLARE_METHOD, &method, [&op, s](const call_result& r) {
    const std::string_view text = r.text;
    const bool of_type = text.find("'x-queue-type'") != std::string_view::npos;
    const bool of_durability =
        text.find("'durable'") != std::string_view::npos || text.find("'exclusive'") != std::string_view::npos ||
        text.find("'auto_delete'") != std::string_view::npos;  // a quorum queue is always durable and shared
    s->found.classic =
        r.done() || of_durability ||
        (of_type && text.find("'quorum'") == std::string_view::npos && text.find("'stream'") == std::string_view::npos);
    declare_done(op, s);
  });
}

// The queue exists. Compares it with Leveret's declaration: the broker closes the channel if they differ, and changes
// nothing.
void compare_queue(operation& op, const declaring& s) {
  declaration ours =
      s->found.untimed ? declaration::untimed(s->queue) : declaration::full(s->queue, s->options.reply_expires_ms);
  op.declare(std::move(ours), [&op, s](const call_result& r) {
    if (r.done()) {
      declare_dead(op, s, [s](operation& same) { declare_done(same, s); });
      return;
    }
    op.fresh_channel();
    // Up to 4.2, RabbitMQ does not compare this argument.
    const bool is_timeout = r.text.find(kConsumerTimeout) != std::string::npos;
    if (is_timeout && !std::exchange(s->found.untimed, true)) return compare_queue(op, s);
    s->found.ours = false;
    if (r.code == AMQP_NOT_FOUND) return create_queue(op, s);  // deleted in the meantime
    look_for_classic(op, s);
  });
}

}  // namespace

std::string remedy_for_long_jobs(const link& to, const std::string& queue, const found_queue& found) {
  if (!to.has_queue_timeouts())
    return "set consumer_timeout = MILLISECONDS in rabbitmq.conf, or upgrade to RabbitMQ 3.12";
  if (found.ours && !found.untimed) return {};
  return std::string("run leveret setup ") + (found.ours ? "--queue " : "--external-queue ") + base_queue(queue);
}

void declare_queue(operations& ops, const std::string& queue, const declare_options& options,
                   std::function<void(found_queue, maybe_failure)> then) {
  const auto s = std::make_shared<declare_state>(declare_state{ops.unsaved(), queue, options, {}, std::move(then)});
  ops.run(
      std::string(options.create ? "declare" : "consume") + " queue \"" + queue + "\"",
      [s](operation& op) {
        s->found = {};
        op.declare(declaration::passive(s->queue), [&op, s](const call_result& r) {
          if (r.done()) {
            s->runs = s->options.has_run || counts_of(r).any();
            compare_queue(op, s);
          } else if (r.code != AMQP_NOT_FOUND) {
            op.refuse(errc::refused, r);
          } else if (!s->options.create) {
            op.refuse(errc::not_found, r, "declare the queue first");
          } else {
            op.fresh_channel();
            create_queue(op, s);
          }
        });
      },
      [s](failure why) { s->then({}, std::move(why)); });
}

// ---- count and purge ----

namespace {

/// How long a count waits for a program that has dead jobs. A long replay must not hold up those who watch it.
constexpr std::chrono::seconds kCountPatience{1};

// The broker does not count the messages that a listing has at the moment.
void count_dead(operation& op, const std::string& dead, const std::shared_ptr<queue_stats>& stats,
                const std::function<void(operation&)>& then) {
  op.count(dead, [&op, dead, stats, then](const call_result& r, const queue_counts& found) {
    if (r.done()) stats->dead = found.messages;
    if (found.consumers == 0) return then(op);
    op.later(kCountPatience, then);
    op.lock_dead(dead, [&op, dead, stats, then] {
      op.count(dead, [&op, stats, then](const call_result& again, const queue_counts& all) {
        if (again.done()) stats->dead = all.messages;
        then(op);
      });
    });
  });
}

void purge(operation& op, const std::string& queue, std::function<void(std::uint64_t)> then) {
  amqp_queue_purge_t method{};
  method.queue = as_bytes(queue);
  op.call(AMQP_QUEUE_PURGE_METHOD, &method, [&op, then = std::move(then)](const call_result& r) {
    if (!r.done()) return op.refuse(error_of(r), r);
    const std::uint64_t count = static_cast<const amqp_queue_purge_ok_t*>(r.method->decoded)->message_count;
    op.finish();
    then(count);
  });
}

}  // namespace

void count_queue(operations& ops, const std::string& queue, std::function<void(queue_stats, maybe_failure)> then) {
  const auto stats = std::make_shared<queue_stats>();
  const auto answer = std::make_shared<decltype(then)>(std::move(then));
  ops.run(
      "count queue \"" + queue + "\"",
      [queue, stats, answer](operation& op) {
        *stats = {};
        stats->queue = queue;
        op.count(queue, [&op, queue, stats, answer](const call_result& r, const queue_counts& found) {
          if (!r.done()) return op.refuse(error_of(r), r);
          stats->ready = found.messages;
          stats->consumers = found.consumers;
          const auto done = [stats, answer](operation& same) {
            same.finish();
            (*answer)(*stats, {});
          };
          if (is_dead_queue(queue) || begins_with(queue, kDelayPrefix)) return done(op);
          count_dead(op, dead_queue(queue), stats, done);
        });
      },
      [answer](failure why) { (*answer)({}, std::move(why)); });
}

void purge_queue(operations& ops, const std::string& queue, std::function<void(std::uint64_t, maybe_failure)> then) {
  const auto answer = std::make_shared<decltype(then)>(std::move(then));
  ops.run(
      "purge queue \"" + queue + "\"",
      [queue, answer](operation& op) {
        op.needs("read");
        const auto done = [answer](std::uint64_t count) { (*answer)(count, {}); };
        if (!is_dead_queue(queue)) return purge(op, queue, done);
        op.count_dead_alone(queue, [&op, queue, done](const call_result& r, const queue_counts&) {
          if (!r.done()) return op.refuse(error_of(r), r);
          purge(op, queue, done);
        });
      },
      [answer](failure why) { (*answer)(0, std::move(why)); });
}

// ---- delay levels ----

namespace {

// Sends all requests without waiting, lowest level first, so that the target of each level exists.
void declare_levels(operation& op, std::uint32_t level, const std::function<void()>& progressed) {
  const auto declared = [&op, progressed](const call_result& r) {
    if (!r.done()) return op.refuse(errc::refused, r, "the exchanges and queues leveret.delay.* are Leveret's own");
    op.progressed();
    progressed();
  };
  declare_exchange(op, kLost, "fanout", declared);
  for (const std::string& name : {dead_queue(kLost), std::string(kLost)}) {
    op.declare(declaration::full(name, 0), declared);
  }
  bind_queue(op, kLost, kLost, {}, declared);
  declare_exchange(op, kDelayOut, "topic", declared);
  for (std::uint32_t k = 0; k <= level; ++k) {
    const std::string name = delay_name(k);
    const std::string below = k == 0 ? kDelayOut : delay_name(k - 1);
    declare_exchange(op, name, "topic", declared);
    op.declare(declaration::level(k), declared);
    bind_queue(op, name, name, level_pattern(k, true), declared);
    const std::string unset = level_pattern(k, false);
    amqp_exchange_bind_t past{};
    past.destination = as_bytes(below);
    past.source = as_bytes(name);
    past.routing_key = as_bytes(unset);
    op.call(AMQP_EXCHANGE_BIND_METHOD, &past, declared);
  }
}

}  // namespace

void declare_delay(operations& ops, const std::string& queue, std::uint32_t level, std::function<void()> progressed,
                   std::function<void(maybe_failure)> then) {
  const auto answer = std::make_shared<decltype(then)>(std::move(then));
  unsaved_queues& unsaved = ops.unsaved();
  const std::string top = delay_name(level);  // the lower levels are older
  const auto go_on = [&unsaved, queue, level, top, progressed = std::move(progressed), answer](
                         operation& op, bool is_new, bool is_used) {
    declare_levels(op, level, [&unsaved, is_new, progressed] {
      if (is_new) unsaved.announce();
      progressed();
    });
    bind_queue(op, queue, kDelayOut, destination_pattern(queue),
               [&op, &unsaved, queue, top, is_new, is_used, answer](const call_result& r) {
                 if (!r.done()) return op.refuse(error_of(r), r, "declare the queue first");
                 op.finish();
                 if (!is_used) is_new ? unsaved.add_created(top) : unsaved.add_unused(top);
                 unsaved.when_saved(
                     top, [&unsaved, queue, answer] { unsaved.when_saved(queue, [answer] { (*answer)({}); }); });
               });
  };
  ops.run(
      "delay messages for queue \"" + queue + "\"",
      [top, go_on](operation& op) {
        op.needs("configure, the write and the read");
        op.declare(declaration::passive(top), [&op, go_on](const call_result& r) {
          if (!r.done()) op.fresh_channel();
          go_on(op, !r.done(), counts_of(r).any());
        });
      },
      [answer](failure why) { (*answer)(std::move(why)); });
}

}  // namespace leveret::core::rabbitmq
