/// Reads the parts that the URLs of brokers and stores have in common.
#pragma once

#include <charconv>
#include <cstdint>
#include <stdexcept>
#include <string>
#include <string_view>

#include "base/text.hpp"

namespace leveret::core {

struct decoded_text {
  std::string text;
  bool has_lone_percent = false;  ///< a '%' without two hexadecimal digits, which stays in `text`
};

[[nodiscard]] inline decoded_text percent_decoded(std::string_view text) {
  decoded_text out;
  for (std::size_t i = 0; i < text.size(); ++i) {
    unsigned char byte = 0;
    const char* const digits = text.data() + i + 1;
    if (text[i] == '%' && i + 2 < text.size() && std::from_chars(digits, digits + 2, byte, 16).ptr == digits + 2) {
      out.text += static_cast<char>(byte);
      i += 2;
    } else {
      out.text += text[i];
      if (text[i] == '%') out.has_lone_percent = true;
    }
  }
  return out;
}

/// Throws std::invalid_argument for an invalid part of a URL. The error has the name `part`, and never its text.
struct url_reader {
  const char* server;  ///< for errors, such as "Redis"
  const char* form;    ///< for errors: an example

  [[noreturn]] void refuse(const std::string& why) const {
    throw std::invalid_argument(std::string("cannot use the ") + server + " url: " + why + "; the form is " + form);
  }

  [[nodiscard]] std::string decode(std::string_view text, const std::string& part) const {
    const decoded_text out = percent_decoded(text);
    if (out.has_lone_percent) refuse("a '%' in its " + part + " is not followed by two hexadecimal digits (write %25)");
    if (out.text.find('\0') != std::string::npos) refuse("its " + part + " holds a zero byte");
    return out.text;
  }

  [[nodiscard]] std::uint32_t number(std::string_view text, std::uint32_t most, const std::string& part) const {
    std::uint64_t value = 0;
    if (text.empty()) refuse("its " + part + " is empty");
    for (const char c : text) {
      if (c < '0' || c > '9') refuse("its " + part + " is not a number");
      value = value * 10 + static_cast<std::uint64_t>(c - '0');
      if (value > most) refuse("its " + part + " is larger than " + std::to_string(most));
    }
    return static_cast<std::uint32_t>(value);
  }

  /// Reads `host:port` or `[IPv6]:port`. A part that is missing keeps its value.
  void read_address(std::string_view text, std::string& host, std::uint16_t& port) const {
    if (text.substr(0, 1) == "[") {
      if (text.find(']') == std::string_view::npos) refuse("its '[' has no ']'");
      host = take_until(text, ']').substr(1);
      if (host.find(':') == std::string::npos) refuse("the brackets hold no IPv6 address");
      if (!text.empty() && text.front() != ':') refuse("only a port may follow the ']'");
    } else {
      if (text.find(':') != text.rfind(':')) refuse("its host holds several ':' (write an IPv6 address in brackets)");
      const std::string_view name = text.substr(0, text.find(':'));
      if (!name.empty()) host = decode(name, "host");
      text.remove_prefix(name.size());
    }
    if (!text.empty()) port = static_cast<std::uint16_t>(number(text.substr(1), UINT16_MAX, "port"));
    if (port == 0) refuse("its port is 0");
  }
};

}  // namespace leveret::core
