import type { MessageInitShape } from "@bufbuild/protobuf";
import {
  type IncidentSchema,
  type StoredIncident,
  Visibility,
} from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { compareTexts } from "../../../../runtime/lib/text.ts";
import { INTERRUPTED } from "../../../apps/core/problems.ts";
import { OOM_REASONS } from "../../../spec/resources.ts";
import { quotedNames, someOf, withoutVolumes } from "../../../../runtime/lib/wording/repeats.ts";
import { isAboutNode, isHarmless, type Outcome, topicOf } from "./observation.ts";

/** An incident as it is shown to users. */
export type Incident = Required<Omit<MessageInitShape<typeof IncidentSchema>, "$typeName" | "$unknown">>;

/**
 * An incident is stored as one part per affected service. This is the maximum difference between the start
 * times of parts that are shown as one incident, in milliseconds. The parts may have been recorded by
 * different nodes.
 */
const SAME_START_MS = 30_000;

/** Maximum number of services that a sentence names in full. */
const MAX_NAMED = 5;

const NOT_OBSERVED = "No outage was seen, but no node was watching during a part of this incident.";

/**
 * Merges the per-service parts of each incident, and describes the incidents in sentences. Ongoing incidents
 * come first, then the most recent.
 */
export function describeAll(stored: readonly StoredIncident[], nowMs: number): Incident[] {
  const groups: StoredIncident[][] = [];
  const latest = new Map<string, StoredIncident[]>();
  for (
    const part of stored.filter((each) => !isHarmless(each)).toSorted((a, b) => a.startedAtMs - b.startedAtMs)
  ) {
    const key = causeOf(part);
    const group = latest.get(key);
    const belongs = group !== undefined && part.startedAtMs - group[0].startedAtMs < SAME_START_MS &&
      !group.some(({ service }) => service === part.service);
    if (belongs) group.push(part);
    else latest.set(key, groups[groups.push([part]) - 1]);
  }
  return groups.reverse().map((parts) => describe(parts, { stored, nowMs }))
    .sort((a, b) => Number(a.endedAtMs > 0n) - Number(b.endedAtMs > 0n));
}

/**
 * An incident is stored as one part per affected service. Returns a key that is the same for all parts in an
 * application that have the same cause.
 */
function causeOf(part: StoredIncident): string {
  const common = topicOf({ ...part, service: "" });
  if (part.kind === "stalled") {
    return `${common} ${part.node} ${withoutVolumes(part.reason, quotedNames(part.reason))}`;
  }
  return isAboutNode(part) || part.kind === "failed-update" ? common : topicOf(part);
}

/**
 * Input for describing an incident in words: all stored incidents, and the current time in milliseconds since
 * the Unix epoch.
 */
interface Context {
  stored: readonly StoredIncident[];
  nowMs: number;
}

function describe(unordered: readonly StoredIncident[], { stored, nowMs }: Context): Incident {
  const parts = unordered.toSorted((a, b) => compareTexts(a.service, b.service));
  const [first] = unordered;
  const isOver = parts.every(({ endedAtMs }) => endedAtMs > 0);
  const isUpdate = first.kind === "failed-update";
  const affected = parts.filter((part) => !isUpdate || outageOf(part, nowMs) > 0);
  return {
    application: first.name || first.subject,
    services: affected.map(({ service }) => service).filter(Boolean),
    kind: first.kind === "crash" && Object.values<string>(OOM_REASONS).includes(first.reason)
      ? "out-of-memory"
      : first.kind,
    node: first.node,
    startedAtMs: BigInt(Math.round(first.startedAtMs)),
    endedAtMs: BigInt(isOver ? Math.round(Math.max(...parts.map(({ endedAtMs }) => endedAtMs))) : 0),
    count: first.count,
    failure: failureText(first, parts) +
      (mayBeOlder(first) ? " The incident may have begun earlier than shown." : ""),
    response: isUpdate
      ? rollbackText(parts[0], isOver)
      : sentences(parts, (part, who) => responseText(part, { who, it: parts.length > 1 ? who : "It" })),
    downtimes: downtimesOf(parts, nowMs),
    impact: isUpdate && affected.length === 0
      ? updateImpactText(parts, { stored, nowMs })
      : impactText(parts, nowMs),
    outageMs: BigInt(Math.round(Math.max(...parts.map((part) => outageOf(part, nowMs))))),
  };
}

