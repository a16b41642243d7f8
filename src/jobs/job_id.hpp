/// The id of a job, and its forms.
#pragma once

#include <cstdint>
#include <stdexcept>
#include <string>
#include <string_view>

#include "message/ids.hpp"

namespace leveret::core {

struct job_id {
  std::string message;     ///< the job's first message, or the id that an application chose
  std::uint32_t line = 0;  ///< 0: another program gave the job the id `message`, and no result is kept under it

  /// From the form that brokers and lines have.
  [[nodiscard]] static job_id stored(std::string_view text) {
    std::string_view message;
    std::uint32_t line = 0;
    return split_job_id(text, message, line) ? job_id{std::string(message), line} : job_id{std::string(text), 0};
  }

  /// From a form that programs get: `<message>/<line>`, `<message>.<line>` for URLs, or a chosen id. Throws
  /// std::invalid_argument.
  [[nodiscard]] static job_id given(std::string_view text) {
    std::string spelled(text);
    const std::size_t dot = text.rfind('.');
    if (dot != std::string_view::npos && is_unique_id(text.substr(0, dot))) spelled[dot] = '/';
    if (spelled.find('/') == std::string::npos) spelled += "/1";
    job_id id = stored(spelled);
    if (id.line != 0) return id;
    throw std::invalid_argument("\"" + std::string(text) +
                                "\" is not a job id; give one that `send` or a list of jobs gave");
  }

  /// Whether Leveret made the id, so that no other job can ever have it.
  [[nodiscard]] bool is_made() const noexcept { return is_unique_id(message); }
  [[nodiscard]] bool is_chosen() const noexcept { return line == 1 && !is_made(); }
  [[nodiscard]] std::string text() const { return line == 0 ? message : make_job_id(message, line); }
  /// For people and programs: `order-17`, not `order-17/1`.
  [[nodiscard]] std::string shown() const { return is_chosen() ? message : text(); }
};

}  // namespace leveret::core
