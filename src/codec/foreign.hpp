/// A foreign object has no room for an id and for errors. So a worker that publishes it again wraps it in a job:
/// `{"id":…,"task":"work","args":[{…}],"foreign_object":true,"retry_count":1}`. Older workers ignore the mark, and pass
/// the same object to the same task.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>

namespace leveret::core {

/// The most bytes of JSON for the AMQP headers that a foreign object gets.
inline constexpr std::size_t kMaxPlainHeaderBytes = 16u << 10;
/// The other names belong to brokers and libraries.
[[nodiscard]] inline bool is_application_header(std::string_view name) { return name.substr(0, 2) != "x-"; }
/// Whether the text is a flat JSON object on one line, within that size.
[[nodiscard]] bool are_plain_headers(std::string_view text);
/// The job for a valid foreign object with such headers, without an id. The object itself if it cannot be wrapped.
[[nodiscard]] std::string with_plain_headers(std::string_view object, std::string_view task, std::uint32_t retry_count,
                                             std::string_view headers);
/// Whether a job's line can have this id. Another program may have chosen any message id.
[[nodiscard]] bool fits_as_id(std::string_view id);
/// The job for a foreign object, still without its id. Empty if there is no task, or the job would be refused.
[[nodiscard]] std::string wrap_foreign(std::string_view object, std::string_view id, std::string_view task);
/// The foreign object that a valid line wraps. Empty if it wraps none.
[[nodiscard]] std::string_view wrapped_object(std::string_view line);
/// The body in one line, if it is one JSON object that is written over several. Otherwise empty.
[[nodiscard]] std::string joined_object(std::string_view data);
/// The foreign object with another `retry_count`.
[[nodiscard]] std::string with_retry_count(std::string_view object, std::uint32_t retry_count);

}  // namespace leveret::core