/**
 * Returns whether a crash or failed health check may have begun earlier than recorded, because it was already
 * ongoing when an agent first observed it.
 */
function mayBeOlder(part: StoredIncident): boolean {
  return part.visibility === Visibility.NONE && !isAboutNode(part);
}

function failureText(first: StoredIncident, parts: readonly StoredIncident[]): string {
  const { kind, node, count, reason, revision, servingRevision, visibility } = first;
  const who = names(parts);
  switch (kind) {
    case "crash": {
      if (count > 1) return `${who} crashed ${count} times, the last time on node ${node}: ${reason}.`;
      if (reason === OOM_REASONS.node) {
        return `${who} was killed because the memory of node ${node} was full.`;
      }
      return reason === OOM_REASONS.limit
        ? `${who} ran out of memory on node ${node} and was killed.`
        : `${who} crashed on node ${node}: ${reason}.`;
    }
    case "unhealthy":
      return `${who} failed its health check ${
        count > 1 ? `${count} times, the last time ` : ""
      }on node ${node}${reason && `: ${reason}`}.`;
    case "stalled": {
      const isOwn = (name: string) => parts.some((part) => !quotedNames(part.reason).includes(name));
      const shared = withoutVolumes(reason, quotedNames(reason).filter(isOwn));
      return `${who} could not work on node ${node}: ${shared}.`;
    }
    case "failed-update":
      return `${
        servingRevision === 0 ? `The deploy of` : "The update to"
      } revision ${revision} failed: ${reason}.`;
    case "node-shutdown":
      return `Node ${node}, which ran ${who}, was shut down.`;
    case "agent-stopped":
      return visibility === Visibility.NONE && first.endedAtMs === 0
        ? `Node ${node}, which ran ${who}, has not responded since the agents were stopped.`
        : `The agent of node ${node}, which ran ${who}, was stopped.`;
    default:
      return visibility === Visibility.NONE
        ? `Node ${node}, which ran ${who}, went down at this time or later; no other node saw when.`
        : `Node ${node}, which ran ${who}, stopped responding.`;
  }
}

/** Why a service does not fail over, as the end of a sentence. */
const BLOCKERS: Partial<Record<Outcome, string>> = {
  "pinned-folder": "its data is in a bind mount on that node",
  "writes-share": "it writes to a network share, and may still be running on that node",
  "no-mirror": "its data is on that node and has no mirror",
  "global-service": "each node has its own replica",
  "home-tie": "it depends on that machine",
  "named-node": "it is bound to that node",
  "time-to-live": "it has a time to live, and its files are on that node",
  "restart-no": `its restart policy is "no"`,
  "agent-stopped": "the node was stopped on purpose",
  "respawn-off": "the setting respawn-on-node-failure is off",
  "ended": "it had already exited",
  "no-majority": "a failover needs more than half of the nodes",
};

/**
 * Describes how the cluster responded to an incident. `who` names the affected services. `it` is the subject
 * with which a sentence about them starts: their names if the incident affects several services, and
 * otherwise a pronoun.
 */
