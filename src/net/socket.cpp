#include "net/socket.hpp"

#include <arpa/inet.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <poll.h>
#include <signal.h>
#include <unistd.h>

#include <cerrno>
#include <cstring>
#include <system_error>
#include <thread>

#include "base/signals_blocked.hpp"
#include "base/surroundings.hpp"
#include "base/typed_text.hpp"

namespace leveret::core::net {
namespace {

std::string system_text(int code) { return std::generic_category().message(code); }

// The path in an environment variable. Empty if there is none.
std::string path_in(const char* variable) {
  const char* said = kept_variable(variable);
  return said == nullptr ? "" : kept_path(trimmed(said));
}

// Users can name other authorities with SSL_CERT_FILE and SSL_CERT_DIR, as for every OpenSSL program. OpenSSL silently
// ignores a path with `~` or a line end, and a file in UTF-16, so these are read here.
void trust_authorities(SSL_CTX* context) {
  ::SSL_CTX_set_default_verify_paths(context);
  if (const std::string folder = path_in("SSL_CERT_DIR"); !folder.empty()) {
    ::SSL_CTX_load_verify_locations(context, nullptr, folder.c_str());
  }
  X509_STORE* store = ::SSL_CTX_get_cert_store(context);
  const char* const of_openssl = std::getenv("SSL_CERT_FILE");
  const bool is_same_file = of_openssl != nullptr && of_openssl == path_in("SSL_CERT_FILE");
  if (is_same_file && sk_X509_OBJECT_num(::X509_STORE_get0_objects(store)) > 0) return;  // OpenSSL has read it
  const std::string text = read_text_file(path_in("SSL_CERT_FILE")).value_or("");
  BIO* pem = ::BIO_new_mem_buf(text.c_str(), -1);
  if (pem == nullptr) return;
  while (X509* authority = ::PEM_read_bio_X509_AUX(pem, nullptr, nullptr, nullptr)) {
    ::X509_STORE_add_cert(store, authority);
    ::X509_free(authority);
  }
  ::BIO_free(pem);
  ::ERR_clear_error();  // the end of the text counts as an error
}

// The remedy for an authority that is not trusted.
std::string authority_remedy() {
  const std::string path = path_in("SSL_CERT_FILE");
  const std::optional<std::string> text = read_text_file(path);
  if (path.empty() || (text && (text->empty() || text->find("-----BEGIN ") != std::string::npos))) {
    return "SSL_CERT_FILE names another authority";
  }
  return "SSL_CERT_FILE names " + path + (text ? ", which has no certificate in PEM format" : ", which cannot be read");
}

// The remedy for a certificate that was not accepted.
std::string certificate_remedy(long verdict, const peer& to) {
  switch (verdict) {
    case X509_V_ERR_HOSTNAME_MISMATCH:
    case X509_V_ERR_IP_ADDRESS_MISMATCH:
      return "it is for others than " + to.host + ": connect by a name that it lists";
    case X509_V_ERR_CERT_HAS_EXPIRED:
      return "renew it";
    case X509_V_ERR_CERT_NOT_YET_VALID:
      return "compare the clocks";
    default:
      return to.cacertfile.empty() ? authority_remedy() : "cacertfile= names another authority";
  }
}

// The newest entry of OpenSSL's error queue, as text.
std::string tls_text() {
  const unsigned long code = ::ERR_peek_last_error();
  ::ERR_clear_error();
  if (code == 0) return "the connection was closed";
  const int number = ERR_GET_REASON(code);
  if (number == SSL_R_TLSV1_ALERT_PROTOCOL_VERSION || number == SSL_R_UNSUPPORTED_PROTOCOL) {
    return "the server does not speak TLS 1.2 or newer";
  }
  const char* const reason = ::ERR_reason_error_string(code);
  const std::string text = reason != nullptr ? reason : "TLS error " + std::to_string(code);
  const bool is_about_client = number == SSL_R_TLSV13_ALERT_CERTIFICATE_REQUIRED ||
                               number == SSL_R_TLSV1_ALERT_UNKNOWN_CA || number == SSL_R_SSLV3_ALERT_BAD_CERTIFICATE ||
                               number == SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED;
  return is_about_client ? "the server wants a valid client certificate (" + text + ")" : text;
}

// Returns why the authorities or the client's certificate cannot be used, or an empty text.
std::string load_certificates(SSL_CTX* context, const peer& to) {
  const auto unusable = [](const std::string& path, const char* wanted) {
    return path +
           (::access(kept_path(path).c_str(), R_OK) != 0 ? " cannot be read (" + system_text(errno) + ")"
                                                         : " is not usable (" + tls_text() + ")") +
           "; name a PEM file with " + wanted;
  };
  if (to.cacertfile.empty()) {
    trust_authorities(context);
  } else if (::SSL_CTX_load_verify_locations(context, kept_path(to.cacertfile).c_str(), nullptr) != 1) {
    return unusable(to.cacertfile, "the server's authority in cacertfile=");
  }
  if (to.certfile.empty()) return {};
  ::SSL_CTX_set_default_passwd_cb(context, [](char*, int, int, void*) { return 0; });  // or it would ask the terminal
  if (::SSL_CTX_use_certificate_chain_file(context, kept_path(to.certfile).c_str()) != 1) {
    return unusable(to.certfile, "the client's certificate in certfile=");
  }
  const std::string& key = to.keyfile.empty() ? to.certfile : to.keyfile;
  const bool has_key = ::SSL_CTX_use_PrivateKey_file(context, kept_path(key).c_str(), SSL_FILETYPE_PEM) == 1 &&
                       ::SSL_CTX_check_private_key(context) == 1;
  return has_key ? "" : unusable(key, "the certificate's unencrypted key in keyfile=");
}

}  // namespace

// Shared with the thread that resolves the name. getaddrinfo can block as long as a name server is silent, and neither
// heartbeats nor `close` may wait for it. So that thread is detached, and its answer is dropped if it is no longer
// wanted.
struct socket::lookup {
  std::mutex mutex;
  reactor* target = nullptr;  // null: the answer is no longer wanted
  std::function<void()> wake;
  bool done = false;
  std::vector<address> found;
  std::string error;
};

namespace {

template <class Address>
int resolve(const std::string& host, std::uint16_t port, int flags, std::vector<Address>& found) {
  addrinfo hints{};
  hints.ai_family = AF_UNSPEC;
  hints.ai_socktype = SOCK_STREAM;
  hints.ai_flags = AI_NUMERICSERV | flags;
  addrinfo* list = nullptr;
  const int status = ::getaddrinfo(host.c_str(), std::to_string(port).c_str(), &hints, &list);
  if (status != 0) return status;
  for (const addrinfo* entry = list; entry != nullptr; entry = entry->ai_next) {
    Address a;
    std::memcpy(&a.bytes, entry->ai_addr, entry->ai_addrlen);
    a.size = entry->ai_addrlen;
    a.family = entry->ai_family;
    found.push_back(a);
  }
  ::freeaddrinfo(list);
  return 0;
}

}  // namespace

socket::socket(reactor& r, peer where) : reactor_(r), where_(std::move(where)) {}

socket::~socket() { close(); }

void socket::open(std::function<void()> wake) {
  stage_ = stage::resolving;
  lookup_ = std::make_shared<lookup>();
  if (resolve(where_.host, where_.port, AI_NUMERICHOST, lookup_->found) == 0) {
    lookup_->done = true;
    reactor_.at_round_end(std::move(wake));
    return;
  }
  lookup_->target = &reactor_;
  lookup_->wake = std::move(wake);
  const signals_blocked blocked;  // for the new thread; this one may be the program's (reactor::lend_thread)
  std::thread([shared = lookup_, host = where_.host, port = where_.port] {
    std::vector<address> found;
    const int status = resolve(host, port, 0, found);
    const std::lock_guard lock(shared->mutex);
    shared->found = std::move(found);
    if (status != 0) shared->error = ::gai_strerror(status);
    shared->done = true;
    if (shared->target != nullptr) shared->target->post(std::move(shared->wake));
  }).detach();
}

socket::progress socket::advance() {
  switch (stage_) {
    case stage::idle:
      error_ = "not opened";
      return progress::failed;
    case stage::resolving: {
      {
        const std::lock_guard lock(lookup_->mutex);
        if (!lookup_->done) return progress::pending;
        addresses_ = std::move(lookup_->found);
        if (addresses_.empty()) {
          error_ = "the host name cannot be resolved (" + lookup_->error + ")";
          return progress::failed;
        }
      }
      lookup_.reset();
      return connect_next();
    }
    case stage::connecting: {
      int code = 0;
      socklen_t size = sizeof code;
      if (::getsockopt(descriptor_, SOL_SOCKET, SO_ERROR, &code, &size) != 0) code = errno;
      if (code == EINPROGRESS || code == EAGAIN) return progress::pending;
      if (code == 0) {
        // A spurious wake-up has no error either. Only the address of the peer proves the connection.
        sockaddr_storage peer{};
        socklen_t peer_size = sizeof peer;
        if (::getpeername(descriptor_, reinterpret_cast<sockaddr*>(&peer), &peer_size) != 0) return progress::pending;
        return start_tls();
      }
      error_ = system_text(code);
      return connect_next();
    }
    case stage::handshaking:
      return handshake();
    case stage::open:
      return progress::ready;
  }
  return progress::failed;
}

socket::progress socket::connect_next() {
  while (next_address_ < addresses_.size()) {
    const address& a = addresses_[next_address_++];
    if (descriptor_ >= 0) ::close(descriptor_);
    descriptor_ = ::socket(a.family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (descriptor_ < 0) {
      error_ = system_text(errno);
      continue;
    }
    const int on = 1;
    ::setsockopt(descriptor_, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    stage_ = stage::connecting;
    wanted_ = POLLOUT;
    if (::connect(descriptor_, reinterpret_cast<const sockaddr*>(&a.bytes), a.size) == 0) return start_tls();
    if (errno == EINPROGRESS) return progress::pending;
    error_ = system_text(errno);
  }
  return progress::failed;
}

socket::progress socket::start_tls() {
  if (!where_.tls) {
    stage_ = stage::open;
    wanted_ = POLLIN;
    return progress::ready;
  }
  context_ = ::SSL_CTX_new(::TLS_client_method());
  if (context_ == nullptr) {
    error_ = "TLS cannot be set up: " + tls_text();
    return progress::failed;
  }
  ::SSL_CTX_set_min_proto_version(context_, TLS1_2_VERSION);
  ::SSL_CTX_set_mode(context_,
                     SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER | SSL_MODE_RELEASE_BUFFERS);
  error_ = load_certificates(context_, where_);
  if (!error_.empty()) return progress::failed;
  ::SSL_CTX_set_verify(context_, where_.verify ? SSL_VERIFY_PEER : SSL_VERIFY_NONE, nullptr);
  tls_ = ::SSL_new(context_);
  if (tls_ == nullptr || ::SSL_set_fd(tls_, descriptor_) != 1) {
    error_ = "TLS cannot be set up: " + tls_text();
    return progress::failed;
  }
  in6_addr ip{};
  const bool is_ip =
      ::inet_pton(AF_INET, where_.host.c_str(), &ip) == 1 || ::inet_pton(AF_INET6, where_.host.c_str(), &ip) == 1;
  if (is_ip) {
    ::X509_VERIFY_PARAM_set1_ip_asc(::SSL_get0_param(tls_), where_.host.c_str());
  } else {
    ::SSL_set_tlsext_host_name(tls_, where_.host.c_str());
    ::SSL_set1_host(tls_, where_.host.c_str());
  }
  stage_ = stage::handshaking;
  return handshake();
}

socket::progress socket::handshake() {
  ::ERR_clear_error();
  const int result = ::SSL_connect(tls_);
  if (result == 1) {
    stage_ = stage::open;
    wanted_ = POLLIN;
    return progress::ready;
  }
  const int code = ::SSL_get_error(tls_, result);
  if (code == SSL_ERROR_WANT_READ || code == SSL_ERROR_WANT_WRITE) {
    wanted_ = code == SSL_ERROR_WANT_READ ? POLLIN : POLLOUT;
    return progress::pending;
  }
  const long verdict = ::SSL_get_verify_result(tls_);
  if (where_.verify && verdict != X509_V_OK) {
    ::ERR_clear_error();
    error_ = std::string("the server's certificate is not accepted: ") + ::X509_verify_cert_error_string(verdict) +
             " (" + certificate_remedy(verdict, where_) + ")";
  } else {
    error_ = "the TLS handshake failed: " + tls_text() + " (is it a TLS port?)";
  }
  return progress::failed;
}

socket::io socket::tls_ended(int result, const char* verb) {
  const int code = ::SSL_get_error(tls_, result);
  if (code == SSL_ERROR_WANT_READ || code == SSL_ERROR_WANT_WRITE) {
    wanted_ = code == SSL_ERROR_WANT_READ ? POLLIN : POLLOUT;
    return io::again;
  }
  error_ = code == SSL_ERROR_ZERO_RETURN             ? "the server closed the connection"
           : code == SSL_ERROR_SYSCALL && errno != 0 ? system_text(errno)
                                                     : std::string("TLS ") + verb + " failed: " + tls_text();
  return io::closed;
}

socket::io socket::read(const iovec* parts, int count, std::size_t& size) {
  size = 0;
  if (tls_ != nullptr) {
    ::ERR_clear_error();
    errno = 0;
    const int got = ::SSL_read(tls_, parts[0].iov_base, static_cast<int>(parts[0].iov_len));
    if (got <= 0) return tls_ended(got, "reading");
    size = static_cast<std::size_t>(got);
    return io::some;
  }
  const ssize_t got = ::readv(descriptor_, parts, count);
  if (got > 0) {
    size = static_cast<std::size_t>(got);
    return io::some;
  }
  if (got < 0 && (errno == EAGAIN || errno == EINTR)) return io::again;
  error_ = got == 0 ? "the server closed the connection" : system_text(errno);
  return io::closed;
}

socket::io socket::write(const iovec* parts, int count, std::size_t& size) {
  size = 0;
  if (tls_ != nullptr) {
    ::ERR_clear_error();
    errno = 0;
    const int put = ::SSL_write(tls_, parts[0].iov_base, static_cast<int>(parts[0].iov_len));
    if (put <= 0) return tls_ended(put, "writing");
    size = static_cast<std::size_t>(put);
    return io::some;
  }
  msghdr head{};
  head.msg_iov = const_cast<iovec*>(parts);
  head.msg_iovlen = static_cast<std::size_t>(count);
  const ssize_t put = ::sendmsg(descriptor_, &head, MSG_NOSIGNAL);
  if (put >= 0) {
    size = static_cast<std::size_t>(put);
    return io::some;
  }
  if (errno == EAGAIN || errno == EINTR) return io::again;
  error_ = system_text(errno);
  return io::closed;
}

bool socket::holds_input() const noexcept { return tls_ != nullptr && ::SSL_has_pending(tls_) == 1; }

void socket::close() {
  if (lookup_) {
    const std::lock_guard lock(lookup_->mutex);
    lookup_->target = nullptr;
  }
  lookup_.reset();
  if (tls_ != nullptr) ::SSL_free(tls_);
  if (context_ != nullptr) ::SSL_CTX_free(context_);
  tls_ = nullptr;
  context_ = nullptr;
  if (descriptor_ >= 0) ::close(descriptor_);
  descriptor_ = -1;
  stage_ = stage::idle;
}

}  // namespace leveret::core::net
