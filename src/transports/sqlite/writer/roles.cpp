#include "transports/sqlite/writer/roles.hpp"

#include <memory>
#include <optional>

namespace leveret::core::sqlite {

namespace {

// Long enough for several beats.
constexpr std::chrono::milliseconds kSilent{1800};
// Leaders ask about once a second.
constexpr std::chrono::milliseconds kLeadsFor{2500};

}  // namespace

change_op giving_up(const std::string& role, transport::done then) {
  change_op op{
      {[role](store& db, const seat& here, unix_ms) { db.drop_leader(role, here.identity()); }, std::move(then)}};
  op.may_be_lost = true;
  return op;
}

void roles::lead(lead_op& op) {
  role& r = roles_[op.role];
  r.asked = steady::now();
  const std::optional<seat_identity> leader = file_.db.leader(op.role);
  r.leads = leader == file_.here.identity();
  const bool free = !r.leads && (!leader || r.leader.look(*leader, file_.here, boot_time()) == life::dead ||
                                 r.leader.lasted() >= kSilent);
  if (!free) {
    file_.out.post([then = std::move(op.then), leads = r.leads] { then(leads, std::nullopt); });
    return;
  }
  const auto leads = std::make_shared<bool>();
  change_op take;
  take.may_be_lost = true;
  take.run = [name = op.role, gone = leader, leads](store& db, const seat& here, unix_ms) {
    const std::optional<seat_identity> now = db.leader(name);
    if (now == gone) db.set_leader(name, here.identity());
    *leads = now == gone || now == here.identity();
  };
  take.on_commit = [&r, leads] {
    r.leads = *leads;
    r.asked = steady::now();  // the program learns of it only now, however slow the disk was
  };
  take.then = [then = std::move(op.then), leads](const maybe_failure& why) { then(!why && *leads, why); };
  write_(std::move(take));
  file_.here.ring_self();
}

void roles::give_up_unasked() {
  for (auto& [name, r] : roles_) {
    if (!r.leads || steady::now() < r.asked + kLeadsFor) continue;
    r.leads = false;
    write_(giving_up(name, [](const maybe_failure&) {}));
  }
}

}  // namespace leveret::core::sqlite
