#include "transports/sqlite/file/offers.hpp"

#include <unistd.h>

#include <algorithm>
#include <cstring>
#include <functional>
#include <string_view>
#include <utility>

#include "base/faults.hpp"
#include "base/system.hpp"
#include "transports/sqlite/file/bell_layout.hpp"
#include "transports/stored_headers.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::string_view kOffersSuffix = "-bell-offers";
// Senders are awaited for as long as the last commit took, but not longer than waking them can take.
constexpr std::chrono::nanoseconds kLongestAwait = std::chrono::milliseconds(2);

// The word `offer` of a slot, from the lowest bit: state (3 bits), whether the sender hurries, the size of the message
// (17 bits), its checksum. The checksum also tells one offer from the next.
enum class offer_state : std::uint8_t { none, open, taken, stored, not_stored, unknown };
constexpr std::uint64_t kStateBits = 7;
constexpr std::uint64_t kHurries = 8;
constexpr unsigned kSizeShift = 4;
constexpr unsigned kChecksumShift = 21;

offer_state state_of(std::uint64_t word) { return static_cast<offer_state>(word & kStateBits); }
std::uint64_t with_state(std::uint64_t word, offer_state state) {
  return (word & ~kStateBits) | static_cast<std::uint64_t>(state);
}
std::size_t offered_size(std::uint64_t word) { return (word & ((1u << kChecksumShift) - 1)) >> kSizeShift; }
std::uint64_t checksum_of(std::string_view bytes) { return std::hash<std::string_view>()(bytes) >> kChecksumShift; }

off_t place_of(std::uint32_t slot) { return static_cast<off_t>(slot * offers::kBytes); }
std::uint32_t sender_bit(std::uint32_t slot) { return 1u << (slot & 31u); }

std::int64_t steady_nanoseconds() {
  return std::chrono::nanoseconds(std::chrono::steady_clock::now().time_since_epoch()).count();
}

// In the file, these are followed by the message's headers, and by its texts as four further headers.
struct offered_numbers {
  std::uint64_t inode;  // of the sender's database, which may have been replaced
  std::int64_t time;    // makes the checksum differ if a message is offered again
  unix_ms due;
  std::uint32_t jobs;
  std::uint32_t priority;
};
constexpr std::size_t kOfferedTexts = 4;

}  // namespace

offers::offers(seat& here, std::string database, const file_identity& file)
    : seat_(here), database_(std::move(database)), inode_(file.inode) {}

int offers::file() noexcept {
  try {
    if (file_ < 0) file_ = open_sidecar(database_, kOffersSuffix);
  } catch (const std::exception&) {
    return -1;  // no space or no permission: each process commits for itself
  }
  return file_;
}

void offers::close_file() noexcept {
  if (file_ >= 0) ::close(std::exchange(file_, -1));
}

void offers::remove_file() noexcept { ::unlink((database_ + std::string(kOffersSuffix)).c_str()); }

bool offers::write(const message& m) {
  if (m.data.size() > kBytes) return false;
  std::vector<header> texts = m.headers;
  texts.insert(texts.end(), {{{}, m.id}, {{}, m.queue}, {{}, m.reply}, {{}, std::string(m.data.view())}});
  const offered_numbers numbers{inode_, steady_nanoseconds(), m.due, m.jobs, m.priority};
  const std::string bytes =
      std::string(reinterpret_cast<const char*>(&numbers), sizeof numbers) + encode_headers(texts);
  if (bytes.size() > kBytes) return false;
  if (::pwrite(file(), bytes.data(), bytes.size(), place_of(seat_.index())) != static_cast<ssize_t>(bytes.size())) {
    return false;
  }
  offered_ = checksum_of(bytes) << kChecksumShift | bytes.size() << kSizeShift | (hurries_ ? kHurries : 0);
  seat_.slot_at(seat_.index()).offer.store(with_state(offered_, offer_state::open));
  return true;
}

std::optional<message> offers::read(std::uint32_t slot, std::uint64_t word) {
  std::string bytes(offered_size(word), '\0');
  offered_numbers numbers{};
  if (bytes.size() < sizeof numbers ||
      ::pread(file(), bytes.data(), bytes.size(), place_of(slot)) != static_cast<ssize_t>(bytes.size()) ||
      checksum_of(bytes) != word >> kChecksumShift) {
    return std::nullopt;
  }
  std::memcpy(&numbers, bytes.data(), sizeof numbers);
  message m;
  m.headers = decode_headers(std::string_view(bytes).substr(sizeof numbers));
  if (numbers.inode != inode_ || m.headers.size() < kOfferedTexts) return std::nullopt;
  const auto texts = m.headers.end() - kOfferedTexts;
  m.id = std::move(texts[0].value);
  m.queue = std::move(texts[1].value);
  m.reply = std::move(texts[2].value);
  m.data = body(texts[3].value);
  m.headers.erase(texts, m.headers.end());
  m.due = numbers.due;
  m.jobs = numbers.jobs;
  m.priority = static_cast<std::uint8_t>(numbers.priority);
  return m;
}

void offers::begin_send() {
  const steady::time_point now = steady::now();
  hurries_ = now - send_ended_ < std::min<std::chrono::nanoseconds>((send_ended_ - send_began_) / 2, kLongestAwait);
  arrived_ = !hurries_;
  send_began_ = now;
}

void offers::end_send() {
  send_ended_ = steady::now();
  hurries_ = false;
}

std::optional<std::uint32_t> offers::collector() const {
  const bell_header& h = seat_.header();
  const std::uint64_t found = h.collector.load();
  const auto ticket = static_cast<std::uint32_t>(found - 1);
  // Its turn may have been skipped.
  if (found == 0 || is_before(ticket, h.serving.load()) || !is_before(ticket, h.next.load())) return std::nullopt;
  return ticket;
}

