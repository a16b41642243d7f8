// The answers to write operations: see writer.hpp.
#include <utility>

#include "transports/sqlite/writer/writer.hpp"

namespace leveret::core::sqlite {

failure no_queue(const std::string& doing, const std::string& queue, const std::string& path) {
  return {errc::not_found,
          "cannot " + doing + " \"" + queue + "\": there is no such queue in " + path + "; declare it first"};
}

failure no_room(const std::string& path) {
  return {errc::storage, "cannot store it: the disk of " + path +
                             " is full but for what ends jobs; free some space, or let workers go on"};
}

void writer::answer(write_op& op) {
  if (auto* publish = std::get_if<publish_op>(&op)) {
    published_ = true;
    if (publish->may_be_stored && publish->outcomes.front().status == publish_status::refused) {
      return refuse(op, publish->outcomes.front().why, true);
    }
    post_short([then = std::move(publish->then), outcomes = std::move(publish->outcomes)]() mutable {
      then(std::move(outcomes));
    });
  } else if (auto* declare = std::get_if<declare_op>(&op)) {
    post([then = std::move(declare->then)] { then({true}, std::nullopt); });
  } else if (auto* settle = std::get_if<settle_op>(&op)) {
    post_short([then = std::move(settle->then), outcomes = std::move(settle->outcomes)]() mutable {
      then(std::move(outcomes));
    });
  } else if (auto* release = std::get_if<release_op>(&op)) {
    post([then = std::move(release->then)] { then(std::nullopt); });
  } else if (auto* revise = std::get_if<revise_op>(&op)) {
    maybe_failure why;
    if (!revise->found) why = no_queue("change the dead jobs of", revise->queue, at_.path);
    post([then = std::move(revise->then), left = revise->state.left, why] { then(left, why); });
  } else if (auto* cancel = std::get_if<cancel_op>(&op)) {
    post([then = std::move(cancel->then), outcomes = std::move(cancel->outcomes)]() mutable {
      then(std::move(outcomes), std::nullopt);
    });
  } else if (auto* delay = std::get_if<end_delay_op>(&op)) {
    post([then = std::move(delay->then), ended = delay->ended] { then(ended, std::nullopt); });
  } else if (auto* keep = std::get_if<keep_op>(&op)) {
    post([then = std::move(keep->then)] { then(std::nullopt); });
  } else if (auto* change = std::get_if<change_op>(&op)) {
    post([then = std::move(change->then)] { then(std::nullopt); });
  } else if (auto* made = std::get_if<report_op>(&op)) {
    post([then = std::move(made->then)] { then(std::nullopt); });
  } else if (auto* exchange = std::get_if<exchange_op>(&op)) {
    post([then = std::move(exchange->then), found = std::move(exchange->found)] { then(found, std::nullopt); });
  } else if (auto* facts = std::get_if<set_facts_op>(&op)) {
    post([then = std::move(facts->then)] { then(std::nullopt); });
  } else if (auto* lead = std::get_if<take_lead_op>(&op)) {
    role& r = roles_[lead->role];
    r.leads = lead->leads;
    r.asked = steady::now();  // the program learns of it only now, however slow the disk was
    post([then = std::move(lead->then), leads = lead->leads] { then(leads, std::nullopt); });
  } else if (auto* stop = std::get_if<stop_leading_op>(&op)) {
    post([then = std::move(stop->then)] { then(std::nullopt); });
  } else if (auto* gates = std::get_if<change_gates_op>(&op)) {
    if (gates->refused) return refuse(op, no_room(at_.path), false);
    post([then = std::move(gates->then), result = std::move(gates->answer)]() mutable {
      then(std::move(result), std::nullopt);
    });
  } else {
    auto& purge = std::get<purge_op>(op);
    maybe_failure why;
    if (!purge.found) why = no_queue("purge", purge.queue, at_.path);
    post([then = std::move(purge.then), removed = purge.state.removed, why] { then(removed, why); });
  }
}

void writer::refuse(write_op& op, const failure& why, bool unknown) {
  if (auto* publish = std::get_if<publish_op>(&op)) {
    std::vector<publish_outcome> outcomes(publish->messages.size(),
                                          {unknown ? publish_status::unknown : publish_status::refused, why, {}});
    if (publish->may_be_stored) {
      const std::string text = why.text + ". Another process has taken the message, so it may be stored";
      outcomes.front() = {publish_status::unknown, {errc::unknown_outcome, text}, {}};
    }
    post([then = std::move(publish->then), outcomes = std::move(outcomes)]() mutable { then(std::move(outcomes)); });
  } else if (auto* declare = std::get_if<declare_op>(&op)) {
    post([then = std::move(declare->then), why] { then({}, why); });
  } else if (auto* settle = std::get_if<settle_op>(&op)) {
    // The consumer keeps the deliveries and may try again.
    std::vector<settle_outcome> outcomes(settle->settlements.size(), {settle_status::failed, why.text});
    post([then = std::move(settle->then), outcomes = std::move(outcomes)]() mutable { then(std::move(outcomes)); });
  } else if (auto* release = std::get_if<release_op>(&op)) {
    for (const delivery_token token : release->tokens) give_back_later(token);
    post([then = std::move(release->then), why] { then(why); });
  } else if (auto* revise = std::get_if<revise_op>(&op)) {
    post([then = std::move(revise->then), left = revise->state.left, why] { then(left, why); });
  } else if (auto* cancel = std::get_if<cancel_op>(&op)) {
    post([then = std::move(cancel->then), why] { then({}, why); });
  } else if (auto* delay = std::get_if<end_delay_op>(&op)) {
    post([then = std::move(delay->then), why] { then(false, why); });
  } else if (auto* keep = std::get_if<keep_op>(&op)) {
    post([then = std::move(keep->then), why] { then(why); });
  } else if (auto* change = std::get_if<change_op>(&op)) {
    post([then = std::move(change->then), why] { then(why); });
  } else if (auto* made = std::get_if<report_op>(&op)) {
    post([then = std::move(made->then), why] { then(why); });
  } else if (auto* exchange = std::get_if<exchange_op>(&op)) {
    post([then = std::move(exchange->then), why] { then({}, why); });
  } else if (auto* facts = std::get_if<set_facts_op>(&op)) {
    post([then = std::move(facts->then), why] { then(why); });
  } else if (auto* lead = std::get_if<take_lead_op>(&op)) {
    post([then = std::move(lead->then), why] { then(false, why); });
  } else if (auto* stop = std::get_if<stop_leading_op>(&op)) {
    post([then = std::move(stop->then), why] { then(why); });
  } else if (auto* gates = std::get_if<change_gates_op>(&op)) {
    post([then = std::move(gates->then), why] { then({}, why); });
  } else {
    auto& purge = std::get<purge_op>(op);
    post([then = std::move(purge.then), removed = purge.state.removed, why] { then(removed, why); });
  }
}

}  // namespace leveret::core::sqlite
