/** Changes finished jobs: those chosen, or all that a filter finds. All but erasing is for dead ones. */
import { useEffect, useState } from "preact/hooks";

import type { Count } from "./answers";
import { Dialog } from "./parts";
import { act, showDone } from "./server";
import { amount, jobs, number } from "./words";

export interface Bulk {
  action: "replay" | "drop" | "done" | "erase";
  filter: Record<string, string>;
  ids: string[] | null;
}

interface Counted {
  found: Count;
  /** Further jobs that match, and cannot be erased yet. */
  unfinished?: number;
  /** Further dead jobs whose results these would use. */
  children?: { task: string; reason: string; jobs: number }[];
  /** Says which further jobs stay because they only may match. */
  undecided?: string;
  until: number;
}

const TEXTS = {
  replay: {
    title: "Replay dead jobs",
    yes: (found: string) => `Replay ${found}`,
    effect: "They run again with all their retries, even if they have expired. A workflow goes on after its last step.",
    past: "replayed",
  },
  drop: {
    title: "Drop dead jobs",
    yes: (found: string) => `Drop ${found}`,
    effect: "They are deleted for good, with their arguments. Their senders can still read the last error.",
    past: "dropped",
  },
  done: {
    title: "Mark dead jobs as done",
    yes: (found: string) => `Mark ${found} as done`,
    effect: "They count as succeeded, and do not run again. Their senders get the result, and parents that wait go on.",
    past: "marked as done",
  },
  erase: {
    title: "Erase jobs",
    yes: (found: string) => `Erase ${found}`,
    effect: "Their arguments, results, errors and steps are deleted for good. Their children are jobs of their own, and stay.",
    past: "erased",
  },
} as const;

/** "queue mails, task resize". */
function words(filter: Record<string, string>): string {
  const shown = Object.entries(filter).filter(([name]) => name !== "state");
  return shown.map(([name, value]) => `${name === "contains" ? "arguments with" : name} ${value}`).join(", ");
}

/** Names the number of jobs first. Jobs that finish after the count are left out. */
export function BulkDialog({ bulk, onClose, onDone }: { bulk: Bulk; onClose: () => void; onDone: () => void }) {
  const [counted, setCounted] = useState<Counted | null>(null);
  const [error, setError] = useState("");
  const [result, setResult] = useState("");
  const [ticked, setTicked] = useState<boolean | null>(null);
  const children = counted?.children ?? [];
  const crashed = children.some(({ reason }) => reason === "crashed");
  const added = (ticked ?? !crashed) ? children.reduce((sum, each) => sum + each.jobs, 0) : 0;
  const texts = TEXTS[bulk.action];
  useEffect(() => {
    act<Counted>("count", { ...bulk, with_children: true }).then(setCounted, (problem: Error) => setError(problem.message));
  }, []);
  const run = async (): Promise<void> => {
    const { filter, ids } = bulk;
    const with_children = added > 0 || !children.length; // it also puts chosen children before their parents
    const body = { filter, ids, with_children, until: counted?.until, ...(result.trim() && { result }) };
    const answer = await act<{ done: Count; succeeded?: number; id_taken?: number; interrupted?: boolean }>(bulk.action, body);
    const { done, succeeded, id_taken } = answer;
    const leftOut = succeeded ? ` Left out ${jobs(succeeded)} that had succeeded.` : "";
    const stay = id_taken ? ` Left ${jobs(id_taken)} dead, because another job with the same id is unfinished or has succeeded.` : "";
    showDone(`${jobs(done)} ${texts.past}.${leftOut}${stay}`, answer, Boolean(stay));
    if (amount(done) || !answer.interrupted) onDone();
  };
  const found = counted && jobs(counted.found);
  const none = !counted || !amount(counted.found);
  const by = words(bulk.filter);
  return (
    <Dialog
      title={texts.title}
      yes={none || !found ? null : texts.yes(added ? jobs(amount(counted.found) + added) : found)}
      danger={bulk.action === "drop" || bulk.action === "erase"}
      onYes={run}
      onClose={onClose}
    >
      <p aria-live="polite">
        {error || (found ? <strong>{found}</strong> : "Counting…")}
        {found && (bulk.ids ? " chosen." : by ? ` of ${by}.` : " in all queues.")}
        {Boolean(counted?.unfinished) && ` Unfinished jobs stay, and ${number(counted?.unfinished)} of them match: cancel them first.`}
      </p>
      {counted?.undecided && <p class="notice bad">{counted.undecided}</p>}
      <p class="muted">{texts.effect}</p>
      {children.length > 0 && (
        <label class="tick">
          <input type="checkbox" checked={added > 0} onChange={(event) => setTicked(event.currentTarget.checked)} />
          <span>
            First replay their dead children: {children.map((each) => `${number(each.jobs)} of ${each.task} (${each.reason})`).join(", ")}.
            Without them, a parent that needs their results fails again.
            {crashed && <strong> A child that crashed may have taken effect: check that first.</strong>}
          </span>
        </label>
      )}
      {bulk.action === "done" && (
        <label>
          Result, as JSON
          <input value={result} placeholder="null" spellcheck={false} onInput={(event) => setResult(event.currentTarget.value)} />
        </label>
      )}
    </Dialog>
  );
}
