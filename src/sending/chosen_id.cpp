#include "sending/chosen_id.hpp"

#include <algorithm>
#include <chrono>
#include <stdexcept>

#include "base/wall_clock.hpp"
#include "codec/scanner.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"

namespace leveret::core {

std::string chosen_job_id(std::string_view id) {
  const auto refuse = [&id](const std::string& why) {
    throw std::invalid_argument("a job cannot have the id \"" + std::string(id.substr(0, 80)) + "\": " + why);
  };
  if (id.empty()) refuse("it is empty");
  if (id.size() > kMaxChosenIdBytes) {
    refuse("it has " + std::to_string(id.size()) + " bytes, at most " + std::to_string(kMaxChosenIdBytes) +
           " are allowed; use a hash of it");
  }
  // A broker finds a waiting job by searching for the id in the text of its line, where quotes and backslashes are
  // escaped.
  const auto breaks = [](char c) {
    return static_cast<unsigned char>(c) <= ' ' || c == '\x7f' || c == '"' || c == '\\';
  };
  if (!json::is_utf8(id) || std::any_of(id.begin(), id.end(), breaks)) {
    refuse("it has white space, control characters, quotes or backslashes, or is not UTF-8");
  }
  if (is_unique_id(id.substr(0, 36)) || id.find('/') != std::string_view::npos) {
    refuse("Leveret's own ids look like that; use no slash, and begin it with a word of yours, such as \"order-\"");
  }
  return make_job_id(id, 1);
}

envelope claiming_id(envelope e) {
  const unix_ms delay = std::max<unix_ms>(0, e.due - wall_clock_now());
  e.once = {key_of_id(e.chosen_id), held_until::end, kIdHeldFor + std::chrono::milliseconds(delay)};
  return e;
}

unix_ms id_clock::for_job(unix_ms now) {
  const std::lock_guard<std::mutex> lock(mutex_);
  return job_ = std::max(now, cancellation_ + 1);
}

unix_ms id_clock::for_cancellation(unix_ms now) {
  const std::lock_guard<std::mutex> lock(mutex_);
  return cancellation_ = std::max({now, job_, cancellation_});
}

}  // namespace leveret::core
