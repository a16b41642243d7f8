/** Lists of jobs. Their filters stand in the address. */
import { useState } from "preact/hooks";

import { CancelMatching, UNFINISHED } from "./acting";
import { filters, go, query } from "./address";
import type { ListedJob, Queue } from "./answers";
import { type Bulk, BulkDialog } from "./bulk";
import { Causes } from "./causes";
import { FULL, Polled, Searched } from "./finding";
import { type Column, JobLink, Link, Loaded, State, Table, TextFilter, Time } from "./parts";
import { useData, writable } from "./server";
import { jobs as jobsOf, number, waitName } from "./words";

const FINISHED = "succeeded,cancelled,expired";

const TABS = [
  ["", "All"],
  ["queued", "Queued"],
  ["delayed", "Scheduled"],
  ["parked", "Parked"],
  ["running", "Running"],
  ["dead", "Dead"],
  [FINISHED, "Finished"],
] as const;

const AGES = [
  ["", "any time"],
  ["15m", "last 15 minutes"],
  ["1h", "last hour"],
  ["1d", "last day"],
  ["7d", "last 7 days"],
] as const;

const WAITS = ["", "answer", "children", "sleep", "limit"];

function Filters() {
  const now = query.value;
  const { data } = useData<{ queues: Queue[] }>("queues");
  const names = [
    ...new Set([...(data?.queues.map(({ queue }) => queue) ?? []), ...(now["queue"] ? [now["queue"]] : [])]),
  ];
  const apply = (event: Event): void => {
    event.preventDefault();
    const form = (event.currentTarget as HTMLElement).closest("form");
    if (!form) return;
    const entries = [...new FormData(form)].map(([name, value]) => [name, String(value).trim()] as const);
    const { arguments: contains, ...others } = Object.fromEntries(entries);
    go({ ...now, ...others, contains, after: null });
  };
  const age = AGES.some(([value]) => value === (now["newer"] ?? ""))
    ? AGES
    : [...AGES, [now["newer"], `last ${now["newer"]}`] as const];
  return (
    <form class="filters" onSubmit={apply}>
      <label>
        Queue
        <select name="queue" onChange={apply}>
          <option value="">all</option>
          {names.map((name) => (
            <option key={name} value={name} selected={name === now["queue"]}>
              {name}
            </option>
          ))}
        </select>
      </label>
      <TextFilter name="task" label="Task" onChange={apply} />
      <TextFilter name="contains" fieldName="arguments" label="Arguments" onChange={apply} />
      <TextFilter name="error" label="Error" onChange={apply} />
      <TextFilter name="version" label="Version" onChange={apply} />
      {(now["state"] === "parked" || now["waits"]) && (
        <label>
          Waits for
          <select name="waits" onChange={apply}>
            {[...new Set([...WAITS, now["waits"] ?? ""])].map((wait) => (
              <option key={wait} value={wait} selected={wait === (now["waits"] ?? "")}>
                {waitName(wait) || "anything"}
              </option>
            ))}
          </select>
        </label>
      )}
      {now["cause"] && <TextFilter name="cause" label="Cause" onChange={apply} />}
      <label>
        Time
        <select name="newer" onChange={apply}>
          {age.map(([value, text]) => (
            <option key={value} value={value ?? ""} selected={value === (now["newer"] ?? "")}>
              {text}
            </option>
          ))}
        </select>
      </label>
      <button type="submit" class="primary">
        Filter
      </button>
      {Object.keys(filters(now)).some((name) => name !== "state") && (
        <Link to={{ view: "jobs", state: now["state"] }}>Clear</Link>
      )}
    </form>
  );
}

/** When a job died or finished, is due, or was sent. */
function When({ job }: { job: ListedJob }) {
  return job.state === "delayed" ? <Time at={job.due} /> : <Time at={job.time ?? job.due} />;
}

