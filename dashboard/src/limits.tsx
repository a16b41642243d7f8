/** Limits: how many jobs run and wait for each key. The filters stand in the address. */
import { go, query } from "./address";
import type { Limit, Limits } from "./answers";
import { Amount, JobLink, Link, Loaded, Table, TextFilter, Time } from "./parts";
import { useData } from "./server";
import { duration, number } from "./words";

const FILTERS = ["name", "key", "waiting"] as const;

const rule = ({ most, per, is_set, in_code }: Limit): string =>
  number(most) +
  (per ? ` in ${duration(per)}` : "") +
  (is_set ? ` (set${in_code ? `; code: ${number(in_code)}` : ""})` : "");

function Filters() {
  const apply = (event: Event): void => {
    event.preventDefault();
    const form = (event.currentTarget as HTMLElement).closest("form");
    if (form) go({ view: "limits", ...(Object.fromEntries(new FormData(form)) as Record<string, string>) });
  };
  return (
    <form class="filters" onSubmit={apply}>
      <TextFilter name="name" label="Limit" onChange={apply} />
      <TextFilter name="key" label="Key" onChange={apply} />
      <label>
        Keys
        <select name="waiting" onChange={apply}>
          <option value="">all</option>
          <option value="1" selected={Boolean(query.value["waiting"])}>
            with parked jobs
          </option>
        </select>
      </label>
      <button type="submit" class="primary">
        Filter
      </button>
    </form>
  );
}

export function LimitsView() {
  const now = query.value;
  const filter = Object.fromEntries(FILTERS.flatMap((name) => (now[name] ? [[name, now[name]]] : [])));
  const answer = useData<Limits>("limits", filter);
  return (
    <>
      <Filters />
      <Loaded answer={answer}>
        {({ limits, left_out }) => (
          <>
            {left_out.map(({ name, reason, looked_at }, at) => (
              <p key={at} class="searched">
                {reason === "limit"
                  ? `${name} has more keys than these: use the filter.`
                  : `Looked at ${number(looked_at)} keys of ${name}, and stopped there to answer soon.`}
              </p>
            ))}
            <Table
              caption="Limits"
              rows={limits}
              id={(row) => String(limits.indexOf(row))} // hidden keys are all alike
              empty={`No jobs run or wait under ${Object.keys(filter).length ? "such " : ""}a limit.`}
              columns={[
                { head: "Limit", cell: (row) => <Link to={{ view: "limits", name: row.name }}>{row.name}</Link> },
                { head: "At most", cell: rule },
                {
                  head: "Key",
                  wide: true,
                  cell: ({ by, key }) =>
                    by === null ? (
                      "–"
                    ) : (
                      <span>
                        {by !== "*" && <span class="muted">{by} </span>}
                        {key === null ? "all others" : <code>{key}</code>}
                      </span>
                    ),
                },
                {
                  head: "Running",
                  number: true,
                  hint: "Jobs that have a permit",
                  cell: (row) => <Amount of={row.running} />,
                },
                { head: "Parked", number: true, cell: (row) => <Amount of={row.waiting} /> },
                {
                  head: "Oldest permit",
                  cell: ({ oldest: [first] }) =>
                    first ? (
                      <JobLink id={first.job}>
                        <Time at={first.since} />
                      </JobLink>
                    ) : (
                      "–"
                    ),
                },
              ]}
            />
          </>
        )}
      </Loaded>
    </>
  );
}
