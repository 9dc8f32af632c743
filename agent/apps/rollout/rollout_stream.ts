import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import {
  type Merge,
  type RolloutEventSchema,
  RolloutOutcomeSchema,
  RolloutStepSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Change } from "../changes/types.ts";
import type { AppUrls } from "../status/app_states.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppVolume, Removal } from "../volumes/app_volumes.ts";
import type { AppWatcher } from "./app_watcher.ts";
import { isNoChange } from "../core/plan.ts";
import { inOrder } from "../core/releases.ts";
import { desiredReplicas } from "../core/situation.ts";
import { observe, problemsOf } from "../core/problems.ts";
import { isRestored, keptText, type KeptTextSources } from "../status/kept_text.ts";
import type { RouteProtections } from "../../cluster/routes/route_protections.ts";

/** A message in the stream that reports a rollout's progress to the client. */
export type RolloutMessage = MessageInitShape<typeof RolloutEventSchema>;

/**
 * Polling interval for the progress of a rollout, in milliseconds. Polling detects progress that {@linkcode AppWatcher} does not
 * report.
 */
export const POLL_MS = 1_000;
/**
 * How long a deployment that changes nothing waits before it reports a service as down, in milliseconds. It
 * waits because this node's view of the service may be out of date.
 */
const RECOVERY_MS = 5_000;
/**
 * If a deployment changes nothing but a replica is still starting, as can happen after a failed update, it
 * waits this many milliseconds for the replica instead of {@linkcode RECOVERY_MS}.
 */
const START_MS = 60_000;

export interface RolloutSources extends Pick<KeptTextSources, "hasBackups"> {
  store: AppStore;
  core: Pick<ClusterCore, "replicas">;
  states: Pick<Cluster["states"], "catchUp">;
  watcher: Pick<AppWatcher, "next">;
  urls: AppUrls;
  manager: Pick<WorkloadManager, "syncRoutes">;
  protections: Pick<RouteProtections, "wanted" | "confirm">;
}

/** Options for following a rollout on behalf of a client. */
export interface Following {
  sources: RolloutSources;
  /**
   * Progress messages from starting the stopped replicas that the change needs. Iterating performs the
   * starts.
   */
  starts?: AsyncIterable<RolloutMessage>;
  /** The services that the client has asked to run. An empty list means all services. */
  named?: readonly string[];
  merge?: Merge;
  signal: AbortSignal;
}

/**
 * Yields the plan of a change, the progress of its rollout, and the outcome. Aborting the signal ends the
 * stream, but not the rollout. Throws `precondition` if the replicas are not ready after
 * `Merge.wait_seconds`.
 */
export async function* followRollout(
  name: string,
  { plan, revision, protectionsBefore: before }: Change,
  following: Following,
): AsyncGenerator<RolloutMessage> {
  const { sources, starts, signal } = following;
  const checkPatience = readyTimeoutCheck(name, { ...following, revision });
  const { store, watcher, protections } = sources;
  yield { event: { case: "plan", value: plan } };
  yield* starts ?? [];
  const known = new Map<string, string>();
  for (;;) {
    const changed = watcher.next(name, { signal, timeoutMs: POLL_MS });
    yield* newSteps(name, { revision, known, sources });
    const end = outcomeOf(name, revision, store);
    if (end !== undefined) {
      await awaitReturn(name, following);
      const result = end.problem === undefined
        ? await settle(name, { plan, revision }, { ...following, checkPatience })
        : { ...end, problem: end.problem + keptText(name, sources) };
      // Wait until the rules for published ports are installed, because the client may connect at once.
      await sources.manager.syncRoutes();
      const outcome = create(RolloutOutcomeSchema, { revision: plan.revision, ...result });
      if (outcome.problem === "" && before !== undefined) {
        outcome.warnings.push(...await protections.confirm(name, { before, signal }));
      }
      return yield { event: { case: "outcome", value: outcome } };
    }
    checkPatience();
    await changed;
    signal.throwIfAborted();
  }
}

/** If a failed update has left the data untouched, waits briefly for the old version, so that the outcome can report its return. */
async function awaitReturn(name: string, { sources, signal }: Following): Promise<void> {
  const endMs = performance.now() + RECOVERY_MS;
  while (
    sources.store.rollout(name)?.value.isUntouched && !isRestored(name, sources) && performance.now() < endMs
  ) {
    await sources.watcher.next(name, { signal, timeoutMs: POLL_MS });
    signal.throwIfAborted();
  }
}

