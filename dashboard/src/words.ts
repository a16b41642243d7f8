/** Numbers, times and durations as people read them. */
import type { Count } from "./answers";

const NUMBER = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const SMALL = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
const EXACT = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
const ZONE = new Intl.DateTimeFormat("en", { timeZoneName: "short" });

export const amount = (count: Count): number => (typeof count === "number" ? count : count.count);

export function number(count: Count | null | undefined): string {
  if (count === null || count === undefined) return "–";
  return NUMBER.format(amount(count)) + (typeof count === "object" && count.more ? "+" : "");
}

/** What stands before a count of jobs that may be too low. */
export const atLeast = (is: boolean, count: Count | null): string => (is && count && amount(count) ? "at least " : "");

/** "1 job", "10,000+ jobs". */
export const jobs = (count: Count): string => `${number(count)} ${amount(count) === 1 ? "job" : "jobs"}`;

export function rate(value: number | null | undefined): string {
  if (value === null || value === undefined) return "–";
  return value < 10 ? SMALL.format(value) : NUMBER.format(value);
}

const UNITS: readonly (readonly [number, string])[] = [
  [86_400, "d"],
  [3600, "h"],
  [60, "min"],
  [1, "s"],
];

/** 0.012 is "12 ms", 75 is "1 min 15 s". */
export function duration(seconds: number | null | undefined): string {
  if (seconds === null || seconds === undefined) return "–";
  if (seconds < 0.0995) return `${SMALL.format(seconds * 1000)} ms`;
  if (seconds < 9.95) return `${SMALL.format(seconds)} s`;
  const whole = Math.round(seconds);
  const at = UNITS.findIndex(([size]) => whole >= size);
  const [size, unit] = UNITS[at] ?? [1, "s"];
  const next = UNITS[at + 1];
  const rest = next ? Math.floor((whole % size) / next[0]) : 0;
  return `${Math.floor(whole / size)} ${unit}${next && rest ? ` ${rest} ${next[1]}` : ""}`;
}

/** The same of an estimate, in one unit: 97 is "1.6 min". */
export function estimate(seconds: number | null | undefined): string {
  const [size, unit] = UNITS.find(([size]) => size > 1 && (seconds ?? 0) >= size) ?? [];
  return size ? `${SMALL.format((seconds ?? 0) / size)} ${unit}` : duration(seconds);
}

/** "5 s ago", "in 2 h". */
export function relative(time: number, now: number): string {
  const seconds = (now - time) / 1000;
  if (Math.abs(seconds) < 1) return "now";
  const text = duration(Math.round(Math.abs(seconds))).replace(/(min|h|d) .*/, "$1");
  return seconds > 0 ? `${text} ago` : `in ${text}`;
}

/** 2026-12-21 18:04:05 GMT+1, in the reader's zone. */
export function exact(time: number): string {
  const zone = ZONE.formatToParts(time).find((part) => part.type === "timeZoneName")?.value ?? "";
  return `${EXACT.format(time)} ${zone}`;
}

/** The server's answers and the page's addresses say "delayed". */
export const stateName = (state: string): string => (state === "delayed" ? "scheduled" : state);

/** What a parked job waits for: "answer: approved". */
export const waitName = (wait: string): string => wait.replace(":", ": ");
