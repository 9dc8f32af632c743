import type { StoredEvent, StoredIncident } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { fairShare } from "../../../../runtime/lib/fair_share.ts";
import { MAX_HISTORY_AGE_MS, MAX_INCIDENTS } from "./limits.ts";
import { isHarmless } from "./observation.ts";

/** Number of groups into which the workloads outside applications are divided. There can be too many to give each a share. */
const WORKLOAD_GROUPS = 32;

/** Returns a message as a line of a file, without the fields that have their default. */
export function lineOf(message: StoredEvent | StoredIncident): string {
  return JSON.stringify(
    Object.fromEntries(Object.entries(message).filter(([key, value]) => value && !key.startsWith("$"))),
  );
}

/**
 * Returns the lines of the events that fit into `maxBytes`. Each application gets an equal share, which its services divide, so a crash
 * loop displaces only its own past. All workloads outside applications get one share together, and so do the events of nodes.
 */
export function keptEvents(
  events: readonly StoredEvent[],
  { maxBytes, nowMs }: { maxBytes: number; nowMs: number },
): string[] {
  const applications = new Set(events.flatMap(({ name }) => name.includes("/") ? name.split("/")[0] : []));
  const lines = events.filter(({ atMs }) => atMs > nowMs - MAX_HISTORY_AGE_MS).map((event) => {
    const { name, id, kind } = event;
    const [owner, replica = ""] = name.split("/");
    const text = lineOf(event);
    if (applications.has(owner)) {
      return { party: `/${owner}`, group: /^(.*)\.\d+$/.exec(replica)?.[1] ?? "", text };
    }
    if (name === "" && id === "") return { party: "nodes", group: kind, text };
    const hash = Array.from(name || id).reduce(
      (sum, letter) => (sum * 31 + letter.charCodeAt(0)) % WORKLOAD_GROUPS,
      0,
    );
    return { party: "workloads", group: String(hash), text };
  });
  return fairShare(lines, maxBytes).kept.map(({ text }) => text);
}

/** Returns the incidents to keep, oldest first: all that are going on, and of the others an equal share for each application. */
export function keptIncidents(incidents: readonly StoredIncident[], nowMs: number): StoredIncident[] {
  const sorted = incidents.toSorted((a, b) => a.startedAtMs - b.startedAtMs);
  // Age counts only when room is needed, so that a start with a clock that is ahead deletes nothing.
  const oldestMs = sorted.length > MAX_INCIDENTS ? Math.max(0, nowMs - MAX_HISTORY_AGE_MS) : 0;
  const ended = sorted.filter((each) => each.endedAtMs > oldestMs && !isHarmless(each));
  // An empty line has the size 1, so this counts incidents.
  const lines = ended.map((incident) => ({
    incident,
    party: incident.subject === incident.name ? incident.name : "",
    group: "",
    text: "",
  }));
  const kept = new Set(fairShare(lines, MAX_INCIDENTS).kept.map(({ incident }) => incident));
  return sorted.filter((each) => each.endedAtMs === 0 || kept.has(each));
}
