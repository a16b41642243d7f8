/// libFuzzer's target for the texts that the PostgreSQL transport reads: URLs, and the answer of a send in a
/// transaction.
///
///     fuzz/run.py --seconds 60 postgresql
///
/// The input is read as each of them, and as a password that was pasted into a URL without escapes.
#include <cstdlib>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>

#include "transports/postgresql/client/url.hpp"
#include "transports/transport.hpp"

namespace {

using namespace leveret::core;

void check(bool holds) {
  if (!holds) std::abort();
}

std::optional<postgresql::address> parsed(const std::string& rest) {
  try {
    return postgresql::parse_url("postgresql://" + rest);
  } catch (const std::invalid_argument&) {
    return std::nullopt;
  }
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const unsigned char* data, std::size_t size) {
  const std::string_view input(reinterpret_cast<const char*>(data), size);
  for (const auto& [index, holder] : read_key_holders(input)) check(2 * holder.size() <= size);

  const std::string text(input);
  if (const std::optional<postgresql::address> to = parsed(text)) {
    // The schema goes into SQL, and libpq would cut a value at a zero byte.
    check(!to->schema.empty() && to->schema.size() <= 63);
    check(to->schema.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789_") == std::string::npos);
    for (const auto& [name, value] : to->settings) check(value.find('\0') == std::string::npos);
  }

  // A password with one of these cannot be told from a URL with such a parameter, whose value may have an '@'.
  for (const char* const name : {"user=", "password", "secret"}) {
    if (text.find(name) != std::string::npos) return 0;
  }
  const std::optional<postgresql::address> to = parsed("ann:" + text + "@db/shop");
  check(!to || to->shown == "postgresql://ann@db/shop");
  return 0;
}
