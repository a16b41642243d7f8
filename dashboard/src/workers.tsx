/** Workers: who runs what, and since when. */
import type { Worker } from "./answers";
import { Amount, JobLink, Link, Loaded, Section, Table, Time } from "./parts";
import { clock, useData } from "./server";
import { duration, number, rate } from "./words";

const LATE = 12;

export function WorkersView() {
  const answer = useData<{ workers: Worker[] }>("workers");
  return (
    <Loaded answer={answer}>
      {({ workers }) => {
        const running = workers.flatMap((worker) => worker.running.map((job) => ({ ...job, worker: worker.name })));
        running.sort((one, other) => one.since - other.since);
        return (
          <>
            <Section title="Running now" aside={<span class="muted">the longest first</span>}>
              <Table
                caption="Jobs that run now"
                rows={running}
                id={(job) => `${job.worker} ${job.id}`}
                empty={workers.length ? "No job runs at the moment." : "No job runs: there is no worker."}
                columns={[
                  {
                    head: "Job",
                    wide: true,
                    cell: (job) => (
                      <>
                        <JobLink id={job.id} queue={job.queue}>
                          {job.task}
                        </JobLink>
                        <code class="id">{job.id}</code>
                      </>
                    ),
                  },
                  {
                    head: "For",
                    number: true,
                    cell: (job) => (
                      <span title={new Date(job.since).toLocaleString("sv")}>
                        {duration(Math.max(0, Math.round((clock.value - job.since) / 1000)))}
                      </span>
                    ),
                  },
                  { head: "Worker", row: true, cell: (job) => job.worker },
                ]}
              />
            </Section>
            <Section title="Workers" aside={<span class="muted">they report every 5 seconds</span>}>
              <Table
                caption="Workers"
                rows={workers}
                id={(worker) => worker.name}
                empty="No workers. Start one with: leveret worker"
                columns={[
                  {
                    head: "Worker",
                    cell: (worker) => (
                      <>
                        {worker.name}
                        {worker.state !== "running" && <span class="state paused">{worker.state}</span>}
                        {worker.reported_s > LATE && (
                          <span class="state dead">silent for {duration(worker.reported_s)}</span>
                        )}
                      </>
                    ),
                  },
                  {
                    head: "Queues",
                    row: true,
                    cell: (worker) => (
                      <span>
                        {worker.queues.map((queue, at) => (
                          <span key={queue}>
                            {at > 0 && ", "}
                            <Link to={{ view: "jobs", queue }}>{queue}</Link>
                          </span>
                        ))}
                      </span>
                    ),
                  },
                  { head: "Started", row: true, cell: (worker) => <Time at={worker.started} /> },
                  {
                    head: "Busy",
                    number: true,
                    hint: "Running jobs, of the threads that could run some",
                    cell: (worker) => worker.running.length > worker.threads // waiting coroutines need no thread
                        ? number(worker.running.length)
                        : `${number(worker.running.length)} of ${number(worker.threads)}`,
                  },
                  { head: "Jobs/s", number: true, cell: (worker) => rate(worker.jobs_per_s) },
                  { head: "Succeeded", number: true, cell: (worker) => <Amount of={worker.succeeded} /> },
                  { head: "Retried", number: true, cell: (worker) => <Amount of={worker.retried} /> },
                  { head: "Dead", number: true, cell: (worker) => <Amount of={worker.dead} /> },
                  { head: "Version", cell: (worker) => worker.version },
                ]}
              />
            </Section>
          </>
        );
      }}
    </Loaded>
  );
}
