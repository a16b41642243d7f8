// Separate from transport.cpp, so that its fuzzer need not link the transports.
#include <charconv>

#include "transports/parts/transaction_sender.hpp"

namespace leveret::core {

// The text has `<index>:<job id in hexadecimal>,` for each.
std::map<std::size_t, std::string> read_key_holders(std::string_view answer) {
  std::map<std::size_t, std::string> holders;
  for (std::size_t end = answer.find(','); end != std::string_view::npos; end = answer.find(',')) {
    std::size_t index = 0;
    const char* const start = &answer.front();
    const char* digits = std::from_chars(start, start + end, index).ptr + 1;
    for (unsigned char byte = 0; start + end - digits >= 2; digits += 2) {
      std::from_chars(digits, digits + 2, byte, 16);
      holders[index] += static_cast<char>(byte);
    }
    answer.remove_prefix(end + 1);
  }
  return holders;
}

}  // namespace leveret::core
