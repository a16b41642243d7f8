/** What all views are made of: links, times, counts, tables, dialogs. */
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import { address, go, type Query, query } from "./address";
import type { Count } from "./answers";
import { about, type Answer, clock, notice, running } from "./server";
import { amount, exact, number, relative, stateName } from "./words";

/** Rows of a table. A browser is slow with thousands, and nobody reads them. */
const MOST = 500;
/** So many names are found without a search. */
const FEW = 20;

interface LinkProps {
  to: Query;
  children: ComponentChildren;
  class?: string;
  current?: boolean;
  label?: string;
}

/** A link within the page. With Ctrl or another button, the browser opens it as any other. */
export function Link({ to, children, current, label, ...rest }: LinkProps) {
  const follow = (event: MouseEvent): void => {
    if (event.button !== 0 || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    go(to);
  };
  return (
    <a href={address(to)} onClick={follow} aria-current={current ? "page" : undefined} aria-label={label} {...rest}>
      {children}
    </a>
  );
}

export function Time({ at }: { at: number | string | null | undefined }) {
  const time = typeof at === "string" ? Date.parse(at) : at;
  if (time === null || time === undefined || Number.isNaN(time)) return <>–</>;
  return (
    <time dateTime={new Date(time).toISOString()} title={exact(time)}>
      {relative(time, clock.value)}
    </time>
  );
}

/** A number that leads to the jobs behind it, if there are some and the broker can list them. */
export function Behind({ count, to, bad }: { count: Count | null | undefined; to: Query; bad?: boolean }) {
  const listed = to["state"] === "dead" || to["state"] === "parked" || about.value?.can.list;
  if (!count || !amount(count) || !listed) return <Amount of={count} />;
  return (
    <Link to={{ view: "jobs", ...to }} class={bad ? "bad" : ""}>
      {number(count)}
    </Link>
  );
}

/** A number; zeros stand back. */
export function Amount({ of }: { of: Count | null | undefined }) {
  return <span class={of && amount(of) ? "" : "none"}>{number(of)}</span>;
}

export function JobLink({
  id,
  queue,
  children,
}: {
  id: string;
  queue?: string | undefined;
  children?: ComponentChildren;
}) {
  return <Link to={{ view: "job", id, queue }}>{children ?? <code>{id}</code>}</Link>;
}

export function State({ state }: { state: string }) {
  return <span class={`state ${state}`}>{stateName(state)}</span>;
}

export interface Column<Row> {
  head: string;
  cell: (row: Row) => ComponentChildren;
  /** Numbers stand to the right. */
  number?: boolean;
  /** Takes the room that the others leave. */
  wide?: boolean;
  /** Has a whole row of a card. */
  row?: boolean;
  /** What the heading means, for the pointer. */
  hint?: string;
}

interface TableProps<Row> {
  caption: string;
  columns: readonly (Column<Row> | false | null | undefined)[];
  rows: readonly Row[];
  id: (row: Row) => string;
  empty: ComponentChildren;
  /** Each row's first cell is a tick box, before its name. */
  ticks?: boolean;
}

/**
 * A table whose rows become cards on a narrow screen. The roles keep it a table for screen readers: browsers forget that
 * when the style changes `display`.
 */
export function Table<Row>({ caption, columns, rows, id, empty, ticks }: TableProps<Row>) {
  const shown = columns.filter((column): column is Column<Row> => Boolean(column));
  if (!rows.length) return <p class="empty">{empty}</p>;
  const kind = (column: Column<Row>): string =>
    [column.number && "number", column.wide && "wide", column.row && "row"].filter(Boolean).join(" ");
  return (
    <>
      <table role="table" aria-label={caption}>
        <thead role="rowgroup">
          <tr role="row">
            {shown.map((column) => (
              <th key={column.head} role="columnheader" scope="col" class={kind(column)} title={column.hint}>
                {column.head}
              </th>
            ))}
          </tr>
        </thead>
        <tbody role="rowgroup">
          {rows.slice(0, MOST).map((row) => (
            <tr key={id(row)} role="row">
              {shown.map((column, at) =>
                at === (ticks ? 1 : 0) ? (
                  <th key={column.head} role="rowheader" scope="row" class={kind(column)}>
                    {column.cell(row)}
                  </th>
                ) : (
                  <td key={column.head} role="cell" class={kind(column)} data-label={column.head}>
                    {column.cell(row)}
                  </td>
                ),
              )}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > MOST && <p class="muted">{number(rows.length - MOST)} more are not shown.</p>}
    </>
  );
}

/** Shows why there is no newer data, and `children` once there is some. */
export function Loaded<Data>({
  answer,
  children,
}: {
  answer: Answer<Data>;
  children: (data: Data) => ComponentChildren;
}) {
  return (
    <>
      {answer.error && (
        <p class="notice bad" role="alert">
          {answer.error}
        </p>
      )}
      {answer.data ? children(answer.data) : !answer.error && <p class="empty loading">Loading…</p>}
    </>
  );
}

export function Section({
  title,
  aside,
  children,
}: {
  title: string;
  aside?: ComponentChildren;
  children: ComponentChildren;
}) {
  return (
    <section>
      <header>
        <h2>{title}</h2>
        {aside}
      </header>
      {children}
    </section>
  );
}

/** A text that counts when the reader has finished it: with Enter, or by leaving the field. */
export function TextFilter({
  name,
  fieldName = name,
  label,
  onChange,
}: {
  name: string;
  /** A field hides the method of its form that has the same name, such as `contains`. */
  fieldName?: string;
  label: string;
  onChange: (event: Event) => void;
}) {
  const field = useRef<HTMLInputElement>(null);
  const text = query.value[name] ?? "";
  useLayoutEffect(() => {
    if (field.current) field.current.value = text;
  }, [text]);
  return (
    <label>
      {label}
      <input ref={field} name={fieldName} onChange={onChange} autocomplete="off" spellcheck={false} />
    </label>
  );
}

/** Returns the rows whose names have the text in them that the address asks for. */
export function named<Row>(rows: readonly Row[], name: (row: Row) => string): readonly Row[] {
  const text = (query.value["name"] ?? "").toLowerCase();
  return text ? rows.filter((row) => name(row).toLowerCase().includes(text)) : rows;
}

/** Says why a table is empty. */
export const noneNamed = (text: string): string => (query.value["name"] ? "No name has this text in it." : text);

/** Searches a long table by name. */
export function NameFilter({ of }: { of: number }) {
  if (of <= FEW && !query.value["name"]) return null;
  const apply = (event: Event): void => {
    event.preventDefault();
    const form = (event.currentTarget as HTMLElement).closest("form");
    if (form) go({ ...query.value, name: String(new FormData(form).get("name")).trim() });
  };
  return (
    <form class="filters" onSubmit={apply}>
      <TextFilter name="name" label="Name" onChange={apply} />
      <button type="submit" class="primary">
        Filter
      </button>
    </form>
  );
}

interface DialogProps {
  title: string;
  /** The button that does it, and null while it can't be done. */
  yes: string | null;
  /** The button that closes it, if "Cancel" would be mistaken for the action. */
  no?: string;
  danger?: boolean;
  children: ComponentChildren;
  /** Throws an error with a sentence if it failed: then the dialog stays. */
  onYes: () => Promise<void>;
  onClose: () => void;
}

/** A question before an action. The browser keeps the focus inside, closes it by Escape and gives the focus back. */
export function Dialog({ title, yes, no = "Cancel", danger, children, onYes, onClose }: DialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [error, setError] = useState("");
  const [busy, setBusy] = useState(false);
  useEffect(() => dialog.current?.showModal(), []);
  const submit = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    setBusy(true);
    setError("");
    try {
      await onYes();
      dialog.current?.close();
    } catch (problem) {
      if (!dialog.current?.open) notice.value = { text: (problem as Error).message, bad: true }; // after Stop
      setError((problem as Error).message);
      setBusy(false);
    }
  };
  const closed = (): void => {
    if (busy && running.value) running.value.stop = true;
    onClose();
    // The button that opened it may be gone with its row.
    if (document.activeElement === document.body) document.querySelector("h1")?.focus();
  };
  return (
    <dialog ref={dialog} onClose={closed} aria-labelledby="dialog-title">
      <form onSubmit={(event) => void submit(event)}>
        <h2 id="dialog-title">{title}</h2>
        {children}
        {busy && running.value?.line && <p role="status">{running.value.line}</p>}
        {error && (
          <p class="notice bad" role="alert">
            {error}
          </p>
        )}
        <footer>
          <button type="button" onClick={() => dialog.current?.close()}>
            {busy && running.value ? "Stop" : no}
          </button>
          <button type="submit" class={danger ? "danger" : "primary"} disabled={busy || !yes}>
            {busy ? "Working…" : (yes ?? "…")}
          </button>
        </footer>
      </form>
    </dialog>
  );
}
