/// What health checks and Prometheus learn about a worker, also before it has started and after it has stopped.
#pragma once

#include <atomic>
#include <chrono>
#include <memory>
#include <mutex>
#include <optional>
#include <string>

#include "net/http_server.hpp"
#include "worker/worker.hpp"

namespace leveret::core {

/// Thread-safe.
class worker_health {
 public:
  /// The answers are about this worker while the object exists.
  class attached {
   public:
    attached(worker_health& health, const worker& running, bool has_processes);
    ~attached();
    attached(const attached&) = delete;
    attached& operator=(const attached&) = delete;

   private:
    worker_health& health_;
  };

  /// A child process can run jobs. The worker stops being ready soon after the last call.
  void on_child_ready();
  /// Call this each second, so that the time of a refused password does not depend on how often probes come.
  void on_connection(const health& now);
  /// False if only a restart can help the worker.
  [[nodiscard]] bool is_live(const worker::liveness& found) const {
    return found.live && (!found.is_locked_out || loop::clock::now() < live_until_.load());
  }

  /// Nullopt if no worker runs. Blocks for at most `patience`.
  [[nodiscard]] std::optional<worker::liveness> check(std::chrono::milliseconds patience) const;
  /// Whether the worker knows a fact whose name starts with `prefix`. Blocks for at most a second.
  [[nodiscard]] bool has_fact(const std::string& prefix) const;

  /// Serves /livez, /readyz and /metrics like python/leveret/_monitoring/server.py. Throws std::invalid_argument.
  [[nodiscard]] std::unique_ptr<net::http_server> serve(const std::string& address) const;

 private:
  [[nodiscard]] net::http_response respond(const net::http_request& request) const;

  std::atomic<loop::clock::time_point> ready_until_{loop::clock::time_point::max()};
  std::atomic<loop::clock::time_point> live_until_{loop::clock::time_point::max()};  // while a password is refused
  mutable std::mutex mutex_;  // keeps `worker_` attached during a question
  const worker* worker_ = nullptr;
};

}  // namespace leveret::core
