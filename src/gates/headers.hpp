/// The headers in which a message carries its permits and the place of its steps.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "message/message.hpp"

namespace leveret::core {

/// The permits that the single job of a message has, or has when it leaves its gate: see `permits`.
inline constexpr const char* kHeaderPermit = "x-leveret-permit";
/// A digit for each limit of a job with several: how often it has waited there without its earlier permits.
inline constexpr const char* kHeaderWaits = "x-leveret-waits";
/// The gate with the steps of the message's single job, which has waited.
inline constexpr const char* kHeaderSteps = "x-leveret-steps";

/// The content of kHeaderPermit.
struct permits {
  std::string ticket;  ///< names the message in the permits of these gates; the same in messages that replace it
  std::string origin;  ///< the queue to which the job's retries go
  std::vector<std::string> gates;
};
/// The fields with line feeds between them.
[[nodiscard]] std::string permits_text(const permits& held);
/// Nullopt if the header is missing or malformed.
[[nodiscard]] std::optional<permits> permits_of(const message& m);

}  // namespace leveret::core
