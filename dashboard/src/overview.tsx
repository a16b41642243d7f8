/** The first page: whether all is well, and if not, what is wrong and where. */
import { query } from "./address";
import type { Failure, History, Overview } from "./answers";
import { Chart } from "./chart";
import { Amount, Behind, JobLink, Link, Loaded, Section, Table, Time } from "./parts";
import { queueColumns } from "./queues";
import { useData } from "./server";
import { atLeast, estimate, exact, number, rate } from "./words";

const SPANS = [
  ["hour", "Hour", 3_600_000],
  ["day", "Day", 86_400_000],
  ["week", "Week", 604_800_000],
] as const;

const SIGNS = { ok: "✓", warning: "!", bad: "✕" } as const;

const most = (values: readonly (number | null)[]): number => Math.max(0, ...values.map((value) => value ?? 0));

const aMinute = (values: readonly (number | null)[]) => values.map((value) => value && value * 60);

/** The filter for the jobs that are dead of a failure's cause. */
function deadOf({ task, cause, search }: Failure) {
  return { state: "dead", task, ...(cause ? { cause } : { error: search || null }) };
}

function Charts({ chart, span, messages }: { chart: History; span: string; messages: boolean }) {
  if (chart.times.length < 2) return <p class="empty">The chart begins with the first minutes of history.</p>;
  const told = `last ${span}`;
  const queued = messages ? "Queued jobs, at least" : "Queued jobs";
  const retried = aMinute(chart.retried);
  const dead = aMinute(chart.dead);
  return (
    <div class="charts">
      <figure>
        <figcaption>Succeeded a second</figcaption>
        <Chart
          label={`Jobs that succeeded, ${told}: at most ${rate(most(chart.succeeded))} a second`}
          times={chart.times}
          shown={rate}
          lines={[{ label: "succeeded", colour: "--accent", values: chart.succeeded }]}
        />
      </figure>
      <figure>
        <figcaption>Failed a minute</figcaption>
        <Chart
          label={`Failed attempts, ${told}: at most ${rate(most(retried))} a minute were retried, and ${rate(most(dead))} jobs died`}
          times={chart.times}
          shown={rate}
          lines={[
            { label: "retried", colour: "--warning", values: retried },
            { label: "dead", colour: "--bad", values: dead },
          ]}
        />
      </figure>
      <figure>
        <figcaption>{queued}</figcaption>
        <Chart
          label={`${queued}, ${told}: at most ${number(most(chart.waiting))}`}
          times={chart.times}
          shown={number}
          lines={[{ label: "queued", colour: "--accent", values: chart.waiting }]}
        />
      </figure>
    </div>
  );
}

export function OverviewView() {
  const span = SPANS.find(([name]) => name === query.value["span"]) ?? SPANS[0];
  const answer = useData<Overview>("overview", { span: span[0] });
  return (
    <Loaded answer={answer}>
      {({ health, queues, queues_as_of, waits, tasks, failures, chart, since, time }) => (
        <>
          <div class={`health ${health.level}`}>
            <span aria-hidden="true">{SIGNS[health.level]}</span>
            <div>
              {health.text} {health.job && <JobLink id={health.job}>Open the job that runs longest</JobLink>}
            </div>
          </div>
          <Section title="Queues">
            {queues_as_of !== null && <p class="muted">These numbers are old: from {exact(queues_as_of)}.</p>}
            <Table
              caption="Queues"
              rows={queues}
              id={(row) => row.queue}
              empty="No queues yet: they appear with their first job or worker."
              columns={queueColumns(queues, waits)}
            />
          </Section>
          <div class="span">
            <nav class="tabs" aria-label="Time">
              {SPANS.map(([name, text]) => (
                <Link key={name} to={{ span: name === "hour" ? null : name }} current={name === span[0]}>
                  {text}
                </Link>
              ))}
            </nav>
            {since !== null && since > time - span[2] && <span class="muted">The history begins {exact(since)}.</span>}
          </div>
          <Section title="Failures">
            <Table
              caption={`Failures of the last ${span[0]}`}
              rows={failures}
              id={(row) => `${row.task} ${row.other} ${row.cause} ${row.error}`}
              empty={`No job failed in the last ${span[0]}.`}
              columns={[
                {
                  head: "Task",
                  cell: (row) => <Link to={{ view: "jobs", state: "dead", task: row.task }}>{row.task}</Link>,
                },
                {
                  head: "Error",
                  wide: true,
                  cell: (row) => (row.other ? "other causes" : <span class="error">{row.error}</span>),
                },
                {
                  head: "Failed",
                  number: true,
                  hint: "Attempts that failed. The link leads to the jobs that are dead for it",
                  cell: (row) => (
                    <>
                      {atLeast(row.at_least, row.count)}
                      <Behind count={row.count} to={deadOf(row)} bad />
                    </>
                  ),
                },
                { head: "First seen", cell: (row) => (row.first && !row.other ? <Time at={row.first} /> : "–") },
                {
                  head: "Last",
                  cell: (row) =>
                    !row.job ? (
                      <Time at={row.last} />
                    ) : (
                      <JobLink id={row.job} queue={row.queue}>
                        <Time at={row.last} />
                      </JobLink>
                    ),
                },
              ]}
            />
          </Section>
          <Charts key={span[0]} chart={chart} span={span[0]} messages={queues.some((row) => row.ready_jobs === null)} />
          <Section title="Tasks">
            <Table
              caption={`Tasks of the last ${span[0]}`}
              rows={tasks}
              id={(row) => row.task}
              empty={`No job ended in the last ${span[0]}.`}
              columns={[
                { head: "Task", cell: (row) => <Link to={{ view: "jobs", task: row.task }}>{row.task}</Link> },
                { head: "Succeeded", number: true, cell: (row) => <Amount of={row.succeeded} /> },
                { head: "Retried", number: true, cell: (row) => <Amount of={row.retried} /> },
                {
                  head: "Dead",
                  number: true,
                  cell: (row) => <Behind count={row.dead} to={{ state: "dead", task: row.task }} bad />,
                },
                { head: "Cancelled", number: true, cell: (row) => <Amount of={row.cancelled} /> },
                { head: "Expired", number: true, cell: (row) => <Amount of={row.expired} /> },
                {
                  head: "Runs p50",
                  number: true,
                  hint: "Half of the attempts took at most so long",
                  cell: (row) => estimate(row.run.p50),
                },
                { head: "p95", number: true, cell: (row) => estimate(row.run.p95) },
                { head: "p99", number: true, cell: (row) => estimate(row.run.p99) },
              ]}
            />
          </Section>
        </>
      )}
    </Loaded>
  );
}
