/// A URL with several hosts leads to the one that serves.
#include <arpa/inet.h>
#include <gtest/gtest.h>
#include <sys/socket.h>
#include <unistd.h>

#include <array>
#include <string>
#include <thread>

#include "cpp/support/program.hpp"
#include "cpp/support/session.hpp"

namespace leveret::test::postgresql_hosts_test {
namespace {

TEST(postgresql_hosts, a_host_that_accepts_the_connection_and_then_closes_it_is_skipped) {
  std::string url = testing_support::postgresql_server::shared().new_url();
  const int listener = ::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  sockaddr_in at{};
  at.sin_family = AF_INET;
  at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  auto* const any = reinterpret_cast<sockaddr*>(&at);
  socklen_t size = sizeof at;
  ASSERT_EQ(::bind(listener, any, size), 0);
  ASSERT_EQ(::listen(listener, 4), 0);
  ASSERT_EQ(::getsockname(listener, any, &size), 0);
  int closed = 0;
  std::thread closer([listener, &closed] {
    for (int client = ::accept(listener, nullptr, nullptr); client >= 0;
         client = ::accept(listener, nullptr, nullptr)) {
      std::array<char, 1000> greeting{};
      if (::read(client, greeting.data(), greeting.size()) > 0) ++closed;
      ::close(client);
    }
  });
  url.insert(url.find('@') + 1, "127.0.0.1:" + std::to_string(ntohs(at.sin_port)) + ",");
  EXPECT_NO_THROW(session{url}.declare("jobs"));
  ::shutdown(listener, SHUT_RDWR);
  closer.join();
  ::close(listener);
  EXPECT_GT(closed, 0);
}

}  // namespace
}  // namespace leveret::test::postgresql_hosts_test
