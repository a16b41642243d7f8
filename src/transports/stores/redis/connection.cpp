#include "transports/stores/redis/connection.hpp"

#include <poll.h>

#include <algorithm>
#include <future>
#include <leveret/error.hpp>

#include "base/text.hpp"
#include "transports/stores/redis/explain.hpp"
#include "transports/time_for_large.hpp"

namespace leveret::core::redis {
namespace {

constexpr std::size_t kReadBuffer = 64u << 10;
constexpr int kReadRounds = 16;  // then timers and posts get a turn
constexpr std::size_t kCompactAt = 1u << 20;

/// By the code with which an error begins. Before Redis 6, a wrong password had none of its own.
loss loss_of(const std::string& error) {
  if (begins_with(error, "WRONGPASS") || begins_with(error, "NOAUTH") || error == "ERR invalid password")
    return loss::password;
  return begins_with(error, "LOADING") ? loss::outage : loss::permanent;
}

}  // namespace

connection::connection(net::reactor& r, endpoint where, std::chrono::milliseconds patience, std::string name)
    : reactor_(r),
      where_(std::move(where)),
      patience_(patience),
      name_(std::move(name)),
      socket_(r, {where_.host, where_.port, where_.tls, where_.verify}) {}

connection::~connection() {
  reactor_.remove(this);
  if (silence_ != 0) reactor_.cancel(silence_);
}

void connection::open(events e) {
  events_ = std::move(e);
  reactor_.add(this);
  socket_.open([weak = weak_from_this()] {
    const auto self = weak.lock();
    if (self && self->state_ == state::connecting) self->progress();
  });
}

void connection::progress() {
  switch (socket_.advance()) {
    case net::socket::progress::pending:
      return;
    case net::socket::progress::failed:
      lose(socket_.error(), socket_.has_reached_server() ? loss::permanent : loss::outage);
      return;
    case net::socket::progress::ready:
      break;
  }
  in_.resize(kReadBuffer);
  state_ = state::greeting;
  greet();
}

void connection::greet() {
  if (!where_.password.empty()) {
    greeting_step login;
    login.words = {"AUTH"};
    if (!where_.user.empty()) login.words.push_back(where_.user);
    login.words.push_back(where_.password);
    login.refused = [this](const std::string& error) { return login_refused(error, where_); };
    greeting_.push_back(std::move(login));
  }
  if (where_.database != 0) {
    greeting_.push_back({{"SELECT", std::to_string(where_.database)},
                         [this](const std::string& error) { return database_refused(error, where_); }});
  }
  // The name appears in the output of CLIENT LIST.
  greeting_.push_back({{"CLIENT", "SETNAME", name_}, [](const std::string&) { return std::string(); }});
  // If the server is still loading its data or wants a password, it answers this command with an error.
  greeting_.push_back({{"PING"}, [](const std::string& error) {
                         const bool matters = begins_with(error, "NOAUTH") || begins_with(error, "LOADING") ||
                                              begins_with(error, "MASTERDOWN");
                         return matters ? explained(error) : std::string();
                       }});
  for (const greeting_step& step : greeting_) {
    append_command(out_, command(step.words.begin(), step.words.end()));
    owe();
  }
}

void connection::greeted(const reply& answer) {
  const greeting_step step = std::move(greeting_.front());
  greeting_.pop_front();
  if (answer.is_error()) {
    // Commands before the login also get the error NOAUTH. The cause is in the first refusal.
    if (const std::string why = step.refused(answer.text); !why.empty()) {
      lose(why, loss_of(answer.text));
      return;
    }
  }
  if (!greeting_.empty()) return;
  state_ = state::open;
  events_.on_open();
}

void connection::send(const command& words) {
  const std::size_t before = out_.size();
  append_command(out_, words);
  const std::chrono::milliseconds longer = time_for_large(out_.size() - before);
  if (longer.count() > 0) large_until_ = std::max(large_until_, net::reactor::clock::now() + longer);
  owe();
}

std::pair<int, short> connection::prepare() {
  if (state_ == state::connecting) return {socket_.descriptor(), socket_.wanted()};
  while (!write_blocked_ && unsent() > 0) write();  // writing makes room for more
  if (state_ == state::lost) return {-1, 0};
  return {socket_.descriptor(), static_cast<short>(write_blocked_ ? POLLIN | POLLOUT : POLLIN)};
}

void connection::ready(short events) {
  const auto self = shared_from_this();  // a callback may release it
  if (state_ == state::connecting) {
    progress();
    return;
  }
  if ((events & POLLOUT) != 0) {
    write_blocked_ = false;
    last_sign_ = net::reactor::clock::now();  // the server has read something; a write alone only fills a buffer
  }
  if ((events & (POLLIN | POLLHUP | POLLERR)) != 0) read();
}

void connection::write() {
  const std::size_t before = unsent();
  while (unsent() > 0) {
    const iovec part{out_.data() + written_, unsent()};
    std::size_t size = 0;
    const net::socket::io how = socket_.write(&part, 1, size);
    if (how == net::socket::io::closed) {
      // At the end of the round, because the store may be in the middle of sending.
      reactor_.at_round_end([weak = weak_from_this(), why = socket_.error()] {
        if (const auto self = weak.lock()) self->lose(why);
      });
      write_blocked_ = true;
      return;
    }
    if (how == net::socket::io::again) {
      write_blocked_ = true;
      break;
    }
    written_ += size;
  }
  if (unsent() == 0) {
    out_.clear();
    written_ = 0;
  } else if (written_ > kCompactAt) {
    out_.erase(0, written_);
    written_ = 0;
  }
  if (state_ == state::open && unsent() < before) events_.on_written();
}

void connection::read() {
  for (int round = 0; round < kReadRounds; ++round) {
    const iovec part{in_.data(), in_.size()};
    std::size_t size = 0;
    const net::socket::io how = socket_.read(&part, 1, size);
    if (how == net::socket::io::again) return;
    if (how == net::socket::io::closed) {
      lose(state_ == state::greeting ? socket_.error() + " during the greeting (is it a Redis port" +
                                           (where_.tls ? "?)" : ", and not one for TLS, rediss://?)")
                                     : socket_.error(),
           state_ == state::greeting ? loss::permanent : loss::outage);
      return;
    }
    last_sign_ = net::reactor::clock::now();
    replies_.feed(in_.data(), size);
    if (!take_replies() || socket_.was_all(size)) return;
  }
  // poll() reports data that is still in the socket, but TLS may have decrypted bytes that poll() does not know.
  if (socket_.holds_input()) {
    reactor_.at_round_end([weak = weak_from_this()] {
      const auto self = weak.lock();
      if (self && self->state_ != state::lost) self->read();
    });
  }
}

// Returns false if the connection is lost.
bool connection::take_replies() {
  while (true) {
    reply next;
    const reply_reader::got got = replies_.next(next);
    if (got == reply_reader::got::nothing_yet) return true;
    if (got == reply_reader::got::malformed || owed_ == 0) {
      lose("what it answers is not Redis's protocol (is it a Redis port?)", loss::permanent);
      return false;
    }
    if (--owed_ == 0) large_until_ = {};
    if (state_ == state::greeting) {
      greeted(next);
    } else {
      events_.on_reply(std::move(next));
    }
    if (state_ == state::lost) return false;
  }
}

void connection::owe() {
  if (owed_++ == 0) last_sign_ = net::reactor::clock::now();
  if (silence_ == 0) watch_silence();
}

void connection::watch_silence() {
  silence_ = reactor_.at(last_sign_ + patience_, [this] {
    silence_ = 0;
    if (owed_ == 0) return;
    // Buffers on the way still hold a large command after its last write, and then the server works on it.
    const auto now = net::reactor::clock::now();
    if (now < large_until_) last_sign_ = now;
    if (now < last_sign_ + patience_) {
      watch_silence();
      return;
    }
    lose("no answer within " + std::to_string(patience_.count()) + " ms");
  });
}

void connection::lose(const std::string& why, loss cause) {
  if (state_ == state::lost) return;
  state_ = state::lost;
  cause_ = cause;
  if (silence_ != 0) reactor_.cancel(silence_);
  silence_ = 0;
  reactor_.remove(this);
  socket_.close();
  events_.on_lost(why);
}

std::vector<reply> ask(const endpoint& server, const std::vector<std::vector<std::string>>& commands,
                       std::chrono::milliseconds patience) {
  net::reactor io;
  const auto link = std::make_shared<connection>(io, server, patience, "leveret");
  std::vector<reply> replies;
  std::promise<std::string> lost;
  std::future<std::string> cause = lost.get_future();
  connection::events on;
  on.on_open = [&] {
    for (const auto& words : commands) link->send(command(words.begin(), words.end()));
  };
  on.on_reply = [&](reply got) {
    replies.push_back(std::move(got));
    if (replies.size() == commands.size()) link->cut({});
  };
  on.on_lost = [&](const std::string& why) { lost.set_value(why); };
  on.on_written = [] {};
  io.start("leveret-redis");
  io.post([&] {
    io.after(patience, [&] { link->cut("no answer within " + std::to_string(patience.count()) + " ms"); });
    link->open(on);
  });
  cause.wait();
  io.stop();
  if (replies.size() < commands.size()) throw broker_unavailable("cannot ask " + server.where() + ": " + cause.get());
  return replies;
}

}  // namespace leveret::core::redis
