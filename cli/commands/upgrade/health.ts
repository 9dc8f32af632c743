import { isForeign, TAG } from "../../../agent/cluster/core/tags.ts";
import type { Member } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { DownNode } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { Volume } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { OLDEST_FORMATS } from "../../../runtime/lib/formats.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { printable } from "../../output/mod.ts";

/** The cluster as one node sees it. */
export interface ClusterView {
  members: readonly Member[];
  /** Nodes that have failed or whose agents are stopped. */
  down: readonly DownNode[];
  volumes: readonly Volume[];
  /** The error of each node that did not respond, by node name. */
  missing: Readonly<Record<string, string>>;
}

/** A reason why a cluster upgrade must not restart the next node's agent yet. */
export interface Blocker {
  /** Names of the nodes that may be causing the problem that blocks the upgrade. */
  nodes: readonly string[];
  text: string;
  /**
   * If the upgrade is waiting for a volume copy that is out of sync, the progress of its resync from 0 to 1.
   * Absent for other reasons.
   */
  progress?: number;
}

/**
 * Returns the live members that run the Hypercore agent, in upgrade order. They are sorted by name, so that
 * every run uses the same order.
 */
export function liveNodes(members: readonly Member[]): Member[] {
  return members.filter((member) => member.status === "alive" && !isForeign(member))
    .sort((a, b) => compareTexts(a.name, b.name));
}

/**
 * Returns the names of the members whose protocol version, and therefore data format, is too old for this
 * build.
 */
export function tooOldNodes(members: readonly Member[]): string[] {
  return liveNodes(members).filter(({ tags }) => Number(tags[TAG.protocol]) < OLDEST_FORMATS.protocol)
    .map(({ name }) => name);
}

/** Returns one blocker for each unhealthy node. `expected` lists members that must be alive. */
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
  // If all other nodes look faulty, the node that the CLI is connected to may itself be cut off. In that
  // case, list it as a possible cause too.
  const self = members.find(({ isSelf }) => isSelf)?.name ?? "";
  const isAlone = live.every(({ name }) => name === self || found.has(name));
  return Array.from(found, ([name, text]) => ({
    nodes: isAlone ? [name, self] : [name],
    text: `${printable(name)} ${text}`,
  }));
}

/** Returns a blocker for each copy of a mirrored volume that is not in sync. */
export function copyBlockers({ volumes }: ClusterView): Blocker[] {
  return volumes.flatMap(({ name, node: primary, copies }) =>
    copies.filter(({ state }) => state !== "in sync").map(({ node, state, progress }) => ({
      nodes: [node, primary],
      text: `the copy of ${printable(name)} on ${printable(node)} is ${printable(state)}`,
      progress,
    }))
  );
}

/**
 * Returns whether the node `name` may be causing the problems that block the upgrade. Volume copies that are
 * out of sync count only if all nodes are healthy, because otherwise an unhealthy node is their likely cause.
 */
export function isCause(name: string, blockers: readonly Blocker[]): boolean {
  const ofNodes = blockers.filter(({ progress }) => progress === undefined);
  return (ofNodes.length > 0 ? ofNodes : blockers).some(({ nodes }) => nodes.includes(name));
}

/**
 * How long the cluster must stay healthy after an agent restarts, in milliseconds. Detecting a fault takes
 * some seconds.
 */
export const STABLE_MS = 10_000;
/**
 * How long to wait for the nodes to become healthy after an upgrade, in milliseconds. The cluster starts a
 * failover after two minutes, and a rollback of the upgrade must finish before that.
 */
export const NODE_TIMEOUT_MS = 60_000;
/** How long to wait for volume copies whose resync makes no progress, in milliseconds. */
export const COPY_TIMEOUT_MS = 300_000;

/**
 * Decides, from a series of health checks, when to stop waiting for the cluster. Times are in milliseconds
 * since the wait began.
 */
export class HealthWait {
  #wellSinceMs?: number;
  #progressAtMs = 0;
  #progress = 0;

  /**
   * `stableMs` is how long the cluster's health checks must find no problem before the upgrade continues, in
   * milliseconds.
   */
  constructor(private readonly stableMs: number) {}

  /**
   * Records the problems (`blockers`) that a health check of the upgrade has found. Returns "well" once there
   * have been none for `stableMs`, "failed" if they persist for too long without progress, and otherwise
   * "waiting".
   */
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
