/* The C ABI of Leveret itself, for programs and plugins that send jobs or are workers: one table of functions.
 *
 * A program links libleveret.so, which exports `leveret_get_library` and nothing else. A plugin does not: it gets the
 * same table from its host (`leveret_host.library`). The table grows only at the end; `size` says how much of it is
 * there.
 *
 * Functions that can fail return 0, or one of the numbers of leveret::errc (leveret/error.hpp); `last_error` then gives
 * the text. C++ programs use leveret/producer.hpp and leveret/worker.hpp, which are made of this.
 */
#ifndef LEVERET_LIBRARY_H
#define LEVERET_LIBRARY_H

#include <leveret/abi.h>

#ifdef __cplusplus
extern "C" {
#endif

/* An open connection to a broker. Thread-safe, except for its closing. */
typedef struct leveret_producer leveret_producer;
/* A stream of jobs being sent. One thread at a time. */
typedef struct leveret_batch leveret_batch;

/* Asks an embedded worker to stop. Thread-safe, except for its deletion. */
typedef struct leveret_stop leveret_stop;

/* When a job releases its idempotency key. The end of the key's window always releases it. */
typedef enum leveret_until {
  LEVERET_UNTIL_WINDOW = 0, /* only at the end of the window */
  LEVERET_UNTIL_START = 1,  /* its handler is about to begin */
  LEVERET_UNTIL_END = 2     /* the job has finished, with all its retries */
} leveret_until;

/* Which programs can get the results. */
typedef enum leveret_want {
  LEVERET_WANT_NONE = 0,
  LEVERET_WANT_KEPT = 1, /* any program that has the job's id, if the broker stores results */
  LEVERET_WANT_HERE = 2  /* this producer: `send_for_result`, `jobs_of` */
} leveret_want;

/* How a job ended. */
typedef enum leveret_end {
  LEVERET_NOT_ENDED = 0,
  LEVERET_END_SUCCEEDED = 1,
  LEVERET_END_DEAD = 2,
  LEVERET_END_EXPIRED = 3,
  LEVERET_END_CANCELLED = 4
} leveret_end;

/* The texts are valid as long as their leveret_jobs. */
typedef struct leveret_ended {
  int32_t end; /* a leveret_end */
  uint32_t attempts;
  leveret_string result; /* one JSON value */
  leveret_string reason; /* of a dead job: a word such as `exception` */
  leveret_string error;
} leveret_ended;

/* The jobs of one send whose results this program waits for. Thread-safe, except for its deletion. */
typedef struct leveret_jobs leveret_jobs;

/* Grows only at the end. Fill it with zeros first. Fields that an older caller lacks count as zero.
 * A text is not set if its data is NULL. */
typedef struct leveret_send_options {
  size_t size; /* sizeof(leveret_send_options) of the caller's headers */
  leveret_string task;
  leveret_string queue;
  int32_t max_retries;  /* -1: not set */
  int32_t want_results; /* a leveret_want */
  int64_t delay_ms;     /* no worker gets the job earlier; 0: immediately */

  int32_t ordered;      /* 1: the jobs of one key run one after another, in the order sent */
  int32_t unique_until; /* a leveret_until; without an idempotency key, jobs of the same arguments are the same */
  leveret_string key;   /* of ordered jobs, unless each has its own: `add_keyed` */
  leveret_string idempotency_key; /* if a job has this key, a send only returns that job. Not for batches */
  int64_t idempotency_window_ms;  /* how long the key is reserved after the send; 0: a day */

  uint32_t shards; /* how many queues of the broker the queue's messages are spread over, 1 to 256; 0: 1 */
  uint32_t reserved;

  leveret_string headers;  /* a JSON object that travels with the job */
  int64_t hard_limit_ms;   /* an attempt that runs longer is ended with its process; 0: the task's own limit */
  int64_t expires_ms;      /* no attempt starts later than this after the send; 0: no limit */
  leveret_string id;       /* the application's own id for the job. Not for batches */
  leveret_string priority; /* `high`, `normal` or `low`; not for ordered jobs */
  int64_t strict;          /* 1: an ordered job begins only when the one before it has ended, also after retries */
} leveret_send_options;

struct leveret_library {
  uint32_t abi_version;
  uint32_t size; /* sizeof(leveret_library) of the library */
  const char* version;

  /* The writer functions of this table work on what `new_value` gives. */
  const leveret_host* (*host)(void);
  /* The text of this thread's last failure. Valid until the next call on this thread. */
  leveret_string (*last_error)(void);

  /* A place to write one JSON value; NULL if there is no memory. `value_text` lives until the next write, clear or
   * delete. */
  leveret_call* (*new_value)(void);
  void (*clear_value)(leveret_call* value);
  leveret_string (*value_text)(leveret_call* value);
  void (*delete_value)(leveret_call* value);

  /* Parses the command line, runs a worker until it is stopped, and returns the exit code. */
  int (*run_worker)(const leveret_plugin_info* tasks, int argc, char** argv);

  /* Blocks until it is connected. An empty URL means LEVERET_URL, or else the file `leveret.db`. */
  int (*open)(leveret_string url, leveret_producer** out);
  /* Waits up to 5 s for what is being sent. NULL is ignored. */
  void (*close)(leveret_producer* producer);
  /* Sends one job and waits until it is durable. `args` is a JSON array or empty, `kwargs` an object or empty. For a
   * duplicate, `job_id` is the id of the first job. It is valid until the next call on this thread. */
  int (*send)(leveret_producer* producer, const leveret_send_options* options, leveret_string args,
              leveret_string kwargs, leveret_string* job_id);

  /* Sends many jobs: begin, add each, finish. Always call `end_batch` afterwards. Without `finish`, added jobs may or
   * may not be sent. */
  int (*begin_batch)(leveret_producer* producer, const leveret_send_options* options, leveret_batch** out);
  int (*add)(leveret_batch* batch, leveret_string args, leveret_string kwargs);
  int (*finish)(leveret_batch* batch);
  /* Gets accepted message number `index`. Only messages before the first failure count. Returns 0 after the last one.
   * For ordered jobs, call `finish` first. */
  int (*accepted)(leveret_batch* batch, size_t index, leveret_string* message_id, uint32_t* jobs);
  void (*end_batch)(leveret_batch* batch);

  /* As `add`, for an ordered job with a key of its own. */
  int (*add_keyed)(leveret_batch* batch, leveret_string key, leveret_string args, leveret_string kwargs);
  /* After `finish`: gets the message number and the line (from 1) of job `index` in a batch of ordered jobs. Only jobs
   * before the first failure count. Returns 0 after the last one. Jobs of other batches are in the order of their
   * messages. */
  int (*place)(leveret_batch* batch, size_t index, size_t* message, uint32_t* line);
  /* After `finish`: how many jobs were accepted after the first failure. Ordered jobs and unique jobs do not all wait
   * for each other. */
  uint64_t (*accepted_behind)(leveret_batch* batch);

  /* As `send`, for a job whose result is waited for here. */
  int (*send_for_result)(leveret_producer* producer, const leveret_send_options* options, leveret_string args,
                         leveret_string kwargs, leveret_jobs** out);
  /* After `finish`: the jobs of a batch that was begun with LEVERET_WANT_HERE. */
  int (*jobs_of)(leveret_batch* batch, leveret_jobs** out);
  /* Finds a job of any program by its id. Its result is available if the broker stores results. */
  int (*find_job)(leveret_producer* producer, leveret_string id, leveret_jobs** out);
  /* Stops waiting for their results. NULL is ignored. */
  void (*delete_jobs)(leveret_jobs* jobs);
  size_t (*count_jobs)(leveret_jobs* jobs);

  /* These are about job number `index`. The texts of the next three are valid until the next call on this thread. */
  int (*id_of_job)(leveret_jobs* jobs, size_t index, leveret_string* id);
  /* `scheduled`, `queued`, `parked`, `running`, `succeeded`, `dead`, `expired`, `cancelled`, `pending` or `unknown`. */
  int (*state_of_job)(leveret_jobs* jobs, size_t index, leveret_string* state);
  /* The handler's last call of `set_progress`. `fraction` is negative if it is unknown. `text` has no data if there was
   * no call. */
  int (*progress_of_job)(leveret_jobs* jobs, size_t index, double* fraction, leveret_string* text);
  /* `at_once` is 1 if the job was waiting and has ended, and 0 if its worker was asked to end it. With `terminate` 1,
   * the worker ends the job's process. */
  int (*cancel_job)(leveret_jobs* jobs, size_t index, int terminate, int* at_once);
  /* Waits up to `timeout_ms` for the job's end, or forever if that is negative. LEVERET_NOT_ENDED: the time is over. */
  int (*wait_for_job)(leveret_jobs* jobs, size_t index, int64_t timeout_ms, leveret_ended* out);
  /* Why no result has come, the end of a sentence for people: ` from <broker>: no worker takes …`. */
  leveret_string (*why_missing)(leveret_jobs* jobs);
  /* Reads one JSON value. It lives until the next call on this thread. */
  int (*read_value)(leveret_string json, leveret_value* out);

  /* Gives job number `index` one JSON value under a name, for `job.receive` in its Python handler. */
  int (*tell_job)(leveret_jobs* jobs, size_t index, leveret_string name, leveret_string value);

  /* What follows may be missing in a library: compare `size` first. */

  int (*new_stop)(leveret_stop** out);
  /* Returns at once, and is safe in a signal handler. Further calls change nothing. */
  void (*request_stop)(leveret_stop* stop);
  void (*delete_stop)(leveret_stop* stop);
  /* As `run_worker` without `--processes`, but it ends by `stop`, and leaves signals and the exit to the program.
   * `options` lack the program's name. */
  int (*run_embedded_worker)(const leveret_plugin_info* tasks, int count, const char* const* options,
                             leveret_stop* stop);
};

/* Returns the library's table, or NULL if the library does not support this version. */
LEVERET_EXPORT const leveret_library* leveret_get_library(uint32_t abi_version);

#ifdef __cplusplus
}
#endif
#endif