export function JobsView() {
  const now = query.value;
  const filter = filters(now);
  const state = now["state"] ?? "";
  const Source = filter["contains"] ? Searched : Polled;
  const [chosen, setChosen] = useState<{ of: string; ids: ReadonlySet<string> }>({ of: "", ids: new Set() });
  const [bulk, setBulk] = useState<Bulk | null>(null);
  const of = JSON.stringify(filter);
  const ids = chosen.of === of ? chosen.ids : new Set<string>();
  const acts = state === "dead" && writable.value;
  const choose = (names: readonly string[], on: boolean): void => {
    const next = new Set(ids);
    for (const name of names) on ? next.add(name) : next.delete(name);
    setChosen({ of, ids: next });
  };
  const start = (action: Bulk["action"]): void => setBulk({ action, filter, ids: ids.size ? [...ids] : null });
  // Other lists do not show the finished jobs that match.
  const erases = writable.value && (state === FINISHED || Boolean(filter["contains"]));
  const erase = (
    <button type="button" onClick={() => start("erase")}>
      {ids.size ? "Erase chosen…" : "Erase all that match…"}
    </button>
  );
  const tick: Column<ListedJob> = {
    head: "Choose",
    row: true,
    cell: (job) => (
      <input
        type="checkbox"
        checked={ids.has(job.id)}
        onChange={(event) => choose([job.id], event.currentTarget.checked)}
        aria-label={`Choose ${job.task} ${job.id}`}
      />
    ),
  };
  return (
    <>
      <nav class="tabs" aria-label="State">
        {TABS.map(([value, text]) => (
          <Link key={value} to={{ ...now, state: value, waits: null, after: null }} current={value === state}>
            {text}
          </Link>
        ))}
      </nav>
      <Filters />
      {state === "dead" && !now["after"] && <Causes filter={filter} onStart={setBulk} />}
      <Source parameters={{ ...filter, ...(now["after"] && { after: now["after"] }) }}>
        {(answer, searching) => (
          <Loaded answer={answer}>
            {({ jobs, found, searched, next }) => (
              <>
                <p class="searched">
                  <strong>
                    {searching
                      ? `${jobsOf(jobs.length)} so far.`
                      : next || now["after"] || found === null
                        ? `${jobsOf(jobs.length)} on this page.`
                        : `${jobsOf(found)} found.`}
                  </strong>{" "}
                  {searching ? "Searching…" : searched}
                </p>
                <CancelMatching filter={filter} shown={jobs.some((job) => UNFINISHED.includes(job.state))} />
                {acts && (jobs.length > 0 || ids.size > 0) && (
                  <div class="bulk" role="group" aria-label="Dead jobs">
                    <label>
                      <input
                        type="checkbox"
                        checked={jobs.length > 0 && jobs.every((job) => ids.has(job.id))}
                        onChange={(event) =>
                          choose(
                            jobs.map((job) => job.id),
                            event.currentTarget.checked,
                          )
                        }
                      />
                      {ids.size ? `${number(ids.size)} chosen` : `Choose these ${number(jobs.length)}`}
                    </label>
                    <button type="button" onClick={() => start("replay")}>
                      {ids.size ? "Replay chosen…" : "Replay all that match…"}
                    </button>
                    <button type="button" onClick={() => start("drop")}>
                      {ids.size ? "Drop chosen…" : "Drop all that match…"}
                    </button>
                    <button type="button" onClick={() => start("done")}>
                      {ids.size ? "Mark chosen as done…" : "Mark all that match as done…"}
                    </button>
                    {erase}
                  </div>
                )}
                {!acts && erases && jobs.some((job) => !UNFINISHED.includes(job.state)) && <div class="bulk">{erase}</div>}
                <Table
                  caption="Jobs"
                  ticks={acts}
                  rows={jobs}
                  id={(job) => `${job.queue} ${job.id}`}
                  empty={searching ? "None so far." : "No such jobs."}
                  columns={[
                    acts && tick,
                    {
                      head: "Job",
                      cell: (job) => (
                        <>
                          <JobLink id={job.id} queue={job.queue}>
                            {job.task ?? "unknown task"}
                          </JobLink>{" "}
                          <code class="muted">{job.call}</code>
                          <code class="id">{job.id}</code>
                        </>
                      ),
                    },
                    { head: "Queue", cell: (job) => job.queue },
                    (!state || state === FINISHED) && { head: "State", cell: (job) => <State state={job.state} /> },
                    {
                      head: { queued: "Sent", parked: "Sent", running: "Sent", delayed: "Due", dead: "Died", [FINISHED]: "Finished" }[state] ?? "Time",
                      cell: (job) => <When job={job} />,
                    },
                    { head: "Failed attempts", number: true, cell: (job) => number(job.attempts) },
                    jobs.some((job) => job.waits_for) && {
                      head: "Waits for",
                      wide: true,
                      cell: ({ waits_for: waits }) =>
                        waits ? <Link to={{ ...now, state: "parked", waits, after: null }}>{waitName(waits)}</Link> : "–",
                    },
                    state !== "queued" &&
                      state !== "running" && {
                        head: "Error",
                        wide: true,
                        cell: (job) => <span class="error">{job.error || job.reason || "–"}</span>,
                      },
                  ]}
                />
                <nav class="pages" aria-label="More jobs">
                  {now["after"] && <Link to={{ ...now, after: null }}>First page</Link>}
                  {next && !searching && <Link to={{ ...now, after: next }}>{jobs.length < FULL ? "Search on" : "Next page"}</Link>}
                </nav>
              </>
            )}
          </Loaded>
        )}
      </Source>
      {bulk && (
        <BulkDialog bulk={bulk} onClose={() => setBulk(null)} onDone={() => setChosen({ of: "", ids: new Set() })} />
      )}
    </>
  );
}
