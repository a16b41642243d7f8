/// A SQLite VFS that wraps the system's VFS to observe, record and fail SQLite's operations on one database. It is the
/// process's default VFS while it exists. Every call is passed on to the real file, including fsync.
///
/// Create it before the first connection opens, and destroy it after the last one closes. It records only the database
/// file, its log and its rollback journal, because the shared memory file does not survive a power cut.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <random>
#include <string>
#include <vector>

namespace leveret::test {

/// A connection's progress with a lock on the log's index.
enum class lock_phase { wants, has, gave_back };

enum class tapped { database, log, journal };

struct disk_event {
  enum class kind { write, truncate, sync, failed_sync, remove };
  kind what = kind::write;
  tapped file = tapped::database;
  std::int64_t offset = 0;  ///< of a write; the new size of a truncate
  std::string bytes;
  std::size_t covers = 0;  ///< of a sync: events before this one were written when it began
  bool durable = false;    ///< of a remove: the folder was synced too
};

class disk_tap {
 public:
  explicit disk_tap(const std::string& database);
  ~disk_tap();
  disk_tap(const disk_tap&) = delete;
  disk_tap& operator=(const disk_tap&) = delete;

  // The recording. Any thread.
  void record(bool on);
  /// The number of events so far. Everything done before this call has a lower position.
  [[nodiscard]] std::size_t position() const;
  /// Call this only after the last connection was closed.
  [[nodiscard]] const std::vector<disk_event>& events() const { return events_; }

  // Faults, to be set at any time.
  /// fsync does nothing and reports success.
  std::atomic<bool> lie_about_syncs{false};
  /// How many of the next syncs (or writes) of the log fail with EIO. -1 means all.
  std::atomic<int> failing_log_syncs{0};
  std::atomic<int> failing_log_writes{0};
  std::atomic<int> failing_database_syncs{0};
  std::atomic<int> failing_database_writes{0};

  // Hooks. Set them before a connection is opened. They run on the connection's thread and get its number.
  /// Called for exclusive locks on the log's index. SQLite uses slot 0 for writing and slot 1 for checkpoints.
  std::function<void(int connection, int slot, int count, lock_phase phase)> on_log_lock;
  /// A connection found that others had changed the file, and holds its own copy of the log's header from here on.
  std::function<void(int connection)> on_header_read;

  struct shim;  // the C side

 private:
  friend struct shim;
  void add(disk_event e);

  std::string database_;
  std::unique_ptr<shim> shim_;
  mutable std::mutex mutex_;
  bool recording_ = true;
  std::vector<disk_event> events_;
  std::atomic<int> connections_{0};
};

/// The contents of the disk after a power cut that follows the events added so far.
class disk_after {
 public:
  enum class unsynced {
    dropped,  ///< the disk lost whatever was not synced
    kept,     ///< it had written all of it
    torn      ///< any 512-byte sector of it, in any order
  };

  /// Events are to be added in their order.
  void add(const disk_event& e, std::size_t at);
  /// The files' contents; none for a file that is not there.
  [[nodiscard]] std::map<tapped, std::string> files(unsynced how, std::mt19937_64& random) const;
  /// Grows whenever what `dropped` gives may have changed.
  [[nodiscard]] std::size_t syncs() const { return syncs_; }

 private:
  struct pending {
    const disk_event* event;
    std::size_t at;
  };
  struct file {
    std::optional<std::string> durable;
    std::vector<pending> unsynced_events;
  };
  static void settle_removals(file& f, std::size_t before);
  static void apply(std::optional<std::string>& content, const disk_event& e);
  static void tear(std::optional<std::string>& content, const disk_event& e, std::mt19937_64& random);

  std::map<tapped, file> files_;
  std::size_t syncs_ = 0;
};

/// Writes the files of a database into one directory, and removes those that are missing from `files`.
void put_files(const std::string& database, const std::map<tapped, std::string>& files);

}  // namespace leveret::test
