// Puts servers of 127.0.0.1 at a distance: relay MICROSECONDS PORT...
//
// It prints a port of its own for each PORT. For each line of its input it then prints three counts: round trips,
// packets to the servers, and open connections. It exits when its input closes.
//
// Only answers are delayed, by the whole round trip, which halves the timers. Answers that are under way at the same
// time count as one round trip, on whichever connections, because none of them can have waited for another.
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <string>
#include <thread>

namespace {

using steady = std::chrono::steady_clock;
using buffer = std::array<char, 65536>;

std::chrono::microseconds delay;
std::atomic<long> round_trips, packets, connections;
std::atomic<steady::time_point> end_of_round_trip{steady::time_point{}};

sockaddr_in loopback(int port) { return {AF_INET, htons(static_cast<uint16_t>(port)), {htonl(INADDR_LOOPBACK)}, {}}; }

void forward_requests(int client, int server) {
  buffer bytes;
  for (ssize_t size = 0; (size = read(client, bytes.data(), bytes.size())) > 0; ++packets) {
    send(server, bytes.data(), static_cast<size_t>(size), MSG_NOSIGNAL);
  }
  shutdown(server, SHUT_WR);
}

void forward_answers(int server, int client) {
  buffer bytes;
  std::deque<std::pair<steady::time_point, std::string>> held;
  pollfd source{server, POLLIN, 0};
  while (source.fd >= 0 || !held.empty()) {
    const long left = held.empty() ? 0 : (held.front().first - steady::now()).count();
    const timespec wait{left / 1'000'000'000, left % 1'000'000'000};
    if (!held.empty() && left <= 0) {
      send(client, held.front().second.data(), held.front().second.size(), MSG_NOSIGNAL);
      held.pop_front();
    } else if (ppoll(&source, 1, held.empty() ? nullptr : &wait, nullptr) > 0) {
      const ssize_t size = read(server, bytes.data(), bytes.size());
      if (size <= 0) {
        source.fd = -1;
        continue;
      }
      const auto now = steady::now();
      auto end = end_of_round_trip.load();
      round_trips += now >= end && end_of_round_trip.compare_exchange_strong(end, now + delay) ? 1 : 0;
      held.emplace_back(now + delay, std::string(bytes.data(), static_cast<size_t>(size)));
    }
  }
  shutdown(client, SHUT_RDWR);
}

void relay(int client, sockaddr_in target) {
  const int server = socket(AF_INET, SOCK_STREAM, 0);
  if (connect(server, reinterpret_cast<sockaddr*>(&target), sizeof target) == 0) {
    const int on = 1;
    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    setsockopt(server, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    ++connections;
    std::thread requests(forward_requests, client, server);
    forward_answers(server, client);
    requests.join();
    --connections;
  }
  close(server);
  close(client);
}

void accept_clients(int listener, sockaddr_in target) {
  for (int client = 0; (client = accept(listener, nullptr, nullptr)) >= 0;) {
    std::thread(relay, client, target).detach();
  }
  std::perror("relay: cannot accept a connection");
  std::_Exit(1);
}

}  // namespace

int main(int count, char** words) {
  if (count < 3) {
    std::fputs("usage: relay MICROSECONDS PORT...\n", stderr);
    return 2;
  }
  delay = std::chrono::microseconds(std::stol(words[1]));
  for (int word = 2; word < count; ++word) {
    const int listener = socket(AF_INET, SOCK_STREAM, 0);
    sockaddr_in own = loopback(0);
    socklen_t size = sizeof own;
    auto* address = reinterpret_cast<sockaddr*>(&own);
    if (bind(listener, address, size) != 0 || listen(listener, SOMAXCONN) != 0 ||
        getsockname(listener, address, &size) != 0) {
      std::perror("relay: cannot listen");
      return 1;
    }
    std::printf("%d%c", ntohs(own.sin_port), word + 1 < count ? ' ' : '\n');
    std::thread(accept_clients, listener, loopback(std::stoi(words[word]))).detach();
  }
  while (std::fflush(stdout) == 0 && std::getchar() != EOF) {
    std::printf("%ld %ld %ld\n", round_trips.load(), packets.load(), connections.load());
  }
  std::_Exit(0);
}
