/// The object behind `_core.Client`, and what its methods in several files share.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <leveret/error.hpp>
#include <memory>
#include <mutex>
#include <new>
#include <optional>
#include <string>
#include <type_traits>
#include <utility>
#include <vector>

#include "base/wall_clock.hpp"
#include "bindings.hpp"
#include "gil.hpp"
#include "sending/client.hpp"

namespace leveret::bindings {

class client_handle {
 public:
  client_handle(const std::string& url, double publish_deadline, std::size_t batch_bytes, double linger, bool capture,
                std::optional<std::int64_t> keep_finished)
      : url_(url) {
    core::client_options options;
    if (keep_finished) options.lim.keep_finished = std::chrono::seconds(*keep_finished);
    if (capture) {
      captured_ = std::make_shared<captured>();
      options.on_publish = [kept = captured_](const core::message& m) {
        const std::lock_guard<std::mutex> lock(kept->mutex);
        const core::unix_ms delay = m.due == 0 || m.due == core::kNeverDue ? 0 : m.due - core::wall_clock_now();
        kept->messages.push_back({m.id, m.queue, delay, std::string(m.data.view())});
      };
    }
    options.publish_deadline = std::chrono::milliseconds(static_cast<std::int64_t>(publish_deadline * 1000));
    options.batch_bytes = batch_bytes;
    options.linger = std::chrono::microseconds(static_cast<std::int64_t>(linger * 1e6));
    const gil_released released;
    client_ = std::make_shared<core::client>(url, options);
  }
  client_handle(const client_handle&) = delete;
  client_handle& operator=(const client_handle&) = delete;
  ~client_handle() {
    if (!client_) return;
    const gil_released released;
    client_.reset();
  }

  /// A separate reference, because another thread may close the client during the call.
  [[nodiscard]] std::shared_ptr<core::client> get() const {
    if (!client_)
      throw closed("cannot use this connection: it belongs to the parent process; open a new one after fork");
    return client_;
  }

  void set_waiter(nb::object waiter) { waiter_ = std::move(waiter); }
  [[nodiscard]] bool has_waiter() const noexcept { return waiter_.is_valid(); }

  /// Calls `function` without the GIL. A waiter may do that on another thread, and may raise before it has finished.
  /// Other greenlets overwrite this stack in the meantime. So `function` must own all that it uses: no Python objects.
  template <class Function>
  void wait_for(Function function) const {
    if (has_waiter()) {
      waiter_(nb::cpp_function([once = std::make_shared<std::function<void()>>(std::move(function))] {
        const gil_released released;
        std::exchange(*once, nullptr)();  // destroys it here, which may wait too
      }));
    } else {
      const gil_released released;
      function();
    }
  }

  [[nodiscard]] const std::string& url() const noexcept { return url_; }

  /// [(message id, queue, delay in ms, lines)…] published since the last call, if the client captures them.
  [[nodiscard]] list_of<tuple_of<nb::str, nb::str, int, nb::bytes>> take_captured() {
    std::vector<captured_message> messages;
    if (captured_) {
      const std::lock_guard<std::mutex> lock(captured_->mutex);
      messages.swap(captured_->messages);
    }
    nb::list out;
    for (const captured_message& m : messages) {
      out.append(nb::make_tuple(m.id, m.queue, m.delay_ms, nb::bytes(m.lines.data(), m.lines.size())));
    }
    return out;
  }

  void close(double grace) {
    const std::shared_ptr<core::client> client = get();
    const gil_released released;
    client->close(std::chrono::milliseconds(static_cast<std::int64_t>(grace * 1000)));
  }

  /// For the child after a fork: the client's threads and locks do not exist there, so it can neither be used nor
  /// closed.
  void abandon() noexcept {
    if (client_) static_cast<void>(new (std::nothrow) std::shared_ptr<core::client>(std::move(client_)));
    client_.reset();
  }
  [[nodiscard]] bool is_abandoned() const noexcept { return !client_; }

 private:
  struct captured_message {
    std::string id;
    std::string queue;
    std::int64_t delay_ms = 0;
    std::string lines;
  };
  struct captured {
    std::mutex mutex;
    std::vector<captured_message> messages;
  };
  std::string url_;
  nb::object waiter_;
  std::shared_ptr<captured> captured_;
  std::shared_ptr<core::client> client_;
};

template <class Function>
auto without_gil(const client_handle& self, Function&& function) {
  const std::shared_ptr<core::client> client = self.get();
  const gil_released released;
  return function(*client);
}

/// Makes a method of `_core.Client` of one that only needs the GIL released.
template <class Result, class... Arguments>
auto blocking(Result (core::client::*method)(Arguments...)) {
  return [method](const client_handle& self, const std::decay_t<Arguments>&... arguments) {
    return without_gil(self, [&](core::client& c) { return (c.*method)(arguments...); });
  };
}

/// The object behind `_core.Envelope`. It never changes, and may serve many sends.
struct timed_envelope {
  core::envelope to;
  core::start_time start;

  /// For jobs that are sent now.
  [[nodiscard]] core::envelope now() const {
    core::envelope e = to;
    e.due = start.due();
    return e;
  }
};

/// [(message id, jobs)…]
[[nodiscard]] nb::list messages_to_python(const std::vector<core::published>& messages);
/// What `Message` in python/leveret/_admin/jobs/stored.py is made of.
[[nodiscard]] nb::dict message_to_python(const core::browsed_message& entry);

/// Adds what sends in a transaction need to the module and to its class `Client`.
void init_transaction(nb::module_& m, nb::class_<client_handle>& client);
/// The same for many jobs.
void init_send_many(nb::class_<client_handle>& client);
/// The same for gates.
void init_gates(nb::module_& m, nb::class_<client_handle>& client);
void init_gate_names(nb::module_& m);
/// The same for ending jobs by hand.
void init_ending(nb::module_& m, nb::class_<client_handle>& client);

}  // namespace leveret::bindings
