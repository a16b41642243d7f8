/// What the files of the library's C ABI share: the objects behind its handles, and how errors are passed on.
#pragma once

#include <leveret/library.h>
#include <pthread.h>
#include <unistd.h>

#include <atomic>
#include <leveret/error.hpp>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>
#include <vector>

#include "codec/codec.hpp"
#include "entry/awaited_jobs.hpp"
#include "entry/send_settings.hpp"
#include "sending/client.hpp"
#include "sending/once_publisher.hpp"
#include "sending/ordered_publisher.hpp"

namespace leveret::core {

/// `getpid` without its system call, which takes longer than reading a result.
inline pid_t own_pid() {
  static pid_t pid = [] {
    pthread_atfork(nullptr, nullptr, [] { pid = ::getpid(); });
    return ::getpid();
  }();
  return pid;
}

}  // namespace leveret::core

/// The connections of a producer. A child process after a fork gets new ones at its first use of the producer: it does
/// not have the threads of its parent, and must not use the parent's sockets and locks.
struct leveret_producer {
  explicit leveret_producer(std::string broker) : url_(std::move(broker)), open_(new connection(url_)) {}
  /// In a child process, the parent's connection stays as it is.
  ~leveret_producer() {
    const connection* const open = open_;
    if (open->process == leveret::core::own_pid()) delete open;
  }
  leveret_producer(const leveret_producer&) = delete;
  leveret_producer& operator=(const leveret_producer&) = delete;

  [[nodiscard]] leveret::core::client& client() { return here().client; }
  /// The connection for jobs that are sent with LEVERET_WANT_HERE, which receives their results. Created at first use.
  [[nodiscard]] const std::shared_ptr<leveret::core::client>& asking() {
    connection& open = here();
    const std::lock_guard<std::mutex> lock(open.mutex);
    if (open.asking == nullptr) open.asking = std::make_shared<leveret::core::client>(url_, options(true));
    return open.asking;
  }
  [[nodiscard]] leveret::core::shared_messages& messages() { return here().messages; }
  void close() {
    connection& open = *open_;
    if (open.process != leveret::core::own_pid()) return;
    open.client.close();
    const std::lock_guard<std::mutex> lock(open.mutex);
    if (open.asking != nullptr) open.asking->close();
  }

 private:
  struct connection {
    const pid_t process = leveret::core::own_pid();
    leveret::core::client client;
    leveret::core::shared_messages messages{};
    std::mutex mutex{};
    std::shared_ptr<leveret::core::client> asking{};

    explicit connection(const std::string& url) : client(url, options(false)) {}
  };

  [[nodiscard]] connection& here() {
    connection* open = open_;
    if (open->process == leveret::core::own_pid()) return *open;
    auto made = std::make_unique<connection>(url_);
    return open_.compare_exchange_strong(open, made.get()) ? *made.release() : *open;
  }
  static leveret::core::client_options options(bool takes_results) {
    leveret::core::client_options o;
    o.takes_results = takes_results;  // otherwise they are kept for other programs
    return o;
  }

  const std::string url_;
  std::atomic<connection*> open_;
};

struct leveret_batch {
  leveret::core::send_settings how;
  leveret::core::line_codec codec{};
  std::string line{};
  std::shared_ptr<leveret::core::client> asking{};  // null: the program does not wait for results
  // Exactly one of these is set.
  std::unique_ptr<leveret::core::batch_publisher> packed{};
  std::unique_ptr<leveret::core::ordered_batch> ordered{};
  std::unique_ptr<leveret::core::once_batch> once{};

  // What was accepted, when the batch is finished. For `packed`, ask the publisher.
  std::vector<leveret::core::published> messages{};
  std::vector<leveret::core::ordered_batch::place> places{};
  std::uint64_t behind = 0;

  [[nodiscard]] const std::vector<leveret::core::published>& accepted() const {
    return packed ? packed->accepted() : messages;
  }
};

namespace leveret::core {

/// The error text of this thread's last failure.
inline std::string& last_error_text() {
  static thread_local std::string text;
  return text;
}

/// Runs `f`. Returns 0, or the number of the error that it threw.
template <class F>
[[nodiscard]] int guarded(F&& f) noexcept {
  try {
    f();
    return 0;
  } catch (const error& thrown) {
    last_error_text() = thrown.what();
    return static_cast<int>(thrown.code());
  } catch (const std::invalid_argument& thrown) {
    last_error_text() = thrown.what();
    return static_cast<int>(errc::invalid_argument);
  } catch (const std::exception& thrown) {
    last_error_text() = thrown.what();
    return static_cast<int>(errc::storage);
  } catch (...) {
    last_error_text() = "unknown exception";
    return static_cast<int>(errc::storage);
  }
}

/// Adds the functions for results to the library's table (library_jobs.cpp).
void set_job_functions(leveret_library& library) noexcept;

}  // namespace leveret::core
