#include "transports/sqlite/file/disk_room.hpp"

#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/faults.hpp"

namespace leveret::core::sqlite {

namespace {

constexpr std::int64_t kCheckpointBytes = 8 << 20;
constexpr std::int64_t kDiskParts = 16;  // on a small disk, the log uses at most this fraction

std::int64_t size_of(const std::string& path) {
  struct stat file{};
  return ::stat(path.c_str(), &file) == 0 ? static_cast<std::int64_t>(file.st_size) : 0;
}

}  // namespace

disk_room measure_room(connection& db, const std::string& path, std::int64_t log) {
  std::int64_t all = std::int64_t{1} << 60;
  std::int64_t free = all;
  if (struct statvfs disk{}; ::statvfs(path.c_str(), &disk) == 0 && disk.f_blocks != 0) {
    const auto unit = static_cast<std::int64_t>(disk.f_frsize);
    all = static_cast<std::int64_t>(disk.f_blocks) * unit;
    free = static_cast<std::int64_t>(::geteuid() == 0 ? disk.f_bfree : disk.f_bavail) * unit;
  }
  const std::int64_t page = db.integer("PRAGMA page_size");
  disk_room room;
  room.log =
      log != 0 ? log : faults::threshold("LEVERET_CHECKPOINT_BYTES", std::min(kCheckpointBytes, all / kDiskParts));
  room.log_file = size_of(path + "-wal");
  const auto file_grows = std::max<std::int64_t>(db.integer("PRAGMA page_count") * page - size_of(path), 0);
  room.free = free - file_grows - std::max<std::int64_t>(room.log - room.log_file, 0);
  room.free_pages = db.integer("PRAGMA freelist_count") * page;
  return room;
}

}  // namespace leveret::core::sqlite
