/** The steps of a job, and the tree of its children. A branch is read only while it is open, a page at a time. */
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import type { Child, Children, Group, Step, Steps } from "./answers";
import { JobLink, Loaded, State, Time } from "./parts";
import { useData } from "./server";
import { number } from "./words";

/** Steps of a page. */
const PAGE = 50;
/** Characters of a result that are shown before it is opened. */
const SHORT = 120;
/** Children of a page. */
const CHILDREN = 25;

function Branch({ head, first, children }: { head: ComponentChildren; first?: boolean; children: ComponentChildren }) {
  const [open, setOpen] = useState(Boolean(first));
  return (
    <details open={open} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{head}</summary>
      {open && <div class="branch">{children}</div>}
    </details>
  );
}

function Turn({ to, children }: { to: (() => void) | false; children: string }) {
  return (
    <button type="button" disabled={!to} onClick={() => to && to()}>
      {children}
    </button>
  );
}

function ChildItem({ child }: { child: Child }) {
  const head = (
    <>
      <State state={child.state} />{" "}
      <JobLink id={child.id} queue={child.queue}>
        {child.task}
      </JobLink>{" "}
      <code class="muted">{child.id}</code>
    </>
  );
  if (!child.has_steps) return head;
  return (
    <Branch head={head}>
      <StepList id={child.id} queue={child.queue} nested />
    </Branch>
  );
}

function ChildList({ group }: { group: Group }) {
  // The cursors of the pages after the first, up to the one that is shown.
  const [cursors, setCursors] = useState<readonly string[]>([]);
  const after = cursors.at(-1);
  const answer = useData<Children>("children", { group: group.id, ...(after && { after }) });
  const before = cursors.length * CHILDREN;
  return (
    <Loaded answer={answer}>
      {({ children, next }) => (
        <>
          <ol class="tree" aria-label="Children">
            {children.map((child) => (
              <li key={child.id}>
                <ChildItem child={child} />
              </li>
            ))}
          </ol>
          {(next || after) && (
            <p class="pages">
              <Turn to={Boolean(after) && (() => setCursors(cursors.slice(0, -1)))}>Previous children</Turn>
              <Turn to={next !== null && (() => setCursors([...cursors, next]))}>Next children</Turn>
              <span class="muted">
                {number(before + 1)} to {number(before + children.length)} of {number(group.children)}
              </span>
            </p>
          )}
        </>
      )}
    </Loaded>
  );
}

function Outcome({ step }: { step: Step }) {
  const { group, result } = step;
  if (group) {
    if (!group.children) return <>no children</>;
    return (
      <>
        <progress value={group.ended} max={group.children} aria-label="Children that have ended" />{" "}
        {number(group.ended)} of {number(group.children)} ended
        {group.failed > 0 && <span class="bad">, {number(group.failed)} failed</span>}
      </>
    );
  }
  if (result !== undefined) return <code>{result.length > SHORT ? `${result.slice(0, SHORT - 1)}…` : result}</code>;
  if (step.bytes) return <>{number(step.bytes)} bytes, which leveret jobs show --json prints</>;
  if (step.timed_out) return <>timed out</>;
  return (
    <>
      its end: <Time at={step.until} />
    </>
  );
}

function StepItem({ step, first }: { step: Step; first: boolean }) {
  const head = (
    <>
      <strong>{step.name}</strong>{" "}
      <span class="muted">
        {step.kind}, <Time at={step.time} />
      </span>{" "}
      <Outcome step={step} />
    </>
  );
  if (step.group?.children) {
    return (
      <Branch head={head} first={first}>
        <ChildList group={step.group} />
      </Branch>
    );
  }
  if ((step.result?.length ?? 0) <= SHORT) return head;
  return (
    <Branch head={head}>
      <pre tabIndex={0}>{step.result}</pre>
    </Branch>
  );
}

/** Begins with the last page, and opens the last children of the job whose page this is. */
export function StepList({ id, queue, nested }: { id: string; queue: string; nested?: boolean }) {
  const [from, setFrom] = useState<number | null>(null);
  const answer = useData<Steps>("steps", { id, ...(queue && { queue }), ...(from !== null && { before: `${from}` }) });
  return (
    <Loaded answer={answer}>
      {({ steps, before, total }) => {
        const last = steps.filter((step) => step.group?.children).at(-1);
        const later = before + steps.length < total;
        return (
          <>
            {total === 0 && <p class="muted">It has kept no step yet.</p>}
            <ol class="tree" aria-label="Steps">
              {steps.map((step, at) => (
                <li key={before + at}>
                  <StepItem step={step} first={!nested && step === last} />
                </li>
              ))}
            </ol>
            {total > PAGE && (
              <p class="pages">
                <Turn to={before > 0 && (() => setFrom(0))}>First steps</Turn>
                <Turn to={before > 0 && (() => setFrom(Math.max(0, before - PAGE)))}>Earlier</Turn>
                <Turn to={later && (() => setFrom(before + PAGE))}>Later</Turn>
                <Turn to={later && (() => setFrom(null))}>Last steps</Turn>
                <span class="muted">
                  {number(before + 1)} to {number(before + steps.length)} of {number(total)}
                </span>
              </p>
            )}
          </>
        );
      }}
    </Loaded>
  );
}
