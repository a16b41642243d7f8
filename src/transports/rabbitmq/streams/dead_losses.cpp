#include "transports/rabbitmq/streams/dead_losses.hpp"

#include <algorithm>
#include <utility>

#include "message/queue_names.hpp"

namespace leveret::core::rabbitmq {
namespace {

constexpr const char* kLostFact = "dead-lost/";
constexpr std::chrono::seconds kSampleFor{2};
constexpr std::chrono::milliseconds kCountedIn{250};
constexpr std::chrono::minutes kTellEvery{10};

}  // namespace

void dead_losses::settle(std::vector<settlement> settlements, reply then) {
  const auto first =
      std::find_if(settlements.begin(), settlements.end(), [](const settlement& s) { return !s.dead.empty(); });
  if (!waiting_.empty()) {
    waiting_.push_back({std::move(settlements), std::move(then)});
  } else if (first == settlements.end()) {
    sender_.settle(std::move(settlements), std::move(then));
  } else if (counting_ || reactor::clock::now() < until_) {
    pass_on({std::move(settlements), std::move(then)});
  } else {
    std::string dead = dead_queue(first->dead.front().queue);
    waiting_.push_back({std::move(settlements), std::move(then)});
    begin_sample(std::move(dead));
  }
}

void dead_losses::begin_sample(std::string dead) {
  ++sample_;
  dead_ = std::move(dead);
  until_ = reactor::clock::now() + kSampleFor;
  before_.reset();
  added_ = 0;
  const reactor::timer_id timer = reactor_.after(kCountedIn, [this] { flush(); });
  count([this, timer](std::optional<std::uint64_t> messages) {
    reactor_.cancel(timer);
    if (!waiting_.empty()) before_ = messages;  // otherwise the count came too late
    flush();
  });
}

void dead_losses::flush() {
  for (call& c : std::exchange(waiting_, {})) pass_on(std::move(c));
}

void dead_losses::pass_on(call c) {
  std::vector<std::size_t> adding;
  for (std::size_t i = 0; i < c.settlements.size(); ++i) {
    const std::vector<dead_job>& dead = c.settlements[i].dead;
    if (!dead.empty() && dead_queue(dead.front().queue) == dead_) adding.push_back(i);
  }
  sender_.settle(std::move(c.settlements), [this, adding = std::move(adding), sample = sample_,
                                            then = std::move(c.then)](std::vector<settle_outcome> outcomes) {
    if (sample == sample_ && !adding.empty()) {
      for (const std::size_t i : adding) added_ += outcomes[i].status == settle_status::settled ? 1u : 0u;
      compare();
    }
    then(std::move(outcomes));
  });
}

// A full queue stays as long as it is. One that a person empties in the meantime becomes shorter.
void dead_losses::compare() {
  if (counting_ || !before_) return;
  count([this, before = *before_, added = added_](std::optional<std::uint64_t> after) {
    if (!after || *after < before || *after == 0) {
      before_.reset();
    } else if (*after < before + added) {
      before_.reset();
      tell(*after);
    } else if (added != added_) {
      compare();
    }
    // A person may replay jobs before the next one dies, so that one needs a new first count.
    if (!counting_) until_ = {};
  });
}

void dead_losses::count(std::function<void(std::optional<std::uint64_t>)> then) {
  counting_ = true;
  count_queue(operations_, dead_, [this, then = std::move(then)](const queue_stats& found, const maybe_failure& why) {
    counting_ = false;
    then(why || found.consumers != 0u ? std::nullopt : std::optional(found.ready));
  });
}

void dead_losses::tell(std::uint64_t messages) {
  const time now = reactor::clock::now();
  const auto [told, is_first] = told_.emplace(dead_, now);
  if (!is_first && now < told->second + kTellEvery) return;
  told->second = now;
  control_.warn("dead_jobs_lost", "the queue \"" + dead_ + "\" does not grow beyond " + std::to_string(messages) +
                                      " messages, so RabbitMQ deletes its oldest dead jobs; a policy with max-length "
                                      "or max-length-bytes does that: see rabbitmqctl list_policies, and run leveret "
                                      "setup");
  facts_.set({{kLostFact + std::string(without_dead(dead_)), std::to_string(loop_.wall())}},
             [](const maybe_failure&) {});
}

}  // namespace leveret::core::rabbitmq
