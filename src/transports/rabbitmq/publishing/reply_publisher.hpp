/// Publishes results and progress to the reply queues of senders, so that one sender's queue holds up no other job
/// (docs/adr/0079-an-outage-is-no-larger-than-its-cause.md). Used on the I/O thread only.
///
/// Each queue has a window of its own. A queue is *failing* from when it refuses a message or stays silent until it
/// confirms one. No caller waits for it meanwhile: its results stay in memory, and one at a time is tried again.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "transports/rabbitmq/publishing/publisher.hpp"

namespace leveret::core::rabbitmq {

class reply_publisher {
 public:
  reply_publisher(reactor& r, link& l, loop& to, publisher& p, const transport_limits& lim)
      : reactor_(r), link_(l), loop_(to), publisher_(p), warn_(lim.warn) {}

  enum class wait_until {
    sent,
    confirmed  ///< except results that their senders can read in the store. After a failure, send them again
  };
  /// `then` may be called immediately.
  void send(std::vector<result_chunk> results, wait_until until, transport::done then);
  /// For a caller that stores the result and tries again itself: it fails unless the broker confirms it.
  void send_once(result_chunk result, transport::done then);
  /// Sends it once, unless its queue is failing or behind.
  void send_progress(outgoing progress, transport::done then);

  /// Whether nothing is left that is worth a wait.
  [[nodiscard]] bool idle() const;
  /// Drops all that is not sent yet.
  void close();

 private:
  struct call;
  enum class reply_kind { progress, stored, needed, once };
  struct reply {
    outgoing message;
    reply_kind kind;
    bool awaits_confirmation;
    reactor::clock::time_point since;
    std::shared_ptr<call> caller;  ///< null once it no longer waits
  };
  using replies = std::map<std::uint64_t, reply>;  ///< in the order of the calls
  struct outbox {
    replies waiting;
    replies unconfirmed;
    std::size_t waiting_bytes = 0;
    std::size_t unconfirmed_bytes = 0;
    std::string problem;  ///< not empty: the queue is failing
    std::uint32_t tries = 0;
    std::uint32_t misses = 0;  ///< tries at which the queue did not exist
    reactor::clock::time_point answered = reactor::clock::now();
    reactor::clock::time_point next_try{};
  };

  static void stop_waiting(reply& one, const std::string& problem);
  void add(reply one, std::uint64_t number);
  [[nodiscard]] reply take_first(outbox& box);
  void pump(outbox& box);
  void on_answer(const std::string& queue, std::uint64_t number, const publish_end& end);
  void retry(outbox& box, reply one, std::uint64_t number, const publish_end& end);
  static void set_failing(outbox& box, const std::string& problem);
  void drop(reply one, const std::string& why);
  void make_room();
  void time_out(outbox& box);
  void tick();

  reactor& reactor_;
  link& link_;
  loop& loop_;
  publisher& publisher_;
  const std::function<void(const char*, const std::string&)> warn_;
  std::map<std::string, outbox> outboxes_;  ///< by queue
  std::set<std::string> gone_;              ///< queues that were missing at all their tries
  std::uint64_t last_number_ = 0;
  std::size_t waiting_bytes_ = 0;
  reactor::clock::time_point next_warning_;
  bool is_ticking_ = false;
};

}  // namespace leveret::core::rabbitmq
