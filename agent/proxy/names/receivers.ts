import type { MemberInstance, NetworkMember } from "./member.ts";

/** The properties of a connecting workload that determine which replicas it reaches. */
export type Caller = Pick<NetworkMember, "application" | "revision" | "role">;

/**
 * Returns the replicas of a service that get new connections from the workload `caller`; see {@linkcode
 * readiest}.
 *
 * During an update, old and new replicas run side by side. A caller that belongs to the new revision reaches
 * only the new replicas, even if they are not ready. But if that caller already serves requests, as in a
 * rolling update, it keeps using the old replicas until a new one is ready or has been selected to serve.
 */
export function receivers(replicas: readonly NetworkMember[], caller: Caller): NetworkMember[] {
  const running = replicas.filter((member) => member.role !== "removed" && targetOf(member) !== undefined)
    .filter(({ role }) => role !== "withheld" || caller.role === "withheld");
  const fresh = running.filter(({ application, revision }) =>
    application === caller.application && revision === caller.revision
  );
  const slots = new Set(fresh.map(({ slot }) => slot));
  const isReplacing = running.some(({ slot, revision }) =>
    slots.has(slot) && (parseInt(revision) || 0) < parseInt(caller.revision)
  );
  const isTooEarly = caller.role === "selected" &&
    fresh.every((member) => member.role === "standby" && targetOf(member)?.status !== "ready");
  return readiest(isReplacing && !isTooEarly ? fresh : running);
}

/**
 * Returns the workloads that are best suited for new connections. Prefers workloads on live nodes, then those
 * that are ready, then those that the rollout has selected.
 */
export function readiest(members: readonly NetworkMember[]): NetworkMember[] {
  const running = prefer(members, (member) => member.role !== "removed" && targetOf(member) !== undefined);
  const live = prefer(running, (member) => targetOf(member)?.isLive === true);
  const ready = prefer(live, (member) => targetOf(member)?.status === "ready");
  return prefer(ready, ({ role }) => role === "selected");
}

/**
 * Returns the instance to which new connections to a member of a private network go, or undefined if no
 * instance is running. An instance whose agent is down still counts until another node has taken over the
 * workload.
 */
export function targetOf({ copies }: NetworkMember): MemberInstance | undefined {
  const addressed = prefer(copies, ({ isLive }) => isLive).filter(({ address }) => address !== "");
  return addressed.find(({ status }) => status === "ready") ??
    addressed.find(({ status }) => status === "running");
}

/** Returns the items that pass `test`, or all items if none passes. */
export function prefer<T>(items: readonly T[], test: (item: T) => boolean): T[] {
  const passed = items.filter(test);
  return passed.length > 0 ? passed : [...items];
}
