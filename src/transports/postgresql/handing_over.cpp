#include "transports/postgresql/handing_over.hpp"

#include <cstdint>
#include <utility>

#include "base/faults.hpp"
#include "transports/postgresql/client/settlement_rows.hpp"

namespace leveret::core::postgresql {

void hand_over(requests& server, handed_jobs jobs, transport::reply<std::vector<std::string>> then) {
  auto step = [&server, jobs = std::move(jobs)](session& db) {
    const unix_ms now = server.events().wall();
    settlement_rows all;
    for (const settlement& s : jobs.settlements) {
      for (const message& m : s.publish) db.declare(m.queue);
      declare_queues(s, db);
      if (const std::string why = cannot_count_costs(s.gates.get(), db, server.at()); !why.empty())
        throw unsupported(why);
      all.add(0, s, 0, now, server.lim());
    }
    all.add_notices(now);
    array keys(array::of::bytes);
    array expected(array::of::bytes);
    array values(array::of::bytes);
    array lifetimes(array::of::numbers);
    for (const exchanged_value& note : jobs.notes) {
      keys.add(note.key);
      expected.add(note.expected);
      values.add(note.value);
      lifetimes.add(std::int64_t{note.ttl.count()});
    }
    faults::hit(faults::point::before_commit);
    const rows found = db.call("v1_hand_over", {keys, expected, values, lifetimes, all.messages, all.results, all.dead,
                                                all.keys, all.gates.all()});
    faults::hit(faults::point::after_commit);
    std::vector<std::string> others(found.size() == 0 ? 0 : jobs.notes.size());
    for (const row& each : found) others.at(each.count(0)) = each.text(1);
    return others;
  };
  server.ask<std::vector<std::string>>("move jobs into the store", std::move(then), std::move(step));
}

}  // namespace leveret::core::postgresql
