#include "settling/cancelled_lines.hpp"

#include "codec/caught.hpp"

namespace leveret::core {

bool is_cancelled(const work& w, std::uint32_t line, const job_control* control, line_returner& returner) {
  if (control == nullptr) return false;
  const job_identity who = returner.identify(w.what().msg, w.line(line), line);
  if (returner.identified() == nullptr || control->cancelled_at(who.id) == 0) return false;
  const unix_ms since = cancellable_since(w.line(line));
  return returner.catches_cancel() ? control->is_terminated(who.id, since) : control->is_cancelled(who.id, since);
}

}  // namespace leveret::core
