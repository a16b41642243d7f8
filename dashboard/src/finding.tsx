/** Where a list of jobs comes from: one page that is kept up to date, or a search that goes on to its end. */
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";

import type { Jobs, ListedJob } from "./answers";
import { JobLink } from "./parts";
import { type Answer, follow, notice, useData } from "./server";

/** Jobs of a page. One with fewer ended because the search took too long. */
export const FULL = 50;

interface Props {
  parameters: Record<string, string>;
  children: (answer: Answer<Jobs>, searching: boolean) => ComponentChildren;
}

export function Polled({ parameters, children }: Props) {
  return <>{children(useData<Jobs>("jobs", parameters), false)}</>;
}

/** A job that finishes during the search is found twice. */
function joined(before: readonly ListedJob[], more: readonly ListedJob[]): ListedJob[] {
  const jobs = new Map([...before, ...more].map((job) => [`${job.queue} ${job.id}`, job]));
  return [...jobs.values()].sort((a, b) => (b.time ?? 0) - (a.time ?? 0));
}

/** Each answer has the matches of a fraction of a second. It searches once, and again after an action. */
export function Searched({ parameters, children }: Props) {
  const [shown, setShown] = useState<{ answer: Answer<Jobs>; searching: boolean }>({ answer: {}, searching: true });
  const [round, setRound] = useState(0);
  useEffect(() => {
    let stop = (): void => undefined;
    const ask = (after: Record<string, string>, before?: Jobs): void => {
      stop = follow(`data/jobs?${new URLSearchParams({ ...parameters, ...after })}`, ({ data, error }) => {
        if (error) return setShown({ answer: { error, ...(before && { data: before }) }, searching: false });
        stop();
        const page = data as Jobs;
        const all = { ...page, named: before?.named ?? page.named, jobs: joined(before?.jobs ?? [], page.jobs) };
        const next = all.jobs.length < FULL && page.next;
        setShown({ answer: { data: { ...all, found: all.jobs.length } }, searching: Boolean(next) });
        if (next) ask({ after: next }, all);
      });
    };
    setShown({ answer: {}, searching: true });
    ask({});
    return () => stop();
  }, [JSON.stringify(parameters), notice.value, round]);
  const text = parameters["contains"] ?? "";
  const { data } = shown.answer;
  return (
    <>
      {data?.named && (
        <p>
          This is the id of a job: <JobLink id={text} />
        </p>
      )}
      {children(shown.answer, shown.searching)}
      {data && !shown.searching && (
        <p class="pages">
          <button type="button" onClick={() => setRound(round + 1)}>
            Search again
          </button>
          {!data.named && !data.jobs.length && <JobLink id={text}>Look for a job with this id</JobLink>}
        </p>
      )}
    </>
  );
}
