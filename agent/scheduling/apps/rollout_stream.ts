import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  type RolloutEventSchema,
  RolloutOutcomeSchema,
  RolloutStepSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/state/core/reads.ts";
import { numberOf } from "../../cluster/state/core/revision_key.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Change } from "./app_changes.ts";
import { type AppUrls, keptText } from "./app_states.ts";
import type { AppStore } from "./app_store.ts";
import type { AppVolume, Removal } from "./app_volumes.ts";
import type { AppWatcher } from "./app_watcher.ts";
import { isNoChange } from "./core/plan.ts";
import { inOrder } from "./core/releases.ts";
import { desiredReplicas } from "./core/situation.ts";
import { observe, troublesOf } from "./core/troubles.ts";
import type { RouteProtections } from "../../cluster/state/route_protections.ts";

/** Message of the stream that reports the progress of a change to the client. */
export type RolloutMessage = MessageInitShape<typeof RolloutEventSchema>;

/**
 * Polling interval for the progress of a rollout, in milliseconds. Polling detects progress that {@linkcode AppWatcher} does not
 * report.
 */
export const POLL_MS = 1_000;
/** Time for which a change without effect waits for a service that is down, milliseconds. This node's view may be behind. */
const RECOVERY_MS = 5_000;
/** The same while a replica is starting or about to, as after a failed update. */
const START_MS = 60_000;

export interface RolloutSources {
  store: AppStore;
  core: Pick<ClusterCore, "replicas">;
  watcher: Pick<AppWatcher, "next">;
  urls: AppUrls;
  manager: Pick<WorkloadManager, "syncRoutes">;
  protections: Pick<RouteProtections, "wanted" | "confirm">;
}

/**
 * Yields the plan of a change, the progress of its rollout, and the outcome. Aborting the signal ends the stream, but not the
 * rollout. `starts` starts the stopped replicas that the change needs.
 */
export async function* followRollout(
  name: string,
  { plan, revision, protectionsBefore: before }: Change,
  { sources, starts, signal }: {
    sources: RolloutSources;
    starts?: AsyncIterable<RolloutMessage>;
    signal: AbortSignal;
  },
): AsyncGenerator<RolloutMessage> {
  const { store, watcher, protections } = sources;
  yield { event: { case: "plan", value: plan } };
  yield* starts ?? [];
  const known = new Map<string, string>();
  for (;;) {
    const changed = watcher.next(name, { signal, timeoutMs: POLL_MS });
    yield* newSteps(name, { revision, known, sources });
    const end = outcomeOf(name, revision, store);
    if (end !== undefined) {
      const result = end.problem === undefined
        ? await settle(name, { plan, revision }, { sources, signal })
        : { ...end, problem: end.problem + keptText(name, sources) };
      // The client may connect at once, and the rules of published ports take a moment.
      await sources.manager.syncRoutes();
      const outcome = create(RolloutOutcomeSchema, { revision: plan.revision, ...result });
      if (outcome.problem === "" && before !== undefined) {
        outcome.warnings.push(...await protections.confirm(name, { before, signal }));
      }
      return yield { event: { case: "outcome", value: outcome } };
    }
    await changed;
    signal.throwIfAborted();
  }
}

/**
 * Waits until the replicas that a successful rollout has scaled away have stopped, and returns how the application runs then. If there
 * was nothing to change, a service that is down is a problem.
 */
async function settle(
  name: string,
  { plan, revision }: Change,
  { sources: { store, core, watcher, urls }, signal }: { sources: RolloutSources; signal: AbortSignal },
): Promise<{ problem?: string; warnings?: string[]; urls?: string[] }> {
  const services = store.revision(name, revision)?.services ?? [];
  const slots = new Set(
    desiredReplicas({ services }).map(({ release, slot }) => `${release.service!.name} ${slot}`),
  );
  const isSurplus = ({ isLive, workload: { sourceRequest } }: ListedInstance) => {
    const { service = "", slot = 0 } = sourceRequest?.replica ?? {};
    return isLive && !slots.has(`${service} ${slot}`) &&
      services.some((each) => each.service!.name === service);
  };
  const beganMs = performance.now();
  while (store.record(name)?.revision === revision) {
    const observed = observe(core.replicas(name), store.rollout(name)?.value);
    const { instances } = observed;
    const troubles = troublesOf(services, observed);
    const texts = troubles.map(({ text }) => text);
    const isDown = isNoChange(plan.changes) && troubles.some(({ isTotal }) => isTotal);
    if (!isDown && !instances.values().some(isSurplus)) return { warnings: texts, urls: urls.of(name) };
    const isStarting = desiredReplicas({ services }).map(({ id }) => instances.get(id)?.workload)
      .some((state) => state === undefined || state.status === "starting" || state.health === "starting");
    if (isDown && performance.now() - beganMs >= (isStarting ? START_MS : RECOVERY_MS)) {
      return { problem: `there is nothing to change, but ${texts.join("; ")}` };
    }
    await watcher.next(name, { signal, timeoutMs: POLL_MS });
    signal.throwIfAborted();
  }
  return { urls: urls.of(name) };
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
    store.revision(name, revision)?.services.map((release) => [release.service!, release]),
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
    const step = { service: release.service!.name, slot, text: `${text} on ${instance.nodeName}` };
    yield { event: { case: "step", value: create(RolloutStepSchema, step) } };
  }
}

/** Yields the plan of a removal, and the outcome with its volumes once all replicas have ended and the records are removed. */
export async function* followRemoval(
  name: string,
  { plan, volumes, removesVolumes }: Removal,
  { sources, signal }: { sources: Pick<RolloutSources, "store" | "watcher">; signal: AbortSignal },
): AsyncGenerator<RolloutMessage> {
  // A deleted volume is no longer listed, and a replica that was starting can still create one.
  const seen = new Map<string, AppVolume>();
  const look = () => volumes().forEach((volume) => seen.set(`${volume.name}@${volume.nodeId}`, volume));
  look();
  yield { event: { case: "plan", value: plan } };
  for (let record; (record = sources.store.record(name))?.isRemoving; look()) {
    // Another client can add the deletion of the volumes, or withdraw it.
    removesVolumes = record.removesVolumes;
    await sources.watcher.next(name, { signal, timeoutMs: POLL_MS });
    signal.throwIfAborted();
  }
  const left = new Set(volumes().map(({ name, nodeId }) => `${name}@${nodeId}`));
  const outcomes = [...seen].map(([key, { name, nodeName, keptFor }]) => ({
    name,
    node: nodeName,
    deleted: !left.has(key) || (removesVolumes && keptFor === undefined),
    reason: removesVolumes ? keptFor : undefined,
  }));
  const outcome = create(RolloutOutcomeSchema, { revision: plan.revision, volumes: outcomes });
  yield { event: { case: "outcome", value: outcome } };
}
