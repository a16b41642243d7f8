// With LD_PRELOAD: appends a line to the file $STATEMENTS for each statement that SQLite runs in this process. The line
// has the statement's first word.
#include <fcntl.h>
#include <sqlite3.h>
#include <unistd.h>

#include <cstdlib>
#include <cstring>
#include <string>

namespace {

int note(unsigned /*event*/, void* /*context*/, void* /*statement*/, void* sql) {
  static const char* const path = std::getenv("STATEMENTS");
  static const int file = path == nullptr ? -1 : ::open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
  const char* const text = static_cast<const char*>(sql);
  const std::string line = std::string(text, std::strcspn(text, " \n")) + '\n';
  return ::write(file, line.data(), line.size()) < 0 ? SQLITE_IOERR : SQLITE_OK;
}

int watch(sqlite3* db, char** /*error*/, const sqlite3_api_routines* /*api*/) {
  return sqlite3_trace_v2(db, SQLITE_TRACE_STMT, note, nullptr);
}

[[gnu::constructor]] void install() { sqlite3_auto_extension(reinterpret_cast<void (*)()>(watch)); }

}  // namespace
