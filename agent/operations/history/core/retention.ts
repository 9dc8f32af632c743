import type { StoredEvent, StoredIncident } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { fairShare } from "../../../../runtime/lib/fair_share.ts";
import { MAX_HISTORY_AGE_MS, MAX_INCIDENTS } from "./limits.ts";
import { isHarmless } from "./observation.ts";

/**
 * Number of hash groups into which standalone workloads are divided when the history is trimmed. Each group
 * gets an equal share of the space. There can be too many workloads to give each its own share.
 */
const WORKLOAD_GROUPS = 32;

export interface Retention {
  nowMs: number;
  /** Returns the scope that includes an application or single workload, if there is one. */
  scopeOf?: (name: string) => string | undefined;
}

/** Serializes an event or incident as one JSON line, omitting fields with default values. */
export function lineOf(message: StoredEvent | StoredIncident): string {
  return JSON.stringify(
    Object.fromEntries(Object.entries(message).filter(([key, value]) => value && !key.startsWith("$"))),
  );
}

/**
 * Returns the lines of the events that fit into `maxBytes`. Each application gets an equal share, which is
 * divided among its services, so that a crash loop displaces only that service's events. All standalone
 * workloads get one share together, and so do the events of nodes. Everything in a scope gets one share too.
 */
export function keptEvents(
  events: readonly StoredEvent[],
  { maxBytes, nowMs, scopeOf }: Retention & { maxBytes: number },
): string[] {
  const applications = new Set(events.flatMap(({ name }) => name.includes("/") ? name.split("/")[0] : []));
  const lines = events.filter(({ atMs }) => atMs > nowMs - MAX_HISTORY_AGE_MS).map((event) => {
    const { name, id, kind } = event;
    const [owner, replica = ""] = name.split("/");
    const text = lineOf(event);
    const scope = scopeOf?.(owner);
    if (applications.has(owner)) {
      const group = `${owner}/${/^(.*)\.\d+$/.exec(replica)?.[1] ?? ""}`;
      return { party: `/${scope ?? owner}`, group, text };
    }
    if (name === "" && id === "") return { party: "nodes", group: kind, text };
    const hash = Array.from(name || id).reduce(
      (sum, letter) => (sum * 31 + letter.charCodeAt(0)) % WORKLOAD_GROUPS,
      0,
    );
    return { party: scope === undefined ? "workloads" : `/${scope}`, group: String(hash), text };
  });
  return fairShare(lines, maxBytes).kept.map(({ text }) => text);
}

/**
 * Returns the incidents to keep, oldest first: all ongoing incidents, and an equal share of finished
 * incidents for each scope, and for each application outside of scopes.
 */
export function keptIncidents(
  incidents: readonly StoredIncident[],
  { nowMs, scopeOf }: Retention,
): StoredIncident[] {
  const sorted = incidents.toSorted((a, b) => a.startedAtMs - b.startedAtMs);
  // Delete incidents by age only when there are too many of them. Otherwise, an agent that starts with its
  // clock far ahead would delete all incidents as too old.
  const oldestMs = sorted.length > MAX_INCIDENTS ? Math.max(0, nowMs - MAX_HISTORY_AGE_MS) : 0;
  const ended = sorted.filter((each) => each.endedAtMs > oldestMs && !isHarmless(each));
  // Limit the number of stored incidents, with a fair share for each application. This reuses `fairShare`,
  // which divides a byte budget among log lines. Each incident is passed as an empty line, which counts as
  // one byte.
  const lines = ended.map((incident) => {
    const group = incident.subject === incident.name ? incident.name : "";
    return { incident, party: scopeOf?.(incident.name) ?? group, group, text: "" };
  });
  const kept = new Set(fairShare(lines, MAX_INCIDENTS).kept.map(({ incident }) => incident));
  return sorted.filter((each) => each.endedAtMs === 0 || kept.has(each));
}
