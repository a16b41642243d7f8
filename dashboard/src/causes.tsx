/** The dead jobs that a filter finds, counted by task and cause. */
import { useEffect, useState } from "preact/hooks";

import type { Bulk } from "./bulk";
import { Link, Loaded, Section, Table, Time } from "./parts";
import { about, type Answer, follow, writable } from "./server";
import { jobs, number } from "./words";

interface Group {
  task: string;
  cause: string;
  jobs: number;
  first: number | null;
  last: number | null;
}

interface Counted {
  groups: Group[];
  /** Those that are not among `groups`. */
  other: { causes: number; jobs: number };
  time: number;
}

/** RabbitMQ moves all dead jobs to count them, so it is asked only for a new filter and after an action. */
const NEVER = 2 ** 31 - 1;

export function Causes({ filter, onStart }: { filter: Record<string, string>; onStart: (bulk: Bulk) => void }) {
  const [answer, setAnswer] = useState<Answer<Counted>>({});
  const [round, setRound] = useState(0);
  const path = `data/causes?${new URLSearchParams(filter)}`;
  const once = about.value?.can.list === false || "contains" in filter;
  useEffect(() => {
    setAnswer({});
    return follow(path, (each) => setAnswer(each as Answer<Counted>), once ? NEVER : undefined);
  }, [path, once, round]);
  const only = ({ task, cause }: Group): Record<string, string> => ({ ...filter, ...(task && { task }), cause });
  const button = (group: Group, action: Bulk["action"], text: string) => (
    <button
      type="button"
      aria-label={`${text} those of ${group.task}: ${group.cause}`}
      onClick={() => onStart({ action, filter: only(group), ids: null })}
    >
      {text}…
    </button>
  );
  const counted = once && answer.data && (
    <span class="muted">
      Counted <Time at={answer.data.time} />{" "}
      <button type="button" onClick={() => setRound(round + 1)}>
        Count again
      </button>
    </span>
  );
  if (answer.data?.groups.length === 0 && !once) return null;
  return (
    <Section title="Causes" aside={counted}>
      <Loaded answer={answer}>
        {({ groups, other }) => (
          <>
            <Table
              caption="Causes"
              rows={groups}
              id={(group) => `${group.task} ${group.cause}`}
              empty="None."
              columns={[
                { head: "Task", cell: (group) => group.task || "unknown task" },
                { head: "Cause", wide: true, cell: (group) => <span class="error">{group.cause}</span> },
                {
                  head: "Jobs",
                  number: true,
                  cell: (group) => <Link to={{ view: "jobs", ...only(group) }}>{number(group.jobs)}</Link>,
                },
                { head: "First seen", cell: (group) => <Time at={group.first} /> },
                { head: "Last seen", cell: (group) => <Time at={group.last} /> },
                writable.value && {
                  head: "Actions",
                  row: true,
                  cell: (group) => (
                    <span class="buttons">
                      {button(group, "replay", "Replay")} {button(group, "drop", "Drop")}
                    </span>
                  ),
                },
              ]}
            />
            {other.jobs > 0 && (
              <p class="muted">
                Not shown: {jobs(other.jobs)} with {number(other.causes)} rarer {other.causes > 1 ? "causes" : "cause"}.
                Filter by task or error to see them.
              </p>
            )}
          </>
        )}
      </Loaded>
    </Section>
  );
}
