// Facts and leaders: see writer.hpp.
//
// The row of a role names the slot of the transport that leads. If its process has died, its slot is unlocked. If the
// process is stopped, its beats do not grow. So no clocks are compared, and a leader writes nothing to keep its role.
#include <utility>

#include "transports/sqlite/writer/writer.hpp"

namespace leveret::core::sqlite {

namespace {

// Long enough for several beats.
constexpr std::chrono::milliseconds kSilent{1800};
// Leaders ask about once a second.
constexpr std::chrono::milliseconds kLeadsFor{2500};

}  // namespace

void writer::step(set_facts_op& op) { store_.set_facts(op.changes); }

void writer::step(take_lead_op& op) {
  std::optional<seat_identity> now = store_.leader(op.role);
  if (now == op.gone) {
    now = seat_.identity();
    store_.set_leader(op.role, *now);
  }
  op.leads = now == seat_.identity();
}

void writer::step(stop_leading_op& op) { store_.drop_leader(op.role, seat_.identity()); }

void writer::serve(facts_op& op) {
  const snapshot reading(store_);
  changed_facts found = store_.facts_after(op.after);
  post([then = std::move(op.then), found = std::move(found)]() mutable { then(std::move(found), std::nullopt); });
}

void writer::serve(lead_op& op) {
  role& r = roles_[op.role];
  r.asked = steady::now();
  const std::optional<seat_identity> leader = store_.leader(op.role);
  r.leads = leader == seat_.identity();
  const bool free =
      !r.leads && (!leader || r.leader.look(*leader, seat_, boot_time()) == life::dead || r.leader.lasted() >= kSilent);
  if (!free) {
    post([then = std::move(op.then), leads = r.leads] { then(leads, std::nullopt); });
    return;
  }
  writes_.emplace_back(take_lead_op{std::move(op.role), leader, std::move(op.then)});
  seat_.ring_self();
}

void writer::stop_leading_unasked() {
  for (auto& [name, r] : roles_) {
    if (!r.leads || steady::now() < r.asked + kLeadsFor) continue;
    r.leads = false;
    writes_.emplace_back(stop_leading_op{name, [](const maybe_failure&) {}});
  }
}

}  // namespace leveret::core::sqlite
