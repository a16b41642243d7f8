/* The C ABI between a host (the worker, libleveret) and a plugin.
 *
 * A plugin is a shared object that exports one symbol, `leveret_plugin`. The host reads the version first and refuses
 * another LEVERET_ABI_VERSION with a sentence; then it hands over its function table, and the plugin registers its
 * tasks. No C++ type crosses: plugins built by another compiler, another C++ library or another version of these
 * headers run side by side in one worker. Both tables grow only at the end; `size` says how much of one is there.
 *
 * Threads: `call` of a shared handler is called from every pool thread at the same time; a per-thread handler is called
 * only by the thread that made it. All views and values live until `call` returns.
 */
#ifndef LEVERET_ABI_H
#define LEVERET_ABI_H

#include <stddef.h>
#include <stdint.h>

/* What a plugin or libleveret exports, whatever -fvisibility says. */
#define LEVERET_EXPORT __attribute__((visibility("default")))

#ifdef __cplusplus
extern "C" {
#endif

#define LEVERET_ABI_VERSION 1u
#define LEVERET_PLUGIN_SYMBOL "leveret_plugin"

/* A view of UTF-8 bytes, not terminated. */
typedef struct leveret_string {
  const char* data;
  size_t size;
} leveret_string;

/* A handle on a JSON value inside the line being run. Copied freely; opaque to the plugin. */
typedef struct leveret_value {
  const void* document;
  size_t index;
} leveret_value;

typedef enum leveret_kind {
  LEVERET_NULL = 0,
  LEVERET_BOOLEAN = 1,
  LEVERET_INTEGER = 2,  /* fits int64_t */
  LEVERET_UNSIGNED = 3, /* above 2^63-1, fits uint64_t */
  LEVERET_DOUBLE = 4,
  LEVERET_STRING = 5,
  LEVERET_ARRAY = 6,
  LEVERET_OBJECT = 7
} leveret_kind;

/* A value and what the getter of its kind gives for it, except for arrays and objects. */
typedef struct leveret_argument {
  leveret_value value;
  leveret_kind kind;
  union {
    int64_t integer;
    uint64_t wide; /* LEVERET_UNSIGNED */
    double real;
    int truth; /* LEVERET_BOOLEAN */
    leveret_string string;
  } as;
} leveret_argument;

/* What `arguments` and `decoded_arguments` give for a job that has none of its own. */
#define LEVERET_FOREIGN SIZE_MAX

/* The position of an iteration over an array or object; written by `begin`, opaque to the plugin. */
typedef struct leveret_iterator {
  size_t opaque[4];
} leveret_iterator;

typedef enum leveret_log_level {
  LEVERET_DEBUG = 0,
  LEVERET_INFO = 1,
  LEVERET_WARNING = 2,
  LEVERET_ERROR = 3
} leveret_log_level;

/* What `call` returns. */
typedef enum leveret_outcome {
  LEVERET_SUCCEEDED = 0,     /* the result, if any, was written */
  LEVERET_FAILED = 1,        /* an exception: retried up to max_retries, then dead; text set by `fail` */
  LEVERET_REJECTED = 2,      /* dead without retries, by the handler's own decision */
  LEVERET_RETRY_AFTER = 3,   /* retried after the delay set by `fail` */
  LEVERET_BAD_ARGUMENTS = 4, /* dead without retries: the arguments do not fit the signature */
  LEVERET_BAD_RESULT = 5     /* dead without retries: the result has no JSON form (NaN, invalid UTF-8) */
} leveret_outcome;

/* One attempt. Owned by the host; valid during `call`. */
typedef struct leveret_call leveret_call;
/* Where tasks are registered. Owned by the host; valid during `register_tasks`. */
typedef struct leveret_registry leveret_registry;
/* What a program or plugin can ask of Leveret itself: leveret/library.h. */
typedef struct leveret_library leveret_library;

/* A task. `add_task` copies it with its strings. The host then owns `state`, and frees it with `destroy_state`. If the
 * host refuses the task, the plugin still owns `state`. */
typedef struct leveret_task {
  size_t size; /* sizeof(leveret_task) of the plugin's headers */
  leveret_string name;
  leveret_string queue; /* empty: the default of native tasks */
  int32_t max_retries;  /* -1: not set */
  int32_t per_thread;   /* 1: `make` is called once on each pool thread, at the thread's first job of this task */
  void* state;          /* shared handler: passed to `call` as `self`; per-thread: passed to `make` */
  /* JSON: {"args":[{"name","type","required"}…],"returns":type} for people, and perhaps "limits", "batch",
   * "backoff_ms" with "longest_backoff_ms", and "memory_limit" in bytes. */
  leveret_string signature;
  /* Makes a thread's own handler; called by several threads at once. NULL on failure, after the host's `fail`. */
  void* (*make)(void* state, leveret_call* call);
  leveret_outcome (*call)(void* self, leveret_call* call);
  void (*destroy_self)(void* self);   /* a thread's own handler; NULL for shared ones */
  void (*destroy_state)(void* state); /* when the registry ends; may be NULL */
  int64_t hard_limit_ms;              /* an attempt that runs longer is ended with its process; 0: no limit */
} leveret_task;

/* Code that runs once in each process that runs handlers, before it takes jobs. The host owns `state`. */
typedef struct leveret_lifespan {
  void* state;
  const char* (*enter)(void* state); /* returns NULL, or why it failed; that text lives as long as `state` */
  void (*destroy)(void* state);      /* after the last handler; also if `enter` was never called */
} leveret_lifespan;

/* The host's functions. */
typedef struct leveret_host {
  uint32_t abi_version;
  uint32_t size; /* sizeof(leveret_host) of the host */

  /* Registering. Returns NULL, or why not (lives until the next call on this thread). */
  const char* (*add_task)(leveret_registry* registry, const leveret_task* task);
  /* Says why `register_tasks` is about to return 0. */
  void (*refuse)(leveret_registry* registry, const char* text, size_t n);

  /* The arguments: an array and an object; either may be empty. */
  leveret_value (*args)(leveret_call* call);
  leveret_value (*kwargs)(leveret_call* call);
  /* 1 for a job of a producer that does not know Leveret, handed to a default task: its whole object is the handler's
   * one argument. 0 for all others. */
  int (*foreign)(leveret_call* call, leveret_value* whole);

  /* Reading a value. A getter of another kind returns 0 and leaves *out alone; `integer` also refuses what does not
   * fit. */
  leveret_kind (*kind)(leveret_value value);
  int (*get_integer)(leveret_value value, int64_t* out);
  int (*get_unsigned)(leveret_value value, uint64_t* out);
  int (*get_double)(leveret_value value, double* out); /* integers too, converted */
  int (*get_boolean)(leveret_value value, int* out);
  int (*get_string)(leveret_value value, leveret_string* out);
  size_t (*size_of)(leveret_value value); /* elements or members; 0 for scalars */
  void (*begin)(leveret_value value, leveret_iterator* out);
  /* 1 and the next element (and its key, in an object), or 0 at the end. `key` may be NULL. */
  int (*next)(leveret_iterator* iterator, leveret_string* key, leveret_value* out);
  /* The value as JSON text without white space, until `call` returns. */
  leveret_string (*raw)(leveret_call* call, leveret_value value);

  /* Writing the result: one value. Commas are the host's. A second top-level value is ignored. */
  void (*write_null)(leveret_call* call);
  void (*write_boolean)(leveret_call* call, int value);
  void (*write_integer)(leveret_call* call, int64_t value);
  void (*write_unsigned)(leveret_call* call, uint64_t value);
  int (*write_double)(leveret_call* call, double value);               /* 0: NaN and infinities are not JSON */
  int (*write_string)(leveret_call* call, const char* data, size_t n); /* 0: not UTF-8 */
  int (*write_raw)(leveret_call* call, const char* data, size_t n);    /* 0: not one JSON value */
  void (*begin_array)(leveret_call* call);
  void (*end_array)(leveret_call* call);
  void (*begin_object)(leveret_call* call);
  int (*write_key)(leveret_call* call, const char* data, size_t n);
  void (*end_object)(leveret_call* call);

  /* Says why, before `call` returns something other than LEVERET_SUCCEEDED. `delay_ms` counts for LEVERET_RETRY_AFTER.
   * Texts are cut at 4 KiB. */
  void (*fail)(leveret_call* call, const char* text, size_t n, int64_t delay_ms);

  /* The job. */
  leveret_string (*job_id)(leveret_call* call);
  leveret_string (*task_name)(leveret_call* call);
  leveret_string (*queue)(leveret_call* call);
  uint32_t (*retry_count)(leveret_call* call);
  int64_t (*deadline_ms)(leveret_call* call); /* Unix time in ms; 0: none */
  int (*stopping)(leveret_call* call);        /* 1 once the worker was asked to stop */
  void (*log)(leveret_call* call, leveret_log_level level, const char* text, size_t n);

  /* For handlers that send jobs themselves: the library inside the host, so that no plugin links libleveret. */
  const leveret_library* (*library)(void);

  int (*cancelled)(leveret_call* call); /* 1 after the job was cancelled */
  /* Reports progress from 0 to 1, or a negative number if it is unknown. The worker publishes the latest report every
   * 100 ms. The text is cut after 1,000 characters. Returns 0 if the fraction is above 1 or the text is not UTF-8. */
  int (*set_progress)(leveret_call* call, double fraction, const char* text, size_t n);

  /* What `foreign`, `args`, `kwargs`, `size_of`, `begin` and `next` say, in one call: the number of positional
   * arguments, the first `most` of them in `values`, and the number of keyword arguments. LEVERET_FOREIGN: the job is
   * foreign, and nothing is written. */
  size_t (*arguments)(leveret_call* call, leveret_value* values, size_t most, size_t* keywords);
  /* As `arguments`, decoded. */
  size_t (*decoded_arguments)(leveret_call* call, leveret_argument* arguments, size_t most, size_t* keywords);

  /* What follows may be missing in a host: ask LEVERET_HOST_HAS first. */

  /* As `write_double`, with the fewest digits that read back as the same float. */
  int (*write_float)(leveret_call* call, float value);
  /* Describes the C++ exception by which an attempt failed, in place of `fail`. Called for the exception, then for the
   * one nested in it, and so on, until it returns 0: there is room for no more. `type` is std::type_info::name(), NULL
   * if unknown: inside a catch block the host may find it out. */
  int (*describe_exception)(leveret_call* call, const char* type, const char* text, size_t n);

  /* Returns 1 and the job's headers as an object, or 0 if it has none. */
  int (*headers)(leveret_call* call, leveret_value* out);
  /* 1: if this attempt fails, the job is dead. */
  int (*last_attempt)(leveret_call* call);
  /* Before LEVERET_RETRY_AFTER: what the next attempt is like. `charged` 0: it counts as no retry. `args` is a JSON
   * array and `kwargs` an object, or empty; both without data: the same arguments. */
  void (*next_attempt)(leveret_call* call, int charged, leveret_string args, leveret_string kwargs);
  /* After the first `describe_exception`: the return addresses on the stack where that exception was thrown, the
   * innermost first. */
  void (*thrown_at)(leveret_call* call, void* const* frames, size_t count);
  /* As `add_task`, for a task whose signature has `limits`. A host without this function would ignore them. */
  const char* (*add_limited_task)(leveret_registry* registry, const leveret_task* task);
  /* Copies all numbers of a large array at once. Returns 0 unless they were sent packed, as this `kind` ('i', 'u' or
   * 'f') with `width` bytes each; then read them one by one. With NULL for `out`, it only answers. */
  int (*copy_numbers)(leveret_value array, char kind, size_t width, void* out);
  /* As `add_task`, for a task with a limit that has a `cost`. A host without this function would count jobs. */
  const char* (*add_task_with_cost)(leveret_registry* registry, const leveret_task* task);
  /* Before LEVERET_RETRY_AFTER, and after `next_attempt`: no job with the same keys of the task's rates starts before
   * the delay is over. */
  void (*hold_limit)(leveret_call* call);
  /* As `add_task`, for a task whose signature has `batch`. Its `call` gets no arguments, and writes no result. */
  const char* (*add_batch_task)(leveret_registry* registry, const leveret_task* task);
  /* The jobs of such a call, until it returns. Each is read and written as the attempt of any task is. */
  leveret_call* const* (*batch_jobs)(leveret_call* call, size_t* count);
  /* Gives one of these jobs its outcome. A job that gets none has the outcome of the call. */
  void (*end_job)(leveret_call* job, leveret_outcome outcome);
  /* A host without this function would also ignore the backoff and the memory limit in a signature. */
  void (*add_lifespan)(leveret_registry* registry, const leveret_lifespan* lifespan);
  /* As `hold_limit`, but only for the task's rates that have this name. */
  void (*hold_named_limit)(leveret_call* call, const char* name, size_t size);
} leveret_host;

/* Whether a host has this function of leveret_host. */
#define LEVERET_HOST_HAS(host, function) ((host)->size > offsetof(leveret_host, function))

/* What the symbol `leveret_plugin` is. */
typedef struct leveret_plugin_info {
  char magic[8]; /* "leveret" and a NUL */
  uint32_t abi_version;
  uint32_t size;              /* sizeof(leveret_plugin_info) of the plugin */
  const char* header_version; /* the headers' own version, for messages */
  /* Registers all tasks. 1, or 0 after the host's `refuse`. */
  int (*register_tasks)(const leveret_host* host, leveret_registry* registry);
} leveret_plugin_info;

#ifdef __cplusplus
}
#endif
#endif
