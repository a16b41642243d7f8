#include "transports/cancelled.hpp"

#include <string>
#include <string_view>

#include "codec/codec.hpp"
#include "codec/notices.hpp"
#include "codec/shortened.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/signing.hpp"

namespace leveret::core {

bool needs_worker_to_end(const message& waiting) {
  return waiting.find_header(kHeaderEnded) != nullptr && waiting.find_header(kHeaderSignature) != nullptr;
}

std::optional<message> notice_of_cancelled(const message& waiting, const cancellation& job, unix_ms now) {
  const std::string* const queue = waiting.find_header(kHeaderEnded);
  if (queue == nullptr || queue->empty()) return std::nullopt;
  std::string_view text = waiting.data.view();
  text = text.substr(0, text.find('\n'));
  line_codec codec;
  decoded_job line;
  refused_line why;
  const std::string came_from = base_queue(waiting.queue);
  ended_job ended;
  ended.id = job.id;
  ended.queue = came_from;
  ended.state = "cancelled";
  ended.ended = now;
  if (codec.decode(text, line, why) && !line.foreign) {
    ended.task = line.task;
    ended.attempts = line.retry_count;
    ended.line = text;
  }
  message notice;
  notice.id = make_message_id(now, system_random());
  notice.queue = *queue;
  notice_writer told;
  static_cast<void>(told.add(ended));  // always fits: it is the first
  notice.data = body(told.take() + "\n");
  notice.jobs = 1;
  return notice;
}

result_chunk record_of_cancelled(const cancellation& job, std::string_view queue, std::string_view line, unix_ms now) {
  json_writer head;
  head.begin_object();
  head.member("time").integer(now);
  head.member("queue").string_lossy(queue);
  head.member("ended").raw_trusted("[[" + std::to_string(job.line) + ",1,0]]");
  head.end_object();
  std::string data = head.text() + '\n';
  append_shortened(data, line);
  return record_chunk(job.message_id, job.line, job.line, std::move(data));
}

}  // namespace leveret::core
