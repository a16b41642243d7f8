/** Periodic tasks: when they run, what the last run came to, and a run now. */
import type { Schedule } from "./answers";
import { JobLink, Link, Loaded, named, NameFilter, noneNamed, State, Table, Time } from "./parts";
import { tell, useData, writable } from "./server";
import { number } from "./words";

const REASONS: Readonly<Record<string, string>> = {
  running: "while the last one ran",
  missed: "without a worker",
  failed: "that could not be sent",
};

function Last({ schedule }: { schedule: Schedule }) {
  if (!schedule.last) return <span class="none">never</span>;
  const time = <Time at={schedule.last} />;
  return (
    <span>
      {schedule.last_job ? (
        <JobLink id={schedule.last_job} queue={schedule.queue}>
          {time}
        </JobLink>
      ) : (
        time
      )}{" "}
      {schedule.last_state && <State state={schedule.last_state} />}
    </span>
  );
}

export function SchedulesView() {
  const answer = useData<{ schedules: Schedule[] }>("schedules");
  const change = ({ name, paused }: Schedule) => (
    <span class="buttons">
      <button
        type="button"
        aria-label={`Run now: ${name}`}
        onClick={() => void tell("schedule", { name, do: "run" }, `A job of ${name} is sent.`)}
      >
        Run now
      </button>
      <button
        type="button"
        aria-label={`${paused ? "Resume" : "Pause"} ${name}`}
        onClick={() =>
          void tell(
            "schedule",
            { name, do: paused ? "resume" : "pause" },
            paused ? `${name} goes on.` : `${name} is paused.`,
          )
        }
      >
        {paused ? "Resume" : "Pause"}
      </button>
    </span>
  );
  return (
    <Loaded answer={answer}>
      {({ schedules }) => (
        <>
          <NameFilter of={schedules.length} />
          <Table
            caption="Schedules"
            rows={named(schedules, (row) => row.name)}
            id={(row) => row.name}
            empty={noneNamed("No schedules: workers store those of their apps when they start.")}
            columns={[
              { head: "Name", cell: (row) => row.name },
              { head: "Task", row: true, cell: (row) => <Link to={{ view: "jobs", task: row.task }}>{row.task}</Link> },
              { head: "When", row: true, cell: (row) => row.when },
              {
                head: "Next",
                row: true,
                cell: (row) => (row.paused ? <span class="state paused">paused</span> : <Time at={row.next} />),
              },
              { head: "Last run", row: true, cell: (row) => <Last schedule={row} /> },
              schedules.some((row) => Object.keys(row.left_out).length) && {
                head: "Left out",
                row: true,
                cell: (row) => (
                  <div>
                    {Object.entries(row.left_out).map(([reason, count]) => (
                      <div key={reason}>
                        {number(count)} {REASONS[reason] ?? reason}
                      </div>
                    ))}
                    {row.why && <div class="muted">{row.why}</div>}
                  </div>
                ),
              },
              writable.value && { head: "Change", row: true, cell: change },
            ]}
          />
        </>
      )}
    </Loaded>
  );
}
