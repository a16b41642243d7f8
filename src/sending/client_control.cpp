// The part of client.hpp that queries and changes queues and jobs at the broker: counts, dead jobs, pages of messages,
// cancellations, reports of workers, facts, leaders.
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "codec/id_since.hpp"
#include "message/queue_names.hpp"
#include "sending/canceller.hpp"
#include "sending/client.hpp"
#include "sending/client_state.hpp"
#include "sending/early_ender.hpp"

namespace leveret::core {

void client::declare(const std::string& queue) {
  state_->check_open();
  {
    const std::lock_guard<std::mutex> lock(state_->mutex);
    state_->declared.erase(queue);
  }
  state_->prepare({queue, 0, 0, false});
}

std::vector<queue_stats> client::stats(const std::string& queue) {
  return state_->wait_for<std::vector<queue_stats>>([&](transport& t, const auto& then) { t.stats(queue, then); });
}

std::vector<queue_stats> client::glance(const std::string& queue, patience at_most) {
  return state_->wait_for<std::vector<queue_stats>>([&](transport& t, const auto& then) { t.glance(queue, then); },
                                                    at_most);
}

browse_page client::dead(const std::string& queue, const std::string& cursor, std::size_t limit) {
  return state_->wait_for<browse_page>(
      [&](transport& t, const auto& then) { t.dead().browse_dead(queue, cursor, limit, then); });
}

browse_page client::find_dead(const std::string& queue, const std::vector<std::string>& ids, std::size_t enough) {
  return state_->wait_for<browse_page>(
      [&](transport& t, const auto& then) { t.dead().find_dead(queue, ids, enough, then); });
}

std::uint64_t client::purge(const std::string& queue, const shared_progress& progress) {
  const abilities can = get_abilities();
  if (!is_dead_queue(queue)) return early_ender(*this).purge({queue}, progress);
  if (can.keeps_records || can.keeps_gates) return drop_dead(std::string(without_dead(queue)), {}, true, {}, progress);
  return state_->wait_for<std::uint64_t>([&](transport& t, const auto& then) { t.purge(queue, then); });
}

void client::check_access(const std::string& queue) {
  state_->wait_done([&](transport& t, const auto& then) { t.check_access(queue, then); });
}

message_page client::browse(const browse_query& query) {
  return state_->wait_for<message_page>([&](transport& t, const auto& then) {
    if (t.behaviour().is_database) return t.index()->browse(query, then);
    if (t.index() == nullptr ||
        (!query.in_store && query.state != message_state::parked && query.state != message_state::delayed)) {
      throw unsupported("cannot list the jobs of \"" + query.queue +
                        "\": RabbitMQ hands messages out and does not show them; count them with leveret queues, see "
                        "the dead ones with leveret dead list, or look with the broker's own management page");
    }
    // The store next to a broker has a queue only after a job has waited for it.
    t.index()->browse(query, [then](message_page page, const maybe_failure& why) {
      then(std::move(page), why && why->code == errc::not_found ? std::nullopt : why);
    });
  });
}

found_messages client::find_message(const message_search& search) {
  return state_->wait_for<found_messages>([&](transport& t, const auto& then) {
    t.index() != nullptr ? t.index()->find_message(search, then) : then({}, {});
  });
}

std::vector<result_chunk> client::state::stored_chunks(const std::vector<std::string>& ids) {
  if (!keeps_results || ids.empty()) return {};
  return wait_for<std::vector<result_chunk>>([&](transport& t, const auto& then) { t.results()->fetch(ids, then); });
}

// The sender's clock may be ahead of this one. The store has its time in the note of the send.
unix_ms client::state::time_for_chosen(const std::vector<std::string>& chosen) {
  unix_ms now = events.wall();
  for (result_chunk& note : stored_chunks(chosen)) now = std::max(now, take_mark(note));
  return ids.for_cancellation(now);
}

std::vector<bool> client::cancel(const std::vector<std::string>& job_ids, bool terminate,
                                 const std::vector<std::string>& message_ids) {
  canceller all(terminate, job_ids.size() == 1);
  all.add(*this, job_ids, message_ids);
  while (all.step(*this, true)) {
  }
  std::vector<bool> ended;
  ended.reserve(job_ids.size());
  for (const std::string& id : job_ids) ended.push_back(all.ended().at(id));
  return ended;
}

void client::cancel_children(const std::vector<std::string>& parents, bool terminate) {
  canceller all(terminate, false);
  all.add_children_of(*this, parents);
  while (all.step(*this, true)) {
  }
}

bool client::end_delay(const std::string& queue, const std::string& message_id) {
  return state_->wait_for<bool>([&](transport& t, const auto& then) {
    if (t.index() == nullptr) return then(false, ends_no_delay(t.where_broker()));
    t.index()->end_delay(queue, message_id, then);
  });
}

std::vector<report> client::known(const std::string& kind, const std::string& id, patience at_most) {
  return state_->wait_for<std::vector<report>>(
      [&](transport& t, const auto& then) { t.control().known(kind, id, then); }, at_most);
}

void client::set_facts(std::vector<fact> changes) {
  state_->wait_done([&](transport& t, const auto& then) { t.facts().set_facts(std::move(changes), then); });
}

changed_facts client::facts(std::int64_t after) {
  return state_->wait_for<changed_facts>([&](transport& t, const auto& then) { t.facts().read_facts(after, then); });
}

bool client::lead(const std::string& role) {
  return state_->wait_for<bool>([&](transport& t, const auto& then) { t.facts().lead(role, then); });
}

void client::stop_leading(const std::string& role) {
  state_->wait_done([&](transport& t, const auto& then) { t.facts().stop_leading(role, then); });
}

}  // namespace leveret::core
