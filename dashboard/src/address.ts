/** The view and its filters stand in the page's address, so that they can be shared, and survive a reload. */
import { signal } from "@preact/signals";

export type Query = Readonly<Record<string, string | null | undefined>>;

const read = (): Query => Object.fromEntries(new URLSearchParams(location.search));

export const query = signal<Query>(read());
/** The heading of a page that has a name of its own. */
export const title = signal("");

addEventListener("popstate", () => {
  query.value = read();
});

/** Returns an address without what is empty. It is relative: a proxy or a site may serve the page below any path. */
export function address(to: Query): string {
  const filled = Object.entries(to).filter((entry): entry is [string, string] => Boolean(entry[1]));
  return `?${new URLSearchParams(filled)}`;
}

export function go(to: Query): void {
  // Enter in a field both changes and submits it.
  if (address(to) === address(query.value)) return;
  history.pushState(null, "", address(to));
  query.value = read();
}

/** The filters that `data/jobs` takes. */
export const FILTERS = ["state", "queue", "task", "error", "newer", "older", "id", "contains", "cause", "version", "waits"] as const;

export function filters(from: Query): Record<string, string> {
  return Object.fromEntries(FILTERS.flatMap((name) => (from[name] ? [[name, from[name]]] : [])));
}
