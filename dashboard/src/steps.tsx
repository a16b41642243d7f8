/** The timeline of a job's steps, and the tree of its children. A branch is read only while it is open, a page at a time. */
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import type { Child, Children, Group, Job, Step, Steps } from "./answers";
import { JobLink, Loaded, State, Time } from "./parts";
import { clock, useData } from "./server";
import { duration, exact, number } from "./words";

/** Steps of a page. */
const PAGE = 50;
/** Characters of a result that are shown before it is opened. */
const SHORT = 120;
/** Children of a page. */
const CHILDREN = 25;

/** The first and the last moment of a timeline. */
type Scale = readonly [number, number];

interface Span {
  began: number | null;
  ended: number | null;
  /** It has not ended yet. */
  open: boolean;
}

const isLive = (state: string): boolean => ["queued", "delayed", "parked", "running"].includes(state);

function spanOf({ began, ended, group, kind }: Step, live: boolean): Span {
  return { began, ended, open: group ? group.ended < group.children : live && kind === "sleep" && ended === null };
}

function scaleOf(spans: readonly Span[]): Scale {
  const times = spans.flatMap(({ began, ended, open }) => [began ?? [], open ? clock.value : (ended ?? [])].flat());
  return [Math.min(...times), Math.max(...times)];
}

/** Where a step or a child lies in its timeline, and how long it took. */
function Bar({ span: { began, ended, open }, scale: [first, last], kind }: { span: Span; scale: Scale; kind: string }) {
  const end = open ? clock.value : ended;
  const from = began ?? end ?? first;
  const at = (time: number): number => Math.min(99, Math.max(0, (99 * (time - first)) / (last - first || 1)));
  const took = began === null || end === null ? null : Math.max(0, end - began) / 1000;
  return (
    <span class="span" title={exact(from)}>
      <svg aria-hidden="true">
        <rect class={kind} x={`${at(from)}%`} width={`${1 + Math.max(0, at(end ?? from) - at(from))}%`} height="100%" rx="2" />
      </svg>
      <span class="took">
        {duration(took)}
        {open && " so far"}
      </span>
    </span>
  );
}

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

function ChildItem({ child, began, scale }: { child: Child; began: number; scale: Scale }) {
  const open = isLive(child.state);
  const head = (
    <>
      <State state={child.state} />{" "}
      <JobLink id={child.id} queue={child.queue}>
        {child.task}
      </JobLink>{" "}
      <code class="muted">{child.id}</code>
      <Bar span={{ began, ended: child.ended, open }} scale={scale} kind={open || child.state === "succeeded" ? "start" : "failed"} />
    </>
  );
  if (!child.has_steps) return head;
  return (
    <Branch head={head}>
      <StepList job={child} queue={child.queue} within={scale} />
    </Branch>
  );
}

function ChildList({ group, began, scale }: { group: Group; began: number; scale: Scale }) {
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
                <ChildItem child={child} began={began} scale={scale} />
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
      its end: <Time at={step.ended ?? step.until} />
    </>
  );
}

function StepItem({ step, first, live, scale }: { step: Step; first: boolean; live: boolean; scale: Scale }) {
  const head = (
    <>
      <strong>{step.name}</strong>{" "}
      <span class="muted">
        {step.kind}, <Time at={step.time} />
      </span>{" "}
      <Outcome step={step} />
      <Bar span={spanOf(step, live)} scale={scale} kind={step.group?.failed ? "failed" : step.kind} />
    </>
  );
  if (step.group?.children) {
    return (
      <Branch head={head} first={first}>
        <ChildList group={step.group} began={step.time} scale={scale} />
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

interface ListProps {
  job: Pick<Job, "id" | "state" | "waits_for" | "parked_since">;
  queue: string;
  /** That of its parent's timeline. */
  within?: Scale;
}

/** Begins with the last page, and opens the last children of the job whose page this is. */
export function StepList({ job, queue, within }: ListProps) {
  const { id } = job;
  const live = isLive(job.state);
  const [from, setFrom] = useState<number | null>(null);
  const answer = useData<Steps>("steps", { id, ...(queue && { queue }), ...(from !== null && { before: `${from}` }) });
  return (
    <Loaded answer={answer}>
      {({ steps, before, total }) => {
        const last = steps.filter((step) => step.group?.children).at(-1);
        const later = before + steps.length < total;
        // These waits are no steps yet.
        const [, kind, name] = /^(answer|limit):?(.*)/.exec(later ? "" : (job.waits_for ?? "")) ?? [];
        const wait = kind ? [{ began: job.parked_since ?? null, ended: null, open: true }] : [];
        const scale = within ?? scaleOf([...steps.map((step) => spanOf(step, live)), ...wait]);
        return (
          <>
            {total === 0 && !kind && <p class="muted">It has kept no step yet.</p>}
            <ol class="tree" aria-label="Steps">
              {steps.map((step, at) => (
                <li key={before + at}>
                  <StepItem step={step} first={!within && step === last} live={live} scale={scale} />
                </li>
              ))}
              {wait.map((span) => (
                <li key="wait">
                  <strong>{name}</strong> <span class="muted">waits for {kind === "answer" ? "an answer" : "this limit"}</span>
                  <Bar span={span} scale={scale} kind="receive" />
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
