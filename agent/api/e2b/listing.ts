/** The filters and pages of E2B's list of sandboxes. */

import { unescape } from "node:querystring";
import { excerpt } from "../../../runtime/lib/text.ts";
import { type Listed, workloadIdOf } from "../../sandboxes/calls/mod.ts";
import { HttpError } from "../http/http_error.ts";

/** Maximum and default number of sandboxes on a page. */
export const MAX_PAGE_SIZE = 100;

/** The form of each parameter, and its description for errors. */
const PARAMETERS: Readonly<Record<string, [isValid: (text: string) => boolean, expected: string]>> = {
  metadata: [() => true, ""],
  template: [() => true, ""],
  state: [(text) => /^(running|paused)(,(running|paused))*$/.test(text), '"running", "paused" or both'],
  order: [(text) => /^(asc|desc)$/.test(text), '"asc" or "desc"'],
  startedAfter: [(text) => !Number.isNaN(Date.parse(text)), "a time such as 2030-01-31T12:00:00Z"],
  limit: [(text) => /^[1-9]\d*$/.test(text) && Number(text) <= MAX_PAGE_SIZE, `from 1 to ${MAX_PAGE_SIZE}`],
  nextToken: [(text) => /^\d{15}-[0-9a-f]{12}$/.test(text), "the header X-Next-Token of the previous page"],
};

/** A client's question for one page of the list. */
export class Listing {
  /** The entries that a sandbox's metadata must have. Its node applies this filter. */
  readonly metadata: Record<string, string>;
  readonly #query: Partial<Record<string, string>>;

  /** Throws an `HttpError` for a parameter that is unknown or wrong. */
  constructor(queries: Record<string, string[]>) {
    const entries = Object.entries(queries).map(([name, values]) => [name, values.join(",")]);
    for (const [name, text] of entries) {
      const [isValid, expected] = Object.hasOwn(PARAMETERS, name) ? PARAMETERS[name] : [];
      if (isValid?.(text)) continue;
      const reason = isValid ? `"${name}" must be ${expected}` : `Hypercore lacks "${excerpt(name, 64)}"`;
      throw new HttpError(400, `Cannot list the sandboxes: ${reason}`);
    }
    this.#query = Object.fromEntries(entries);
    // The SDKs escape each key and value, and then the pairs once more.
    const pairs = [...new URLSearchParams(this.#query.metadata)];
    this.metadata = Object.fromEntries(pairs.map((pair) => pair.map((text) => unescape(text))));
  }

  /** Returns the page. A token names a position, so a sandbox that starts or ends meanwhile shifts no other. */
  page(all: readonly Listed[]): { sandboxes: Listed[]; nextToken?: string } {
    const { template, state, order, startedAfter, limit = MAX_PAGE_SIZE, nextToken } = this.#query;
    const sinceMs = startedAfter === undefined ? 0 : Date.parse(startedAfter);
    const isBefore = (a: string, b: string): boolean => order === "asc" ? a < b : a > b;
    const rest = all.filter(({ pool, isPaused, claimedAtMs }) =>
      (!template || pool === template || pool.endsWith(`-${template}`)) && claimedAtMs >= sinceMs &&
      (state?.includes(isPaused ? "paused" : "running") ?? true)
    ).map((sandbox) => ({ sandbox, position: positionOf(sandbox) }))
      .filter(({ position }) => nextToken === undefined || isBefore(nextToken, position))
      .sort((a, b) => isBefore(a.position, b.position) ? -1 : 1);
    const page = rest.slice(0, Number(limit));
    const sandboxes = page.map(({ sandbox }) => sandbox);
    return { sandboxes, nextToken: rest.length > page.length ? page.at(-1)?.position : undefined };
  }
}

function positionOf({ claimedAtMs, id }: Listed): string {
  return `${String(claimedAtMs).padStart(15, "0")}-${workloadIdOf(id)}`;
}
