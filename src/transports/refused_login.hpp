/// What all transports do if a server refuses their login: see docs/adr/0078-a-refused-password.md.
#pragma once

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <leveret/error.hpp>
#include <string>

#include "base/refusing_server.hpp"
#include "message/ids.hpp"
#include "transports/transport.hpp"

namespace leveret::core {

/// Thrown if a transport's first login is refused.
struct login_refused_error : broker_unavailable {
  using broker_unavailable::broker_unavailable;
};

/// The pause after a refusal that follows `earlier` ones: about 2, 4, 8, 16 and then 20 s. Unlike full jitter it is
/// never short, because hosted servers block an address after many failed logins.
[[nodiscard]] inline std::chrono::milliseconds refusal_backoff(std::uint32_t earlier, const transport_limits& lim) {
  const auto most = std::min(20 * lim.reconnect_min * (1 << std::min(earlier, 10u)), 2 * lim.reconnect_max);
  return most - full_jitter(0, most / 5, most / 5, system_random());
}

inline void warn_of_refusal(loop& l, const transport_limits& lim, const std::string& why) {
  if (!lim.warn) return;
  l.post([warn = lim.warn, why] { warn("login_refused", why + "; if the URL has changed, restart this worker"); });
}

}  // namespace leveret::core
