/** What the server answers. Times are milliseconds since 1970; null means that the broker cannot tell. */

/** A count that stopped early says so. */
export type Count = number | { count: number; more: boolean };

export interface About {
  broker: string;
  version: string;
  user: string | null;
  login: boolean;
  read_only: boolean;
  /** What is wrong with the set-up. */
  warning: string | null;
  can: { list: boolean };
}

export interface Queue {
  queue: string;
  ready: Count | null;
  ready_jobs: Count | null;
  delayed: Count | null;
  delayed_jobs: Count | null;
  running_jobs: Count | null;
  /** Received by workers, and not started. They are among `ready_jobs`. */
  prefetched_jobs: number;
  parked: Count | null;
  running: Count | null;
  dead: Count | null;
  /** `dead` counts messages, of which some may have many jobs. */
  dead_at_least: boolean;
  consumers: number | null;
  /** Its counts above 10,000 are from an earlier question. */
  approximate: boolean;
  oldest_s: number | null;
  in_per_s: number | null;
  out_per_s: number | null;
  paused: boolean;
  paused_until: number | null;
}

export interface Percentiles {
  p50: number | null;
  p95: number | null;
  p99: number | null;
}

export interface Task {
  task: string;
  succeeded: number;
  dead: number;
  expired: number;
  cancelled: number;
  retried: number;
  run: Percentiles;
}

export interface Failure {
  task: string;
  error: string;
  /** What finds all jobs with this error: errors of one kind may have different numbers in them. */
  search?: string;
  /** The error without its numbers and ids. Null in what an older dashboard has noted. */
  cause: string | null;
  /** The failures of the task that are not counted under their cause. */
  other: boolean;
  count: number;
  at_least: boolean;
  first: number | null;
  last: number;
  job: string;
  queue: string;
}

export interface History {
  times: number[];
  succeeded: (number | null)[];
  dead: (number | null)[];
  retried: (number | null)[];
  waiting: (number | null)[];
}

export interface Overview {
  time: number;
  health: { level: "ok" | "warning" | "bad"; text: string; job?: string };
  queues: Queue[];
  /** While the broker is away: when the queues were last counted. */
  queues_as_of: number | null;
  tasks: Task[];
  waits: ({ queue: string } & Percentiles)[];
  failures: Failure[];
  chart: History;
  since: number | null;
}

export interface ListedJob {
  id: string;
  task: string;
  queue: string;
  state: string;
  due: number | null;
  time: number | null;
  attempts: number | null;
  reason: string | null;
  error: string | null;
  /** JSON, shortened. */
  arguments?: string | null;
  /** The same with the names of their parameters. */
  call: string;
  /** If it is parked: answer:NAME, children, sleep:NAME or limit:NAME. The name may be hidden. */
  waits_for: string;
}

export interface Jobs {
  jobs: ListedJob[];
  found: Count | null;
  searched: string;
  /** The text that was searched for is the id of a job. */
  named: boolean;
  next: string | null;
}

export interface Attempt {
  time: number | null;
  worker: string | null;
  error: string | null;
  traceback: string | null;
}

export interface Job {
  id: string;
  state: string;
  task?: string;
  queue?: string;
  retry_count?: number;
  /** The server writes them, because JavaScript rounds integers above 2 ** 53. */
  texts: { arguments?: string; result?: string; headers?: string };
  trace?: string;
  trace_url?: string | null;
  /** Null if neither the id nor the job says it. */
  sent: number | null;
  /** These three are in the record of a finished job. */
  started?: number | null;
  finished?: number | null;
  worker?: string | null;
  due?: number | null;
  reason?: string | null;
  error?: string | null;
  progress?: { progress: number | null; text: string | null } | null;
  why: string | null;
  attempts?: Attempt[] | null;
  has_steps: boolean;
  parent?: string;
  waits_for?: string;
  parked_since?: number | null;
  /** The type of the answer for which it waits. */
  wants?: string | null;
}

export interface Group {
  id: string;
  children: number;
  ended: number;
  failed: number;
}

export interface Step {
  name: string;
  kind: string;
  time: number;
  began: number | null;
  ended: number | null;
  /** JSON. */
  result?: string;
  /** The size of a result that is too long to show. */
  bytes?: number;
  timed_out?: boolean;
  until?: number | null;
  group?: Group;
}

export interface Steps {
  steps: Step[];
  before: number;
  total: number;
}

export interface Child {
  id: string;
  task: string;
  queue: string;
  state: string;
  ended: number | null;
  has_steps: boolean;
}

export interface Children {
  children: Child[];
  next: string | null;
}

export interface Limit {
  name: string;
  most: number | null;
  per: number | null;
  by: string | null;
  key: string | null;
  running: number;
  waiting: number;
  oldest: { job: string; since: number }[];
  is_set: boolean;
  in_code: number | null;
}

export interface Limits {
  limits: Limit[];
  left_out: { name: string; reason: "limit" | "time"; looked_at: number }[];
}

export interface Worker {
  name: string;
  host: string;
  pid: number;
  version: string;
  state: string;
  queues: string[];
  threads: number;
  started: number;
  succeeded: number;
  retried: number;
  dead: number;
  cancelled: number;
  running: { id: string; task: string; since: number; queue?: string }[];
  reported_s: number;
  jobs_per_s: number | null;
}

export interface Schedule {
  name: string;
  task: string;
  queue: string;
  when: string;
  source: string;
  paused: boolean;
  next: string | null;
  last: string | null;
  last_job: string | null;
  last_state: string | null;
  left_out: Record<string, number>;
  why: string | null;
}
