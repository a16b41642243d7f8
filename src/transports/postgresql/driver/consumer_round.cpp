// The part of consumer.hpp that settles, releases and takes messages.
#include <algorithm>
#include <chrono>
#include <unordered_map>
#include <unordered_set>
#include <utility>

#include "base/faults.hpp"
#include "message/large.hpp"
#include "message/queue_names.hpp"
#include "transports/in_place.hpp"
#include "transports/postgresql/client/message_rows.hpp"
#include "transports/postgresql/client/settlement_rows.hpp"
#include "transports/postgresql/driver/consumer.hpp"

namespace leveret::core::postgresql {
namespace {

/// No more settlements join a round of this size.
constexpr std::size_t kRoundBytes = 2u << 20;
/// The messages that a round takes from one queue.
constexpr std::int64_t kTakeAtOnce = 1024;
/// With a look, a round also tries so many queues that were empty. Others wait for the next round.
constexpr std::size_t kTriedQueues = 16;
constexpr std::chrono::milliseconds kRetryEnding{50};

/// Declares the queues of dead jobs, notices and parked jobs. Returns what is wrong with the settlement, if anything.
std::string check_queues(const settlement& s, session& db, const address& at) {
  for (const message& m : s.publish) {
    if (m.id.empty()) return "cannot settle: a message for \"" + m.queue + "\" has no id";
    if (!db.has_queue(m.queue)) return no_queue("settle: cannot publish to \"" + m.queue + "\"", at).text;
  }
  declare_queues(s, db);
  return cannot_count_costs(s.gates.get(), db, at);
}

bool changes_gates(const settlement& s) {
  return s.gates != nullptr || (!s.results.empty() && is_group_reply(s.results.front().reply));
}

bool only_ends(const settlement& s) {
  return s.final && s.publish.empty() && s.notices.empty() && s.dead.empty() && s.released.empty() && !changes_gates(s);
}

/// The arguments of v1_round that say what is settled.
struct settling : settlement_rows {
  void add(std::int64_t ref, std::int64_t msg, const std::string& queue, const settlement& s, unix_ms now,
           const transport_limits& lim) {
    (s.final ? ended : stepped).add(msg);
    const bool replaces = !s.final && !s.publish.empty();
    if (replaces) add_message(parts, msg, s.publish.front(), now);
    const message* const in_place = message_in_place(s, queue);
    returns_in_place = returns_in_place || in_place != nullptr;
    for (std::size_t i = replaces ? 1 : 0; i < s.publish.size(); ++i) {
      add_message(messages, &s.publish[i] == in_place ? -msg : ref, s.publish[i], now);
    }
    settlement_rows::add(ref, s, s.publish.size(), now, lim);
  }

