/// Keeps a job from going on in two messages, next to a store that cannot take it (Redis). A worker publishes a job's
/// next message before it acknowledges the old one, so a fault in between leaves both.
///
/// Before it publishes, it records the *successors* of the old message, each with its jobs and the name of a key. The
/// first value of that key decides. Whoever knows that the broker has the successor writes `valid`: its publisher, or
/// the worker that receives it. A worker that gets the old message again with these jobs writes `void`, and keeps
/// them. A void successor is dropped when it arrives. If the store is down or loses the key, both messages go on.
/// But a job that must not start twice waits for the store.
#pragma once

#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "transports/transport.hpp"

namespace leveret::core {

/// The message is a successor.
inline constexpr const char* kHeaderFollows = "x-leveret-follows";
inline constexpr const char* kValidSuccessor = "valid";
inline constexpr const char* kVoidSuccessor = "void";

struct successor {
  std::string key;
  std::string_view jobs;  ///< their ids, one in each line
};

class successor_protocol {
 public:
  /// `broker` has the store's results.
  explicit successor_protocol(transport& broker) : broker_(broker) {}

  /// False if the message's jobs need not wait for the broker or the store, and one of them cannot be reached.
  [[nodiscard]] bool applies(const message& m) const;

  /// Marks the new messages of a settlement of `from`, and adds their markers to its records. Returns their keys.
  /// `leavers` has the ids of all jobs that leave `from`, one in each line.
  [[nodiscard]] static std::vector<std::string> propose(settlement& s, const message& from, std::string_view leavers);
  /// Declares published successors valid, and calls `if_valid` unless one is void or the store has failed.
  void confirm(const std::vector<std::string>& keys, std::function<void()> if_valid) const;
  /// Gives a key its first value, and answers whether its successor is valid.
  void decide(const std::string& key, const char* wanted, transport::reply<bool> then) const;

  [[nodiscard]] static std::string key_of(const message& m);
  /// The proposed successors that have jobs of `m`. Valid as long as `chunks`.
  [[nodiscard]] static std::vector<successor> proposed_for(const message& m, const std::vector<result_chunk>& chunks);

 private:
  transport& broker_;
};

}  // namespace leveret::core
