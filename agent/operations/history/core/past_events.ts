import { create } from "@bufbuild/protobuf";
import type { WorkloadEvent } from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { ClusterEvent } from "../../../../proto/gen/hypercore/v1/cluster_event_pb.ts";
import {
  type StoredEvent,
  StoredEventSchema,
  type StoredIncident,
} from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { ownerByName } from "../../../../runtime/volumes/names.ts";
import { type ClusterEventInit, splitNote } from "../../../cluster/state/cluster_events.ts";
import { isPartOf } from "../../../spec/replica_name.ts";
import { isAboutNode, withoutSecrets } from "./observation.ts";

/**
 * Time after an incident during which the events of its node still belong to the incident, in milliseconds. A
 * failover can finish before the node is declared failed.
 */
const AFTERMATH_MS = 60_000;

/** Returns an event as the history keeps it: without the payload of a user event, and without secrets. */
export function storedEvent(
  { atMs, node, name = "", event, publicLength, subject = "", absence = "" }: ClusterEventInit,
  isApplication: (name: string) => boolean,
): StoredEvent {
  const stored = create(StoredEventSchema, { atMs: Number(atMs), node, name, kind: event?.case });
  switch (event?.case) {
    case "workload":
      return {
        ...stored,
        what: event.value.type ?? "",
        id: event.value.id ?? "",
        detail: withoutSecrets(event.value.detail ?? ""),
      };
    case "user":
      return { ...stored, what: withoutSecrets(event.value.name ?? "") };
    case "note":
      return {
        ...stored,
        what: withoutSecrets(event.value),
        publicLength: withoutSecrets(splitNote(event.value, publicLength).text).length,
        name: name || (isApplication(ownerByName(subject)) ? ownerByName(subject) : ""),
        absence,
      };
    default:
      return { ...stored, what: event?.value ?? "" };
  }
}

/** Returns the `absence` of an event. A note that 0.5.0 has stored has it only in its text. */
function absenceOf({ kind, what, publicLength, absence }: StoredEvent): ClusterEvent["absence"] {
  if (kind !== "note" || publicLength !== undefined) return absence;
  if (what.endsWith(" sends no heartbeats")) return "silent";
  return (["failed", "left"] as const).find((word) => new RegExp(`^Node "[^"]*" ${word}$`).test(what)) ?? "";
}

/** Returns an event as a token with a scope may see it. */
export function withoutReason(event: StoredEvent): StoredEvent {
  return event.kind === "note" ? { ...event, what: splitNote(event.what, event.publicLength).text } : event;
}

type MemberChange = Extract<ClusterEvent["event"], { case: "member" }>["value"];

/** Converts a stored event back to a cluster event; the reverse of {@linkcode storedEvent}. */
export function clusterEvent(stored: StoredEvent): ClusterEventInit {
  const { atMs, node, name, kind, what, id, detail } = stored;
  const head = { atMs: BigInt(Math.round(atMs)), node, name };
  if (kind === "workload") {
    const type = what as WorkloadEvent["type"];
    return { ...head, event: { case: kind, value: { atMs: head.atMs, id, type, detail } } };
  }
  if (kind === "user") return { ...head, event: { case: kind, value: { name: what } } };
  if (kind === "member") return { ...head, event: { case: kind, value: what as MemberChange } };
  return { ...head, event: { case: "note", value: what }, absence: absenceOf(stored) };
}

/** Returns the incidents of an application, a service or a workload. */
export function incidentsOf(incidents: readonly StoredIncident[], wanted: string): StoredIncident[] {
  const [owner, replica] = wanted.split("/");
  return incidents.filter(({ subject, name, service }) =>
    (owner === name || owner === subject) &&
    (replica === undefined || service === "" || service === replica ||
      service === replica.replace(/\.\d+$/, ""))
  );
}

/**
 * Returns the events about any of the named applications, services or workloads. Also returns the membership
 * events of the nodes whose failures affected them.
 */
export function eventsOf(
  events: readonly StoredEvent[],
  { names, incidents }: { names: readonly string[]; incidents: readonly StoredIncident[] },
): StoredEvent[] {
  const absences = Map.groupBy(
    names.flatMap((name) => incidentsOf(incidents, name)).filter(isAboutNode),
    ({ node }) => node,
  );
  return events.filter((event) => {
    const { atMs, node, name, id, kind } = event;
    if (names.some((wanted) => wanted === id || isPartOf(name, wanted))) return true;
    const isOfNode = kind === "member" || absenceOf(event) === "silent";
    return isOfNode &&
      absences.get(node)?.some(({ startedAtMs, endedAtMs }) =>
        atMs >= startedAtMs - 1_000 && atMs <= (endedAtMs || Infinity) + AFTERMATH_MS
      );
  });
}
