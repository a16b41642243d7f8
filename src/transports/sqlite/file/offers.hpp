/// Lets processes share commits (docs/adr/0061). If a writer is waiting for its turn, a sender takes no turn of its
/// own. It *offers* its message, and sleeps. That writer *collects* all offers, stores them in its transaction, and
/// answers them after the commit. The only answer that a sender relies on is "stored". In all other cases it takes a
/// turn, and stores the message itself.
///
/// The message is in the file `<file>-bell-offers`, at a place that belongs to the sender's slot. The slot has its
/// state and its checksum, so a file that is missing, replaced or damaged only ends the sharing.
///
/// A writer may die or be stopped between its commit and its answers, and by the time that the sender has its turn, the
/// job may have ended. So the transaction also stores a *receipt* for each offer, which the sender looks for.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "message/message.hpp"
#include "transports/sqlite/file/bell.hpp"
#include "transports/sqlite/file/location.hpp"

namespace leveret::core::sqlite {

enum class offer_fate : std::uint8_t { stored, not_stored, unknown };

/// What the database has about the last stored offer of a slot.
struct receipt {
  std::string slot;
  std::string offer;
};

/// An offer that this transport has collected, and must answer.
struct collected_offer {
  std::uint32_t slot = 0;
  std::uint64_t word = 0;
  std::optional<message> msg;  ///< nullopt: it cannot be read
  bool stored = false;         ///< by the running transaction
};

/// Both sides of one transport. One thread at a time.
class offers {
 public:
  /// The most for a message with its headers. A larger one gets a turn of its own.
  static constexpr std::size_t kBytes = 64u << 10;

  offers(seat& here, std::string database, const file_identity& file);
  ~offers() { close_file(); }
  offers(const offers&) = delete;
  offers& operator=(const offers&) = delete;

  // As a sender.
  /// Call these around each send that could be offered, to learn whether the next one follows immediately.
  void begin_send();
  void end_send();
  /// Offers the message if a writer will collect it, and waits. Returns when the offer is answered, or when it is time
  /// to take a turn. The offer stays until `withdraw`. Returns false if no offer was made.
  [[nodiscard]] bool offer(const message& m, turn_watch& watch, std::chrono::milliseconds patience);
  [[nodiscard]] bool is_stored() const;
  [[nodiscard]] offer_fate withdraw();
  /// Withdraws the offer only if it is certain that no writer stores it.
  [[nodiscard]] bool withdraw_unstored();
  /// What the database has if the last offer was stored.
  [[nodiscard]] receipt own_receipt() const;

  // As a writer.
  /// Takes a turn, and lets senders know meanwhile that this writer will collect. Then waits shortly for senders of the
  /// last commit that are about to send again. Otherwise there would be two groups that wait for each other in turns.
  void take_turn(turn_watch& watch, std::chrono::milliseconds patience);
  [[nodiscard]] bool any() const;
  /// Call this with SQLite's write lock, in a transaction that will be synced.
  [[nodiscard]] std::vector<collected_offer> collect();
  [[nodiscard]] receipt receipt_for(std::uint32_t slot, std::uint64_t word) const;
  /// `commit`: what became of the transaction. `took`: how long its commit took.
  void answer(const std::vector<collected_offer>& all, offer_fate commit, std::chrono::nanoseconds took = {});

  /// The next use opens the file again, so that all processes get the same one after it was removed.
  void close_file() noexcept;
  void remove_file() noexcept;

 private:
  using steady = std::chrono::steady_clock;

  [[nodiscard]] int file() noexcept;
  [[nodiscard]] std::optional<std::uint32_t> collector() const;
  [[nodiscard]] bool write(const message& m);
  [[nodiscard]] std::optional<message> read(std::uint32_t slot, std::uint64_t word);
  void arrive();
  void wait_for_awaited();

  seat& seat_;
  std::string database_;
  std::uint64_t inode_;
  int file_ = -1;
  std::uint64_t offered_ = 0;  // the word of the last offer
  bool hurries_ = false;       // the running send came right after the last one
  bool arrived_ = false;
  steady::time_point send_began_;
  steady::time_point send_ended_;
};

}  // namespace leveret::core::sqlite
