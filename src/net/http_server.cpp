#include "net/http_server.hpp"

#include <netdb.h>
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cerrno>
#include <charconv>
#include <cstdint>
#include <list>
#include <memory>
#include <stdexcept>
#include <system_error>
#include <utility>
#include <vector>

#include "base/signals_blocked.hpp"
#include "base/system.hpp"

namespace leveret::core::net {
namespace {

/// Whether one socket can serve IPv6 and IPv4. Some kernels and sandboxes have no IPv6.
bool has_dual_stack() {
  const int trial = ::socket(AF_INET6, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (trial < 0) return false;
  const int no = 0;
  const bool has = setsockopt(trial, IPPROTO_IPV6, IPV6_V6ONLY, &no, sizeof no) == 0;
  ::close(trial);
  return has;
}

int listen_at(const std::string& address) {
  const std::size_t colon = address.rfind(':');
  const char* const end = address.data() + address.size();
  std::uint16_t port = 0;
  const auto number = std::from_chars(colon == std::string::npos ? end : &address[colon + 1], end, port);
  if (number.ec != std::errc() || number.ptr != end) {
    throw std::invalid_argument("an address is HOST:PORT, like 127.0.0.1:8080, or :PORT");
  }
  std::string host = address.substr(0, colon);
  if (host.size() > 2 && host.front() == '[' && host.back() == ']') host = host.substr(1, host.size() - 2);
  const bool serves_both = host.empty() && has_dual_stack();
  if (serves_both) host = "::";
  addrinfo wanted{};
  wanted.ai_family = host.find(':') == std::string::npos ? AF_INET : AF_INET6;
  wanted.ai_socktype = SOCK_STREAM;
  wanted.ai_flags = AI_PASSIVE;
  addrinfo* found = nullptr;
  if (const int code = getaddrinfo(host.empty() ? nullptr : host.c_str(), &address[colon + 1], &wanted, &found)) {
    throw std::invalid_argument(gai_strerror(code) + std::string("; name an address of this machine"));
  }
  const std::unique_ptr<addrinfo, void (*)(addrinfo*)> owner(found, &freeaddrinfo);
  const int listener = ::socket(found->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  const int yes = 1;
  const int no = 0;
  if (listener < 0 || setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes) != 0 ||
      (serves_both && setsockopt(listener, IPPROTO_IPV6, IPV6_V6ONLY, &no, sizeof no) != 0) ||
      bind(listener, found->ai_addr, found->ai_addrlen) != 0 || listen(listener, SOMAXCONN) != 0) {
    const std::string why = std::generic_category().message(errno);
    if (listener >= 0) ::close(listener);
    throw std::invalid_argument(why + "; choose a free port on an address of this machine");
  }
  return listener;
}

http_response response_to(const http_request& request, const http_server::handler& respond) {
  constexpr const char* kText = "text/plain";
  if (request.is == http_request::form::malformed) return {"400 Bad Request", kText, "send HTTP/1.1 without TLS\n"};
  if (request.is == http_request::form::too_long) {
    return {"431 Request Header Fields Too Large", kText, "a request has at most 64 KiB; send fewer headers\n"};
  }
  if (request.method != "GET" && request.method != "HEAD") return {"501 Not Implemented", kText, "use GET\n"};
  try {
    return respond(request);
  } catch (const std::exception& failed) {
    return {"500 Internal Server Error", kText, failed.what()};
  }
}

class http_connection {
 public:
  explicit http_connection(int descriptor) : descriptor_(descriptor) {}
  ~http_connection() { ::close(descriptor_); }
  http_connection(const http_connection&) = delete;
  http_connection& operator=(const http_connection&) = delete;

  [[nodiscard]] pollfd wanted() const { return {descriptor_, is_sending() ? short{POLLOUT} : short{POLLIN}, 0}; }
  /// Reads or writes once. Returns false if the connection has ended.
  [[nodiscard]] bool advance(const http_server::handler& respond) { return is_sending() ? write() : read(respond); }

 private:
  [[nodiscard]] bool is_sending() const { return sent_ < response_.size(); }

  bool read(const http_server::handler& respond) {
    char part[16u << 10];
    const ssize_t size = recv(descriptor_, part, sizeof part, 0);
    if (size <= 0) return size < 0 && errno == EAGAIN;
    if (!response_.empty()) return true;  // closing with unread bytes would reset the connection, and lose the response
    const http_request request = read_http_request(request_.append(part, static_cast<std::size_t>(size)));
    if (request.is == http_request::form::incomplete) return true;
    const http_response answer = response_to(request, respond);
    response_ = std::string("HTTP/1.1 ") + answer.status + "\r\nContent-Type: " + answer.content_type +
                "\r\nContent-Length: " + std::to_string(answer.body.size()) + "\r\nConnection: close\r\n\r\n";
    if (request.method != "HEAD") response_ += answer.body;
    return write();
  }

  bool write() {
    const ssize_t size = send(descriptor_, response_.data() + sent_, response_.size() - sent_, MSG_NOSIGNAL);
    if (size < 0) return errno == EAGAIN;
    sent_ += static_cast<std::size_t>(size);
    if (!is_sending()) shutdown(descriptor_, SHUT_WR);
    return true;
  }

  const int descriptor_;
  std::string request_;
  std::string response_;
  std::size_t sent_ = 0;
};

}  // namespace

http_server::http_server(const std::string& address, handler respond)
    : respond_(std::move(respond)), listener_(listen_at(address)), stop_(os::make_event()) {
  const signals_blocked blocked;
  thread_ = std::thread([this] { serve(); });
}

http_server::~http_server() {
  os::set_event(stop_);
  thread_.join();
  ::close(stop_);
  ::close(listener_);
}

void http_server::serve() const {
  constexpr int kAcceptAgainMs = 100;
  os::name_thread("leveret-health");
  std::list<http_connection> open;  // the oldest first
  for (bool can_accept = true;;) {
    std::vector<pollfd> polled{{stop_, POLLIN, 0}, {can_accept ? listener_ : -1, POLLIN, 0}};
    for (const http_connection& each : open) polled.push_back(each.wanted());
    (void)poll(polled.data(), polled.size(), can_accept ? -1 : kAcceptAgainMs);
    if (polled[0].revents != 0) return;
    auto event = polled.begin() + 2;
    for (auto each = open.begin(); each != open.end(); ++event) {
      const bool goes_on = event->revents == 0 || each->advance(respond_);
      each = goes_on ? std::next(each) : open.erase(each);
    }
    can_accept = true;
    if (polled[1].revents == 0) continue;
    // One in each round, so that a connection is read many times before newer ones push it out.
    const int accepted = accept4(listener_, nullptr, nullptr, SOCK_NONBLOCK | SOCK_CLOEXEC);
    can_accept = accepted >= 0;  // without a free descriptor, the listener would stay readable
    if (can_accept) open.emplace_back(accepted);
    if (open.size() > kMaxHttpConnections) open.pop_front();
  }
}

}  // namespace leveret::core::net