  array ended{array::of::numbers};
  array stepped{array::of::numbers};
  array released{array::of::numbers};
  array parts;
  bool returns_in_place = false;
};

}  // namespace

void consumer::release(const std::vector<delivery_token>& tokens, transport::done then) {
  std::vector<settlement> each(tokens.size());
  for (std::size_t i = 0; i < tokens.size(); ++i) each[i].token = tokens[i];
  // A release is repeated until it works, so it fails only if the transport closes.
  auto answered = [then = std::move(then)](const std::vector<settle_outcome>& outcomes) {
    const auto failed = std::find_if(outcomes.begin(), outcomes.end(),
                                     [](const settle_outcome& o) { return o.status == settle_status::failed; });
    then(failed == outcomes.end() ? maybe_failure() : failure{errc::closed, failed->why});
  };
  settle(std::move(each), std::move(answered), true);
}

void consumer::settle(std::vector<settlement> settlements, settled then, bool is_release) {
  const std::size_t count = settlements.size();
  const auto c = std::make_shared<call>(call{std::vector<settle_outcome>(count), count, std::move(then)});
  const auto run = [this, c, is_release, all = std::make_shared<std::vector<settlement>>(std::move(settlements))] {
    // With a look, the round also takes the jobs that it lets out of gates.
    must_look_ = must_look_ || (has_full_round_ && std::any_of(all->begin(), all->end(), changes_gates));
    for (std::size_t i = 0; i < all->size(); ++i) endings_.push_back({std::move((*all)[i]), is_release, c, i});
  };
  if (count > 0 && command(run)) return;
  c->outcomes.assign(count, {settle_status::failed, driver_.closed("settle").text});
  driver_.events().post([c] { c->then(c->outcomes); });
}

void consumer::answer(ending_at e, settle_outcome outcome) {
  if (const std::shared_ptr<call> c = e->of) {
    c->outcomes[e->index] = std::move(outcome);
    if (--c->open == 0) driver_.events().post([c] { c->then(std::move(c->outcomes)); });
  }
  endings_.erase(e);
}

void consumer::forget(delivery_token token) {
  const lease l = held_.at(token);
  held_.erase(token);
  subscription& s = subs_.at(l.sub);
  --s.messages;
  s.bytes -= l.bytes;
  if (!s.is_active && s.messages == 0) subs_.erase(l.sub);
}

void consumer::lower_places(const std::string& queue, std::int64_t seq) {
  const auto [first, last] = subs_by_queue_.equal_range(queue);
  for (auto each = first; each != last; ++each) {
    subscription& s = subs_.at(each->second);
    if (s.place == kNoPlace) s.waits_since = driver_.now();
    s.place = std::min(s.place, seq);
    s.may_take = true;
  }
}

time_point consumer::next_round() const {
  // Only if no job waits for the settlement, or for the room that it frees.
  const auto may_gather = [this](const ending& e) {
    const settlement& what = e.what;
    const auto l = held_.find(what.token);
    if (!gathering_.is_on() || e.is_release || l == held_.end() || l->second.steps > 0 || l->second.is_batch)
      return false;
    const subscription& s = subs_.at(l->second.sub);
    return s.is_emptied && s.place == kNoPlace && s.has_room() && only_ends(what);
  };
  time_point next = kNever;
  std::unordered_set<delivery_token> waiting;
  for (const ending& e : endings_) {
    if (may_gather(e)) continue;  // the look that is owed brings a round
    if (e.retry_at == time_point() && waiting.count(e.what.token) == 0) return {};
    if (waiting.insert(e.what.token).second) next = std::min(next, e.retry_at);
  }
  const bool takes = std::any_of(subs_.begin(), subs_.end(), [](const auto& each) {
    const subscription& s = each.second;
    return s.may_take && s.place != kNoPlace && s.has_room();
  });
  return takes && !driver_.is_closing() ? std::min(take_from_, next) : next;
}

// A round has at most one ending of a delivery, and later ones wait for the earlier ones.
std::vector<consumer::ending_at> consumer::choose_endings(session& db) {
  std::vector<ending_at> chosen;
  std::unordered_set<delivery_token> tokens;
  std::size_t bytes = 0;
  const time_point now = driver_.now();
  for (auto next = endings_.begin(); next != endings_.end() && bytes < kRoundBytes;) {
    const auto e = next++;
    if (!tokens.insert(e->what.token).second || e->retry_at > now || held_.count(e->what.token) == 0) continue;
    if (std::string wrong = check_queues(e->what, db, driver_.at()); !wrong.empty()) {
      answer(e, {settle_status::failed, std::move(wrong)});
    } else if (e->is_alone) {
      if (chosen.empty()) return {e};
    } else {
      const std::size_t size = bytes_to_store(e->what);
      if (size > kSmallBytes && !chosen.empty()) break;  // the others would wait for it
      chosen.push_back(e);
      bytes += size;
    }
  }
  return chosen;
}

std::vector<subscription_id> consumer::choose_takes(const std::vector<ending_at>& chosen, bool with_news,
                                                    array& takes) {
  if (driver_.is_closing() || driver_.now() < take_from_) return {};
  struct load {
    std::int64_t messages = 0;
    std::int64_t bytes = 0;
  };
  std::unordered_map<subscription_id, load> freed;
  for (const ending_at& e : chosen) {
    if (!e->frees_room()) continue;
    const lease& l = held_.at(e->what.token);
    ++freed[l.sub].messages;
    freed[l.sub].bytes += l.bytes;
    subs_.at(l.sub).may_take = true;
    if (e->is_release) lower_places(subs_.at(l.sub).queue, l.seq);
  }
  const auto load_of = [&freed](subscription_id id, const subscription& s) {
    const auto found = freed.find(id);
    const load less = found == freed.end() ? load{} : found->second;
    return load{s.messages - less.messages, s.bytes - less.bytes};
  };
  std::unordered_map<std::string_view, std::int64_t> held_of_family;
  for (const auto& [id, s] : subs_) {
    if (!s.family.empty() && s.messages > 0) held_of_family[s.family] += load_of(id, s).messages;
  }
  std::vector<subscription_id> takers;
  const time_point now = driver_.now();
  for (const auto& [queue, id] : subs_by_queue_) {  // by name, so the ordered queues of a family follow each other
    const subscription& s = subs_.at(id);
    const bool is_tried = with_news && s.family.empty() && (s.is_woken || takers.size() < kTriedQueues);
    if (!is_tried && (!s.may_take || s.place == kNoPlace)) continue;
    const load has = load_of(id, s);
    const std::int64_t messages = std::min(s.w.messages - has.messages, kTakeAtOnce);
    const std::int64_t bytes = static_cast<std::int64_t>(std::min<std::uint64_t>(s.w.bytes, INT64_MAX)) - has.bytes;
    if (messages <= 0 || (bytes <= 0 && has.messages > 0)) continue;
    const bool is_overdue = s.place != 0 && now >= s.waits_since + kOverdue;
    const std::int64_t held = s.family.empty() ? 0
                              : is_overdue     ? -std::int64_t{kOrderedShards}
                                               : held_of_family[s.family];
    const bool has_turn = !s.family.empty() && has.messages < s.messages && subs_by_queue_.count(queue) == 1;
    takes.add_row(word{queue}, s.place, messages, bytes, has.messages == 0, word{s.family}, held,
                  has_turn ? std::string_view(seen_) : std::string_view());
    takers.push_back(id);
  }
  return takers;
}

void consumer::round(session& db, const planned_look* with_look) {
  const std::vector<ending_at> chosen = choose_endings(db);
  array takes;
  const std::vector<subscription_id> takers = choose_takes(chosen, with_look != nullptr, takes);
  if (chosen.empty() && takers.empty() && with_look == nullptr) return;
  settling all;
  const unix_ms now = driver_.events().wall();
  std::int64_t ref = 0;
  for (const ending_at& e : chosen) {
    const lease& l = held_.at(e->what.token);
    e->is_release ? all.released.add(l.msg) : all.add(ref, l.msg, subs_.at(l.sub).queue, e->what, now, driver_.lim());
    e->is_sent = true;
    ++ref;
  }
  all.add_notices(now);
  std::vector<statement> sent;
  if (with_look != nullptr) sent.push_back(with_look->news);
  const array gates = all.gates.all();
  sent.push_back({"v1_full_round",
                  {driver_.id(), db.id(), all.ended, all.stepped, all.released, all.parts, all.messages, all.results,
                   all.dead, all.keys, takes, gates, with_look != nullptr ? seen_.c_str() : ""},
                  statement::effect::durable,
                  true});
  std::optional<rows> found;
  try {
    if (all.returns_in_place) db.call_newer("v1_returns_in_place", {});  // updates the functions of an older release
    faults::hit(faults::point::before_commit);
    const std::vector<sql_outcome> outcomes = db.call_all(sent);
    if (const sql_outcome& news = outcomes.front(); with_look != nullptr && news.found && !news.refused) {
      on_look(db, *with_look, *news.found, true);
    } else if (with_look != nullptr) {
      looked_in_ = 0;  // so it looks again, alone
    }
    found = outcomes.back().get();
    has_full_round_ = found.has_value();
    sent.back().arguments.pop_back();
    // After a look, the places of the takes are out of date.
    if (!found && with_look == nullptr) found = db.call("v1_round", sent.back().arguments);
    faults::hit(faults::point::after_commit);
  } catch (const sql_error& e) {
    for (const ending_at& each : chosen) {
      each->is_sent = false;
      each->is_alone = !e.is_busy();
    }
    if (chosen.size() == 1 && !chosen.front()->is_release && !e.is_busy()) {
      answer(chosen.front(), {settle_status::failed, explain(e, "settle", driver_.at()).text});
    }
    throw;
  }
  for (const ending_at& e : chosen) e->is_sent = false;
  if (found) on_round(*found, chosen, takers);
}

void consumer::on_round(const rows& answer, const std::vector<ending_at>& chosen,
                        const std::vector<subscription_id>& takers) {
  const time_point now = driver_.now();
  if (answer.first().view(0) == "stale") {
    joined_in_ = 0;
    must_look_ = true;
    return;
  }
  if (answer.first().view(0) == "blocked") {
    for (const row& each : answer) chosen.at(each.count(1))->retry_at = now + kRetryEnding;
    return;
  }
  for (const ending_at& e : chosen) on_stored(e);
  std::int64_t taken = 0;
  std::int64_t last_ones = 0;
  for (const row& each : answer) {
    if (each.view(0) == "cancelled") {
      last_cancelled_ = each.number(1);
      continue;
    }
    const subscription_id id = takers.at(each.count(1));
    subscription& s = subs_.at(id);
    if (each.view(0) == "lease") {
      held_.emplace(++last_token_, lease{id, each.number(2), each.number(3), each.number(4), each.number(5)});
      if (has_full_round_ && !each.is_null(6)) held_.at(last_token_).unread = read_message(each, 5);
      unread_.push_back(last_token_);
      ++s.messages;
      s.bytes += each.number(4);
      ++taken;
      continue;
    }
    const std::int64_t place = each.is_null(3) ? kNoPlace : each.number(3);
    if (std::exchange(s.place, place) != place) s.waits_since = now;
    if (taken > 0 && place == kNoPlace) emptied_ = now;
    s.is_emptied = taken > 0 && place == kNoPlace && s.family.empty();
    if (s.is_emptied) last_ones += taken;
    s.may_take = std::exchange(taken, 0) > 0 && s.family.empty();
  }
  if (must_poll_) gathering_.on_emptied(last_ones, now);
}

void consumer::on_stored(ending_at e) {
  const settlement& what = e->what;
  must_look_ = must_look_ || !what.publish.empty() || !what.notices.empty() || what.gates != nullptr;
  // Without notifications, it cannot know whether a caller waits.
  if (changes_gates(what) || (!what.results.empty() && !(is_direct_ && may_rest_))) gathering_.hurry(driver_.now());
  if (e->frees_room()) {
    forget(what.token);
  } else {
    lease& l = held_.at(what.token);
    ++l.steps;
    const auto bytes = what.publish.empty() ? l.bytes : static_cast<std::int64_t>(what.publish.front().data.size());
    subs_.at(l.sub).bytes += bytes - l.bytes;
    l.bytes = bytes;
  }
  answer(e, {});
}

}  // namespace leveret::core::postgresql