/**
 * Returns a function that enforces the timeout `Merge.wait_seconds` for a revision's replicas to become
 * ready. Call the function repeatedly: it adds up the time between calls, and throws once the timeout is
 * reached.
 */
function readyTimeoutCheck(
  name: string,
  { sources: { core, store }, merge, revision }: Following & { revision: string },
): () => void {
  let waitedMs = 0;
  let sinceMs: number | undefined;
  return () => {
    if (!merge?.waitSeconds) return;
    const nowMs = performance.now();
    waitedMs += nowMs - (sinceMs ?? nowMs);
    if (waitedMs >= merge.waitSeconds * 1_000) {
      throw cannot(`deploy "${name}"`, "precondition", `it is not ready after ${merge.waitSeconds} s`);
    }
    // Start the timeout for readiness only once a new replica is running, so that image downloads and
    // stopping the old replicas do not count towards it.
    const hasBegun = outcomeOf(name, revision, store) !== undefined ||
      core.replicas(name).some(({ workload: { status, health, sourceRequest } }) =>
        sourceRequest?.replica?.revision === revision && isOneOf(status, ["running", "backing-off"]) &&
        health !== "healthy"
      );
    const isPulling = core.replicas(name).some(({ workload }) => workload.status === "starting");
    sinceMs = hasBegun && !isPulling ? nowMs : undefined;
  };
}

/**
 * After a successful rollout, waits until the surplus replicas of scaled-down services have stopped, and
 * returns the application's state. If the change altered nothing, a named service that is down counts as a
 * problem. After `up`, also waits for removed orphans to stop, and for the health checks of replicas that had
 * been stopped.
 */
async function settle(
  name: string,
  { plan, revision }: Change,
  { sources: { store, core, watcher, urls }, named = [], merge, checkPatience, signal }: Following & {
    checkPatience(): void;
  },
): Promise<{ problem?: string; warnings?: string[]; urls?: string[] }> {
  const services = store.revisions.get(name, revision)?.services ?? [];
  const slots = new Set(
    desiredReplicas({ services }).map(({ release, slot }) => `${release.service.name} ${slot}`),
  );
  const isSurplus = ({ isLive, workload: { sourceRequest } }: ListedInstance) => {
    const { service = "", slot = 0 } = sourceRequest?.replica ?? {};
    return isLive && !slots.has(`${service} ${slot}`) &&
      (merge !== undefined || services.some((each) => each.service.name === service));
  };
  const own = services.filter(({ service }) => named.length === 0 || named.includes(service.name));
  const beganMs = performance.now();
  while (store.record(name)?.revision === revision) {
    const observed = observe(core.replicas(name), store.rollout(name)?.value);
    const { instances } = observed;
    const texts = problemsOf(services, observed).map(({ text }) => text);
    const problems = problemsOf(own, observed);
    const isDown = problems.some(({ isTotal }) => isTotal);
    const isProblem = merge?.requiresHealth ? problems.length > 0 : isDown && isNoChange(plan.changes);
    const isStarting = desiredReplicas({ services: own }).map(({ id }) => instances.get(id)?.workload)
      .some((state) => state === undefined || state.status === "starting" || state.health === "starting");
    const startMs = Math.max(START_MS, (merge?.waitSeconds ?? 0) * 1_000);
    const isPatient = performance.now() - beganMs < (isStarting ? startMs : RECOVERY_MS);
    if (isPatient && (isProblem || (merge !== undefined && isDown && isStarting))) checkPatience();
    else if (isProblem) {
      return {
        problem: `${isNoChange(plan.changes) ? "there is nothing to change" : "it is rolled out"}, but ${
          texts.join("; ")
        }`,
      };
    } else if (!instances.values().some(isSurplus)) return { warnings: texts, ...urls.outcome(name) };
    await watcher.next(name, { signal, timeoutMs: POLL_MS });
    signal.throwIfAborted();
  }
  return urls.outcome(name);
}

