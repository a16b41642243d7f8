#include "transports/with_store/keyed_publisher.hpp"

#include <algorithm>
#include <map>
#include <optional>
#include <string_view>
#include <utility>

#include "transports/replayed.hpp"

namespace leveret::core {

// The messages of one call, some with claims. Those are handled one after another, because their order matters.
struct keyed_publisher::sending {
  sending(std::vector<message> all, loop::clock::time_point until,
          std::function<void(std::vector<publish_outcome>)> answer)
      : messages(std::move(all)), outcomes(messages.size()), deadline(until), then(std::move(answer)) {}

  std::vector<message> messages;
  std::vector<publish_outcome> outcomes;
  loop::clock::time_point deadline;
  std::function<void(std::vector<publish_outcome>)> then;
  std::size_t next = 0;             // the next message to look at
  std::vector<std::size_t> places;  // of the messages to publish
  std::map<std::size_t, store_claims::reserved> reserved;
  // Messages that claim the same key as an earlier one of this call, and the place of that one.
  std::map<std::size_t, std::size_t> same;
  std::size_t open = 1;
  open_calls::call call;
};

void keyed_publisher::publish(std::vector<message> messages, loop::clock::time_point deadline,
                              std::function<void(std::vector<publish_outcome>)> then) {
  if (std::none_of(messages.begin(), messages.end(), [](const message& m) { return !!claim_of(m); })) {
    return broker_.publish(std::move(messages), deadline, std::move(then));
  }
  const auto all = std::make_shared<sending>(std::move(messages), deadline, std::move(then));
  all->call = calls_.begin();
  calls_.events().post([this, all] { reserve_next(all); });
}

void keyed_publisher::reserve_next(const sending_ptr& all) {
  while (all->next < all->messages.size()) {
    const std::size_t place = all->next++;
    if (const std::optional<claim> c = claim_of(all->messages[place])) {
      const auto earlier = std::find_if(all->reserved.begin(), all->reserved.end(),
                                        [&](const auto& each) { return each.second.what.key == c->key; });
      if (earlier != all->reserved.end()) {
        all->same.emplace(place, earlier->first);
        continue;
      }
      const auto then = [this, all, place](store_claims::reserved r) {
        has_reserved(*all, place, std::move(r));
        reserve_next(all);
      };
      claims_.reserve(*c, all->deadline, then, restarted_chunk(all->messages[place]));
      return;
    }
    all->places.push_back(place);
  }
  if (all->places.empty()) {
    end_sending(all);
    return;
  }
  std::vector<message> going;
  for (const std::size_t place : all->places) going.push_back(std::move(all->messages[place]));
  broker_.publish(std::move(going), all->deadline,
                  [this, all](const std::vector<publish_outcome>& outcomes) { published(all, outcomes); });
}

void keyed_publisher::has_reserved(sending& all, std::size_t place, store_claims::reserved r) {
  message& m = all.messages[place];
  const std::optional<claim> wanted = claim_of(m);
  const std::string own = wanted ? wanted->job : std::string();
  publish_outcome& outcome = all.outcomes[place];
  outcome = r.outcome;
  if (r.what.job != own || (!r.publish && has_chosen_id(m))) outcome.existing = r.what.job;
  if (!r.publish) return;
  if (r.what.job != own) {
    // Publishes in place of a sender that has died, under that sender's job id.
    std::string_view id;
    std::uint32_t line = 0;
    static_cast<void>(split_job_id(r.what.job, id, line));
    m.id = id;
    for (header& h : m.headers) {
      if (h.name == kHeaderClaim) h.value = claim_text(r.what);
    }
  }
  all.places.push_back(place);
  all.reserved.emplace(place, std::move(r));
}

void keyed_publisher::published(const sending_ptr& all, const std::vector<publish_outcome>& outcomes) {
  for (std::size_t i = 0; i < outcomes.size(); ++i) {
    publish_outcome& outcome = all->outcomes[all->places[i]];
    outcome.status = outcomes[i].status;
    outcome.why = outcomes[i].why;
  }
  for (const auto& [place, earlier] : all->same) {
    all->outcomes[place] = all->outcomes[earlier];
    all->outcomes[place].existing = all->reserved.at(earlier).what.job;
  }
  all->open += all->reserved.size();
  for (const auto& [place, r] : all->reserved) {
    claims_.settle(r, all->outcomes[place], [all] { end_sending(all); });
  }
  end_sending(all);
}

void keyed_publisher::end_sending(const sending_ptr& all) {
  if (--all->open > 0) return;
  all->then(std::move(all->outcomes));
  all->call = nullptr;
}

}  // namespace leveret::core