bool offers::offer(const message& m, turn_watch& watch, std::chrono::milliseconds patience) {
  if (!collector() || !write(m)) return false;
  faults::hit(faults::point::after_offer);
  // Looks again, because only a writer that still collects now is sure to see the offer.
  const std::optional<std::uint32_t> ticket = collector();
  if (!ticket) return true;
  arrive();
  bell_header& h = seat_.header();
  while (true) {
    const std::uint32_t answers = h.answers.load();
    const bool turn_is_over = is_before(*ticket, watch.look());
    const offer_state state = state_of(seat_.slot_at(seat_.index()).offer.load());
    if ((state != offer_state::open && state != offer_state::taken) || turn_is_over) return true;
    if (watch.until_skip().count() <= 0 || watch.waited() > patience) return true;
    os::futex_wait_for_bits(h.answers, answers, watch.until_skip(), sender_bit(seat_.index()));
  }
}

bool offers::is_stored() const { return state_of(seat_.slot_at(seat_.index()).offer.load()) == offer_state::stored; }

offer_fate offers::withdraw() {
  const offer_state last = state_of(seat_.slot_at(seat_.index()).offer.exchange(0));
  if (last == offer_state::stored) return offer_fate::stored;
  return last == offer_state::open || last == offer_state::not_stored ? offer_fate::not_stored : offer_fate::unknown;
}

bool offers::withdraw_unstored() {
  std::atomic<std::uint64_t>& offer = seat_.slot_at(seat_.index()).offer;
  std::uint64_t word = offer.load();
  const bool is_free = state_of(word) == offer_state::open || state_of(word) == offer_state::not_stored;
  return is_free && offer.compare_exchange_strong(word, 0);
}

receipt offers::own_receipt() const { return receipt_for(seat_.index(), offered_); }

receipt offers::receipt_for(std::uint32_t slot, std::uint64_t word) const {
  return {std::to_string(seat_.identity().bell) + "/" + std::to_string(slot), std::to_string(word >> kSizeShift)};
}

void offers::arrive() {
  if (!hurries_ || std::exchange(arrived_, true)) return;
  bell_header& h = seat_.header();
  std::uint32_t awaited = h.awaited.load();
  while (awaited > 0 && !h.awaited.compare_exchange_weak(awaited, awaited - 1)) {
  }
  if (awaited == 1 && h.serving.load() != h.next.load()) os::futex_wake_bits(h.awaited, kAllWaiters);
}

void offers::take_turn(turn_watch& watch, std::chrono::milliseconds patience) {
  arrive();
  std::uint64_t promise = std::uint64_t{seat_.take_ticket()} + 1;
  seat_.header().collector.store(promise);
  seat_.wait_for_turn(watch, patience);
  wait_for_awaited();
  // Senders that come later find another writer, or take a turn.
  seat_.header().collector.compare_exchange_strong(promise, 0);
}

void offers::wait_for_awaited() {
  bell_header& h = seat_.header();
  if (h.awaited.load() == 0) return;
  // Limited, because the clock of another container may differ.
  const std::int64_t until = std::min(h.awaited_until.load(), steady_nanoseconds() + kLongestAwait.count());
  for (std::uint32_t awaited = h.awaited.load(); awaited > 0; awaited = h.awaited.load()) {
    const std::int64_t now = steady_nanoseconds();
    if (now >= until) break;
    os::futex_wait_for_bits(h.awaited, awaited, std::chrono::nanoseconds(until - now), kAllWaiters);
  }
  h.awaited.store(0);
}

bool offers::any() const {
  for (std::uint32_t i = 0, end = seat_.slots_in_use(); i < end; ++i) {
    if (state_of(seat_.slot_at(i).offer.load()) == offer_state::open) return true;
  }
  return false;
}

std::vector<collected_offer> offers::collect() {
  std::vector<collected_offer> all;
  for (std::uint32_t i = 0, end = seat_.slots_in_use(); i < end; ++i) {
    std::atomic<std::uint64_t>& offer = seat_.slot_at(i).offer;
    std::uint64_t word = offer.load();
    const std::uint64_t taken = with_state(word, offer_state::taken);
    if (state_of(word) != offer_state::open || !offer.compare_exchange_strong(word, taken)) continue;
    all.push_back({i, taken, read(i, taken), false});
  }
  return all;
}

void offers::answer(const std::vector<collected_offer>& all, offer_fate commit, std::chrono::nanoseconds took) {
  bell_header& h = seat_.header();
  const auto comes_again = [](const collected_offer& one) { return one.stored && (one.word & kHurries) != 0; };
  const auto awaited = std::count_if(all.begin(), all.end(), comes_again) + (hurries_ ? 1 : 0);
  if (commit == offer_fate::stored && awaited > 0) {
    h.awaited_until.store(steady_nanoseconds() + std::min(took, kLongestAwait).count());
    h.awaited.store(static_cast<std::uint32_t>(awaited));
  }
  std::uint32_t senders = 0;
  for (const collected_offer& one : all) {
    offer_state state = offer_state::not_stored;
    if (one.stored && commit == offer_fate::stored) state = offer_state::stored;
    if (one.stored && commit == offer_fate::unknown) state = offer_state::unknown;
    std::uint64_t word = one.word;  // another one if the sender has withdrawn it
    seat_.slot_at(one.slot).offer.compare_exchange_strong(word, with_state(word, state));
    senders |= sender_bit(one.slot);
  }
  if (senders == 0) return;
  h.answers.fetch_add(1);
  os::futex_wake_bits(h.answers, senders);
}

}  // namespace leveret::core::sqlite
