/// Remembers the headers of the previous line. Jobs that are sent together usually have the same headers. So these are
/// parsed once, and the rest of each line is read as fast as a line without headers.
#pragma once

#include <string>
#include <string_view>

#include "codec/values.hpp"

namespace leveret::core {

class last_headers {
 public:
  /// Whether `rest`, the text behind a line's arguments, is the same as in the previous line, and contains only headers
  /// and the retry count of a first attempt.
  [[nodiscard]] bool are_in(std::string_view rest);
  /// Remembers the end of a line that was accepted.
  void remember(std::string_view rest);
  /// The headers as an object. Call it after `are_in`. Valid until other headers are remembered.
  [[nodiscard]] leveret_value value() const noexcept { return to_value(parser_.doc, tape::kRoot); }

 private:
  [[nodiscard]] bool parse();

  std::string rest_;  // empty: none
  bool parsed_ = false;
  simdjson::dom::parser parser_;
};

}  // namespace leveret::core
