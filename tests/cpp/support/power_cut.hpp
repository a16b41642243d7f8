/// What a power cut leaves of a SQLite file.
#pragma once

#include <gtest/gtest.h>

#include <algorithm>
#include <cstdint>
#include <random>
#include <set>
#include <string>

#include "cpp/support/disk_tap.hpp"
#include "transports/sqlite/file/database.hpp"
#include "transports/sqlite/file/schema.hpp"

namespace leveret::test {

/// The ids of a file as a power cut would leave it now, or at the position `cut` of the recording.
inline std::set<std::string> left_by_power_cut(const disk_tap& tap, const std::string& path,
                                               std::size_t cut = SIZE_MAX) {
  disk_after disk;
  for (std::size_t i = 0; i < std::min(cut, tap.events().size()); ++i) disk.add(tap.events()[i], i);
  std::mt19937_64 random(1);
  put_files(path, disk.files(disk_after::unsynced::dropped, random));
  core::sqlite::location at;
  at.path = path;
  core::sqlite::connection db = core::sqlite::open_database(at, 1000);
  EXPECT_EQ(db.text("PRAGMA integrity_check"), "ok");
  std::set<std::string> out;
  core::sqlite::statement ids(db, "SELECT id FROM body");
  for (auto r = ids.query(); r.next();) out.insert(std::string(r.text(0)));
  return out;
}

}  // namespace leveret::test
