/// The functions of PostgreSQL's client library. It is loaded at the first use, so users of other brokers need neither
/// the library nor its headers. These functions and numbers are the same in all its versions since 9,
/// except those for pipelines.
#pragma once

namespace leveret::core::postgresql {

struct pg_conn;
struct pg_result;
struct pg_notification {
  char* channel;
  int pid;
  char* text;
};

inline constexpr int kPollingReading = 1;
inline constexpr int kPollingWriting = 2;
inline constexpr int kPingNoAttempt = 3;
inline constexpr int kConnectionSslStartup = 7;
inline constexpr int kConnectionOk = 0;
inline constexpr int kConnectionBad = 1;
inline constexpr int kCommandOk = 1;
inline constexpr int kTuplesOk = 2;
inline constexpr int kPipelineSync = 10;
inline constexpr int kPipelineAborted = 11;
inline constexpr int kVerboseErrors = 2;
inline constexpr int kFieldState = 'C';
inline constexpr int kFieldMessage = 'M';

struct libpq {
  /// Only begins the login.
  pg_conn* (*connect)(const char* const* keywords, const char* const* values, int expand_dbname);
  void (*finish)(pg_conn*);
  int (*connect_poll)(pg_conn*);
  void (*reset)(pg_conn*);
  int (*ping)(const char* const* keywords, const char* const* values, int expand_dbname);
  int (*used_password)(const pg_conn*);
  int (*needs_password)(const pg_conn*);
  char* (*host)(const pg_conn*);
  int (*set_error_verbosity)(pg_conn*, int);
  int (*status)(const pg_conn*);
  char* (*error_message)(const pg_conn*);
  int (*socket)(const pg_conn*);
  int (*backend_pid)(const pg_conn*);
  int (*server_version)(const pg_conn*);
  int (*set_nonblocking)(pg_conn*, int);
  void* (*set_notice_processor)(pg_conn*, void (*)(void*, const char*), void*);
  int (*send_query)(pg_conn*, const char* text);
  int (*send_query_params)(pg_conn*, const char* text, int count, const unsigned* types, const char* const* values,
                           const int* lengths, const int* formats, int result_format);
  int (*send_prepare)(pg_conn*, const char* name, const char* text, int count, const unsigned* types);
  int (*send_query_prepared)(pg_conn*, const char* name, int count, const char* const* values, const int* lengths,
                             const int* formats, int result_format);
  int (*flush)(pg_conn*);
  int (*consume_input)(pg_conn*);
  int (*is_busy)(pg_conn*);
  pg_result* (*get_result)(pg_conn*);
  pg_notification* (*notifies)(pg_conn*);
  void (*free_memory)(void*);
  void (*clear)(pg_result*);
  int (*result_status)(const pg_result*);
  char* (*error_field)(const pg_result*, int field);
  int (*row_count)(const pg_result*);
  int (*column_count)(const pg_result*);
  char* (*value)(const pg_result*, int row, int column);
  int (*length)(const pg_result*, int row, int column);
  int (*is_null)(const pg_result*, int row, int column);
  // Null before version 14.
  int (*enter_pipeline)(pg_conn*);
  int (*sync_pipeline)(pg_conn*);
  int (*exit_pipeline)(pg_conn*);
};

/// Loads the library that LEVERET_LIBPQ names, or else the newest of the system's and those in psycopg's packages.
/// Throws broker_unavailable.
[[nodiscard]] const libpq& pq();

}  // namespace leveret::core::postgresql
