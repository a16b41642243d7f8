// The checkpoint rule (store::try_checkpoint): a connection copies the log into the file only while it, or another one
// of the same process, keeps all writers out. SQLite before 3.51.3 damages the file without it: a checkpoint that has
// read the log's header goes on with it after a writer has begun the log again, and takes commits for copied that are
// not.
#include <gtest/gtest.h>
#include <sqlite3.h>

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdlib>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <thread>
#include <vector>

#include "cpp/support/disk_tap.hpp"
#include "cpp/support/folder.hpp"
#include "cpp/support/session.hpp"
#include "transports/sqlite/file/database.hpp"

namespace leveret::core::sqlite_checkpoint_test {
namespace {

using test::disk_tap;
using test::folder;
using test::lock_phase;
using test::session;

constexpr int kWrite = 0;
constexpr int kCheckpoint = 1;
constexpr int kFixed = 3'051'003;
constexpr int kStalls = 6;
// How long a checkpoint is held up for others to come in between: a writer's turn is skipped after 50 ms. Where they
// can, it goes on when they have; a busy machine may need longer for it.
constexpr std::chrono::milliseconds kStallWithRule{250};
constexpr std::chrono::milliseconds kStallWithout{2000};

/// Watches the locks, and holds one checkpoint at a time up where the race is: before it begins, until another one has
/// copied all, and when it has read the log's header, until a writer has begun the log again. A writer can do that only
/// if nothing was written between the two, so writers are held up meanwhile.
class race {
 public:
  race(disk_tap& tap, std::chrono::milliseconds stall) : stall_(stall) {
    tap.on_log_lock = [this](int connection, int slot, int count, lock_phase phase) {
      if (count == 1 && (slot == kWrite || slot == kCheckpoint)) on_lock(connection, slot, phase);
    };
    tap.on_header_read = [this](int connection) { on_header(connection); };
  }

  struct tally {
    int checkpoints = 0;
    int unguarded = 0;   // of them, without the write lock
    int intrusions = 0;  // writers that came in during one
    int stalls = 0;
  };
  tally counts() {
    const std::lock_guard lock(mutex_);
    return tally_;
  }

 private:
  void on_lock(int connection, int slot, lock_phase phase) {
    std::unique_lock lock(mutex_);
    if (slot == kWrite) {
      if (phase == lock_phase::wants) {
        if (connection != stalled_ && !changed_.wait_for(lock, stall_, [&] { return !quiet_; })) quiet_ = false;
      } else if (phase == lock_phase::has) {
        writer_ = connection;
        if (checkpointer_ == connection) {
          guarded_ = true;  // TRUNCATE takes both before it reads the log's header
        } else if (checkpointer_ != 0) {
          ++tally_.intrusions;
        }
      } else if (phase == lock_phase::gave_back) {
        if (writer_ == connection) writer_ = 0;  // the next one may be told first
        ++writes_;
        changed_.notify_all();
      }
      return;
    }
    if (phase == lock_phase::wants && stalled_ == 0 && tally_.stalls < kStalls) {
      stalled_ = connection;
      ++tally_.stalls;
      may_be_quiet_ = true;
      const int before = ended_;
      changed_.wait_for(lock, stall_, [&] { return ended_ > before; });
    } else if (phase == lock_phase::has) {
      checkpointer_ = connection;
      ++tally_.checkpoints;
      guarded_ = writer_ != 0 && writer_ != connection;
    } else if (phase == lock_phase::gave_back) {
      if (checkpointer_ == connection && !guarded_) ++tally_.unguarded;
      if (checkpointer_ == connection) checkpointer_ = 0;
      ++ended_;
      if (stalled_ == connection) {
        stalled_ = 0;
        quiet_ = false;
      } else if (stalled_ != 0 && may_be_quiet_) {
        quiet_ = true;
        may_be_quiet_ = false;
      }
      changed_.notify_all();
    }
  }

  void on_header(int connection) {
    std::unique_lock lock(mutex_);
    if (connection != stalled_ || connection != checkpointer_) return;
    const int before = writes_;
    quiet_ = false;
    changed_.notify_all();
    changed_.wait_for(lock, stall_, [&] { return writes_ > before; });
  }

