/** What a reader can do to jobs that have not finished: see a stack, terminate, run now, answer, cancel all that match. */
import { useEffect, useState } from "preact/hooks";

import type { Job } from "./answers";
import { Dialog, Section } from "./parts";
import { about, act, notice, showDone, writable } from "./server";
import { exact, jobs, number, stateName } from "./words";

/** Asks the server once. Returns its answer, and why there is none. */
function useAnswer<Answer>(name: string, body: object): [Answer | null, string] {
  const [answer, setAnswer] = useState<Answer | null>(null);
  const [error, setError] = useState("");
  useEffect(() => {
    act<Answer>(name, body).then(setAnswer, (problem: Error) => setError(problem.message));
  }, []);
  return [answer, error];
}

/** Where a handler is at the time when this is shown. */
export function Stack({ id }: { id: string }) {
  const [answer, error] = useAnswer<{ worker: string; stack: string; time: number }>("stack", { id });
  return (
    <Section title="Stack">
      <p class={error ? "notice bad" : "muted"} aria-live="polite">
        {error ||
          (answer ? `On ${answer.worker}, ${exact(answer.time)}. The most recent call is last.` : "Asking its worker…")}
      </p>
      {answer && <pre tabIndex={0}>{answer.stack}</pre>}
    </Section>
  );
}

interface JobDialogProps {
  id: string;
  onClose: () => void;
}

export function TerminateDialog({ id, onClose }: JobDialogProps) {
  const terminate = async (): Promise<void> => {
    const { state } = await act<{ state: string }>("cancel", { id, terminate: true });
    notice.value = { text: state === "asked" ? "Its worker is asked to terminate it." : "The job is cancelled." };
  };
  return (
    <Dialog title="Terminate the job" yes="Terminate" danger onYes={terminate} onClose={onClose}>
      <p>
        Its handler is interrupted, and the job is cancelled. If the handler still runs 5 seconds later, its process is
        killed, and other jobs in that process run again.
      </p>
    </Dialog>
  );
}

export function RunNowDialog({ id, onClose }: JobDialogProps) {
  const [counted, error] = useAnswer<{ count: number }>("count", { action: "run-now", id });
  const others = (counted?.count ?? 1) - 1;
  const run = async (): Promise<void> => {
    const { done } = await act<{ done: number }>("run-now", { id, with_others: others > 0 });
    notice.value = { text: `${jobs(done)} queued.` };
  };
  return (
    <Dialog title="Run the job now" yes={counted && `Run ${jobs(counted.count)} now`} onYes={run} onClose={onClose}>
      <p aria-live="polite">
        {error || "Its delay ends, and it waits behind the jobs that are queued."}
        {others > 0 && <strong> The same happens to {jobs(others)} more in its message.</strong>}
      </p>
    </Dialog>
  );
}

/** Answers the wait that was shown when it opened, and no later one. */
export function AnswerDialog({ job, onClose }: { job: Job; onClose: () => void }) {
  const [{ id, waits_for, parked_since, wants }] = useState(job);
  const [value, setValue] = useState("");
  const name = waits_for?.slice("answer:".length);
  const send = async (): Promise<void> => {
    await act("tell", { id, parked_since, value });
    notice.value = { text: "The job has its answer." };
  };
  return (
    <Dialog title={name ? `Answer "${name}"` : "Answer the job"} yes="Send the answer" onYes={send} onClose={onClose}>
      <label>
        Answer, as JSON
        <input required value={value} spellcheck={false} autocapitalize="off" onInput={(event) => setValue(event.currentTarget.value)} />
      </label>
      {wants && wants !== "any" && (
        <p>
          The job waits for <code>{wants}</code>
          {wants.includes('"?:') && <span class="muted"> Fields with ? may be left out.</span>}
        </p>
      )}
      {!wants?.startsWith("{") && (
        <p class="muted">
          Write values like <code>true</code>, <code>17</code> or <code>"yes"</code>.
        </p>
      )}
    </Dialog>
  );
}

interface Matches {
  waiting: number;
  running: number;
  left: number;
  /** Says which further jobs stay because they only may match. */
  undecided?: string;
  interrupted?: boolean;
}

/** Names the number of jobs first. Jobs that are sent after the count are left out. */
function CancelDialog({ filter, onClose }: { filter: Record<string, string>; onClose: () => void }) {
  const [counted, error] = useAnswer<Matches & { until: number }>("count", { action: "cancel-all", filter, in_store: true });
  const all = counted ? counted.waiting + counted.running : 0;
  const run = async (): Promise<void> => {
    const answer = await act<Matches>("cancel-all", { filter, in_store: true, until: counted?.until });
    const { waiting, running } = answer;
    showDone(`${jobs(waiting)} cancelled.${running ? ` Workers are asked to stop ${jobs(running)}.` : ""}`, answer);
  };
  const by = Object.entries(filter).map(([name, value]) => `${name} ${name === "state" ? stateName(value) : value}`);
  return (
    <Dialog title="Cancel jobs" yes={all ? `Cancel ${jobs(all)}` : null} no="Keep them" danger onYes={run} onClose={onClose}>
      <p aria-live="polite">
        {error || (counted ? <strong>{jobs(all)}</strong> : "Counting…")}
        {counted && (by.length ? ` of ${by.join(", ")}.` : " in all queues.")}
        {Boolean(counted?.running) && ` Workers run ${number(counted?.running)} of them, and are asked to stop.`}
        {Boolean(counted?.left) && ` ${number(counted?.left)} more have ids of other programs: cancel them one by one.`}
      </p>
      {counted?.undecided && <p class="notice bad">{counted.undecided}</p>}
      <p class="muted">
        They do not run any more, nor do their children. Jobs that have finished stay as they are.
        {!about.value?.can.list && !filter["state"] && <strong> New jobs that are still in RabbitMQ are not found, and go on.</strong>}
      </p>
    </Dialog>
  );
}

export const UNFINISHED = ["", "queued", "delayed", "parked", "running"];

/** The button above a list of jobs. It is there while the list is `shown`, if the broker can find its jobs. */
export function CancelMatching({ filter, shown }: { filter: Record<string, string>; shown: boolean }) {
  const [open, setOpen] = useState(false);
  const state = filter["state"] ?? "";
  const possible = writable.value && UNFINISHED.includes(state) && (about.value?.can.list || ["", "delayed", "parked"].includes(state));
  return (
    <>
      {shown && possible && (
        <div class="bulk">
          <button type="button" onClick={() => setOpen(true)}>
            Cancel all that match…
          </button>
        </div>
      )}
      {open && <CancelDialog filter={filter} onClose={() => setOpen(false)} />}
    </>
  );
}
