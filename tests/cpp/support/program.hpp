/// A child process that takes commands line by line, such as a test's private broker or a proxy. It exits when its
/// standard input closes, which happens at the latest when the test's process exits or is killed.
#pragma once

#include <sys/types.h>

#include <memory>
#include <string>
#include <vector>

namespace leveret::testing_support {

class program {
 public:
  /// Starts it. Throws std::runtime_error when that fails.
  explicit program(const std::vector<std::string>& arguments);
  /// Closes its standard input and waits for its end. The current test fails if it exits with an error.
  ~program();
  program(const program&) = delete;
  program& operator=(const program&) = delete;

  /// Returns the next line it prints. Throws std::runtime_error at the end of its output.
  std::string read_line();
  /// Sends a line and returns the text after "ok". Throws std::runtime_error for any other answer.
  std::string command(const std::string& line);

 private:
  pid_t pid_ = -1;
  int in_ = -1;
  int out_ = -1;
  std::string what_;
  std::string buffer_;
};

/// A TCP port of 127.0.0.1 for a server that is told its port, and is started only later. No other test is given it
/// while this process lives. Not thread-safe.
[[nodiscard]] int free_port();

/// A private RabbitMQ node, started at first use and ended with the test's process. `LEVERET_TEST_AMQP` names a broker
/// to use instead; it can't be stopped by tests then.
class rabbitmq_node {
 public:
  static rabbitmq_node& shared();
  [[nodiscard]] const std::string& url() const { return url_; }
  [[nodiscard]] int port() const;
  /// The url of the same broker by another port (a proxy's).
  [[nodiscard]] std::string url_at(int port) const;
  void command(const std::string& line);
  /// Fails the current test if a process of the shared node has crashed, unless the command `expect` has allowed it.
  static void check_shared();

  rabbitmq_node();

 private:
  std::string url_;
  std::unique_ptr<program> process_;
};

/// A private Redis server. tests/support/redis_server.py lists its commands.
class redis_server {
 public:
  /// Starts it, with more lines of configuration.
  explicit redis_server(const std::vector<std::string>& config = {});
  [[nodiscard]] const std::string& url() const { return url_; }
  [[nodiscard]] int port() const;
  std::string command(const std::string& line) { return process_.command(line); }

 private:
  program process_;
  std::string url_;
};

/// A private PostgreSQL server. tests/support/postgresql_server.py lists its commands.
class postgresql_server {
 public:
  /// One for all tests of this process that leave it running. It starts at first use.
  static postgresql_server& shared();
  /// Starts it, with more lines of configuration.
  explicit postgresql_server(const std::vector<std::string>& config = {});
  /// It has no query.
  [[nodiscard]] const std::string& url() const { return url_; }
  /// `url` with the name of a schema that does not exist yet.
  [[nodiscard]] std::string new_url() { return url_ + "?schema=test_" + std::to_string(++schemas_); }
  [[nodiscard]] int port() const;
  std::string command(const std::string& line) { return process_.command(line); }
  /// Runs statements of one line as a superuser. Returns their rows, with spaces between rows and `|` between columns.
  std::string sql(const std::string& statements) { return command("sql " + statements); }

 private:
  program process_;
  std::string url_;
  int schemas_ = 0;
};

/// Runs tests/support/proxy.py in front of `port`.
class proxy {
 public:
  explicit proxy(int port);
  [[nodiscard]] int port() const { return port_; }
  void command(const std::string& line) { (void)process_.command(line); }
  [[nodiscard]] int cuts() { return std::stoi(process_.command("cuts")); }
  [[nodiscard]] int count() { return std::stoi(process_.command("count")); }
  /// Whether an open connection has recently passed this word to its client.
  [[nodiscard]] bool passed(const std::string& word) { return std::stoi(process_.command("passed " + word)) > 0; }

 private:
  program process_;
  int port_;
};

}  // namespace leveret::testing_support
