/// What a transport and its parts have in common. The rules at the top of transport.hpp hold for all of them.
#pragma once

#include <functional>
#include <leveret/error.hpp>
#include <optional>
#include <string>

namespace leveret::core {

/// An error as a value, because code on the loop never throws. `text` gives the operation, the object, the cause and
/// the remedy.
struct failure {
  errc code = errc::storage;
  std::string text;
};
using maybe_failure = std::optional<failure>;

namespace parts {

class part {
 public:
  template <class T>
  using reply = std::function<void(T, maybe_failure)>;
  using done = std::function<void(maybe_failure)>;

  part() = default;
  part(const part&) = delete;
  part& operator=(const part&) = delete;
  virtual ~part() = default;
};

}  // namespace parts

/// Answers either kind of callback with a failure.
inline void answer_failure(const parts::part::done& then, const failure& why) { then(why); }
template <class T>
void answer_failure(const parts::part::reply<T>& then, const failure& why) {
  then({}, why);
}

}  // namespace leveret::core
