/** One job: first why it waits, then what it is and what happened to it. */
import { useEffect, useState } from "preact/hooks";

import { AnswerDialog, RunNowDialog, Stack, TerminateDialog } from "./acting";
import { go, query, title } from "./address";
import type { Job } from "./answers";
import { type Bulk, BulkDialog } from "./bulk";
import { JobLink, Link, Loaded, Section, State, Time } from "./parts";
import { act, notice, useData, writable } from "./server";
import { StepList } from "./steps";
import { exact } from "./words";

const COMMAND = /leveret (?:worker|resume|dead replay|jobs stack) \S+(?: --queue \S+)?(?: --with-children)?$/;

/** Why a job waits or did not run. Many answers end with a command, whose words are not broken. */
function Why({ text }: { text: string }) {
  const command = COMMAND.exec(text)?.[0] ?? "";
  const hung = command.split("leveret jobs stack ")[1];
  return (
    <>
      {text.slice(0, text.length - command.length)}
      {hung && <JobLink id={hung} />}
      {command && !hung && (
        <code>
          {command.split(" ").map((word, at) => (
            <>
              {at > 0 && " "}
              <span>{word}</span>
            </>
          ))}
        </code>
      )}
    </>
  );
}

const WHY: Readonly<Record<string, string>> = {
  succeeded: "What still fails",
  dead: "Why it is dead",
  cancelled: "Why it did not finish",
  expired: "Why it did not run",
};
const LIVE = ["queued", "delayed", "scheduled", "parked", "running"];
const FINISHED = ["succeeded", "dead", "expired", "cancelled"];

function Actions({ job, queue }: { job: Job; queue: string }) {
  const [bulk, setBulk] = useState<Bulk | null>(null);
  const [asked, setAsked] = useState<"terminate" | "run-now" | "answer" | null>(null);
  const [stacks, setStacks] = useState(0);
  if (!writable.value) return null;
  const cancel = async (): Promise<void> => {
    try {
      const { state } = await act<{ state: string }>("cancel", { id: job.id, queue });
      notice.value = { text: state === "asked" ? "Its worker is asked to stop it." : "The job is cancelled." };
    } catch (error) {
      notice.value = { text: (error as Error).message, bad: true };
    }
  };
  const start = (action: Bulk["action"]): void => {
    setBulk({ action, filter: queue ? { queue } : {}, ids: [job.id] });
  };
  const leaveIfErased = (): void => {
    if (bulk?.action !== "erase") return;
    notice.value = { text: "The job is erased.", forNextPage: true };
    go({ view: "jobs" });
  };
  const buttons = (
    <p class="actions">
      {job.state === "running" && (
        <button type="button" class="primary" onClick={() => setStacks(stacks + 1)}>
          Show the stack
        </button>
      )}
      {job.waits_for?.startsWith("answer") && (
        <button type="button" class="primary" onClick={() => setAsked("answer")}>
          Answer…
        </button>
      )}
      {(job.state === "delayed" || job.waits_for?.startsWith("sleep:")) && (
        <button type="button" class="primary" onClick={() => setAsked("run-now")}>
          Run now…
        </button>
      )}
      {job.state === "dead" && (
        <>
          <button type="button" class="primary" onClick={() => start("replay")}>
            Replay…
          </button>
          <button type="button" onClick={() => start("drop")}>
            Drop…
          </button>
          <button type="button" onClick={() => start("done")}>
            Mark as done…
          </button>
        </>
      )}
      {FINISHED.includes(job.state) && (
        <button type="button" onClick={() => start("erase")}>
          Erase…
        </button>
      )}
      {LIVE.includes(job.state) && (
        <button type="button" onClick={() => void cancel()}>
          {job.state === "running" ? "Ask to stop" : "Cancel the job"}
        </button>
      )}
      {job.state === "running" && (
        <button type="button" onClick={() => setAsked("terminate")}>
          Terminate…
        </button>
      )}
      {bulk && <BulkDialog bulk={bulk} onClose={() => setBulk(null)} onDone={leaveIfErased} />}
      {asked === "terminate" && <TerminateDialog id={job.id} onClose={() => setAsked(null)} />}
      {asked === "answer" && <AnswerDialog job={job} onClose={() => setAsked(null)} />}
      {asked === "run-now" && <RunNowDialog id={job.id} onClose={() => setAsked(null)} />}
    </p>
  );
  return (
    <>
      {buttons}
      {stacks > 0 && <Stack key={stacks} id={job.id} />}
    </>
  );
}

function Progress({ progress }: { progress: NonNullable<Job["progress"]> }) {
  return (
    <p class="progress">
      {progress.progress !== null && (
        <>
          <progress value={progress.progress} aria-label="Progress" /> {Math.round(progress.progress * 100)} %
        </>
      )}{" "}
      {progress.text}
    </p>
  );
}

