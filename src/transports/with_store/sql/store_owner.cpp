#include "transports/with_store/sql/store_owner.hpp"

#include <chrono>
#include <future>
#include <memory>
#include <tuple>
#include <utility>

#include "base/thread_loop.hpp"
#include "message/claim.hpp"
#include "transports/rabbitmq/amqp/url.hpp"
#include "transports/with_store/results_store.hpp"

namespace leveret::core {
namespace {

/// How long an answer counts. A program that waits for `leveret setup` asks more often.
constexpr std::chrono::seconds kOwnFor{10};
constexpr std::chrono::milliseconds kOtherFor{900};

}  // namespace

std::string owner_of_url(const std::string& url) { return "virtual host " + rabbitmq::parse_url(url).front().vhost; }

std::optional<std::string> other_owner(const std::string& url, bool take) {
  const broker_and_results urls = split_results(url);
  const std::string own = owner_of_url(urls.broker);
  thread_loop events{"leveret-store"};
  const std::unique_ptr<backend> store = open_results_store(urls.results, events, {});
  const std::chrono::milliseconds forever(kNeverDue - events.wall());
  std::string owner;
  maybe_failure why;
  for (bool is_first = true; is_first || (take && !why && owner != own); is_first = false) {
    const auto answer = std::make_shared<std::promise<std::pair<std::string, maybe_failure>>>();
    store->results()->exchange(
        {kOwnerKey, owner, is_first ? owner : own, forever},
        [answer](const std::string& now, const auto& failed) { answer->set_value({now, failed}); });
    std::tie(owner, why) = answer->get_future().get();
  }
  store->close(events.now());
  events.stop();
  if (why) throw_error(why->code, why->text);
  return owner == own || owner == kNewStore ? std::nullopt : std::optional(owner);
}

store_owner::store_owner(transport& store, std::string own, const open_calls& calls)
    : store_(store), own_(std::move(own)), calls_(calls) {}

void store_owner::refresh(std::function<void()> then) {
  if (calls_.events().now() < stale_at_ || is_store_down()) return then();
  waiting_.push_back(std::move(then));
  if (waiting_.size() == 1) read({}, {});
}

void store_owner::read(const std::string& expected, const std::string& value) {
  const auto on_owner = [this, open = calls_.begin()](const std::string& owner, const maybe_failure& why) {
    has_answer_ = !why || why->code == errc::refused;
    if (why) return answer();  // a role that may only read learns no owner
    if (owner == kNewStore) return read(owner, own_);
    owner_ = owner;
    if (is_worker_) return answer();
    store_.check_access("default", [this, open](const maybe_failure& refused) {
      is_worker_ = !refused;
      answer();
    });
  };
  store_.results()->exchange({kOwnerKey, expected, value, {}}, on_owner);
}

void store_owner::answer() {
  stale_at_ = calls_.events().now() + (is_own() ? kOwnFor : kOtherFor);
  for (const std::function<void()>& then : std::exchange(waiting_, {})) then();
}

void store_owner::share(const transport::done& then) {
  store_.results()->exchange({kOwnerKey, owner_, {}, {}},
                             [this, then, open = calls_.begin()](const std::string& owner, const maybe_failure& why) {
                               if (!why) owner_ = owner;
                               then(why);
                             });
}

}  // namespace leveret::core
