/// Causes and remedies for errors of a Redis server.
#pragma once

#include <string>

#include "transports/stores/redis/url.hpp"

namespace leveret::core::redis {

/// Adds cause and remedy to an error reply ("CODE and words").
[[nodiscard]] std::string explained(const std::string& error);
/// The same for an error reply to AUTH. Never repeats the password, although some servers do.
[[nodiscard]] std::string login_refused(const std::string& error, const endpoint& where);
/// The same for an error reply to SELECT.
[[nodiscard]] std::string database_refused(const std::string& error, const endpoint& where);

}  // namespace leveret::core::redis
