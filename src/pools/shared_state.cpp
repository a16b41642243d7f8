#include "pools/shared_state.hpp"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <climits>
#include <cstring>
#include <memory>
#include <new>
#include <stdexcept>
#include <system_error>

#include "base/system.hpp"
#include "message/body.hpp"

namespace leveret::core {
namespace {

// The version of the layout. Both sides use the same library, but a child may have another version by mistake.
constexpr std::uint64_t kMagic = 0x4c6576726574000dULL;

constexpr std::size_t round_up(std::size_t n, std::size_t to) noexcept { return (n + to - 1) / to * to; }

std::runtime_error failed(const char* what) {
  return std::runtime_error(std::string("cannot share memory with the pool's processes: ") + what + ": " +
                            std::generic_category().message(errno));
}

char* map(int memory, std::size_t bytes) {
  void* const mapped = mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, memory, 0);
  if (mapped == MAP_FAILED) throw failed("mmap");
  // A core dump would read every page, and so allocate 512 MiB of untouched pages on disk and in memory.
  os::keep_out_of_core_dumps(mapped, bytes);
  return static_cast<char*>(mapped);
}

}  // namespace

// ---- blocks ----

std::size_t block_view::bytes_for(std::uint32_t lines, std::uint32_t bitmaps, std::size_t id, std::size_t queue,
                                  std::size_t reply, std::size_t body, bool renumbered) noexcept {
  const std::size_t stride = stride_of((lines + 63u) / 64u) * 8;
  const std::size_t numbers = (std::size_t{lines} + 1) * 4 + (renumbered ? std::size_t{lines} * 4 : 0);
  return round_up(
      round_up(sizeof(shared_block) + numbers, 64) + stride * bitmaps + id + queue + reply + body + body::kPadding, 64);
}

std::uint32_t* block_view::indexes() const noexcept {
  return reinterpret_cast<std::uint32_t*>(at(sizeof(shared_block)));
}
std::size_t block_view::offsets_at() const noexcept {
  return sizeof(shared_block) + (block_->renumbered != 0 ? std::size_t{block_->lines} * 4 : 0);
}
std::uint32_t* block_view::offsets() const noexcept { return reinterpret_cast<std::uint32_t*>(at(offsets_at())); }
std::size_t block_view::bitmaps_at() const noexcept {
  return round_up(offsets_at() + (std::size_t{block_->lines} + 1) * 4, 64);
}
std::atomic<std::uint64_t>* block_view::bitmap(std::uint32_t writer) const noexcept {
  return reinterpret_cast<std::atomic<std::uint64_t>*>(at(bitmaps_at() + writer * bitmap_stride() * 8));
}
std::size_t block_view::id_at() const noexcept { return bitmaps_at() + block_->bitmaps * bitmap_stride() * 8; }
char* block_view::id() const noexcept { return at(id_at()); }
char* block_view::queue() const noexcept { return at(id_at() + block_->id_size); }
char* block_view::reply() const noexcept { return at(id_at() + block_->id_size + block_->queue_size); }
char* block_view::body() const noexcept {
  return at(id_at() + block_->id_size + block_->queue_size + block_->reply_size);
}

bool block_view::has_ended(std::uint32_t line) const noexcept {
  const std::uint64_t mask = std::uint64_t{1} << line % 64;
  for (std::uint32_t w = 0; w < block_->bitmaps; ++w) {
    if ((bitmap(w)[line / 64].load(std::memory_order_acquire) & mask) != 0) return true;
  }
  return false;
}

bool block_view::all_ended() const noexcept {
  // Starts at the end, where most unfinished lines are, so that usually nothing else must be read.
  for (std::uint32_t i = block_->words; i-- > 0;) {
    std::uint64_t ended = 0;
    for (std::uint32_t w = 0; w < block_->bitmaps; ++w) ended |= bitmap(w)[i].load(std::memory_order_acquire);
    const std::uint32_t in_word = i + 1 < block_->words ? 64 : block_->lines - i * 64;
    const std::uint64_t all = in_word == 64 ? ~std::uint64_t{0} : (std::uint64_t{1} << in_word) - 1;
    if ((ended & all) != all) return false;
  }
  return true;
}

// ---- the region ----