function responseText(part: StoredIncident, { who, it }: { who: string; it: string }): string {
  const { kind, node, outcomeDetail: detail, count } = part;
  const outcome = part.outcome as Outcome;
  const started = kind === "node-shutdown" ? `moved ${who} to` : `started ${who} on`;
  switch (outcome) {
    case "moved-none":
      return `The cluster ${started} ${detail}.`;
    case "moved-mirror":
      return `The cluster ${started} ${detail}, with the mirrored data.`;
    case "moved-backup":
      return `The cluster ${started} ${detail}, with a copy or backup of the data.`;
    case "restarted":
      if (isAboutNode(part)) return `There was no failover: ${node} came back and started ${who} again.`;
      return `The cluster restarted it${count > 1 && kind === "crash" ? " each time" : ""}.`;
    case "recovered":
      if (kind === "stalled") return `${it} continued without a restart.`;
      return isAboutNode(part)
        ? `${who} kept running there, and ${kind === "agent-stopped" ? "the agent" : node} came back.`
        : "The health check passed again later.";
    case "replaced":
      return `Other replicas took the place of ${who}.`;
    case "removed":
      return `Then ${who} got stopped or removed on purpose.`;
    case "node-failed":
      return `Then ${node} became unreachable.`;
    case "gave-up":
      return `The cluster does not restart ${who} any more. To try again, run "hypercore restart" for a service, or remove a single workload and spawn it again.`;
    case "blocked":
      return `The cluster cannot start ${who} yet: ${detail}.`;
    default:
      if (kind === "unhealthy" && outcome === "restart-no") {
        return "Until the health check passes again, the replica gets requests only if no replica is healthy.";
      }
      if (kind === "stalled") {
        return `${it} ${
          it === "It" ? "waits" : "must wait"
        } for a repair or a failover; "hypercore check" says what is wrong.`;
      }
      if (!isAboutNode(part)) return "The cluster is restarting it.";
      if (kind === "agent-stopped" && outcome === "pending") {
        return `If the agent stays down, the cluster will start ${who} on a node with a mirror of the data.`;
      }
      return outcome in BLOCKERS
        ? `The cluster waits for ${node} and does not start ${who} elsewhere, because ${BLOCKERS[outcome]}.`
        : `The cluster is trying to start ${who} again; "hypercore check" says what may prevent that.`;
  }
}

function rollbackText(
  { servingRevision, isPartlyKept, outcome, reason }: StoredIncident,
  isOver: boolean,
): string {
  if (reason.endsWith(INTERRUPTED)) return "Until then, the cluster was waiting for the new replicas.";
  if (servingRevision === 0) return "There was no earlier revision to roll back to.";
  if (isPartlyKept) {
    return `Services whose data may have changed kept their new version; the other services were rolled back to revision ${servingRevision}.`;
  }
  if (!isOver) return `The cluster is rolling back to revision ${servingRevision}.`;
  return outcome === "recovered"
    ? `The cluster rolled back to revision ${servingRevision}.`
    : `The cluster began to roll back to revision ${servingRevision}; then the application was ${
      outcome === "removed" ? "removed" : "deployed again"
    }.`;
}

/**
 * Returns the sentence that describes the impact of a failed update, for the case that no downtime was
 * measured.
 */
function updateImpactText(parts: readonly StoredIncident[], { stored, nowMs }: Context): string {
  const [{ subject, servingRevision, startedAtMs, endedAtMs, isStoppedByClient }] = parts;
  if (isStoppedByClient) {
    return "The project was stopped in Docker for the migration. That downtime was not measured.";
  }
  if (servingRevision === 0) return "There was no outage, because no earlier revision was running.";
  if (parts.some(({ hasGap, isNoticedLate }) => hasGap || isNoticedLate)) return NOT_OBSERVED;
  const hasOtherOutage = stored.some((other) =>
    other.subject === subject && outageOf(other, nowMs) > 0 &&
    other.startedAtMs < (endedAtMs || nowMs) && startedAtMs < (other.endedAtMs || nowMs)
  );
  if (hasOtherOutage) return "The update caused no outage, but another incident at the same time did.";
  return `There ${endedAtMs > 0 ? "was" : "is"} no outage.`;
}

function impactText(parts: readonly StoredIncident[], nowMs: number): string {
  const [{ kind, endedAtMs, visibility }] = parts;
  const down = parts.filter((part) => outageOf(part, nowMs) > 0);
  if (down.length === 0 && parts.some(({ hasGap }) => hasGap)) return NOT_OBSERVED;
  // For a planned shutdown, omit the phrase "other replicas kept serving". There may be no other replicas: a
  // service's only replica also keeps serving until it has been moved.
  if (down.length === 0 && kind === "node-shutdown") {
    return `There ${endedAtMs > 0 ? "was" : "is"} no outage.`;
  }
  if (down.length === 0) {
    return `There ${endedAtMs > 0 ? "was" : "is"} no outage: other replicas ${
      endedAtMs > 0 ? "kept" : "keep"
    } serving.`;
  }
  const isOneSided = visibility === Visibility.MINORITY && kind === "node-down";
  return [
    sentences(
      down.filter(isUnchecked),
      (_, who) =>
        `Without a health check, the downtime of ${who} does not include the time that the program needs to start.`,
    ),
    sentences(down.filter(({ unattendedMs }) => unattendedMs > 0), unattendedText),
    isOneSided &&
    "This was recorded by nodes without a majority. If only the network was split, the other nodes may have kept serving.",
  ].filter(Boolean).join(" ");
}

