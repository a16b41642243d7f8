/** Replays or drops dead jobs: those chosen, or all that a filter finds. */
import { useEffect, useState } from "preact/hooks";

import type { Count } from "./answers";
import { Dialog } from "./parts";
import { act, notice } from "./server";
import { amount, jobs } from "./words";

export interface Bulk {
  action: "replay" | "drop";
  filter: Record<string, string>;
  ids: string[] | null;
}

interface Counted {
  found: Count;
  until: number;
}

/** "queue mails, task resize". */
function words(filter: Record<string, string>): string {
  const shown = Object.entries(filter).filter(([name]) => name !== "state");
  return shown.map(([name, value]) => `${name === "contains" ? "arguments with" : name} ${value}`).join(", ");
}

/** Names the number of jobs first. Jobs that die after the count are left out. */
export function BulkDialog({ bulk, onClose, onDone }: { bulk: Bulk; onClose: () => void; onDone: () => void }) {
  const [counted, setCounted] = useState<Counted | null>(null);
  const [error, setError] = useState("");
  const replay = bulk.action === "replay";
  useEffect(() => {
    act<Counted>("count", bulk).then(setCounted, (problem: Error) => setError(problem.message));
  }, []);
  const run = async (): Promise<void> => {
    const { filter, ids } = bulk;
    const { done } = await act<{ done: Count }>(bulk.action, { filter, ids, until: counted?.until });
    notice.value = { text: replay ? `${jobs(done)} replayed.` : `${jobs(done)} dropped.` };
    onDone();
  };
  const found = counted && jobs(counted.found);
  const none = !counted || !amount(counted.found);
  const by = words(bulk.filter);
  return (
    <Dialog
      title={replay ? "Replay dead jobs" : "Drop dead jobs"}
      yes={none ? null : replay ? `Replay ${found}` : `Drop ${found}`}
      danger={!replay}
      onYes={run}
      onClose={onClose}
    >
      <p aria-live="polite">
        {error || (found ? <strong>{found}</strong> : "Counting…")}
        {found && (bulk.ids ? " chosen." : by ? ` of ${by}.` : " in all queues.")}
      </p>
      <p class="muted">
        {replay
          ? "They run again from the beginning, with all their retries, even if they have expired."
          : "They are deleted for good, with their arguments and errors."}
      </p>
    </Dialog>
  );
}