/**
 * Returns the outcome of a rollout: the problem after a failure, or an empty object after a success. Returns undefined while the
 * rollout is in progress.
 */
export function outcomeOf(
  name: string,
  revision: string,
  store: AppStore,
): { problem?: string; logs?: string } | undefined {
  const record = store.record(name);
  const rollout = store.rollout(name)?.value;
  if (record === undefined || record.isRemoving) return { problem: "the application is being removed" };
  const failure = rollout?.failures.find((each) => each.revision === revision);
  if (failure !== undefined) {
    const isLatest = rollout?.revision === revision;
    return isLatest ? { problem: rollout.problem, logs: rollout.logs } : { problem: failure.problem };
  }
  if (record.revision !== revision && numberOf(record.revision) >= numberOf(revision)) {
    return { problem: `revision ${numberOf(record.revision)} was deployed at the same time` };
  }
  return rollout?.revision === revision && rollout.phase === "done" ? {} : undefined;
}

/**
 * Yields a message for each replica whose state has changed since the last call, in dependency order. `known` stores the states
 * between calls.
 */
function* newSteps(
  name: string,
  { revision, known, sources }: { revision: string; known: Map<string, string>; sources: RolloutSources },
): Generator<RolloutMessage> {
  const { store, core } = sources;
  const serving = store.rollout(name)?.value.servingIds ?? [];
  const instances = new Map(core.replicas(name).map((instance) => [instance.workload.id, instance]));
  const releases = new Map(
    store.revisions.get(name, revision)?.services.map((release) => [release.service, release]),
  );
  const services = inOrder([...releases.keys()]).map((service) => releases.get(service)!);
  for (const { id, slot, release } of desiredReplicas({ services })) {
    const instance = instances.get(id);
    if (instance === undefined || (!known.has(id) && serving.includes(id))) continue;
    const { status, health } = instance.workload;
    const state = status === "running" && health !== "" ? health : status;
    if (known.get(id) === state) continue;
    known.set(id, state);
    const text = state === "starting" && status === "running" ? "started" : state;
    const step = { service: release.service.name, slot, text: `${text} on ${instance.nodeName}` };
    yield { event: { case: "step", value: create(RolloutStepSchema, step) } };
  }
}

/**
 * Yields the plan of a removal. Once all replicas have stopped and the records are deleted, yields the
 * outcome, which says what happened to each volume.
 */
export async function* followRemoval(
  name: string,
  { plan, volumes, removesVolumes }: Removal,
  { sources, signal }: { sources: RolloutSources; signal: AbortSignal },
): AsyncGenerator<RolloutMessage> {
  // List the application's volumes repeatedly during the removal. A single listing would miss volumes: at the
  // end, those already deleted, and at the beginning, those that a starting replica has yet to create.
  const seen = new Map<string, AppVolume>();
  const look = () => volumes().forEach((volume) => seen.set(`${volume.name}@${volume.nodeId}`, volume));
  look();
  yield { event: { case: "plan", value: plan } };
  for (let record; (record = sources.store.record(name))?.isRemoving; look()) {
    // Read at each poll whether the removal also deletes the volumes, because another client can change that
    // while the application is being removed.
    removesVolumes = record.removesVolumes;
    await sources.watcher.next(name, { signal, timeoutMs: POLL_MS });
    signal.throwIfAborted();
  }
  // Fetch the current states of the nodes that ran the replicas. This node may learn that the application is
  // deleted before it receives those states, and would then still list the replicas.
  const listed = sources.core.replicas(name).filter(({ isLive, isSelf }) => isLive && !isSelf);
  await Promise.all(
    Array.from(new Set(listed.map(({ nodeId }) => nodeId)), (nodeId) => sources.states.catchUp(nodeId)),
  );
  const left = new Set(volumes().map(({ name, nodeId }) => `${name}@${nodeId}`));
  const outcomes = [...seen].map(([key, { name, nodeName, keptFor, coveredFolder }]) => ({
    name,
    node: nodeName,
    deleted: !left.has(key) || (removesVolumes && keptFor === undefined),
    reason: removesVolumes ? keptFor : undefined,
    coveredFolder,
  }));
  const outcome = create(RolloutOutcomeSchema, { revision: plan.revision, volumes: outcomes });
  yield { event: { case: "outcome", value: outcome } };
}
