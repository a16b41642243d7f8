// The part of session.hpp that sends several statements together. docs/adr/0076-requests-share-round-trips.md has the
// reasons.
#include <algorithm>
#include <utility>

#include "message/large.hpp"
#include "transports/postgresql/client/session.hpp"

namespace leveret::core::postgresql {

std::size_t statement::bytes() const {
  std::size_t sum = 0;
  for (const argument& each : arguments) sum += each.bytes().size();
  return sum;
}

sql_outcome session::call_alone(const statement& one) {
  try {
    return {one.is_newer ? call_newer(one.function, one.arguments) : call(one.function, one.arguments), {}};
  } catch (const sql_error& e) {
    return {{}, e};
  }
}

std::vector<sql_outcome> session::call_all(const std::vector<statement>& all, bool are_repeated) {
  const std::chrono::milliseconds usual = connection_.allow_silence({});
  std::chrono::milliseconds silence = usual;
  std::vector<const statement*> sent;
  std::size_t bytes = 0;
  bool pipes = pq().enter_pipeline != nullptr;
  for (const statement& each : all) {
    sent.push_back(&each);
    silence += each.longer;
    bytes += each.bytes();
    pipes = pipes && bytes <= 4 * kSmallBytes && !(each.is_newer && lacking_[each.function] != 0);
  }
  connection_.allow_silence(silence);
  const auto is_durable = [](const statement& each) { return each.does == statement::effect::durable; };
  const auto durable = std::count_if(all.begin(), all.end(), is_durable);
  const bool defers_flush = are_repeated ? durable > 0 : pipes && durable > 1;
  // A receipt always writes, so its commit waits until the disk and the replicas have all earlier commits.
  const statement flush{"v1_receipt", {now(), defers_flush ? random_id() : 0}, statement::effect::writes};
  if (defers_flush) sent.push_back(&flush);
  std::vector<sql_outcome> outcomes;
  std::size_t trips = 0;
  for (; outcomes.size() < sent.size(); ++trips) {
    pipes&& outcomes.size() + 1 < sent.size() ? pipe_rest(sent, defers_flush, outcomes)
                                              : outcomes.push_back(call_alone(*sent[outcomes.size()]));
    if (outcomes.back().refused && outcomes.size() < all.size()) outcomes.resize(all.size(), {{}, {}, true});
  }
  connection_.allow_silence(usual);
  if (!defers_flush) return outcomes;
  try {
    static_cast<void>(outcomes.back().get());
    if (trips > 1) check_server();  // a pooler would hide a crash between them
  } catch (const sql_error& e) {
    for (std::size_t i = 0; i < all.size(); ++i) {
      if (is_durable(all[i]) && !outcomes[i].refused) outcomes[i].refused = e;
    }
  }
  outcomes.pop_back();
  return outcomes;
}

// Adds the outcomes up to the first error. The end of the pipeline commits the last statement.
void session::pipe_rest(const std::vector<const statement*>& all, bool defers_flush,
                        std::vector<sql_outcome>& outcomes) {
  struct place {
    std::size_t call = 0;
    std::size_t last = 0;
  };
  std::vector<connection::piped> queries;
  std::vector<place> places;
  for (std::size_t i = outcomes.size(); i < all.size(); ++i) {
    const statement& one = *all[i];
    const bool is_explicit = sets_isolation_ || !sets_role_.empty() || i + 1 < all.size();
    if (is_explicit) queries.push_back({"BEGIN ISOLATION LEVEL READ COMMITTED"});
    if (!sets_role_.empty()) queries.push_back({sets_role_});
    const char* const head = defers_flush && one.does == statement::effect::durable
                                 ? "SELECT *, pg_catalog.set_config('synchronous_commit', 'off', true)"
                                 : "SELECT *";
    places.push_back({queries.size(), queries.size() + (is_explicit ? 1 : 0)});
    queries.push_back({head + from_clause(one.function, one.arguments.size())});
    queries.back().name = name_of(one.function, queries.back().sql);
    for (const argument& each : one.arguments) queries.back().values.push_back(each.bytes());
    if (is_explicit) queries.push_back({"COMMIT"});
  }
  std::vector<sql_outcome> answers = connection_.pipeline(queries);
  std::size_t next = 0;
  for (const place& at : places) {
    std::optional<sql_error> refused;
    for (; next <= at.last; ++next) {
      if (!refused) refused = answers[next].refused;
    }
    if (refused && at.last != at.call) connection_.script("ROLLBACK");
    const statement& one = *all[outcomes.size()];
    const bool may_lack = refused && (refused->is_missing() || (one.is_newer && refused->is_denied()));
    const bool repeats = may_lack || (refused && stops_preparing(*refused));
    outcomes.push_back(repeats ? call_alone(one) : sql_outcome{std::move(answers[at.call].found), refused});
    if (refused) return;
  }
}

}  // namespace leveret::core::postgresql
