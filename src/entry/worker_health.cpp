#include "entry/worker_health.hpp"

#include <algorithm>
#include <stdexcept>
#include <utility>

#include "codec/scanner.hpp"
#include "entry/metrics.hpp"

namespace leveret::core {
namespace {

/// The replacement of a child should not make the worker flap.
constexpr std::chrono::seconds kReplacement{3};
/// The time in which the loop must respond.
constexpr std::chrono::seconds kProbePatience{1};
/// A rotation may take a moment to reach all servers and poolers.
constexpr std::chrono::seconds kPasswordPatience{30};
constexpr const char* kNoWorker = "the worker is starting, or has stopped";

net::http_response probe_response(const char* status, bool ok, std::string_view detail) {
  std::string body = ok ? R"({"ok": true, "detail": )" : R"({"ok": false, "detail": )";
  json::append_string_lossy(body, detail);
  return {status, "application/json", body + '}'};
}

}  // namespace

worker_health::attached::attached(worker_health& health, const worker& running, bool has_processes) : health_(health) {
  health_.ready_until_ = has_processes ? loop::clock::now() + kReplacement : loop::clock::time_point::max();
  const std::lock_guard<std::mutex> lock(health_.mutex_);
  health_.worker_ = &running;
}

worker_health::attached::~attached() {
  const std::lock_guard<std::mutex> lock(health_.mutex_);
  health_.worker_ = nullptr;
}

void worker_health::on_child_ready() { ready_until_ = loop::clock::now() + kReplacement; }

void worker_health::on_connection(const health& now) {
  live_until_ = now.is_password_refused ? std::min(live_until_.load(), loop::clock::now() + kPasswordPatience)
                                        : loop::clock::time_point::max();
}

std::optional<worker::liveness> worker_health::check(std::chrono::milliseconds patience) const {
  const std::lock_guard<std::mutex> lock(mutex_);
  if (worker_ == nullptr) return std::nullopt;
  worker::liveness found = worker_->look(patience);
  found.live = is_live(found);
  if (found.ready && loop::clock::now() > ready_until_.load()) {
    found.ready = false;
    found.detail = "no process can run a job: they load the app, fail to, or are stopped; see the worker's log";
  }
  return found;
}

bool worker_health::has_fact(const std::string& prefix) const {
  const std::lock_guard<std::mutex> lock(mutex_);
  return worker_ != nullptr && worker_->has_fact(prefix);
}

std::unique_ptr<net::http_server> worker_health::serve(const std::string& address) const {
  try {
    return std::make_unique<net::http_server>(address, [this](const auto& request) { return respond(request); });
  } catch (const std::invalid_argument& wrong) {
    throw std::invalid_argument("cannot serve health at " + address + ": " + wrong.what());
  }
}

net::http_response worker_health::respond(const net::http_request& request) const {
  if (request.path != "/livez" && request.path != "/readyz" && request.path != "/metrics") {
    return probe_response("404 Not Found", false, "there are /livez, /readyz and /metrics");
  }
  const worker::liveness now = check(kProbePatience).value_or(worker::liveness{true, false, kNoWorker});
  if (request.path != "/metrics") {
    const bool ok = request.path == "/livez" ? now.live : now.ready;
    return probe_response(ok ? "200 OK" : "503 Service Unavailable", ok, ok ? "" : now.detail);
  }
  const std::lock_guard<std::mutex> lock(mutex_);
  const std::string measured = worker_ != nullptr ? worker_->read_measures().value_or("") : "";
  auto [type, text] = render_metrics(
      worker_metrics(now.ready, measured, worker_ != nullptr ? worker_->options().url : ""), request.accept,
      measured.empty() ? kNoWorker : "for the metrics of queues, run: leveret queues --serve HOST:PORT");
  return {"200 OK", std::move(type), std::move(text)};
}

}  // namespace leveret::core
