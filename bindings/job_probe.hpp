/// What leveret.CurrentJob asks and tells the worker while an attempt runs.
#pragma once

#include <atomic>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>

#include "arguments.hpp"
#include "bindings.hpp"
#include "codec/caught.hpp"
#include "codec/json_fields.hpp"
#include "codec/progressed.hpp"
#include "codec/record_lines.hpp"
#include "gates/commands.hpp"
#include "handlers/job_control.hpp"
#include "pools/child.hpp"

namespace leveret::bindings {

/// Tells whether the worker is stopping, as long as the job runs. The job's frame and a Python object share it.
/// Destroyed with the GIL.
struct stop_flag {
  std::atomic<const std::atomic<bool>*> stopping{nullptr};
  core::job_control* control = nullptr;  // may be null; only read while `stopping` is set
  std::string id;
  core::unix_ms id_since = 0;
  std::string reply;
  std::string message_id;
  std::string_view line;  // only read while `stopping` is set, like the next one
  std::string_view worker;
  std::optional<core::unix_ms> first_since;  // none for a foreign object, whose id a kill may change
  bool starts_once = false;
  bool kept_step = false;
  nb::object steps;  // the attempt's leveret._workflows.steps.Steps, from its first step until the handler has ended
};

class job_probe {
 public:
  explicit job_probe(std::shared_ptr<stop_flag> flag) : flag_(std::move(flag)) {}
  [[nodiscard]] bool stopping() const noexcept {
    const std::atomic<bool>* stopping = flag_->stopping.load(std::memory_order_acquire);
    return stopping != nullptr && stopping->load(std::memory_order_acquire);
  }
  [[nodiscard]] std::optional<core::unix_ms> grace_left() const {
    const core::unix_ms end = stopping() && flag_->control != nullptr ? flag_->control->grace_end() : 0;
    return end == 0 ? std::nullopt : std::optional(end - core::coarse_wall_now());
  }
  [[nodiscard]] bool cancelled() const {
    return running() && flag_->control != nullptr && flag_->control->is_cancelled(flag_->id, flag_->id_since);
  }
  [[nodiscard]] std::string caught() const {
    return running() && flag_->first_since ? core::caught_state(flag_->line) : std::string();
  }
  [[nodiscard]] core::unix_ms expires_at() const {
    if (!running() || !flag_->first_since) return 0;
    return core::json::number_of<core::unix_ms>(core::member_of(flag_->line, "expires_at"));
  }
  void set_progress(const std::string& body) const {
    if (running() && flag_->control != nullptr) flag_->control->progress(flag_->id, flag_->reply, body);
  }
  [[nodiscard]] std::optional<std::tuple<std::string, core::unix_ms, core::unix_ms>> use_steps() const {
    if (!running() || !flag_->first_since) return std::nullopt;
    const std::string gate = core::steps_gate(flag_->id, *flag_->first_since);
    if (flag_->control != nullptr) flag_->control->has_steps(flag_->message_id, flag_->id, gate);
    return std::tuple(gate, *flag_->first_since, flag_->id_since);
  }
  [[nodiscard]] bool has_steps() const { return running() && core::has_steps(flag_->line); }
  [[nodiscard]] bool starts_once() const noexcept { return flag_->starts_once; }
  void kept_step() const {
    flag_->kept_step = true;
    if (running() && flag_->control != nullptr) flag_->control->kept_step(flag_->message_id, flag_->id);
  }
  [[nodiscard]] nb::object to_record() const {
    if (!running()) return nb::none();
    const nb::bytes line(flag_->line.data(), flag_->reply.empty() ? 0 : flag_->line.size());
    return nb::make_tuple(text(flag_->id), line, text(flag_->worker));
  }
  [[nodiscard]] nb::object steps() const { return flag_->steps.is_valid() ? flag_->steps : nb::none(); }
  void set_steps(nb::object steps) const {
    if (running() && !flag_->steps.is_valid()) flag_->steps = std::move(steps);
  }
  /// False also while the handler cleans up after the grace period, so that no step begins.
  [[nodiscard]] bool running() const noexcept {
    return flag_->stopping.load(std::memory_order_acquire) != nullptr && !core::is_cut_off();
  }

 private:
  std::shared_ptr<stop_flag> flag_;
};

}  // namespace leveret::bindings
