#include "transports/default_url.hpp"

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <mutex>
#include <system_error>
#include <utility>
#include <vector>

#include "base/surroundings.hpp"
#include "base/typed_text.hpp"
#include "base/url_text.hpp"

namespace leveret::core {
namespace {

std::mutex in_use_mutex;  // guards `in_use`
std::vector<const broker_in_use*> in_use;

/// The URL of a file in a directory, whose name may contain characters with a meaning in URLs.
std::string url_of_file_in(const std::filesystem::path& folder, const std::string& file = "leveret.db") {
  std::string url = "sqlite:///";
  for (const char c : (folder / "").string()) {
    if (c == '%') {
      url += "%25";
    } else if (c == '?') {
      url += "%3F";
    } else if (c == '#') {
      url += "%23";
    } else {
      url += c;
    }
  }
  return url + file;
}

/// A URL that names the same SQLite file after a handler has changed the directory.
std::string with_absolute_file(std::string url) {
  const std::string start = "sqlite:///";
  if (url.rfind(start, 0) != 0) return url;
  const std::string file = url.substr(start.size());
  if (with_home(percent_decoded(file).text)[0] == '/') return url;
  std::error_code removed;
  return url_of_file_in(std::filesystem::current_path(removed), file);
}

}  // namespace

broker_in_use::broker_in_use(std::string url) : url_(with_absolute_file(std::move(url))) {
  const std::lock_guard<std::mutex> lock(in_use_mutex);
  in_use.push_back(this);
}

broker_in_use::~broker_in_use() {
  const std::lock_guard<std::mutex> lock(in_use_mutex);
  in_use.erase(std::find(in_use.begin(), in_use.end(), this));
}

std::string broker_in_use::url() {
  const std::lock_guard<std::mutex> lock(in_use_mutex);
  return in_use.empty() ? default_url() : in_use.back()->url_;
}

std::string default_url() {
  namespace fs = std::filesystem;
  if (const char* said = kept_variable("LEVERET_URL"); said != nullptr && !trimmed(said).empty()) {
    return std::string(trimmed(said));
  }
  std::error_code ignored;
  const fs::path here = fs::absolute(kept_path("."), ignored).parent_path();
  for (fs::path folder = here; !folder.empty(); folder = folder.parent_path()) {
    if (fs::exists(folder / "pyproject.toml", ignored)) return url_of_file_in(folder);
    if (folder == folder.parent_path()) break;
  }
  return url_of_file_in(here);
}

}  // namespace leveret::core
