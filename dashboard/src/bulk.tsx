/** Changes finished jobs: those chosen, or all that a filter finds. All but erasing is for dead ones. */
import { useEffect, useState } from "preact/hooks";

import type { Count } from "./answers";
import { Dialog } from "./parts";
import { act, notice } from "./server";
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
  until: number;
}

const TEXTS = {
  replay: {
    title: "Replay dead jobs",
    yes: (found: string) => `Replay ${found}`,
    effect: "They run again from the beginning, with all their retries, even if they have expired.",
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
  const texts = TEXTS[bulk.action];
  useEffect(() => {
    act<Counted>("count", bulk).then(setCounted, (problem: Error) => setError(problem.message));
  }, []);
  const run = async (): Promise<void> => {
    const { filter, ids } = bulk;
    const body = { filter, ids, until: counted?.until, ...(result.trim() && { result }) };
    const { done, succeeded } = await act<{ done: Count; succeeded?: number }>(bulk.action, body);
    const leftOut = succeeded ? ` Left out ${jobs(succeeded)} that had succeeded.` : "";
    notice.value = { text: `${jobs(done)} ${texts.past}.${leftOut}` };
    onDone();
  };
  const found = counted && jobs(counted.found);
  const none = !counted || !amount(counted.found);
  const by = words(bulk.filter);
  return (
    <Dialog
      title={texts.title}
      yes={none || !found ? null : texts.yes(found)}
      danger={bulk.action === "drop" || bulk.action === "erase"}
      onYes={run}
      onClose={onClose}
    >
      <p aria-live="polite">
        {error || (found ? <strong>{found}</strong> : "Counting…")}
        {found && (bulk.ids ? " chosen." : by ? ` of ${by}.` : " in all queues.")}
        {Boolean(counted?.unfinished) && ` Unfinished jobs stay, and ${number(counted?.unfinished)} of them match: cancel them first.`}
      </p>
      <p class="muted">{texts.effect}</p>
      {bulk.action === "done" && (
        <label>
          Result, as JSON
          <input value={result} placeholder="null" spellcheck={false} onInput={(event) => setResult(event.currentTarget.value)} />
        </label>
      )}
    </Dialog>
  );
}
