#include "base/surroundings.hpp"

#include <unistd.h>

#include <atomic>
#include <cstdlib>
#include <filesystem>
#include <list>
#include <map>
#include <system_error>

#include "base/typed_text.hpp"

namespace leveret::core {
namespace {

struct surroundings {
  std::filesystem::path directory;
  std::map<std::string, std::string> variables;
};

std::atomic<const surroundings*> surroundings_in_use{nullptr};

}  // namespace

kept_surroundings::kept_surroundings() {
  static auto* const all = new std::list<surroundings>;  // never freed, because a thread may still be logging in
  surroundings& now = all->emplace_back();
  std::error_code removed;
  now.directory = std::filesystem::current_path(removed);
  for (char** each = environ; each != nullptr && *each != nullptr; ++each) {
    const std::string_view entry = *each;
    const std::size_t sign = entry.find('=');
    if (sign != std::string_view::npos) now.variables.emplace(entry.substr(0, sign), entry.substr(sign + 1));
  }
  surroundings_in_use = &now;
}

kept_surroundings::~kept_surroundings() { surroundings_in_use = nullptr; }

const char* kept_variable(const char* name) {
  const surroundings* const kept = surroundings_in_use;
  if (kept == nullptr) return std::getenv(name);
  const auto found = kept->variables.find(name);
  return found == kept->variables.end() ? nullptr : found->second.c_str();
}

std::string kept_path(std::string_view path) {
  const surroundings* const kept = surroundings_in_use;
  if (kept == nullptr || path.empty()) return with_home(path);
  const char* const home = kept_variable("HOME");
  if (path.substr(0, 2) == "~/" && home != nullptr && *home != '\0') return home + std::string(path.substr(1));
  return kept->directory / path;
}

}  // namespace leveret::core
