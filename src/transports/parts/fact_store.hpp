/// What the programs of a broker share: facts, and one leader for each role.
#pragma once

#include <cstdint>
#include <vector>

#include "transports/parts/part.hpp"

namespace leveret::core {

/// A small durable value that all programs of the broker can read and change. The last write wins.
struct fact {
  std::string name;                  ///< 1 to 1000 bytes
  std::optional<std::string> value;  ///< nullopt: removed
  std::int64_t revision = 0;         ///< grows with every change of any fact
};
inline constexpr std::size_t kMaxFactName = 1000;

struct changed_facts {
  std::int64_t revision = 0;  ///< the newest; pass it to the next call as `after`
  bool all = false;           ///< true: these are all facts; false: only the changes, including removed facts
  std::vector<fact> facts;    ///< ordered by revision
};

namespace parts {

class fact_store : public part {
 public:
  /// Makes all changes or none. They are durable when `then` is called.
  virtual void set_facts(std::vector<fact> changes, done then) = 0;
  /// The facts that changed after a revision. 0 means all facts. Cheap if nothing changed. Removed facts are forgotten
  /// after a while; a call with a revision older than that gets all facts.
  virtual void read_facts(std::int64_t after, reply<changed_facts> then) = 0;
  /// Whether this transport leads in `role`. Each role has one leading transport of the broker, which must call this
  /// function about once a second to stay the leader. If it dies or stops calling, another one replaces it within
  /// seconds. Any doubt or failure means false.
  virtual void lead(const std::string& role, reply<bool> then) = 0;
  /// Lets another transport lead immediately.
  virtual void stop_leading(const std::string& role, done then) = 0;
};

}  // namespace parts
}  // namespace leveret::core
