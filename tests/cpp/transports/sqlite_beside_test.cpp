// The process that has a database open also reads its files by other means, or forks. Closing any descriptor of a file
// drops all POSIX locks of the process on it; a forked child shares the open files of its parent.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <signal.h>
#include <spawn.h>
#include <sqlite3.h>
#include <sys/wait.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <string>
#include <thread>
#include <vector>

#include "cpp/support/folder.hpp"
#include "cpp/support/puppet.hpp"
#include "cpp/support/session.hpp"
#include "transports/sqlite/file/database.hpp"

namespace leveret::core {
namespace {

using test::folder;
using test::make_message;
using test::make_messages;
using test::puppet;
using test::session;
using test::subscription;

constexpr int kRows = 800;

/// Opens the database as any program does, and closes it: the last one to do so removes the log.
int look(const char* path) {
  sqlite3* db = nullptr;
  const bool done = sqlite3_open(path, &db) == SQLITE_OK &&
                    sqlite3_exec(db, "SELECT count(*) FROM queue", nullptr, nullptr, nullptr) == SQLITE_OK;
  return sqlite3_close(db) == SQLITE_OK && done ? 0 : 1;
}

/// Writes into the database as any program does, without Leveret's turns.
int write_rows(const char* path) {
  sqlite3* db = nullptr;
  if (sqlite3_open(path, &db) != SQLITE_OK) return 1;
  sqlite3_busy_timeout(db, 60'000);
  for (int i = 0; i < kRows; ++i) {
    const std::string sql =
        "INSERT INTO report VALUES('test', " + std::to_string(i) + ", 0, 9000000000000000, hex(zeroblob(2500)))";
    if (sqlite3_exec(db, sql.c_str(), nullptr, nullptr, nullptr) != SQLITE_OK) return 1;
  }
  return sqlite3_close(db) == SQLITE_OK ? 0 : 1;
}

/// This program, executed again.
class other_process {
 public:
  other_process(std::string word, std::string argument, int out = STDOUT_FILENO) {
    std::string self = "/proc/self/exe";
    char* arguments[] = {self.data(), word.data(), argument.data(), nullptr};
    posix_spawn_file_actions_t files;
    posix_spawn_file_actions_init(&files);
    posix_spawn_file_actions_adddup2(&files, out, STDOUT_FILENO);
    EXPECT_EQ(::posix_spawn(&pid_, self.c_str(), &files, nullptr, arguments, environ), 0);
    posix_spawn_file_actions_destroy(&files);
  }
  /// Waits for its end; as waitpid.
  int end() {
    int status = -1;
    EXPECT_EQ(::waitpid(pid_, &status, 0), pid_);
    return status;
  }

 private:
  pid_t pid_ = 0;
};

void look_from_another_process(const std::string& path) { EXPECT_EQ(other_process("--look", path).end(), 0); }

/// As a backup of the folder does.
void read_all_files(const folder& f) {
  for (const auto& entry : std::filesystem::directory_iterator(f.path())) {
    std::ifstream file(entry.path(), std::ios::binary);
    [[maybe_unused]] const std::string content{std::istreambuf_iterator<char>(file), {}};
  }
}

TEST(sqlite_beside, a_process_that_reads_its_files_loses_nothing_that_it_accepts_afterwards) {
  const folder f;
  std::uint64_t sent = 0;
  {
    session s(f.url());
    s.declare("q");
    for (int i = 0; i < 3; ++i) {
      s.must_publish(make_messages("q", 10));
      read_all_files(f);
      look_from_another_process(f.file());
      s.must_publish(make_messages("q", 10));
      sent += 20;
    }
    session other(f.url());
    read_all_files(f);
    other.close();
    look_from_another_process(f.file());
    s.must_publish(make_messages("q", 1));
  }
  session s(f.url());
  EXPECT_EQ(s.queue("q").ready, sent + 1);
}

TEST(sqlite_beside, a_process_that_reads_its_files_keeps_its_messages) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.must_publish(make_messages("q", 1));
  window one;
  one.messages = 1;
  subscription c(s, "q", one);
  const delivery held = c.next();
  read_all_files(f);
  puppet p;
  p.ask("open", f.url(), "30000");
  p.ask("subscribe", "q", "5");
  message end = make_message("q", "end\n");
  end.due = s.loop().wall() + 800;  // three polls
  const std::string id = end.id;
  s.publish(std::move(end));
  EXPECT_EQ(p.ask("take", "1"), id);
  EXPECT_EQ(s.settle(held).status, settle_status::settled);
}

TEST(sqlite_beside, a_process_that_reads_its_files_writes_when_no_other_program_does) {
  const folder f;
  std::uint64_t sent = 0;
  {
    session s(f.url());
    s.declare("q");
    other_process writer("--write", f.file());
    std::atomic<bool> stop{false};
    std::thread reading([&] {
      while (!stop) read_all_files(f);
    });
    std::thread sending([&] {
      for (; !stop; ++sent) s.must_publish(make_messages("q", 1));
    });
    EXPECT_EQ(writer.end(), 0);
    stop = true;
    reading.join();
    sending.join();
  }
  sqlite::connection db(f.file());
  EXPECT_EQ(db.text("PRAGMA integrity_check"), "ok");
  EXPECT_EQ(static_cast<std::uint64_t>(db.integer("SELECT count(*) FROM ready")), sent);
  EXPECT_EQ(db.integer("SELECT count(*) FROM report"), kRows);
}

/// Takes a message, forks a child that only waits, and dies inside a commit.
int die_after_fork(const std::string& url) {
  transport_limits lim;
  lim.lease = std::chrono::hours(1);
  session s(url, lim);
  subscription c(s, "q");
  static_cast<void>(c.next());
  const pid_t child = ::fork();
  if (child == 0) {
    while (true) ::pause();
  }
  std::printf("%d\n", child);
  std::fflush(stdout);
  ::setenv("LEVERET_FAULT_POINT", "before_commit:KILL", 1);
  s.publish(make_message("q", "never\n"));
  return 1;
}

// ThreadSanitizer cannot follow a fork amid threads.
#ifndef __SANITIZE_THREAD__
TEST(sqlite_beside, a_forked_child_does_not_keep_the_locks_of_its_dead_parent) {
  const folder f;
  session s(f.url());
  s.declare("q");
  s.must_publish(make_messages("q", 1));
  int out[2];
  ASSERT_EQ(::pipe2(out, O_CLOEXEC), 0);
  other_process parent("--die-after-fork", f.url(), out[1]);
  ::close(out[1]);
  char number[32] = {};
  ASSERT_GT(::read(out[0], number, sizeof number - 1), 0);
  ::close(out[0]);
  const pid_t child = std::atoi(number);
  EXPECT_TRUE(WIFSIGNALED(parent.end()));
  EXPECT_EQ(s.publish(make_message("q", "next\n")).status, publish_status::accepted);
  subscription c(s, "q");
  EXPECT_EQ(c.next().returns, 1) << "what the dead one held comes back before its lease ends";
  EXPECT_EQ(::kill(child, SIGKILL), 0);
}
#endif

}  // namespace
}  // namespace leveret::core

// NOLINTNEXTLINE(bugprone-exception-escape): that fails the test
int main(int argc, char** argv) {
  if (const auto code = leveret::test::run_puppet(argc, argv)) return *code;
  if (argc == 3 && std::strcmp(argv[1], "--look") == 0) return leveret::core::look(argv[2]);
  if (argc == 3 && std::strcmp(argv[1], "--write") == 0) return leveret::core::write_rows(argv[2]);
  if (argc == 3 && std::strcmp(argv[1], "--die-after-fork") == 0) return leveret::core::die_after_fork(argv[2]);
  testing::InitGoogleTest(&argc, argv);
  return RUN_ALL_TESTS();
}
