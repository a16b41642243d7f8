/// The dead jobs of a broker that has a store next to it.
///
/// A worker that is lost just after a death leaves its message to another one, which publishes the dead record again.
/// The broker drops such a copy only while it has the first record. So the store records each record that was replayed
/// or marked as done, and whoever meets a copy of it later removes that.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "transports/transport.hpp"
#include "transports/with_store/store_claims.hpp"

namespace leveret::core {

class deduplicated_dead_jobs final : public parts::dead_jobs {
 public:
  deduplicated_dead_jobs(parts::dead_jobs& of_broker, backend& store, store_claims& claims, loop& l)
      : of_broker_(of_broker), store_(store), claims_(claims), loop_(l) {}

  void browse_dead(const std::string& queue, const std::string& cursor, std::size_t limit,
                   reply<browse_page> then) override;
  void find_dead(const std::string& queue, std::vector<std::string> ids, std::size_t enough,
                 reply<browse_page> then) override;
  void revise_dead(const std::string& queue, std::vector<std::string> ids, dead_decision decide,
                   reply<std::uint64_t> then) override;

 private:
  using reader = std::function<void(reply<browse_page>)>;

  /// Reads a page until it has no copy. If the store or the removal fails, the page is returned as it is.
  void read_without_copies(const std::string& queue, const reader& read, const reply<browse_page>& then);
  /// `then` is told whether some of the page's records were copies, and are gone.
  void remove_copies(const std::string& queue, const browse_page& page, const std::function<void(bool)>& then);
  /// Lets a replay take its chosen id as a send does. `claimed` has the keys that its pass has asked for.
  void claim_id(dead_fate& fate, const browse_entry& dead, const std::shared_ptr<std::set<std::string>>& claimed);

  parts::dead_jobs& of_broker_;
  backend& store_;
  store_claims& claims_;
  loop& loop_;
};

}  // namespace leveret::core
