/// The working directory and the environment variables by which connections are opened. Handlers may change both, and
/// a process connects at its first send and after each outage. So a worker's processes keep those of their start.
/// python/leveret/_base/config.py does the same for what Python reads. Any thread may call these functions.
#pragma once

#include <map>
#include <string>
#include <string_view>

namespace leveret::core {

struct surroundings {
  std::string directory;
  std::map<std::string, std::string> variables;

  /// As `getenv`.
  [[nodiscard]] const char* variable(const char* name) const;
  /// As `with_home`, and a relative path starts at `directory`.
  [[nodiscard]] std::string path(std::string_view given) const;
};

/// The kept ones, or else the present ones. Of the variables, it has at least HOME and those with a prefix.
[[nodiscard]] surroundings copy_surroundings(std::string_view prefix);

/// While it exists, the calling thread keeps the given ones. For workers that share their process with a program.
class thread_surroundings {
 public:
  explicit thread_surroundings(const surroundings& given);
  ~thread_surroundings();
  thread_surroundings(const thread_surroundings&) = delete;
  thread_surroundings& operator=(const thread_surroundings&) = delete;

 private:
  const surroundings* earlier_;
};

/// Keeps the present directory and variables while it exists. A process has at most one at a time.
class kept_surroundings {
 public:
  kept_surroundings();
  ~kept_surroundings();
  kept_surroundings(const kept_surroundings&) = delete;
  kept_surroundings& operator=(const kept_surroundings&) = delete;
};

/// As `getenv`, but of the kept variables if there are some.
[[nodiscard]] const char* kept_variable(const char* name);

/// As `with_home`. If surroundings are kept, it uses their HOME, and a relative path starts at their directory.
[[nodiscard]] std::string kept_path(std::string_view path);

}  // namespace leveret::core
