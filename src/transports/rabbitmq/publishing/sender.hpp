/// Turns messages and settlements into publishes. Used on the I/O thread only.
///
/// Everything that a settlement publishes is confirmed before its delivery is acknowledged. So a crash in between
/// repeats jobs, but never loses one. reply_publisher.hpp has the exceptions for results. Nothing is rejected: dead
/// jobs are published to the dead queue.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "transports/rabbitmq/consuming/consumer.hpp"
#include "transports/rabbitmq/publishing/publisher.hpp"
#include "transports/rabbitmq/publishing/reply_publisher.hpp"

namespace leveret::core::rabbitmq {

/// How long to try to publish a settlement.
inline constexpr std::chrono::seconds kSettleTimeout{30};
/// Each dead record gets a message of its own, so that the broker counts dead jobs. Up to this number of them wait for
/// their confirmation: even a slow broker stores them within `kSettleTimeout`.
inline constexpr std::size_t kSingleDead = 10'000;
/// Further dead records of a settlement are packed into messages of up to this size.
inline constexpr std::size_t kDeadPack = 64u << 10;

class sender {
 public:
  sender(reactor& r, link& publishing, link& consuming, loop& to, publisher& p, consumers& c, operations& ops,
         const transport_limits& lim, random_source random);

  void publish(std::vector<message> messages, reactor::clock::time_point deadline,
               std::function<void(std::vector<publish_outcome>)> then);
  void settle(std::vector<settlement> settlements, std::function<void(std::vector<settle_outcome>)> then);
  /// Publishes messages, and dead records to their dead queues. Calls `then` when everything is confirmed, or with the
  /// first failure.
  void replace_dead(std::vector<message> messages, std::vector<dead_job> stay, std::function<void(maybe_failure)> then);
  /// As `consumer_writes::fill`.
  void fill(const std::string& queue, std::size_t count, std::function<void()> then);
  /// `then` gets the queue of a settlement whose dead records are packed.
  void on_packed(std::function<void(const std::string&)> then) { on_packed_ = std::move(then); }
  [[nodiscard]] bool idle() const { return settling_ == 0 && delayed_ == 0 && replies_.idle(); }
  [[nodiscard]] reply_publisher& replies() { return replies_; }
  /// The message as it is sent to its queue, whether it is due or not.
  [[nodiscard]] outgoing from_message(message& m);

 private:
  struct settle_call;
  struct one_settlement;
  /// It waits until the levels up to its own exist.
  struct delayed_message {
    std::uint32_t level;
    std::shared_ptr<publish_group> group;
    std::function<void(maybe_failure)> then;
  };

  /// Sends messages, and moves their content. They are members of `group`, starting at `first`. Messages of a
  /// settlement use a single delay level. They may exceed the largest message size (retries with their errors), because
  /// their jobs would run forever if they were refused.
  void send(std::vector<message>& messages, const std::shared_ptr<publish_group>& group, std::size_t first,
            bool settling);
  void send_delayed(outgoing item, unix_ms due, const std::string& queue, bool rough);
  void when_delays_ready(const std::string& queue, delayed_message message);
  /// Records share messages of up to `bytes`.
  void add_dead(std::vector<outgoing>& out, std::vector<dead_job>& jobs, std::size_t bytes);
  void publish_dead(std::vector<message> messages, std::vector<outgoing> records,
                    std::function<void(maybe_failure)> then);

  void settle_one(const std::shared_ptr<settle_call>& call, std::size_t index, settlement s);
  void published(const std::shared_ptr<one_settlement>& s, std::vector<publish_end> ends);
  void on_confirmed(const std::shared_ptr<one_settlement>& s);
  void publish_notices();
  /// Call it when everything that `s` publishes is confirmed.
  void finish(one_settlement& s);
  void fail(const one_settlement& s, const failure& why);
  void replace(delivery_token token, message rest);
  void publish_again(const std::shared_ptr<one_settlement>& s, std::vector<outgoing> others, bool make_dead_queues);
  void acknowledge(const std::shared_ptr<settle_call>& call, std::size_t index, delivery_token token);
  void complete(settle_call& call, std::size_t index, settle_status status, std::string why);

  struct delays_of_queue {
    std::uint32_t levels = 0;  // levels 0 to levels-1 exist
    reactor::clock::time_point checked;
    std::uint32_t asked = 0;  // levels that are being declared
    std::vector<delayed_message> waiting;
  };

  reactor& reactor_;
  loop& loop_;
  publisher& publisher_;
  consumers& consumers_;
  operations& operations_;
  const transport_limits limits_;
  const random_source random_;
  reply_publisher replies_;
  std::map<std::string, delays_of_queue> delays_;
  /// Settlements whose notices are published at the end of this round, by the queue of their first notice.
  std::map<std::string, std::vector<std::shared_ptr<one_settlement>>> telling_;
  std::function<void(const std::string&)> on_packed_;
  std::size_t single_dead_ = 0;  // not confirmed yet
  std::size_t settling_ = 0;
  std::size_t delayed_ = 0;  // messages that wait for their levels
};

}  // namespace leveret::core::rabbitmq