shared_state::shared_state(shape s) {
  lay_out(s);
  memory_ = os::memory_file("leveret-pool", false);
  if (memory_ < 0) throw failed("memfd_create");
  if (ftruncate(memory_, static_cast<off_t>(bytes_)) != 0) throw failed("ftruncate");
  base_ = map(memory_, bytes_);
  // All fields start as zero, so only other values are written.
  auto* h = new (base_) shared_header;
  h->magic = kMagic;
  h->bytes = bytes_;
  h->processes = s.processes;
  h->threads = s.threads;
  h->parked = s.parked;
  h->parent = getpid();
}

shared_state::shared_state(int memory) : memory_(memory) {
  // NOLINTNEXTLINE(modernize-make-unique): that would write megabytes of zeros
  const std::unique_ptr<shared_header> start(new shared_header);  // too large for a stack
  shared_header& head = *start;
  if (pread(memory_, static_cast<void*>(&head), offsetof(shared_header, max_retries), 0) <
          static_cast<ssize_t>(offsetof(shared_header, max_retries)) ||
      head.magic != kMagic) {
    memory_ = -1;
    throw std::runtime_error("cannot join the pool: its memory is not of this version of Leveret");
  }
  lay_out({head.processes, head.threads, head.parked});
  if (bytes_ != head.bytes) throw std::runtime_error("cannot join the pool: its memory has another layout");
  base_ = map(memory_, bytes_);
}

shared_state::~shared_state() {
  if (base_ != nullptr) munmap(base_, bytes_);
  if (memory_ >= 0) close(memory_);
}

void shared_state::lay_out(shape s) noexcept {
  const std::size_t writers = std::size_t{s.processes} * (s.threads + 1);
  processes_at_ = round_up(sizeof(shared_header), 4096);
  writers_at_ = round_up(processes_at_ + s.processes * sizeof(shared_child), 4096);
  parked_at_ = round_up(writers_at_ + writers * sizeof(shared_writer), 4096);
  rings_at_ = round_up(parked_at_ + std::size_t{s.processes} * s.parked * sizeof(shared_parked), 4096);
  times_at_ = round_up(rings_at_ + writers * kRingBytes, 4096);
  crashes_at_ = round_up(times_at_ + writers * sizeof(times_table), 4096);
  lanes_at_ = round_up(crashes_at_ + writers * sizeof(shared_crash), 4096);
  arena_at_ = round_up(lanes_at_ + kLanes * sizeof(shared_lane), 4096);
  // Even the block of a message with the most lines must fit, which has a bitmap for each writer.
  bytes_ = arena_at_ + kArenaBytes + writers * ((std::size_t{1} << 20) / 8 + 64);
}

shared_child& shared_state::child(std::uint32_t i) const noexcept {
  return reinterpret_cast<shared_child*>(base_ + processes_at_)[i];
}
shared_writer& shared_state::writer(std::uint32_t i) const noexcept {
  return reinterpret_cast<shared_writer*>(base_ + writers_at_)[i];
}
shared_parked& shared_state::parked(std::uint32_t child, std::uint32_t i) const noexcept {
  return reinterpret_cast<shared_parked*>(base_ + parked_at_)[std::size_t{child} * header().parked + i];
}
char* shared_state::ring(std::uint32_t writer) const noexcept { return base_ + rings_at_ + writer * kRingBytes; }

times_table& shared_state::times(std::uint32_t writer) const noexcept {
  return reinterpret_cast<times_table*>(base_ + times_at_)[writer];
}

shared_crash& shared_state::crash(std::uint32_t writer) const noexcept {
  return reinterpret_cast<shared_crash*>(base_ + crashes_at_)[writer];
}

void shared_state::discard(std::uint64_t offset, std::uint64_t bytes) const noexcept {
  os::discard_pages(base_ + offset, bytes);
}

void shared_header::job_name::set(std::string_view id) noexcept {
  size = static_cast<std::uint8_t>(std::min(id.size(), sizeof text));
  std::memcpy(text, id.data(), size);
}

void shared_state::interrupt(std::string_view job_id, std::uint32_t stack_from) const noexcept {
  shared_header& h = header();
  const std::uint64_t number = h.interrupted.load(std::memory_order_relaxed);
  h.interrupted_ids[number % kInterruptedIds].set(job_id);
  h.interrupted_ids[number % kInterruptedIds].stack_from = stack_from;
  h.interrupted.store(number + 1, std::memory_order_release);
  h.interrupts.fetch_add(1, std::memory_order_seq_cst);
  os::futex_wake(h.interrupts, INT_MAX);
}

}  // namespace leveret::core
