import { isForeign, TAG } from "../../../agent/cluster/state/core/tags.ts";
import type { Member } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { DownNode } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { Volume } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { OLDEST_FORMATS } from "../../../runtime/lib/formats.ts";
import { printable } from "../../output/mod.ts";

/** The cluster as one node sees it. */
export interface ClusterView {
  members: readonly Member[];
  /** Nodes that have failed or whose agents are stopped. */
  down: readonly DownNode[];
  volumes: readonly Volume[];
  /** Reasons of the nodes that have not answered a call, by name. */
  missing: Readonly<Record<string, string>>;
}

/** A reason not to restart another agent now. */
export interface Blocker {
  /** Names of the nodes that can be its cause. */
  nodes: readonly string[];
  text: string;
  /** For a copy of a volume: how far it has caught up, from 0 to 1. */
  progress?: number;
}

/** Returns the live members that run our agent, in the order of their upgrade. It is the same for all who run the command. */
export function liveNodes(members: readonly Member[]): Member[] {
  return members.filter((member) => member.status === "alive" && !isForeign(member))
    .sort((a, b) => a.name < b.name ? -1 : 1);
}

/** Returns the names of the members whose protocol, and thus whose data, is too old for this build. */
export function tooOldNodes(members: readonly Member[]): string[] {
  return liveNodes(members).filter(({ tags }) => Number(tags[TAG.protocol]) < OLDEST_FORMATS.protocol)
    .map(({ name }) => name);
}

/** Returns what is wrong with the nodes, one obstacle for each. `expected` are members that must be among the live ones. */
export function nodeBlockers(
  { members, down, missing }: ClusterView,
  expected: readonly Member[] = [],
): Blocker[] {
  const live = liveNodes(members);
  const found = new Map<string, string>();
  const add = (name: string, text: string) => found.set(name, found.get(name) ?? text);
  for (const { name, isStopped } of down) add(name, isStopped ? "has a stopped agent" : "is unreachable");
  for (const { id, name } of expected) if (!live.some((each) => each.id === id)) add(name, "is unreachable");
  for (const { name, verified, conditions } of live) {
    if (!verified) add(name, "takes part in gossip, but is not known as a member");
    if (conditions.length > 0) add(name, `reports a problem with its ${printable(conditions.join(" and "))}`);
  }
  for (const [name, reason] of Object.entries(missing)) add(name, `does not respond: ${printable(reason)}`);
  // A node that is cut off sees all the others as the faulty ones.
  const self = members.find(({ isSelf }) => isSelf)?.name ?? "";
  const isAlone = live.every(({ name }) => name === self || found.has(name));
  return Array.from(found, ([name, text]) => ({
    nodes: isAlone ? [name, self] : [name],
    text: `${printable(name)} ${text}`,
  }));
}

/** Returns the copies of mirrored volumes that are not in sync. */
export function copyBlockers({ volumes }: ClusterView): Blocker[] {
  return volumes.flatMap(({ name, node: primary, copies }) =>
    copies.filter(({ state }) => state !== "in sync").map(({ node, state, progress }) => ({
      nodes: [node, primary],
      text: `the copy of ${printable(name)} on ${printable(node)} is ${printable(state)}`,
      progress,
    }))
  );
}

/** Reports whether a node can be the cause of obstacles. Copies count only while all nodes are well, because a dead one explains them. */
export function isCause(name: string, blockers: readonly Blocker[]): boolean {
  const ofNodes = blockers.filter(({ progress }) => progress === undefined);
  return (ofNodes.length > 0 ? ofNodes : blockers).some(({ nodes }) => nodes.includes(name));
}

/** Time for which the cluster must be well after an agent's restart, milliseconds. A fault takes some seconds to be noticed. */
export const STABLE_MS = 10_000;
/** Time in which the nodes must become well, milliseconds. A rollback must fit into the rest of the two minutes before a failover. */
export const NODE_TIMEOUT_MS = 60_000;
/** Time after which a wait for copies ends if none has made progress, milliseconds. */
export const COPY_TIMEOUT_MS = 300_000;

/** Decides from a series of checks when a wait for the cluster ends. Times are in milliseconds since its start. */
export class HealthWait {
  #wellSinceMs?: number;
  #progressAtMs = 0;
  #progress = 0;

  /** `stableMs` is the time for which all checks must find nothing. */
  constructor(private readonly stableMs: number) {}

  /** Takes the result of a check. */
  next(blockers: readonly Blocker[], nowMs: number): "well" | "waiting" | "failed" {
    if (blockers.length === 0) {
      return nowMs - (this.#wellSinceMs ??= nowMs) >= this.stableMs ? "well" : "waiting";
    }
    this.#wellSinceMs = undefined;
    const progress = blockers.reduce((sum, each) => sum + (each.progress ?? 0), 0);
    if (progress > this.#progress) this.#progressAtMs = nowMs;
    this.#progress = progress;
    const timeoutMs = blockers.every((each) => each.progress !== undefined)
      ? COPY_TIMEOUT_MS
      : NODE_TIMEOUT_MS;
    return nowMs - this.#progressAtMs >= timeoutMs ? "failed" : "waiting";
  }
}