  const std::chrono::milliseconds stall_;
  std::mutex mutex_;
  std::condition_variable changed_;
  tally tally_;
  int writer_ = 0;
  int checkpointer_ = 0;
  bool guarded_ = false;
  int stalled_ = 0;
  bool quiet_ = false;  // writers wait, once a stall
  bool may_be_quiet_ = false;
  int writes_ = 0;
  int ended_ = 0;
};

struct outcome {
  race::tally counts;
  std::size_t accepted = 0;
  std::vector<std::string> damage;  // what was wrong while it ran and afterwards
};

/// Three writers on one file, until as many checkpoints were held up as are to be.
outcome stress(std::chrono::milliseconds stall) {
  const folder f;
  ::setenv("LEVERET_CHECKPOINT_BYTES", "400000", 1);
  outcome out;
  std::set<std::string> accepted;
  {
    disk_tap tap(f.file());
    tap.record(false);
    race r(tap, stall);
    std::vector<std::unique_ptr<session>> sessions;
    for (int i = 0; i < 3; ++i) sessions.push_back(std::make_unique<session>(f.url()));
    sessions[0]->declare("q");
    std::atomic<bool> stop{false};
    std::mutex mutex;
    std::vector<std::thread> producers;
    for (std::size_t i = 0; i < sessions.size(); ++i) {
      producers.emplace_back([&, i] {
        for (int n = 0; !stop; ++n) {
          const std::string id = std::to_string(i) + "-" + std::to_string(n);
          const auto answer = sessions[i]->publish(test::make_message("q", std::string(3000, 'x') + "\n", id));
          const std::lock_guard lock(mutex);
          if (answer.status == publish_status::accepted) {
            accepted.insert(id);
          } else {
            out.damage.push_back(answer.why.text);
            stop = true;
          }
        }
      });
    }
    const auto give_up = std::chrono::steady_clock::now() + test::kPatience;
    while (!stop && std::chrono::steady_clock::now() < give_up) {
      const race::tally now = r.counts();
      if (now.stalls == kStalls && now.checkpoints > 3 * kStalls) break;
      std::this_thread::sleep_for(std::chrono::milliseconds(5));
    }
    stop = true;
    for (std::thread& t : producers) t.join();
    sessions.clear();
    out.counts = r.counts();
  }
  ::unsetenv("LEVERET_CHECKPOINT_BYTES");
  out.accepted = accepted.size();
  try {
    sqlite::connection db(f.file());
    if (const std::string integrity = db.text("PRAGMA integrity_check"); integrity != "ok") {
      out.damage.push_back(integrity);
    }
    sqlite::statement ids(db, "SELECT id FROM body");
    for (auto r = ids.query(); r.next();) accepted.erase(std::string(r.text(0)));
    if (!accepted.empty()) out.damage.push_back(std::to_string(accepted.size()) + " messages are lost");
  } catch (const sqlite::database_error& e) {
    out.damage.emplace_back(e.what());
  }
  return out;
}

TEST(sqlite_checkpoint, keeps_writers_out_and_damages_nothing) {
  const outcome o = stress(kStallWithRule);
  std::printf("%zu messages, %d checkpoints, %d held up\n", o.accepted, o.counts.checkpoints, o.counts.stalls);
  EXPECT_EQ(o.counts.stalls, kStalls);
  EXPECT_EQ(o.counts.unguarded, 0);
  EXPECT_EQ(o.counts.intrusions, 0);
  EXPECT_TRUE(o.damage.empty()) << o.damage.front();
}

TEST(sqlite_checkpoint, without_the_rule_the_same_stress_damages_the_file) {
  ::setenv("LEVERET_FAULT_POINT", "checkpoint_lock:SKIP", 1);
  // A run that misses the race proves nothing: some are needed at times.
  const bool damaged_by_it = sqlite3_libversion_number() < kFixed;
  outcome o = stress(kStallWithout);
  for (int more = 20; damaged_by_it && o.damage.empty() && more > 0; --more) o = stress(kStallWithout);
  ::unsetenv("LEVERET_FAULT_POINT");
  EXPECT_GT(o.counts.unguarded, 0);
  EXPECT_GT(o.counts.intrusions, 0);
  if (damaged_by_it) {
    ASSERT_FALSE(o.damage.empty()) << "the race was not met";
    std::printf("%s: %.200s\n", sqlite3_libversion(), o.damage.front().c_str());
  }
}

}  // namespace
}  // namespace leveret::core::sqlite_checkpoint_test
