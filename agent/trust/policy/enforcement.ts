import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { rulesIn, SCOPE_PREFIX, scopesOf } from "../../cluster/secrets/scope_records.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Policies } from "./mod.ts";

/** How often suspensions are applied while a workload is still to be stopped or started, and otherwise, in milliseconds. */
const [PENDING_MS, IDLE_MS] = [1_000, 10_000];

/**
 * Applies the network rules of policies, and the suspensions of scopes, to the workloads that exist already. That
 * needs the records, because a workload would otherwise lose the network rules of its scope's policy.
 */
export function enforcePolicies(
  { policies: { gate, store }, records, manager }: {
    policies: Policies;
    records: RecordStore;
    manager: Pick<WorkloadManager, "applyNetworkPolicies" | "applySuspensions">;
  },
): Feature {
  const stack = new AsyncDisposableStack();
  let loop: Loop | undefined;
  gate.scopesOf = (name) => scopesOf(records, name);
  manager.applyNetworkPolicies({ isFirst: true });
  stack.use(store.changes.listen(() => manager.applyNetworkPolicies()));
  stack.defer(records.listen(SCOPE_PREFIX, (record, replaced) => {
    const [after, before] = [record, replaced].map((each) => rulesIn(records, each));
    if ((after?.policy ?? "") !== (before?.policy ?? "")) manager.applyNetworkPolicies();
    if (after?.isSuspended || before?.isSuspended) loop?.wake();
  }));
  return {
    start() {
      let isPending = false;
      const everyMs = (): number => isPending ? PENDING_MS : IDLE_MS;
      loop = stack.use(repeat(() => isPending = manager.applySuspensions(), { everyMs, startsNow: true }));
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  };
}
