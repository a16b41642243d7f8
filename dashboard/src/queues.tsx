/** Queues, on the overview and on a page of their own, where they can be paused. */
import { useState } from "preact/hooks";

import type { Count, Overview, Queue } from "./answers";
import { Behind, type Column, Dialog, Link, Loaded, named, NameFilter, noneNamed, Table, Time } from "./parts";
import { act, clock, notice, tell, useData, writable } from "./server";
import { amount, atLeast, duration, estimate, number, rate } from "./words";

const OLD = 300;

/** Jobs that wait where nobody works are the first thing to see. */
function Workers({ queue }: { queue: Queue }) {
  const nobody = queue.consumers === 0 && Boolean(amount(queue.ready_jobs ?? queue.ready ?? 0));
  return (
    <Link to={{ view: "workers" }} class={nobody ? "bad" : ""}>
      {number(queue.consumers)}
    </Link>
  );
}

/** A count of jobs. Where the broker counts only messages, there are at least as many jobs. */
function Jobs({ count, least, to }: { count: Count | null; least: Count | null; to: Record<string, string> }) {
  return (
    <>
      {atLeast(count === null, least)}
      <Behind count={count ?? least} to={to} />
    </>
  );
}

/** The columns of both tables. With `waits`, also how long the jobs of each queue waited. */
export function queueColumns(queues: Queue[], waits?: Overview["waits"]): (Column<Queue> | false | undefined)[] {
  const percentiles = new Map(waits?.map((wait) => [wait.queue, wait]));
  const waited = ({ queue }: Queue): string => {
    const wait = percentiles.get(queue);
    return wait ? [wait.p50, wait.p95, wait.p99].map(estimate).join(" / ") : "–";
  };
  return [
    {
      head: "Queue",
      cell: (row) => (
        <>
          <Link to={{ view: "jobs", queue: row.queue }}>{row.queue}</Link>
          {row.approximate && (
            <span class="state" title="Numbers above 10,000 were counted a moment ago">
              approximate
            </span>
          )}
          {row.paused && (
            <span class="state paused">
              paused
              {row.paused_until ? (
                <>
                  {" "}
                  until <Time at={row.paused_until} />
                </>
              ) : (
                ""
              )}
            </span>
          )}
        </>
      ),
    },
    {
      head: "Oldest waits",
      number: true,
      hint: "How long the oldest job has been waiting",
      cell: (row) => <span class={(row.oldest_s ?? 0) > OLD ? "bad" : ""}>{duration(row.oldest_s || null)}</span>,
    },
    {
      head: "Queued",
      number: true,
      hint: "Jobs that are due and have not started, including those that workers have received",
      cell: (row) => (
        <Jobs
          count={row.ready_jobs ?? (row.ready === 0 ? row.prefetched_jobs : null)}
          least={amount(row.ready ?? 0) + row.prefetched_jobs}
          to={{ queue: row.queue, state: "queued" }}
        />
      ),
    },
    {
      head: "Scheduled",
      number: true,
      hint: "Jobs that are not due yet",
      cell: (row) => <Jobs count={row.delayed_jobs} least={row.delayed} to={{ queue: row.queue, state: "delayed" }} />,
    },
    queues.some((row) => amount(row.parked ?? 0)) && {
      head: "Parked",
      number: true,
      hint: "Jobs that wait for a limit, for children, for a value or in a sleep",
      cell: (row) => <Behind count={row.parked} to={{ queue: row.queue, state: "parked" }} />,
    },
    {
      head: "Running",
      number: true,
      hint: "Workers report every 5 seconds which jobs have started",
      cell: (row) => <Jobs count={row.running_jobs} least={row.running} to={{ queue: row.queue, state: "running" }} />,
    },
    {
      head: "Dead",
      number: true,
      cell: (row) => (
        <>
          {atLeast(row.dead_at_least, row.dead)}
          <Behind count={row.dead} to={{ queue: row.queue, state: "dead" }} bad />
        </>
      ),
    },
    { head: "In/s", number: true, hint: "Jobs sent a second", cell: (row) => rate(row.in_per_s) },
    { head: "Out/s", number: true, hint: "Jobs finished a second", cell: (row) => rate(row.out_per_s) },
    { head: "Workers", number: true, cell: (row) => <Workers queue={row} /> },
    waits && {
      head: "Waits p50 / p95 / p99",
      number: true,
      row: true,
      hint: "How long jobs waited until they started: half of them, 95 % and 99 % at most so long",
      cell: waited,
    },
  ];
}

const PAUSES = [
  ["", "until someone resumes it"],
  ["15", "for 15 minutes"],
  ["60", "for an hour"],
  ["1440", "for a day"],
] as const;

function PauseDialog({ queue, onClose }: { queue: string; onClose: () => void }) {
  const [minutes, setMinutes] = useState("");
  const pause = async (): Promise<void> => {
    await act("pause", { queue, until: minutes ? clock.value + Number(minutes) * 60_000 : null });
    notice.value = { text: `${queue} is paused.` };
  };
  return (
    <Dialog title={`Pause ${queue}`} yes="Pause" onYes={pause} onClose={onClose}>
      <p>Workers stop taking its jobs within a second. Running jobs finish, and programs can go on sending.</p>
      <label>
        How long
        <select value={minutes} onChange={(event) => setMinutes(event.currentTarget.value)}>
          {PAUSES.map(([value, text]) => (
            <option key={value} value={value}>
              {text}
            </option>
          ))}
        </select>
      </label>
    </Dialog>
  );
}

export function QueuesView() {
  const answer = useData<{ queues: Queue[] }>("queues");
  const [pausing, setPausing] = useState<string | null>(null);
  const change: Column<Queue> = {
    head: "Change",
    cell: ({ queue, paused }) => (
      <button
        type="button"
        aria-label={`${paused ? "Resume" : "Pause"} ${queue}`}
        onClick={() => (paused ? void tell("resume", { queue }, `${queue} goes on.`) : setPausing(queue))}
      >
        {paused ? "Resume" : "Pause…"}
      </button>
    ),
  };
  return (
    <>
      <Loaded answer={answer}>
        {({ queues }) => (
          <>
            <NameFilter of={queues.length} />
            <Table
              caption="Queues"
              rows={named(queues, (row) => row.queue)}
              id={(row) => row.queue}
              empty={noneNamed("No queues yet: they appear with their first job or worker.")}
              columns={[...queueColumns(queues), writable.value && change]}
            />
          </>
        )}
      </Loaded>
      {pausing !== null && <PauseDialog queue={pausing} onClose={() => setPausing(null)} />}
    </>
  );
}
