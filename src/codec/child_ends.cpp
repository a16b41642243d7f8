#include "codec/child_ends.hpp"

#include <string>
#include <utility>

#include "codec/codec.hpp"
#include "codec/result_lines.hpp"
#include "message/ids.hpp"

namespace leveret::core {

std::vector<gate_entry> ends_of_children(const result_chunk& chunk) {
  std::vector<gate_entry> ends;
  if (!is_group_reply(chunk.reply)) return ends;
  const std::string gate = gate_of_reply(chunk.reply);
  read_results(chunk.data, [&](std::uint32_t line, const job_result& end) {
    if (!is_finished(end.state)) return;
    const bool failed = end.state != job_state::succeeded;
    std::string value(end.text);
    if (value.empty()) {  // only jobs that succeeded or were cancelled share a line
      failed ? append_cancelled_result(value, line) : append_result(value, line, end.result);
      value.pop_back();
    }
    ends.push_back({gate, make_job_id(chunk.id, line), std::move(value), failed});
  });
  return ends;
}

}  // namespace leveret::core