/** Returns one row per downtime, longest first. Services with the same downtime share a row. */
function downtimesOf(parts: readonly StoredIncident[], nowMs: number): Incident["downtimes"] {
  const down = parts.filter((part) => outageOf(part, nowMs) > 0).sort((a, b) =>
    outageOf(b, nowMs) - outageOf(a, nowMs)
  );
  return Array.from(
    Map.groupBy(down, (part) => outageText(part, nowMs)),
    ([text, same]) => ({ services: same.map(nameOf).sort(), text }),
  );
}

function outageText(part: StoredIncident, nowMs: number): string {
  const { kind, hasGap, hasHttp, downSinceMs, outcome, count } = part;
  const ms = outageOf(part, nowMs);
  const isOver = downSinceMs === 0;
  // Decide whether the downtime must be worded as "up to", because its exact start is unknown. A node fails
  // at some point between two heartbeats, and a program fails before its health check notices.
  const isUpperBound = hasGap || kind === "node-down" || kind === "agent-stopped" && !hasHttp;
  const isLowerBound = kind === "unhealthy" || part.isNoticedLate || mayBeOlder(part);
  const bound = isUpperBound ? "up to" : isLowerBound ? "at least" : "about";
  const time = `${bound} ${
    durationText(ms, bound === "at least" ? Math.floor : isUpperBound ? Math.ceil : Math.round)
  }${count > 1 ? " in all" : ""}${isOver ? "" : " so far"}`;
  if (kind === "agent-stopped" && (outcome === "recovered" || !isOver)) {
    return hasHttp
      ? `no response to HTTP requests for ${time}`
      : "may still serve, because containers keep running without the agent";
  }
  return `${kind === "unhealthy" ? "no healthy replica" : "down"} for ${time}`;
}

/**
 * Returns whether the end of an outage is only an assumption. If a service has no health check, its outage is
 * taken to end when its container starts.
 */
function isUnchecked({ kind, hasHealthCheck, downSinceMs, outcome }: StoredIncident): boolean {
  return downSinceMs === 0 && kind !== "unhealthy" && !hasHealthCheck && outcome !== "removed" &&
    (outcome !== "recovered" || kind === "failed-update");
}

/**
 * Returns the sentence that tells users about the time in which a node's machine ran without its agent. The
 * wording is cautious, because the only evidence is writes to a mirror. These prove that the machine was
 * running, but not that the service was.
 */
function unattendedText({ unattendedMs }: StoredIncident): string {
  return `The downtime does not include ${
    durationText(unattendedMs, Math.round)
  } in which the machine ran without its agent. A crash in that time would not have been noticed.`;
}

function outageOf({ outageMs, downSinceMs }: StoredIncident, nowMs: number): number {
  return outageMs + (downSinceMs > 0 ? Math.max(1, nowMs - downSinceMs) : 0);
}

/**
 * Builds a sentence for each service that an incident affects. Services with the same wording share one
 * sentence.
 */
function sentences(
  parts: readonly StoredIncident[],
  word: (part: StoredIncident, who: string) => string,
): string {
  return Array.from(
    Map.groupBy(parts, (part) => word(part, "")).values(),
    (same) => word(same[0], names(same)),
  ).join(" ");
}

/** Returns `"a"`, `"a" and "b"` or `"a", "b", "c" and 9 more`. */
function names(parts: readonly StoredIncident[]): string {
  const quoted = parts.map((part) => `"${nameOf(part)}"`);
  if (quoted.length > MAX_NAMED) return someOf(quoted);
  return [quoted.slice(0, -1).join(", "), quoted.at(-1)].filter(Boolean).join(" and ");
}

function nameOf({ service, name, subject }: StoredIncident): string {
  return service || name || subject;
}

/** Formats a duration in its two largest units, as `8 min 12 s`. Returns at least one second. */
function durationText(ms: number, round: (value: number) => number): string {
  const [small, units] = ms < 3_600_000 ? [1_000, ["min", "s"]] : [60_000, ["h", "min"]];
  const total = Math.max(1, round(ms / small));
  return [Math.floor(total / 60), total % 60].flatMap((n, i) => n > 0 ? `${n} ${units[i]}` : []).join(" ");
}
