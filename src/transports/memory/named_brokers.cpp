#include "transports/memory/named_brokers.hpp"

#include <algorithm>
#include <map>
#include <mutex>
#include <stdexcept>
#include <string_view>

namespace leveret::core::memory {
namespace {

struct named_broker {
  std::shared_ptr<broker> at;
  std::size_t open = 0;
};
struct broker_list {
  std::mutex mutex;
  std::map<std::string, named_broker> by_url;
};

// Never destroyed, because a transport with static storage may be closed later.
broker_list& brokers() {
  static broker_list& list = *new broker_list;
  return list;
}

void check_name(const std::string& url) {
  constexpr std::string_view kStart = "memory://";
  const bool ours = url.compare(0, kStart.size(), kStart) == 0;
  const std::string name = ours ? url.substr(kStart.size()) : std::string();
  const auto allowed = [](char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' || c == '_' ||
           c == '-';
  };
  if (!ours || name.size() > 128 || !std::all_of(name.begin(), name.end(), allowed)) {
    throw std::invalid_argument(
        "cannot open \"" + url +
        "\": it is not memory:// and a name; a name is at most 128 letters, digits, '.', '_', '-'");
  }
}

}  // namespace

std::shared_ptr<broker> join_broker(const std::string& url) {
  check_name(url);
  broker_list& list = brokers();
  const std::lock_guard lock(list.mutex);
  named_broker& named = list.by_url[url];
  if (named.at == nullptr) named.at = std::make_shared<broker>(url);
  ++named.open;
  return named.at;
}

void leave_broker(const broker& b) {
  broker_list& list = brokers();
  std::shared_ptr<broker> last;  // destroyed without the mutex of the list
  const std::lock_guard lock(list.mutex);
  const auto named = list.by_url.find(b.url);
  if (--named->second.open > 0) return;
  last = std::move(named->second.at);
  list.by_url.erase(named);
}

}  // namespace leveret::core::memory
