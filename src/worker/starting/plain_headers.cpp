#include "worker/starting/plain_headers.hpp"

#include <algorithm>
#include <string>
#include <utility>

#include "codec/foreign.hpp"
#include "codec/json_fields.hpp"

namespace leveret::core {

void take_plain_headers(tracker_context& c, delivery& d) {
  constexpr std::size_t kMaxCopiedBytes = 16u << 20;
  message& m = d.msg;
  const std::string* const kept = m.find_header(kHeaderPlain);
  if (c.can.signs || (kept == nullptr && d.plain_headers.empty())) return;
  std::string headers = kept != nullptr ? *kept : std::exchange(d.plain_headers, {});
  if (!are_plain_headers(headers)) return;
  const std::string& task = c.settings.settling.default_task;
  std::string lines;
  std::size_t objects = 0;
  for (std::string_view rest = m.data.view(); !rest.empty();) {
    const std::string_view line = json::take_line(rest);
    static_cast<void>(c.returner.identify(m, line, 0));
    const decoded_job* const job = c.returner.identified();
    const bool is_object = job != nullptr && job->foreign;
    if (is_object && ++objects * headers.size() > kMaxCopiedBytes) {
      return c.log.log(LEVERET_WARNING, "headers_left_out", m.id,
                       "a copy of its AMQP headers for each object would exceed 16 MiB, so its jobs run without them; "
                       "send fewer objects in a message");
    }
    lines.append(is_object ? with_plain_headers(line, task, job->retry_count, headers) : line).push_back('\n');
  }
  if (objects == 0) return;
  // With two copies, the headers of the next publication might not fit into a frame.
  const auto is_taken = [](const header& h) { return h.name == kHeaderPlain || is_application_header(h.name); };
  m.headers.erase(std::remove_if(m.headers.begin(), m.headers.end(), is_taken), m.headers.end());
  if (task.empty()) return m.headers.push_back({kHeaderPlain, std::move(headers)});
  m.data = body(lines);
}

}  // namespace leveret::core
