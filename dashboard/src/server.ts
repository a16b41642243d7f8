/** Reads the server's data again and again, and sends it the reader's actions. */
import { computed, effect, signal } from "@preact/signals";
import { useEffect, useState } from "preact/hooks";

import type { About } from "./answers";

const EVERY = 2000;
const PATIENCE = 20_000;
const KEPT = 40;
const LONG = ["replay", "drop", "done", "erase", "cancel-all"];

export interface Answer<Data> {
  data?: Data;
  /** Why there is no newer data. */
  error?: string;
  /** There is no such job: asking again is no use. */
  gone?: boolean;
}

interface Kept {
  tag: string;
  data: unknown;
}

/** When the server answered last, while it does not answer. */
export const away = signal<Date | null>(null);
/** True if a proxy or the site around the page wants a login again: only a new page can show its form. */
export const ended = signal(false);
/** True while the server wants a login first. */
export const locked = signal(false);
export const about = signal<About | null>(null);
/** Whether to show buttons that change something. Until the server has said so, there are none. */
export const writable = computed(() => about.value?.read_only === false);
/** The result of the last action, which screen readers read out. */
export const notice = signal<{ text: string; bad?: boolean; forNextPage?: boolean } | null>(null);
/** The time at the server, by the second. */
export const clock = signal(Date.now());

const asked = signal(0);
const kept = new Map<string, Kept>();
let answered = new Date();
let ahead = 0;

setInterval(() => {
  if (!document.hidden) clock.value = Date.now() + ahead;
}, 1000);

/** A reader's clock may be minutes off; then "5 s ago" would be wrong. */
function setClock(header: string | null): void {
  const difference = header ? Date.parse(header) - Date.now() : 0;
  ahead = Math.abs(difference) > 5000 ? difference : 0;
}

export function refresh(): void {
  asked.value += 1;
}

/** Whether something in front of the server answers, and wants a login. */
function isRefused(response: Response): boolean {
  const own = about.value?.login !== false && response.headers.get("Content-Type")?.includes("json");
  return response.type === "opaqueredirect" || (response.status === 401 && !own);
}

async function request(path: string, options: RequestInit): Promise<Response> {
  const response = await fetch(path, {
    ...options,
    credentials: "same-origin",
    cache: "no-store",
    redirect: "manual",
  });
  ended.value = isRefused(response);
  if (ended.value) throw new TypeError("a login is needed");
  if ([502, 503, 504].includes(response.status) && !response.headers.get("Content-Type")?.includes("json")) {
    throw new TypeError("a proxy answered instead of the server");
  }
  answered = new Date();
  away.value = null;
  if (response.ok || response.status === 401) locked.value = !response.ok;
  setClock(response.headers.get("Date"));
  return response;
}

async function told(response: Response): Promise<string> {
  try {
    const { error } = (await response.json()) as { error?: string };
    if (error) return error.charAt(0).toUpperCase() + error.slice(1);
  } catch {
    // What is no JSON comes from a proxy.
  }
  return `The server answered ${response.status} ${response.statusText}`.trim();
}

async function read(path: string, stop: AbortSignal): Promise<Answer<unknown>> {
  const last = kept.get(path);
  const response = await request(path, {
    headers: last ? { "If-None-Match": last.tag } : {},
    signal: AbortSignal.any([stop, AbortSignal.timeout(PATIENCE)]),
  });
  if (response.status === 304 && last) return { data: last.data };
  if (!response.ok)
    return { ...(last && { data: last.data }), error: await told(response), gone: response.status === 404 };
  const data: unknown = await response.json();
  kept.delete(path);
  kept.set(path, { tag: response.headers.get("ETag") ?? "", data });
  for (const old of [...kept.keys()].slice(0, -KEPT)) kept.delete(old);
  return { data };
}

/** Calls `show` with the answer of a path, now and again and again while the tab is seen. Returns what ends it. */
export function follow(path: string, show: (answer: Answer<unknown>) => void, every = EVERY): () => void {
  const stop = new AbortController();
  let timer = 0;
  let busy = false;
  let again = false;
  const poll = async (): Promise<void> => {
    clearTimeout(timer);
    again = busy;
    if (busy || document.hidden || stop.signal.aborted) return;
    busy = true;
    let answer: Answer<unknown> | null = null;
    try {
      answer = await read(path, stop.signal);
      if (!stop.signal.aborted) show(answer);
    } catch {
      if (!stop.signal.aborted) away.value = answered;
    }
    busy = false;
    if (again) void poll();
    else if (!stop.signal.aborted && !answer?.gone) {
      timer = setTimeout(() => void poll(), answer && !answer.error ? every : EVERY);
    }
  };
  const seen = (): void => void poll();
  document.addEventListener("visibilitychange", seen);
  const forget = effect(() => {
    void asked.value;
    void Promise.resolve().then(poll);
  });
  return () => {
    stop.abort();
    clearTimeout(timer);
    forget();
    document.removeEventListener("visibilitychange", seen);
  };
}

/** Returns the newest answer of `data/NAME?…`, and an empty one before the first. */
export function useData<Data>(name: string, parameters: Record<string, string> = {}): Answer<Data> {
  const path = `data/${name}?${new URLSearchParams(parameters)}`.replace(/\?$/, "");
  const [shown, setShown] = useState<{ path: string; answer: Answer<unknown> } | null>(null);
  useEffect(() => follow(path, (answer) => setShown({ path, answer })), [path]);
  const last = kept.get(path);
  return (shown?.path === path ? shown.answer : last ? { data: last.data } : {}) as Answer<Data>;
}

/** Sends an action. Throws an error with the server's sentence if it refuses. */
export async function act<Result = unknown>(name: string, body: object): Promise<Result> {
  if (LONG.includes(name) && !("token" in body)) return actLong(name, body);
  let response: Response;
  try {
    response = await request(`act/${name}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", "X-Leveret": "1" },
      body: JSON.stringify(body),
    });
  } catch {
    if (ended.value) throw new Error("Your login has ended, and nothing was changed. Load this page again.");
    throw new Error("The server does not answer. Look whether it was done before you try again.");
  }
  if (!response.ok) throw new Error(await told(response));
  const result = (await response.json()) as Result;
  if (name !== "count" && name !== "progress") refresh();
  return result;
}

/** The change of many jobs that is under way. Set `stop` to end it early. */
export const running = signal<{ line: string; stop: boolean } | null>(null);

async function actLong<Result>(name: string, body: object): Promise<Result> {
  const token = crypto.getRandomValues(new Uint32Array(4)).join("-");
  let own = (running.value = { line: "", stop: false });
  const show = ({ line }: { line: string }): void => {
    if (line && running.value === own) own = running.value = { ...own, line };
  };
  const timer = setInterval(() => void act<{ line: string }>("progress", { token, stop: own.stop }).then(show, () => null), 500);
  try {
    return await act<Result>(name, { ...body, token });
  } finally {
    clearInterval(timer);
    if (running.value === own) running.value = null;
  }
}

/** Shows what a change of many jobs has done. It is `interrupted` if Stop has reached it. */
export function showDone(text: string, { interrupted }: { interrupted?: boolean }, bad = false): void {
  const early = interrupted ? " The action has stopped early, and any other jobs are unchanged: repeat it to go on." : "";
  notice.value = { text: text + early, bad: bad || Boolean(early) };
}

/** Sends an action and shows its end, or why it failed, at the top of the page. */
export async function tell(name: string, body: object, text: string): Promise<void> {
  try {
    await act(name, body);
    notice.value = { text };
  } catch (error) {
    notice.value = { text: (error as Error).message, bad: true };
  }
}
