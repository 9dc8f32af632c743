import type { ListedCopy } from "../../cluster/core/reads.ts";
import { type AppStep, desiredReplicas, type Situation } from "./situation.ts";

/**
 * Time without replicas after which the volumes of an application are removed, in milliseconds. By then, a replica that was started
 * at the moment of the removal is visible, and is stopped first.
 */
const EMPTY_MS = 2_000;

/** Input of {@linkcode removalSteps}. `target` and `rollout` are absent if their records are missing or unreadable. */
export type RemovalSituation =
  & Pick<Situation, "nowMs" | "copies" | "memory" | "isStopped">
  & Partial<Pick<Situation, "target" | "rollout">>
  & { removesVolumes: boolean };

/** Returns the next steps for an application that is being removed. Each service stops before its dependencies. */
export function removalSteps(situation: RemovalSituation): AppStep[] {
  const { copies, memory, target, rollout, isStopped, removesVolumes, nowMs } = situation;
  const steps: AppStep[] = [];
  // Replicas without a copy are stopped too, because a node may be about to start them.
  const ids = [...desiredReplicas(target), ...rollout?.halted ?? []].map(({ id }) => id);
  for (const id of new Set(ids)) {
    if (!copies.has(id) && !isStopped(id)) steps.push({ kind: "stop", id });
  }
  for (const copy of copies.values()) {
    const { id, status } = copy.workload;
    if (status === "stopping" || isNeeded(situation, copy) || memory.isBackingOff(`stop ${id}`, nowMs)) {
      continue;
    }
    steps.push({ kind: "stop", id });
  }
  if (copies.size > 0 || steps.length > 0) return steps;
  if (removesVolumes && !memory.hasHeld("empty", EMPTY_MS, nowMs)) return [];
  return memory.isBackingOff("forget", nowMs) ? [] : [{ kind: "forget", removesVolumes }];
}

/** Reports whether live replicas of another service depend on this replica. */
function isNeeded({ copies, target }: RemovalSituation, { workload }: ListedCopy): boolean {
  const name = serviceOf(workload);
  const dependents = new Set(
    target?.services.filter(({ service }) => service!.dependsOn.some((each) => each.service === name))
      .map(({ service }) => service!.name),
  );
  return copies.values().some((other) => other.isLive && dependents.has(serviceOf(other.workload) ?? ""));
}

function serviceOf({ sourceRequest }: ListedCopy["workload"]): string | undefined {
  return sourceRequest?.replica?.service;
}
