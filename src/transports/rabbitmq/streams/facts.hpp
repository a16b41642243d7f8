/// Facts on RabbitMQ. The stream `leveret.facts` has every change, as one or several messages. From time to time a
/// transport writes all facts again, as a snapshot, long before the stream drops the last one. A transport that needs
/// facts reads from the last snapshot, continues with new messages, and answers from memory.
///
/// A revision is a place in the stream, starting at 1. Used on the I/O thread only.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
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

  void set(std::vector<fact> changes, done then);
  /// As `set`, but without reading the facts, and so without the limit and without a snapshot. For rare, small changes.
  void set_unread(const std::vector<fact>& changes, done then);
  void read(std::int64_t after, reply then);
  /// Calls `then` as soon as `known` has the facts, however long that takes.
  void when_read(std::function<void()> then);
  [[nodiscard]] const fact_map& known() const noexcept { return facts_; }
  /// Why the facts could not be read.
  [[nodiscard]] const maybe_failure& problem() const noexcept { return late_; }
  /// `then` is called whenever `problem` has changed.
  void on_problem(std::function<void()> then) { on_problem_ = std::move(then); }
  [[nodiscard]] bool idle() const noexcept { return setting_ == 0; }
  void close();

 private:
  struct parts {
    std::map<std::int64_t, std::string> texts;  // by number, starting at 1
    bool of_snapshot = false;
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
  enum class own_change { sent, confirmed, read };

  void follow();
  /// Calls `then` when the facts are read, or could not be read in time.
  void when_tried(std::function<void()> then);
  void begin();
  void take(const incoming& m, std::int64_t place);
  /// Whether the change was read before. If not, it counts as read from now on.
  [[nodiscard]] bool is_copy(const std::string& id);
  void take_step(const std::string& id, step s);
  void take_snapshot(std::string_view text, std::int64_t until);
  [[nodiscard]] bool has_enough() const;
  void become_current();
  void become_late(failure why);
  void tell(const std::vector<fact>& facts, const std::string& id, std::int64_t until, done then);
  [[nodiscard]] bool needs_snapshot() const;
  void write_snapshot();
  void write_snapshot_later();
  /// Whether something that this transport wrote has not been read back yet.
  [[nodiscard]] bool misses_own() const;
  void forget_confirmed();
  void answer_all();
  void answer(const question& q);

  reactor& reactor_;
  control& control_;
  loop& loop_;
  const random_source random_;
  std::shared_ptr<stream_reader> reader_;
  bool current_ = false;  // everything that was there has been read at least once
  maybe_failure late_;    // why it is not current
  std::function<void()> on_problem_;
  std::vector<std::function<void()>> until_tried_;
  std::vector<std::function<void()>> until_read_;
  std::size_t setting_ = 0;

  fact_map facts_;           // the facts for answers
  std::int64_t base_ = 0;    // if the facts were read again, revisions continue from the last one before
  std::int64_t place_ = -1;  // the last one that was read
  bool whole_ = false;       // the facts from before the first place that was read are known

  // Only until the end of the stream is reached:
  bool reading_ = false;
  fact_map fresh_;
  std::int64_t first_ = -1;  // the first place that was read
  std::vector<step> steps_;  // kept until `whole_`

  std::map<std::string, parts> open_;  // changes with missing parts, by id
  std::set<std::string> seen_;         // the latest changes that were read, to ignore copies
  std::set<std::string> seen_before_;
  std::map<std::string, own_change> own_;  // changes of this transport that are not both confirmed and read
  std::size_t since_snapshot_ = 0;         // bytes of changes and marks
  std::optional<reactor::clock::time_point> snapshot_moved_;  // the last sign of a snapshot that is not complete
  bool snapshot_armed_ = false;
  std::vector<question> questions_;
};

}  // namespace leveret::core::rabbitmq
