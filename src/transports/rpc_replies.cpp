#include "transports/rpc_replies.hpp"

#include <algorithm>
#include <charconv>
#include <cstdint>
#include <map>
#include <set>
#include <utility>

#include "codec/codec.hpp"
#include "codec/id_since.hpp"
#include "codec/result_lines.hpp"
#include "gates/names.hpp"
#include "message/ids.hpp"
#include "transports/markers.hpp"

namespace leveret::core {
namespace {

constexpr const char* kHeaderRequest = "x-leveret-request";
constexpr const char* kHeaderOwedSince = "x-leveret-owed-since";
constexpr const char* kHeaderFirstLine = "x-leveret-first-line";
constexpr const char* kHeaderLastLine = "x-leveret-last-line";

template <class Number>
void read_header_number(const message& m, const char* name, Number& to) {
  if (const std::string* const text = m.find_header(name))
    std::from_chars(text->data(), text->data() + text->size(), to);
}

stored_answer answer_among(std::vector<result_chunk> chunks, const result_chunk& wanted) {
  drop_earlier_ends(chunks);
  const std::size_t requests = requests_with_id(wanted.id, chunks);
  if (requests > 1) return {};
  // The last line about each job counts, because an earlier one may be of a request whose marker has expired.
  std::map<std::uint32_t, std::pair<job_state, std::size_t>> ends;
  for (std::size_t i = 0; i < chunks.size(); ++i) {
    if (chunks[i].id != wanted.id) continue;
    read_results(chunks[i].data, [&](std::uint32_t line, const job_result& job) {
      if (line <= wanted.last_line) ends[line] = {job.state, i};
    });
  }
  bool is_complete = ends.size() == wanted.last_line;
  std::set<std::size_t> places;
  for (const auto& [line, end] : ends) {
    if (end.first == job_state::unknown) return {};  // it was erased
    is_complete = is_complete && is_finished(end.first);
    places.insert(end.second);
  }
  if (!is_complete) return {{}, requests > 0 || !ends.empty()};
  stored_answer answer;
  for (const std::size_t place : places) {
    result_chunk& chunk = answer.results.emplace_back(std::move(chunks[place]));
    chunk.reply = wanted.reply;
    chunk.correlation = wanted.correlation;
    chunk.is_stored = true;
  }
  return answer;
}

}  // namespace

bool is_rpc_address(std::string_view reply) {
  return !reply.empty() && reply.rfind("leveret.", 0) != 0 && !is_group_reply(reply);
}

bool is_rpc_request(const message& m) { return m.jobs == 0 && is_rpc_address(m.reply); }

owed_reply owed_reply::to(const message& request, unix_ms now) {
  const std::size_t jobs = std::max<std::size_t>(split_lines(request.data.view()).size(), 2) - 1;
  owed_reply owed{{request.id, request.reply, 0, static_cast<std::uint32_t>(jobs), "{}\n"}, now};
  owed.chunk.correlation = request.correlation();
  return owed;
}

owed_reply owed_reply::read(const message& m) {
  owed_reply owed;
  if (const std::string* const id = m.find_header(kHeaderRequest)) owed.chunk.id = *id;
  owed.chunk.reply = m.reply;
  owed.chunk.correlation = m.correlation();
  owed.chunk.data = m.data.view();
  read_header_number(m, kHeaderFirstLine, owed.chunk.first_line);
  read_header_number(m, kHeaderLastLine, owed.chunk.last_line);
  read_header_number(m, kHeaderOwedSince, owed.since);
  return owed;
}

message owed_reply::as_message(unix_ms now, std::chrono::milliseconds delay) const {
  message m;
  m.id = make_message_id(now, system_random());
  m.queue = kReplyOutbox;
  m.data = body(chunk.data);
  m.jobs = 1;
  m.due = now + delay.count();
  m.reply = chunk.reply;
  m.headers = {{kHeaderRequest, chunk.id},
               {kHeaderCorrelation, chunk.correlation},
               {kHeaderFirstLine, std::to_string(chunk.first_line)},
               {kHeaderLastLine, std::to_string(chunk.last_line)},
               {kHeaderOwedSince, std::to_string(since)}};
  return m;
}

std::string request_marker_name(const std::string& request_id) {
  message only_id;
  only_id.id = request_id;
  return marker_name("asked", only_id);
}

std::size_t requests_with_id(const std::string& request_id, const std::vector<result_chunk>& chunks) {
  const std::string name = request_marker_name(request_id);
  std::set<std::string_view> requests;
  for (const result_chunk& chunk : chunks) {
    if (chunk.id == name) requests.insert(chunk.data);
  }
  return requests.size();
}

result_chunk request_marker(const message& request) {
  return {request_marker_name(request.id), kMarkersAddress, 1, 1, marker_name("asked", request) + '\n'};
}

void find_answer(parts::result_store& store, const owed_reply& owed, transport::reply<stored_answer> then) {
  store.fetch({owed.chunk.id, request_marker_name(owed.chunk.id)},
              [wanted = owed.chunk, then = std::move(then)](std::vector<result_chunk> found, const maybe_failure& why) {
                then(why ? stored_answer() : answer_among(std::move(found), wanted), why);
              });
}

}  // namespace leveret::core
