#include "transports/markers.hpp"

#include <algorithm>
#include <utility>

#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "net/hmac.hpp"

namespace leveret::core {

std::string marker_name(const char* kind, const message& m) {
  std::string name = kind + ("\t" + base_queue(m.queue) + "\t");
  if (is_unique_id(m.id)) return name + m.id;
  // Also for the id, which may have any bytes.
  for (const std::string_view text : {std::string_view(m.id), m.data.view()}) {
    const net::digest digest = net::sha256(text);
    for (std::size_t i = 0; i < digest.size() / 2; ++i) {
      constexpr const char* kDigits = "0123456789abcdef";
      name += {kDigits[digest[i] >> 4], kDigits[digest[i] & 15]};
    }
  }
  return name;
}

result_chunk marker_chunk(const char* kind, const message& m, std::string data) {
  return {marker_name(kind, m), kMarkersAddress, 1, 1, std::move(data)};
}

void add_marked(std::unordered_set<std::string_view>& to, std::string_view ids) {
  while (!ids.empty()) {
    const std::size_t end = std::min(ids.find('\n'), ids.size() - 1);
    to.insert(ids.substr(0, end));
    ids.remove_prefix(end + 1);
  }
}

std::unordered_set<std::string_view> marked_as_ended(const message& m, const std::vector<result_chunk>& chunks) {
  std::unordered_set<std::string_view> gone;
  if (chunks.empty()) return gone;
  const std::string name = marker_name("ended", m);
  for (const result_chunk& chunk : chunks) {
    if (chunk.id == name) add_marked(gone, chunk.data);
  }
  return gone;
}

}  // namespace leveret::core
