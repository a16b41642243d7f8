/// Raw JSON, for handlers that read or write it with their own library.
#pragma once

#include <leveret/version.hpp>
#include <string>
#include <string_view>
#include <utility>

namespace leveret {
inline namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN {

/// A JSON value as text. As an argument, it is a view of the text without white space, which is valid until the handler
/// returns. To keep it longer, copy `text()`. As a result, it must be a single valid JSON value; otherwise the job is
/// dead.
class LEVERET_VISIBLE_TYPE json {
 public:
  LEVERET_HIDDEN json() = default;
  /// Stores the text.
  LEVERET_HIDDEN explicit json(std::string text) : owned_(std::move(text)) {}
  /// Refers to a text, which must exist as long as this object.
  [[nodiscard]] LEVERET_HIDDEN static json view(std::string_view text) {
    json made;
    made.viewed_ = text;
    return made;
  }
  [[nodiscard]] LEVERET_HIDDEN std::string_view text() const noexcept {
    return viewed_.data() != nullptr ? viewed_ : std::string_view(owned_);
  }

 private:
  std::string owned_ = "null";
  std::string_view viewed_;  // its data is null if the text is stored here
};

}  // namespace LEVERET_INLINE_NAMESPACE LEVERET_HIDDEN
}  // namespace leveret
