/// The state that `consumers` keeps for a subscription and its streams.
#pragma once

#include <algorithm>
#include <optional>

#include "transports/rabbitmq/consuming/consumer.hpp"
#include "transports/rabbitmq/operations/queue_counts.hpp"

namespace leveret::core::rabbitmq {

struct consumers::stream final : channel_events, std::enable_shared_from_this<stream> {
  stream(consumers& o, std::shared_ptr<subscription> s, std::uint32_t p) : owner(&o), sub(std::move(s)), prefetch(p) {}

  void on_deliver(incoming&& message) override { owner->arrived(shared_from_this(), std::move(message)); }
  /// Asks for the queue's counts on this channel, after everything that was sent on it.
  void count(on_counts then);

  void on_cancelled() override {
    owner->stream_ended(
        shared_from_this(), AMQP_NOT_FOUND,
        "the broker cancelled the consumer: its queue was deleted, or a job took longer than consumer_timeout");
  }
  void on_closed(std::uint16_t code, const std::string& text) override {
    owner->stream_ended(shared_from_this(), code, text);
  }

  consumers* owner;
  std::shared_ptr<subscription> sub;
  std::shared_ptr<channel> ch;
  std::uint32_t prefetch;
  std::uint32_t begun = 0;  // consumers started one after another, each with its own prefetch
  bool consuming = true;    // false: cancelled, and kept for its unsettled deliveries
  ack_window acks;
  std::vector<small_function<void(bool)>> waiting;  // called at the next flush
  bool flush_soon = false;
  bool flush_armed = false;
  bool pause_armed = false;
  reactor::clock::time_point flushed{};
  /// Whether the broker has sent all that it may send before the next acknowledgement.
  [[nodiscard]] bool is_full() const { return acks.of_consumer() >= prefetch; }
  [[nodiscard]] std::string consumer_tag() const { return "leveret." + std::to_string(begun); }
  bool quieting = false;    // about to be cancelled: nothing is sent that would make the broker deliver
  bool cancelling = false;  // from then until the broker has answered, or the attempt is given up; then:
  std::vector<std::function<void()>> after_cancel;
  std::uint64_t arrivals = 0;
  // For consumer_watch.cpp:
  bool confirmed = false;  // the broker confirmed that it consumes
  bool looking = false;    // a check is running, since:
  reactor::clock::time_point looked{};
  std::uint64_t arrivals_seen = 0;
  reactor::clock::time_point idle_since = reactor::clock::now();
  int missed = 0;  // checks in a row that found no consumer
  // For consumer_closing.cpp. Frames are counted by `channel::settling_frames`.
  std::uint64_t last_ack = 0;   // the last frame with an acknowledgement
  std::uint64_t passed_on = 0;  // the broker's channel holds back no frame up to this one
  std::uint64_t written = 0;    // no frame up to this one keeps a command open
  std::size_t asking = 0;       // open requests, for which closing waits
  bool behind = false;          // the last acknowledgements may not have reached the queue: see `caught_up`
  // Unsubscribed: messages to return wait until the running jobs are settled (`give_back`).
  bool holding = false;
  bool hurried = false;            // it has waited long enough
  std::size_t release_tokens = 0;  // deliveries that `releases` will return
  std::vector<std::function<void()>> releases;
  // For consumer_order.cpp: no further message is delivered.
  bool leaving = false;
  std::optional<incoming> unseen;               // has come since
  std::uint64_t released = 0;                   // the tag of a message that was released since, and is still here
  std::vector<std::function<void(bool)>> left;  // true: left as intended; false: the channel was lost before
};

struct consumers::subscription {
  subscription_id id = 0;
  std::string queue;
  bool ordered = false;
  bool running = false;  // consumes a queue of this worker's own (consumer_running.cpp); then:
  std::vector<std::function<void(const std::string&)>> begun;  // called when the broker confirms that it consumes
  std::string base;                                            // for an ordered queue: the queue to which it belongs
  window w;
  std::shared_ptr<subscriber> events;
  std::shared_ptr<stream> current;
  bool swapping = false;      // the old stream is being cancelled
  bool must_swap = false;     // the cancel cannot be put off
  bool put_off = false;       // the prefetch is to change, or the window takes no messages, but the cancel was not safe
  bool carries_once = false;  // a job that may start only once has come
  bool stopping = false;      // unsubscribed
  bool starting = false;      // checking the queue, or waiting to try again
  std::uint32_t failures = 0;
  reactor::timer_id timer = 0;
  reactor::clock::time_point waits_since = reactor::clock::now();  // for the broker's confirmation that it consumes
  std::string problem;  // why it does not consume; empty: it does, or has just started

  std::deque<held> waiting;
  std::size_t out = 0;  // delivered and not settled
  std::uint64_t out_bytes = 0;
  std::vector<delivery> batch;
  std::size_t last_batch = 0;  // messages in the previous batch
  bool batch_posted = false;

  double mean_size = 0;
  std::uint64_t sizes = 0;
  bool counts = false;  // a delivery count was seen

  /// Whether its consumer must end even if a message may be on its way.
  [[nodiscard]] bool must_cancel() const { return stopping || must_swap || (w.messages == 0 && !carries_once); }
};

inline void consumers::stream::count(on_counts then) {
  ask_counts([channel = ch](amqp_method_number_t id, void* method,
                            on_reply reply) { channel->call(id, method, std::move(reply)); },
             sub->queue, std::move(then));
}

}  // namespace leveret::core::rabbitmq
