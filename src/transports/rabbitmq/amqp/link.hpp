/// A connection that reconnects. It connects at the first use, and again after a loss. If the URL has several servers,
/// it tries them in its own random order, so that clients spread over them. After a round without success it pauses,
/// with full jitter. Used on the I/O thread only.
///
/// A server that is cut off from its cluster may still accept clients without being able to serve them. With Khepri,
/// the default since RabbitMQ 4.2, nothing pauses such a server. So if the users of a link get no answers, the link
/// moves to another server.
///
/// A connection has a limited number of channels: 256 from RabbitMQ 4.4.1 on. If they are all in use, the link opens
/// further connections to the same server. To its users they are one connection: if one is lost, all are.
#pragma once

#include <chrono>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "message/ids.hpp"
#include "transports/rabbitmq/amqp/connection.hpp"

namespace leveret::core::rabbitmq {

/// About how long it takes to open a further connection.
inline constexpr std::chrono::milliseconds kChannelPause{20};

class link {
 public:
  /// A user of the link. Users are called in the order in which they were added.
  struct user {
    std::function<void()> on_up;
    std::function<void(const failure&)> on_down;
    /// Called once per heartbeat interval while connected. Returns whether the broker has answered none of this user's
    /// requests since the last call. May be null.
    std::function<bool()> is_stuck;
  };

  link(reactor& r, std::vector<endpoint> servers, const transport_limits& lim, random_source random,
       std::string purpose);

  /// Returns another link to the same servers, without users.
  [[nodiscard]] std::unique_ptr<link> twin(std::string purpose) const {
    return std::make_unique<link>(reactor_, servers_, limits_, random_, std::move(purpose));
  }

  void add(user u) { users_.push_back(std::move(u)); }
  void on_up(std::function<void()> then) { add({std::move(then), {}, {}}); }
  void on_down(std::function<void(const failure&)> then) { add({{}, std::move(then), {}}); }
  /// Called when a password is refused, and each other server has failed too. It gets the time when that login began.
  void on_refused(std::function<void(reactor::clock::time_point)> then) { on_refused_.push_back(std::move(then)); }
  /// Ends the pause after a refused login.
  void log_in_now();
  /// Connects if there is no connection, and reconnects until `close`.
  void need();
  /// Calls `then` once, after the first attempt with each server, with the errors or none.
  void on_first(std::function<void(maybe_failure)> then) { on_first_ = std::move(then); }
  /// Called whenever `state` or `detail` has changed.
  void on_change(std::function<void()> then) { on_change_ = std::move(then); }

  /// Returns null without a connection, or if no channel is free. In the second case, try again after `kChannelPause`
  /// unless `out_of_channels` has a text. Keeps only a weak pointer to `events`.
  [[nodiscard]] std::shared_ptr<channel> open_channel(const std::weak_ptr<channel_events>& events = {});
  /// Why the last further connection has failed, with the remedy. Empty if it has not, or will be tried again.
  [[nodiscard]] const std::string& out_of_channels() const noexcept { return out_of_channels_; }

  /// Null while there is no connection.
  [[nodiscard]] connection* up() const noexcept { return up_ ? connection_.get() : nullptr; }
  [[nodiscard]] bool blocked() const noexcept { return blocked_; }
  /// What a server has refused, unless a login has worked since, or each server has failed in another way.
  [[nodiscard]] refusal refused() const noexcept { return refused_; }
  /// Why it is not connected or is blocked, for people.
  [[nodiscard]] const std::string& detail() const noexcept { return detail_; }
  [[nodiscard]] bool needed() const noexcept { return needed_; }
  [[nodiscard]] bool ended() const noexcept { return closing_ && !connection_ && further_.empty(); }
  [[nodiscard]] const std::string& server() const noexcept { return server_; }
  /// Whether the server lets a queue's arguments decide how long a consumer may keep a message: from 3.12 on.
  [[nodiscard]] bool has_queue_timeouts() const;
  [[nodiscard]] std::size_t server_count() const noexcept { return servers_.size(); }

  /// Closes the connection at the end of the round, and tries the URL's next server. Returns false if the URL has no
  /// other one.
  bool leave(const std::string& why);

  /// Closes the connection and stays closed. `ended` becomes true.
  void close();
  void cut();

 private:
  void connect();
  void connect_further();
  void lost_further(const connection* which, bool was_open, const failure& why);
  void watch();
  void lost(failure why);
  void changed() {
    if (on_change_) on_change_();
  }

  reactor& reactor_;
  std::vector<endpoint> servers_;
  std::size_t at_ = 0;
  std::size_t tried_ = 0;  // servers in a row that could not be reached
  std::string problems_;   // their errors
  const transport_limits limits_;
  const random_source random_;
  const std::string purpose_;
  std::vector<user> users_;
  std::function<void(maybe_failure)> on_first_;
  std::function<void()> on_change_;
  std::vector<std::function<void(reactor::clock::time_point)>> on_refused_;
  std::shared_ptr<connection> connection_;
  std::vector<std::shared_ptr<connection>> further_;  // the last one may not be open yet
  std::string out_of_channels_;
  reactor::clock::time_point login_began_;
  bool needed_ = false;
  bool up_ = false;
  bool blocked_ = false;
  bool closing_ = false;
  std::uint32_t failures_ = 0;
  std::uint32_t refusals_ = 0;
  refusal refused_ = refusal::none;
  std::size_t refused_by_ = 0;  // in `servers_`
  std::string detail_;
  std::string server_;
  reactor::timer_id timer_ = 0;  // for the timeout of an attempt, the next attempt, or the next check of the users
};

}  // namespace leveret::core::rabbitmq
