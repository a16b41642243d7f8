/// Gets the error message of a call with invalid arguments.
#pragma once

#include <stdexcept>
#include <string>

/// Returns the text of the std::invalid_argument that `f` throws, or an empty string if it does not throw.
template <class F>
std::string invalid(F&& f) {
  try {
    f();
  } catch (const std::invalid_argument& wrong) {
    return wrong.what();
  }
  return {};
}
