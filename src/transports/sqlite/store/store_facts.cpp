// The part of store.hpp for facts and leaders.
#include "transports/sqlite/store/store.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::int64_t kMaxRemoved = 1000;  // removed facts that are remembered

// Values of fact.removed.
constexpr std::int64_t kThere = 0;
constexpr std::int64_t kRemoved = 1;
constexpr std::int64_t kForgotten = 2;

}  // namespace

void store::set_facts(const std::vector<fact>& changes) {
  bool removed = false;
  for (const fact& change : changes) {
    if (change.value) {
      set_fact_.run(next_seq(), change.name, blob_view{*change.value}, kThere);
      continue;
    }
    {
      rows r = has_fact_.query(change.name);
      if (!r.next()) continue;
    }
    set_fact_.run(next_seq(), change.name, blob_view{}, kRemoved);
    removed = true;
  }
  if (!removed) return;
  std::int64_t forgotten = 0;
  {
    rows r = removed_fact_.query(kMaxRemoved);
    if (!r.next()) return;
    forgotten = r.integer(0);
  }
  set_fact_.run(forgotten, std::string_view(), blob_view{}, kForgotten);
  forget_facts_.run(forgotten);
}

changed_facts store::facts_after(std::int64_t after) {
  changed_facts out;
  {
    rows r = last_fact_.query();
    if (r.next()) out.revision = r.integer(0);
  }
  if (after == out.revision && after > 0) return out;
  std::int64_t forgotten = 0;
  {
    rows r = forgotten_fact_.query();
    if (r.next()) forgotten = r.integer(0);
  }
  out.all = after <= 0 || after < forgotten || after > out.revision;
  rows r = facts_after_.query(out.all ? std::int64_t{0} : after);
  while (r.next()) {
    const std::int64_t state = r.integer(3);
    if (state == kForgotten || (out.all && state == kRemoved)) continue;
    fact f;
    f.revision = r.integer(0);
    f.name = r.text(1);
    if (state == kThere) f.value = r.blob(2);
    out.facts.push_back(std::move(f));
  }
  return out;
}

std::optional<seat_identity> store::leader(const std::string& role) {
  rows r = leader_.query(role);
  if (!r.next()) return std::nullopt;
  return seat_identity{r.integer(0), r.integer(1), r.integer(2)};
}

void store::set_leader(const std::string& role, const seat_identity& seat) {
  set_leader_.run(role, seat.bell, seat.slot, seat.nonce);
}

void store::drop_leader(const std::string& role, const seat_identity& seat) {
  drop_leader_.run(role, seat.bell, seat.slot, seat.nonce);
}

}  // namespace leveret::core::sqlite
