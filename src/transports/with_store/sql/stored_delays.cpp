#include "transports/with_store/sql/stored_delays.hpp"

#include <algorithm>
#include <functional>
#include <utility>
#include <vector>

#include "gates/turns.hpp"
#include "message/claim.hpp"
#include "message/ids.hpp"
#include "message/queue_names.hpp"
#include "transports/forwarding_transport.hpp"
#include "transports/with_store/shared_answer.hpp"

namespace leveret::core {
namespace {

using on_published = std::function<void(std::vector<publish_outcome>)>;

class delaying_transport final : public forwarding_transport {
 public:
  delaying_transport(std::unique_ptr<transport> broker, sql_context& sql, const transport_limits& lim)
      : forwarding_transport(std::move(broker)), sql_(sql), largest_(lim.max_message_bytes) {}

  void publish(std::vector<message> messages, loop::clock::time_point deadline, on_published then) override {
    if (!messages.empty() && asks_for_turn(messages.front())) {  // then all of them do
      for (message& m : messages) m.has_its_key = true;
      return sql_.calls.on_loop([=] { store_in_order(messages, deadline, then); });
    }
    if (std::none_of(messages.begin(), messages.end(), [this](const message& m) { return belongs_in_store(m); })) {
      return broker_->publish(std::move(messages), deadline, std::move(then));
    }
    sql_.calls.on_loop([this, messages = std::move(messages), deadline, then = std::move(then)] {
      // A store that hangs must leave time for the broker.
      loop& events = sql_.calls.events();
      const auto is_late = std::make_shared<bool>(false);
      const loop::timer_id timer = events.after((deadline - events.now()) / 2, sql_.calls.guarded([=] {
        *is_late = true;
        broker_->publish(messages, deadline, then);
      }));
      sql_.owner.refresh([=, &events] {
        if (*is_late) return;
        events.cancel(timer);
        divide(messages, deadline, then);
      });
    });
  }

 private:
  [[nodiscard]] bool belongs_in_store(const message& m) const {
    // Only there can the next send replace it.
    const bool waits = (m.due != 0 && m.due > sql_.calls.events().wall()) || m.find_header(kHeaderReplaces) != nullptr;
    return waits && !is_ordered(m.queue) && is_unique_id(m.id) && m.data.size() <= largest_;
  }

  /// Never through the broker, which could repeat or reorder them.
  void store_in_order(const std::vector<message>& messages, loop::clock::time_point deadline,
                      const on_published& then) {
    const auto refuse = [=, open = sql_.calls.begin()](errc code, const std::string& why) {
      const failure refused{code, "cannot send jobs in strict order: " + why};
      then(std::vector<publish_outcome>(messages.size(), {publish_status::refused, refused, {}}));
    };
    const auto with_owner = [=] {
      if (sql_.owner.is_own()) return sql_.store.publish(messages, deadline, then);
      if (!sql_.owner.is_known()) return refuse(errc::broker_unavailable, sql_.store.where() + " does not answer");
      refuse(errc::unsupported, sql_.store.where() + " does not keep the jobs of this virtual host; run leveret setup");
    };
    const auto from_start = [=] {
      sql_.store.declare(messages.front().queue, [=](const auto&, const maybe_failure& why) {
        why ? refuse(why->code, why->text) : sql_.owner.refresh(with_owner);
      });
    };
    if (!sql_.owner.is_own()) return from_start();
    sql_.owner.refresh([] {});
    sql_.store.publish(messages, deadline, [=](const std::vector<publish_outcome>& outcomes) {
      const publish_outcome& first = outcomes.front();
      first.status == publish_status::refused&& first.why.code == errc::not_found ? from_start() : then(outcomes);
    });
  }

  void divide(const std::vector<message>& messages, loop::clock::time_point deadline, const on_published& then) {
    const shared_answer<publish_outcome> answer(messages.size(), then);
    const bool uses_store = sql_.owner.hands_over() && !sql_.owner.is_store_down();
    std::vector<message> parts[2];
    std::vector<std::size_t> places[2];
    for (std::size_t i = 0; i < messages.size(); ++i) {
      const std::size_t way = uses_store && belongs_in_store(messages[i]) ? 1 : 0;
      parts[way].push_back(messages[i]);
      places[way].push_back(i);
    }
    if (!parts[0].empty()) broker_->publish(std::move(parts[0]), deadline, answer.of(std::move(places[0])));
    if (!parts[1].empty()) store(std::move(parts[1]), deadline, answer.of(std::move(places[1])));
  }

  void store(std::vector<message> messages, loop::clock::time_point deadline, on_published then) {
    loop& events = sql_.calls.events();
    const auto waiting = std::make_shared<on_published>(std::move(then));
    const std::size_t count = messages.size();
    const failure late{errc::unknown_outcome, "cannot publish to \"" + messages.front().queue + "\": the store " +
                                                  sql_.store.where() + " did not answer in time"};
    const loop::timer_id timer = events.at(deadline, [waiting, count, late] {
      std::exchange(*waiting, nullptr)(std::vector<publish_outcome>(count, {publish_status::unknown, late, {}}));
    });
    settlement delayed;
    delayed.publish = messages;
    sql_.moves.add(std::move(delayed), {}, [=, &events](bool, const maybe_failure& why) {
      if (!*waiting) return;
      events.cancel(timer);
      if (why) return broker_->publish(messages, deadline, std::move(*waiting));
      (*waiting)(std::vector<publish_outcome>(count, {publish_status::accepted, {}, {}}));
    });
  }

  sql_context& sql_;
  const std::size_t largest_;
};

}  // namespace

std::unique_ptr<transport> with_stored_delays(std::unique_ptr<transport> broker, sql_context& sql,
                                              const transport_limits& lim) {
  return std::make_unique<delaying_transport>(std::move(broker), sql, lim);
}

}  // namespace leveret::core
