import type { MemberInstance, NetworkMember } from "./member.ts";

/** What determines the replicas that a workload reaches. */
export type Caller = Pick<NetworkMember, "application" | "revision" | "role">;

/**
 * Returns those replicas of a service that get the new connections of `caller`: see {@linkcode readiest}. While replicas of the caller's
 * own revision run beside their predecessors, only they count, even if they are not ready. But a caller that already serves, as in a
 * rolling update, stays with the predecessors until a successor is ready or selected.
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
 * Returns the members that are best fit for new connections. Those on live nodes come first, among them the ready ones, and among those
 * the ones that the rollout has selected.
 */
export function readiest(members: readonly NetworkMember[]): NetworkMember[] {
  const running = prefer(members, (member) => member.role !== "removed" && targetOf(member) !== undefined);
  const live = prefer(running, (member) => targetOf(member)?.isLive === true);
  const ready = prefer(live, (member) => targetOf(member)?.status === "ready");
  return prefer(ready, ({ role }) => role === "selected");
}

/**
 * Returns the instance of a member that gets its new connections; undefined if none runs. An instance whose agent is away counts until another node
 * has taken the workload over.
 */
export function targetOf({ copies }: NetworkMember): MemberInstance | undefined {
  const addressed = prefer(copies, ({ isLive }) => isLive).filter(({ address }) => address !== "");
  return addressed.find(({ status }) => status === "ready") ??
    addressed.find(({ status }) => status === "running");
}

/** Returns the items that pass a test, or all if none does. */
export function prefer<T>(items: readonly T[], test: (item: T) => boolean): T[] {
  const passed = items.filter(test);
  return passed.length > 0 ? passed : [...items];
}
