/// Facts on RabbitMQ. The stream `leveret.facts` has every change, as one or several messages. A transport that needs
/// facts reads it from the start, continues with new messages, and answers from memory. Before the first changes are
/// removed from the stream, a transport that changes a fact writes all of them again, as a snapshot.
///
/// A revision is a place in the stream, starting at 1. Used on the I/O thread only.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "transports/fact_map.hpp"
#include "transports/rabbitmq/streams/control.hpp"

namespace leveret::core::rabbitmq {

class stream_facts {
 public:
  using done = std::function<void(maybe_failure)>;
  using reply = std::function<void(changed_facts, maybe_failure)>;

  stream_facts(reactor& r, control& c, loop& l, random_source random)
      : reactor_(r), control_(c), loop_(l), random_(std::move(random)) {}

  void set(const std::vector<fact>& changes, done then);
  void read(std::int64_t after, reply then);
  void close();

 private:
  struct parts {
    std::map<std::int64_t, std::string> texts;  // by number, starting at 1
    std::size_t bytes = 0;
  };
  struct step {
    std::int64_t revision = 0;
    std::vector<fact> changes;
  };
  struct question {
    std::int64_t after = 0;
    reply then;
    reactor::timer_id timer = 0;
  };

  void follow();
  void begin();
  void take(const incoming& m);
  void take_snapshot(std::vector<fact> all, std::int64_t until);
  void become_current();
  void tell(const std::vector<fact>& facts, const std::string& id, std::int64_t until, done then);
  /// Whether something that this transport wrote has not been read back yet.
  [[nodiscard]] bool misses_own() const;
  void saw(const std::string& id);
  void write_snapshot_if_due();
  void answer_all();
  void answer(const question& q);

  reactor& reactor_;
  control& control_;
  loop& loop_;
  const random_source random_;
  bool following_ = false;  // reads the stream
  bool current_ = false;    // everything that was there has been read at least once
  maybe_failure late_;      // why it is not current
  reactor::clock::time_point last_news_;

  fact_map facts_;         // the facts for answers
  std::int64_t base_ = 0;  // if a new stream replaced an old one, revisions continue from the old one's last

  // Only while the stream is read from its start:
  bool reading_ = false;
  fact_map fresh_;
  std::int64_t first_ = -1;  // the first place that was read
  bool whole_ = false;       // `fresh_` contains the facts from before that place
  std::vector<step> steps_;  // kept until it does

  std::map<std::string, parts> open_;  // changes with missing parts, by id
  std::set<std::string> seen_;         // changes that were read, to ignore copies
  std::map<std::string, bool> own_;  // changes of this transport that are not both confirmed and read; true: confirmed
  std::size_t since_snapshot_ = 0;   // bytes of changes
  std::map<std::uint64_t, question> questions_;
  std::uint64_t last_question_ = 0;
};

}  // namespace leveret::core::rabbitmq
