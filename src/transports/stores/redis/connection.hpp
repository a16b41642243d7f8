/// One connection to a Redis server, on the I/O thread: login, commands as fast as the socket accepts them, and replies
/// in the order of the commands. A lost connection is dropped, and the store opens a new one.
#pragma once

#include <chrono>
#include <deque>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "net/reactor.hpp"
#include "net/socket.hpp"
#include "transports/stores/redis/resp.hpp"
#include "transports/stores/redis/url.hpp"

namespace leveret::core::redis {

/// Why a connection was lost. `permanent`: a server answers, but not as the URL expects.
enum class loss { outage, password, permanent };

class connection final : public net::pollable, public std::enable_shared_from_this<connection> {
 public:
  struct events {
    std::function<void()> on_open;
    std::function<void(const std::string& why)> on_lost;  ///< called once, as the last event
    std::function<void(reply)> on_reply;                  ///< for the oldest command without a reply
    std::function<void()> on_written;                     ///< `unsent` has decreased
  };

  /// If the server owes a reply and sends nothing for `patience`, the connection counts as lost.
  connection(net::reactor& r, endpoint where, std::chrono::milliseconds patience, std::string name);
  ~connection() override;

  void open(events e);
  void send(const command& words);
  /// The number of bytes that the socket has not accepted yet.
  [[nodiscard]] std::size_t unsent() const noexcept { return out_.size() - written_; }
  /// Closes the connection immediately. Calls `on_lost` if it was not called before.
  void cut(const std::string& why) { lose(why); }
  [[nodiscard]] loss cause() const noexcept { return cause_; }

  [[nodiscard]] std::pair<int, short> prepare() override;
  void ready(short events) override;

 private:
  enum class state { connecting, greeting, open, lost };
  // The commands of the login. `refused` turns an error into its cause, or into nothing if the error does not matter.
  struct greeting_step {
    std::vector<std::string> words;
    std::function<std::string(const std::string& error)> refused;
  };

  void progress();
  void greet();
  void greeted(const reply& answer);
  void write();
  void read();
  [[nodiscard]] bool take_replies();
  void owe();
  void watch_silence();
  void lose(const std::string& why, loss cause = loss::outage);

  net::reactor& reactor_;
  const endpoint where_;
  const std::chrono::milliseconds patience_;
  const std::string name_;
  net::socket socket_;
  events events_;
  state state_ = state::connecting;
  loss cause_ = loss::outage;
  std::deque<greeting_step> greeting_;
  reply_reader replies_;
  std::vector<char> in_;
  std::string out_;
  std::size_t written_ = 0;  // of out_
  bool write_blocked_ = false;
  std::size_t owed_ = 0;  // replies that are still expected
  net::reactor::clock::time_point last_sign_{};
  net::reactor::clock::time_point large_until_{};  // until then, a large command excuses silence
  net::reactor::timer_id silence_ = 0;             // 0: not watched
};

/// Connects, runs one or more commands, and returns their replies. Blocks. Throws broker_unavailable.
[[nodiscard]] std::vector<reply> ask(const endpoint& server, const std::vector<std::vector<std::string>>& commands,
                                     std::chrono::milliseconds patience);

}  // namespace leveret::core::redis