function Moment({ name, at }: { name: string; at: number | null | undefined }) {
  if (!at) return null;
  return (
    <>
      <dt>{name}</dt>
      <dd>
        <Time at={at} /> <span class="muted">{exact(at)}</span>
      </dd>
    </>
  );
}

function Text({ title, text }: { title: string; text: string | undefined }) {
  if (!text) return null;
  return (
    <Section title={title}>
      <pre tabIndex={0}>{text}</pre>
    </Section>
  );
}

function Attempts({ job }: { job: Job }) {
  const attempts = job.attempts ?? [];
  if (!attempts.length) return null;
  return (
    <Section title="Attempts that failed">
      <ol class="attempts">
        {attempts
          .map((attempt, at) => (
            <li key={at}>
              <p>
                <span class="muted">{at + 1}. </span>
                <strong class="error">{attempt.error ?? "no error is known"}</strong>
                <span class="muted">
                  {" "}
                  <Time at={attempt.time} />
                  {attempt.time && `, ${exact(attempt.time)}`}
                  {attempt.worker && `, on ${attempt.worker}`}
                </span>
              </p>
              {attempt.traceback && (
                <details open={at === attempts.length - 1}>
                  <summary>Traceback</summary>
                  <pre tabIndex={0}>{attempt.traceback}</pre>
                </details>
              )}
            </li>
          ))
          .reverse()}
      </ol>
    </Section>
  );
}

export function JobView() {
  const { id = "", queue = "" } = query.value as Record<string, string>;
  const answer = useData<Job>("job", { id, ...(queue && { queue }) });
  const missing = answer.gone && !answer.data;
  const task = answer.data?.task;
  useEffect(() => {
    title.value = task ?? "";
    return () => (title.value = "");
  }, [task]);
  return (
    <>
      <Loaded answer={answer}>
        {(job) => (
          <>
            {job.why && (
              <p class={`why ${job.state}`}>
                {job.state !== "running" && <strong>{WHY[job.state] ?? "Why it waits"}</strong>}
                <Why text={job.why} />
              </p>
            )}
            {job.progress && <Progress progress={job.progress} />}
            <dl class="facts">
              <dt>State</dt>
              <dd>
                <State state={job.state} />
              </dd>
              <dt>Id</dt>
              <dd>
                <code>{job.id}</code>
              </dd>
              {(job.queue || queue) && (
                <>
                  <dt>Queue</dt>
                  <dd>
                    <Link to={{ view: "jobs", queue: job.queue || queue }}>{job.queue || queue}</Link>
                  </dd>
                </>
              )}
              {job.parent && (
                <>
                  <dt>Parent</dt>
                  <dd>
                    <JobLink id={job.parent} />
                  </dd>
                </>
              )}
              <Moment name="Sent" at={job.sent} />
              <Moment name={job.state === "parked" ? "Waits at most until" : "Due"} at={job.due} />
              <Moment name="Started" at={job.started} />
              <Moment name="Finished" at={job.finished} />
              {job.worker && (
                <>
                  <dt>Worker</dt>
                  <dd>{job.worker}</dd>
                </>
              )}
              {job.trace && (
                <>
                  <dt>Trace</dt>
                  <dd>
                    {job.trace_url ? (
                      <a href={job.trace_url} rel="noreferrer">
                        <code>{job.trace}</code>
                      </a>
                    ) : (
                      <code>{job.trace}</code>
                    )}
                  </dd>
                </>
              )}
              {job.reason && (
                <>
                  <dt>Dead because</dt>
                  <dd>{job.reason}</dd>
                </>
              )}
              {Boolean(job.retry_count) && (
                <>
                  <dt>Retries</dt>
                  <dd>{job.retry_count}</dd>
                </>
              )}
            </dl>
            <Actions key={job.id} job={job} queue={job.queue || queue} />
            {job.state === "cancelled" && job.error && (
              <Section title="Where it was interrupted">
                <pre tabIndex={0}>{job.error}</pre>
              </Section>
            )}
            <Attempts job={job} />
            {job.has_steps && (
              <Section title="Timeline">
                <StepList key={job.id} job={job} queue={job.queue || queue} />
              </Section>
            )}
            <Text title="Result" text={job.texts.result} />
            <Text title="Arguments" text={job.texts.arguments} />
            <Text title="Headers" text={job.texts.headers} />
          </>
        )}
      </Loaded>
      {missing && (
        <p>
          If this is no id, look for <Link to={{ view: "jobs", task: id }}>jobs of the task {id}</Link> or for{" "}
          <Link to={{ view: "jobs", state: "dead", error: id }}>dead jobs with it in their error</Link>.
        </p>
      )}
    </>
  );
}
