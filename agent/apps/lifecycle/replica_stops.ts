import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { Dependency, Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { findService } from "../changes/current.ts";
import { notFound, notReceived } from "../validation/check_application.ts";
import { READY_MS } from "../core/limits.ts";
import { inStages, withDependencies } from "../core/releases.ts";
import { meets, observe, type Observed, problemsOf } from "../core/problems.ts";
import { outcomeOf, POLL_MS, type RolloutMessage, type RolloutSources } from "../rollout/rollout_stream.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

export interface ReplicaStopsOptions
  extends Omit<RolloutSources, "urls" | "protections" | "manager" | "hasBackups"> {
  manager: Pick<WorkloadManager, Verb>;
  network: Pick<PeerNetwork, "client">;
}

type Verb = "suspend" | "resume" | "restart";
type Call = OnBehalf & { signal: AbortSignal };
/** `appliesEdits` gives a resumed replica the edits of its mounted files, which needs the application's lock. */
type Control<V extends Verb> = Call & { verb: V; graceMs?: number; appliesEdits?: boolean };

/**
 * Stops and starts the replicas of services in place, without creating a new revision. See
 * docs/explanations/applications.md.
 */
export class ReplicaStops {
  readonly #options: ReplicaStopsOptions;

  constructor(options: ReplicaStopsOptions) {
    this.#options = options;
  }

  /**
   * Stops the named services, or all if `services` is empty. Each service stops before its dependencies.
   * Yields the progress and the outcome. Throws before stopping anything if a replica could keep running or
   * start anyway, which is the case during a rollout or on an unreachable node.
   */
  async *stop(
    name: string,
    { services, graceMs, ...call }: Call & { services: readonly string[]; graceMs?: number },
  ): AsyncGenerator<RolloutMessage> {
    const { revision, all, instances } = this.planStop(name, services);
    const stages = inStages(all).reverse();
    const stageOf = (instance: ListedInstance) =>
      stages.findIndex((stage) => stage.some(({ name }) => name === replicaOf(instance).service));
    for (const [, stage] of [...Map.groupBy(instances, stageOf)].sort(([a], [b]) => a - b)) {
      yield* await Promise.all(
        stage.map((instance) => this.#switch(instance, { ...call, verb: "suspend", graceMs })),
      );
    }
    yield { event: { case: "outcome", value: { revision: BigInt(numberOf(revision)) } } };
  }

  /** Returns the replicas that {@linkcode stop} would stop, and all services of their revision. Throws like it. */
  planStop(
    name: string,
    services: readonly string[],
  ): { revision: string; all: Service[]; instances: ListedInstance[] } {
    const { store, core } = this.#options;
    const action = `stop "${name}"`;
    const record = store.record(name);
    if (record === undefined) throw notFound(name);
    if (outcomeOf(name, record.revision, store) === undefined) {
      throw cannot(
        action,
        "precondition",
        "it is rolling out; wait until the rollout has finished, or remove it",
      );
    }
    const revision = store.rollout(name)?.value.serving || record.revision;
    const all = store.revisions.get(name, revision)?.services.map(({ service }) => service);
    if (all === undefined) throw notReceived(action, revision);
    for (const service of services) findService(all, service, action);
    // Include the replicas of all revisions, because several can be running, for example after a failed
    // rollout.
    const instances = core.replicas(name).filter((instance) =>
      !hasEnded(instance.workload) && !isOneOf(instance.workload.status, ["stopped", "stopping"]) &&
      (services.length === 0 || services.includes(replicaOf(instance).service))
    );
    const away = instances.find(({ isLive }) => !isLive);
    if (away !== undefined) {
      throw cannot(
        action,
        "unavailable",
        `node "${away.nodeName}" of "${replicaOf(away).service}" is unreachable`,
      );
    }
    return { revision, all, instances };
  }

  /**
   * Starts the stopped replicas of these services and of their dependencies in `revision`, each once its
   * `depends_on` conditions are met. Yields the progress. Returns early if the revision's rollout fails, and
   * throws `precondition` if a dependency does not become ready.
   */
  async *start(
    name: string,
    { revision, services, skipsDependencies, ...call }: Call & {
      revision: string;
      services: readonly string[];
      skipsDependencies?: boolean;
    },
  ): AsyncGenerator<RolloutMessage> {
    const releases = this.#options.store.revisions.get(name, revision)?.services ?? [];
    const active = releases.filter(({ replicaIds }) => replicaIds.length > 0).map(({ service }) => service);
    const wanted = skipsDependencies ? services : withDependencies(active, services);
    for (const stage of inStages(active.filter(({ name }) => wanted.includes(name)))) {
      const { instances } = this.#observe(name);
      const stoppedOf = ({ replicaIds }: ServiceRelease) =>
        replicaIds.flatMap((id) => instances.get(id) ?? []).filter(({ isLive, workload }) =>
          isLive && workload.status === "stopped"
        );
      const due = releases.filter((release) =>
        stage.includes(release.service) && stoppedOf(release).length > 0
      );
      for (const dependency of due.flatMap(({ service }) => service.dependsOn)) {
        if (!wanted.includes(dependency.service)) continue;
        if (!await this.#awaitDependency(name, { ...call, revision, dependency })) return;
      }
      yield* await Promise.all(
        due.flatMap(stoppedOf).map((instance) =>
          this.#switch(instance, { ...call, verb: "resume", appliesEdits: true })
        ),
      );
    }
  }

  /**
   * Waits until a dependency meets its condition. Returns false if the revision's rollout fails in the
   * meantime.
   */
  async #awaitDependency(
    name: string,
    { revision, dependency: { service, condition }, signal }: Call & {
      revision: string;
      dependency: Dependency;
    },
  ): Promise<boolean> {
    const { store, watcher } = this.#options;
    const release = store.revisions.get(name, revision)?.services.find((each) =>
      each.service.name === service
    );
    const endMs = performance.now() + READY_MS;
    for (;;) {
      const observed = this.#observe(name);
      const outcome = outcomeOf(name, revision, store);
      const unmet = release?.replicaIds.find((id) => !meets(id, { ...observed, condition }));
      if (unmet === undefined) return true;
      if (outcome?.problem !== undefined) return false;
      const { status, health } = observed.instances.get(unmet)?.workload ?? {};
      // Give up on the service if it has failed, is unhealthy or has timed out. Keep waiting while a rollout
      // is running, because the rollout enforces its own time limits.
      if (
        outcome !== undefined && (status === "failed" || health === "unhealthy" || performance.now() > endMs)
      ) {
        const reason = problemsOf([release!], observed).at(0)?.text ?? `"${service}" is not ${condition}`;
        throw cannot(`start "${name}"`, "precondition", reason);
      }
      await watcher.next(name, { signal, timeoutMs: POLL_MS });
      signal.throwIfAborted();
    }
  }

  /**
   * Tells a replica's node to stop, start or restart the replica's process, and fetches that node's new
   * state. Errors from the node are rethrown.
   */
  async control(
    instance: ListedInstance,
    { verb, graceMs, appliesEdits, by, signal }: Control<Verb>,
  ): Promise<void> {
    const { manager, network, states } = this.#options;
    const { isSelf, nodeId, workload: { id } } = instance;
    const request = { id, graceMs, appliesEdits };
    if (isSelf) await manager[verb](id, request);
    else {
      const options = { signal, timeoutMs: NO_TIMEOUT, headers: onBehalfOf(by) };
      await network.client(WorkloadService, nodeId)[verb](request, options);
      await states.catchUp(nodeId);
    }
  }

  async #switch(
    instance: ListedInstance,
    call: Control<"suspend" | "resume">,
  ): Promise<RolloutMessage> {
    await this.control(instance, call);
    const { service, slot } = replicaOf(instance);
    const text = `${call.verb === "suspend" ? "stopped" : "started"} on ${instance.nodeName}`;
    return { event: { case: "step", value: { service, slot, text } } };
  }

  #observe(name: string): Observed {
    return observe(this.#options.core.replicas(name), this.#options.store.rollout(name)?.value);
  }
}

function replicaOf({ workload }: ListedInstance) {
  return workload.sourceRequest!.replica!;
}
