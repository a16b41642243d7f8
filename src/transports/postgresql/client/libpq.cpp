#include "transports/postgresql/client/libpq.hpp"

#include <dlfcn.h>
#include <glob.h>

#include <cstdlib>
#include <filesystem>
#include <leveret/error.hpp>
#include <string>
#include <type_traits>
#include <vector>

#include "base/surroundings.hpp"

namespace leveret::core::postgresql {
namespace {

/// The copies in Python packages that are installed next to Leveret.
void add_packaged_copies(std::vector<std::string>& paths) {
  Dl_info own{};
  if (::dladdr(reinterpret_cast<void*>(&pq), &own) == 0 || own.dli_fname == nullptr) return;
  const std::string folder = std::filesystem::path(own.dli_fname).parent_path();
  for (const char* const above : {"/..", "/../.."}) {
    glob_t found{};
    // NOLINTNEXTLINE(concurrency-mt-unsafe): only with GLOB_TILDE
    if (::glob((folder + above + "/psycopg*_binary.libs/libpq*.so*").c_str(), 0, nullptr, &found) == 0) {
      paths.insert(paths.end(), found.gl_pathv, found.gl_pathv + found.gl_pathc);
    }
    ::globfree(&found);
  }
}

void* open_library() {
  const char* const chosen = kept_variable("LEVERET_LIBPQ");
  const bool is_chosen = chosen != nullptr && *chosen != '\0';
  std::vector<std::string> paths{is_chosen ? chosen : "libpq.so.5"};
  if (!is_chosen) add_packaged_copies(paths);
  std::string why;
  void* newest = nullptr;
  int newest_version = -1;
  for (const std::string& path : paths) {
    void* const library = ::dlopen(path.c_str(), RTLD_NOW | RTLD_LOCAL);
    if (library == nullptr) {
      if (why.empty()) why = ::dlerror();
      continue;
    }
    // The others stay loaded, because their TLS libraries have handlers for the program's end.
    const auto ask = reinterpret_cast<int (*)()>(::dlsym(library, "PQlibVersion"));
    if (const int version = ask == nullptr ? 0 : ask() / 10000; version > newest_version) {
      newest = library;
      newest_version = version;
    }
  }
  if (newest != nullptr) return newest;
  throw broker_unavailable("cannot use PostgreSQL: its client library libpq cannot be loaded (" + why +
                           "); install it with pip install 'psycopg[binary]', apt-get install libpq5 or apk add libpq, "
                           "or set LEVERET_LIBPQ to its path");
}

libpq load() {
  void* const library = open_library();
  const auto find = [library](auto& function, const char* name) {
    function = reinterpret_cast<std::remove_reference_t<decltype(function)>>(::dlsym(library, name));
    if (function != nullptr) return;
    throw broker_unavailable(std::string("cannot use PostgreSQL: the library has no function ") + name +
                             "; set LEVERET_LIBPQ to the path of libpq.so.5");
  };
  libpq all{};
  find(all.connect, "PQconnectStartParams");
  find(all.finish, "PQfinish");
  find(all.connect_poll, "PQconnectPoll");
  find(all.reset, "PQreset");
  find(all.ping, "PQpingParams");
  find(all.used_password, "PQconnectionUsedPassword");
  find(all.needs_password, "PQconnectionNeedsPassword");
  find(all.host, "PQhost");
  find(all.set_error_verbosity, "PQsetErrorVerbosity");
  find(all.status, "PQstatus");
  find(all.error_message, "PQerrorMessage");
  find(all.socket, "PQsocket");
  find(all.backend_pid, "PQbackendPID");
  find(all.server_version, "PQserverVersion");
  find(all.set_nonblocking, "PQsetnonblocking");
  find(all.set_notice_processor, "PQsetNoticeProcessor");
  find(all.send_query, "PQsendQuery");
  find(all.send_query_params, "PQsendQueryParams");
  find(all.send_prepare, "PQsendPrepare");
  find(all.send_query_prepared, "PQsendQueryPrepared");
  find(all.flush, "PQflush");
  find(all.consume_input, "PQconsumeInput");
  find(all.is_busy, "PQisBusy");
  find(all.get_result, "PQgetResult");
  find(all.notifies, "PQnotifies");
  find(all.free_memory, "PQfreemem");
  find(all.clear, "PQclear");
  find(all.result_status, "PQresultStatus");
  find(all.error_field, "PQresultErrorField");
  find(all.row_count, "PQntuples");
  find(all.column_count, "PQnfields");
  find(all.value, "PQgetvalue");
  find(all.length, "PQgetlength");
  find(all.is_null, "PQgetisnull");
  if (::dlsym(library, "PQenterPipelineMode") == nullptr) return all;
  find(all.enter_pipeline, "PQenterPipelineMode");
  find(all.sync_pipeline, "PQpipelineSync");
  find(all.exit_pipeline, "PQexitPipelineMode");
  return all;
}

}  // namespace

const libpq& pq() {
  static const libpq loaded = load();
  return loaded;
}

}  // namespace leveret::core::postgresql
