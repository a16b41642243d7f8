/** The page's frame: navigation, search, messages, and the view that the address names. */
import { type ComponentType, render } from "preact";
import { useEffect, useRef } from "preact/hooks";

import "./page.css";
import "./parts.css";
import { go, type Query, query, title } from "./address";
import type { About } from "./answers";
import { JobView } from "./job";
import { JobsView } from "./jobs";
import { LimitsView } from "./limits";
import { Login } from "./login";
import { OverviewView } from "./overview";
import { Link } from "./parts";
import { QueuesView } from "./queues";
import { SchedulesView } from "./schedules";
import { about, act, away, ended, follow, locked, notice } from "./server";
import { WorkersView } from "./workers";

const VIEWS: Readonly<Record<string, readonly [string, ComponentType]>> = {
  overview: ["Overview", OverviewView],
  jobs: ["Jobs", JobsView],
  job: ["Job", JobView],
  queues: ["Queues", QueuesView],
  limits: ["Limits", LimitsView],
  schedules: ["Schedules", SchedulesView],
  workers: ["Workers", WorkersView],
};

const MENU: readonly (readonly [string, Query])[] = [
  ["Overview", {}],
  ["Jobs", { view: "jobs" }],
  ["Dead", { view: "jobs", state: "dead" }],
  ["Queues", { view: "queues" }],
  ["Limits", { view: "limits" }],
  ["Schedules", { view: "schedules" }],
  ["Workers", { view: "workers" }],
];

/** The ids that Leveret makes. A UUID alone may be an argument. */
const JOB_ID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}[/.][0-9]+$/;

function Search() {
  const submit = (event: SubmitEvent): void => {
    event.preventDefault();
    const form = event.currentTarget as HTMLFormElement;
    const text = String(new FormData(form).get("text")).trim();
    if (text) go(JOB_ID.test(text) ? { view: "job", id: text } : { view: "jobs", contains: text });
    form.reset();
  };
  return (
    <form role="search" onSubmit={submit}>
      <input
        name="text"
        type="search"
        placeholder="Argument or id of a job  /"
        aria-label="Find a job by an argument or its id"
        autocomplete="off"
        spellcheck={false}
      />
    </form>
  );
}

/** "/" goes to the search, as on other sites. */
function keys(event: KeyboardEvent): void {
  const typing = (event.target as HTMLElement).closest("input, select, textarea, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey || typing) return;
  event.preventDefault();
  document.querySelector<HTMLInputElement>("[type=search]")?.focus();
}

async function logOut(): Promise<void> {
  try {
    await act("logout", {});
    location.reload(); // so that nothing of what was seen stays
  } catch (error) {
    notice.value = { text: (error as Error).message, bad: true };
  }
}

function Page() {
  const now = query.value;
  const heading = useRef<HTMLHeadingElement>(null);
  const name = now["view"] ?? "overview";
  const [called, View] = VIEWS[name] ?? ["Overview", OverviewView];
  const shown = locked.value
    ? "Log in"
    : title.value
      ? title.value
      : name === "jobs" && now["state"] === "dead"
        ? "Dead jobs"
        : called;
  const place = `${name} ${now["id"] ?? ""}`;
  const first = useRef(place);
  useEffect(() => {
    document.title = `${shown} · Leveret`;
  }, [shown]);
  useEffect(() => {
    if (first.current === place) return;
    // A new page starts at its top, and screen readers read its heading.
    first.current = place;
    notice.value = notice.value?.forNextPage ? { text: notice.value.text } : null;
    scrollTo(0, 0);
    heading.current?.focus({ preventScroll: true });
  }, [place]);
  const known = about.value;
  const current = (to: Query): boolean =>
    (to["view"] ?? "overview") === name && (name !== "jobs" || (to["state"] === "dead") === (now["state"] === "dead"));
  return (
    <>
      <a class="skip" href="#main">
        Skip to the content
      </a>
      <header class="top">
        <Link to={{}} class="brand" label="Leveret: overview">
          <img src="icon.svg" alt="" width="24" height="24" /> Leveret
        </Link>
        {!locked.value && (
          <>
            <nav aria-label="Pages">
              {MENU.map(([text, to]) => (
                <Link key={text} to={to} current={current(to)}>
                  {text}
                </Link>
              ))}
            </nav>
            <Search />
          </>
        )}
      </header>
      <main id="main">
        <h1 ref={heading} tabIndex={-1} class={View === OverviewView && !locked.value ? "unseen" : ""}>
          {shown}
        </h1>
        <div role="status">
          {away.value && ended.value && (
            <p class="notice bad">
              Your login has ended.
              <button type="button" onClick={() => location.reload()}>
                Log in again
              </button>
            </p>
          )}
          {away.value && !ended.value && (
            <p class="notice bad">
              The dashboard's server does not answer. You see what it said at {away.value.toLocaleTimeString("sv")};
              this page tries again every 2 seconds.
            </p>
          )}
          {known?.warning && <p class="notice bad">{known.warning}</p>}
          {notice.value && (
            <p class={`notice ${notice.value.bad ? "bad" : "ok"}`}>
              {notice.value.text}
              <button type="button" class="close" aria-label="Close this message" onClick={() => (notice.value = null)}>
                ×
              </button>
            </p>
          )}
        </div>
        {locked.value ? <Login /> : <View key={place} />}
      </main>
      <footer class="bottom">
        {known && !locked.value && (
          <>
            <span>{known.broker}</span>
            <span>Leveret {known.version}</span>
            {known.read_only && <span>read-only</span>}
            {known.user && <span>{known.user}</span>}
            {known.login && known.user && (
              <button type="button" onClick={() => void logOut()}>
                Log out
              </button>
            )}
          </>
        )}
      </footer>
    </>
  );
}

addEventListener("keydown", keys);
follow(
  "data/about",
  ({ data }) => {
    about.value = (data as About | undefined) ?? about.value;
  },
  60_000,
);
render(<Page />, document.body);
