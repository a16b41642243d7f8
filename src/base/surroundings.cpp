#include "base/surroundings.hpp"

#include <unistd.h>

#include <atomic>
#include <cstdlib>
#include <filesystem>
#include <list>
#include <system_error>
#include <utility>

#include "base/typed_text.hpp"

namespace leveret::core {
namespace {

std::atomic<const surroundings*> surroundings_of_process{nullptr};
thread_local const surroundings* surroundings_of_thread = nullptr;

const surroundings* surroundings_in_use() {
  return surroundings_of_thread != nullptr ? surroundings_of_thread : surroundings_of_process.load();
}

}  // namespace

const char* surroundings::variable(const char* name) const {
  const auto found = variables.find(name);
  return found == variables.end() ? nullptr : found->second.c_str();
}

std::string surroundings::path(std::string_view given) const {
  if (given.empty()) return {};
  const char* const home = variable("HOME");
  if (given.substr(0, 2) == "~/" && home != nullptr && *home != '\0') return home + std::string(given.substr(1));
  return std::filesystem::path(directory) / given;
}

surroundings copy_surroundings(std::string_view prefix) {
  if (const surroundings* const kept = surroundings_in_use()) return *kept;
  std::error_code removed;
  surroundings now{std::filesystem::current_path(removed), {}};
  for (char** each = environ; each != nullptr && *each != nullptr; ++each) {
    const std::string_view entry = *each;
    const std::size_t sign = entry.find('=');
    const std::string_view name = entry.substr(0, sign);
    const bool is_wanted = name == "HOME" || name.substr(0, prefix.size()) == prefix;
    if (is_wanted && sign != std::string_view::npos) now.variables.emplace(name, entry.substr(sign + 1));
  }
  return now;
}

thread_surroundings::thread_surroundings(const surroundings& given)
    : earlier_(std::exchange(surroundings_of_thread, &given)) {}

thread_surroundings::~thread_surroundings() { surroundings_of_thread = earlier_; }

kept_surroundings::kept_surroundings() {
  static auto* const all = new std::list<surroundings>;  // never freed, because a thread may still be logging in
  surroundings_of_process = &all->emplace_back(copy_surroundings(""));
}

kept_surroundings::~kept_surroundings() { surroundings_of_process = nullptr; }

const char* kept_variable(const char* name) {
  const surroundings* const kept = surroundings_in_use();
  return kept == nullptr ? std::getenv(name) : kept->variable(name);
}

std::string kept_path(std::string_view path) {
  const surroundings* const kept = surroundings_in_use();
  return kept == nullptr ? with_home(path) : kept->path(path);
}

}  // namespace leveret::core
