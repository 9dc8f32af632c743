import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { setsLockKey } from "../../scheduling/moves/set_moves.ts";
import { type Locks, waitForLock } from "../../cluster/state/locks.ts";
import { checkHostRole } from "../../spec/host/host_privileges.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { replicaName } from "../../spec/replica_name.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppChanges } from "../changes/app_changes.ts";
import type { ChangeOptions } from "../changes/types.ts";
import { findService } from "../changes/current.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { DataImages } from "../versions/data_images.ts";
import { unseenEdits } from "../stored_copies/current_files.ts";
import type { StoredCopies } from "../stored_copies/stored_copies.ts";
import { notFound, notReceived } from "../validation/check_application.ts";
import { requireCurrentVolumes } from "../managed_directories/app_directories.ts";
import { checkEntry } from "../validation/token_mounts.ts";
import { absenceOf, type RestartStep, restartSteps, RestartWatch } from "../core/restart_plan.ts";
import type { DesiredReplica } from "../core/situation.ts";
import { observe, type Observed, problemsOf } from "../core/problems.ts";
import {
  followRollout,
  outcomeOf,
  type RolloutMessage,
  type RolloutSources,
} from "../rollout/rollout_stream.ts";
import type { ReplicaStops } from "./replica_stops.ts";

/** How often the uptime of a restarted replica is checked, in milliseconds. */
const POLL_MS = 250;

export interface RestartsOptions extends RolloutSources {
  core: Pick<ClusterCore, "replicas" | "nodes">;
  changes: Pick<AppChanges, "rerun">;
  replicaStops: Pick<ReplicaStops, "control">;
  dataImages: Pick<DataImages, "requireNamed">;
  storedCopies: Pick<StoredCopies, "update">;
  storeBeforeStart(start: { application: string; services: readonly string[] }): Promise<string[]>;
  locks: Pick<Locks, "take">;
  appLocks: Pick<AppLocks, "take">;
  volumeRecords: Pick<VolumeRecords, "declaredBy" | "holders">;
}

export interface RestartOptions extends ChangeOptions {
  /** Names of the services to restart. If the list is empty, all services are restarted. */
  services: readonly string[];
  /** Time between the stop signal and SIGKILL, in milliseconds. Defaults to each service's own setting. */
  graceMs?: number;
  /** Aborting this signal stops the restart after the current replica. */
  signal: AbortSignal;
}

/** The state of one `restart` command for an application. */
interface Run extends RestartOptions {
  application: string;
  action: string;
  /** The generation (count of starts) that each restarted replica had before its restart, by workload id. */
  generations: Map<string, bigint>;
}

type ReplicaStep = Exclude<RestartStep, { kind: "rerun" }>;

/** Restarts the replicas of services in place, one at a time. See docs/explanations/applications.md. */
export class Restarts {
  readonly #options: RestartsOptions;

  constructor(options: RestartsOptions) {
    this.#options = options;
  }

  /**
   * Restarts an application's replicas, and yields the progress and the outcome. Stops at the first replica
   * that does not become ready, and reports its problem in the outcome. Throws `precondition` during a
   * rollout. Throws `unavailable`, before restarting anything, if a replica is not on a reachable node.
   */
  async *restart(application: string, options: RestartOptions): AsyncGenerator<RolloutMessage> {
    const { store, manager, appLocks } = this.#options;
    const run: Run = { ...options, application, action: `restart "${application}"`, generations: new Map() };
    // Take the application's lock and release it at once. Taking it fetches the records that the previous
    // command wrote on another node. Holding it during the restart would block deployments.
    await (await appLocks.take(application, run)).release();
    let problem: string | undefined;
    for (const step of this.#plan(run)) {
      run.signal.throwIfAborted();
      problem = yield* step.kind === "rerun" ? this.#rerun(step.ids, run) : this.#perform(step, run);
      if (problem !== undefined) break;
    }
    // Store the edits that the replicas now have, so that a failover right after this command keeps them.
    const unstored = await this.#options.storedCopies.update(application).then(() => [], (error) => [
      reasonOf(error),
    ]);
    // Wait until the rules for published ports are installed, because the client may connect at once.
    await manager.syncRoutes();
    const key = store.rollout(application)?.value.serving ?? "";
    const releases = store.revisions.get(application, key)?.services ?? [];
    const problems = problemsOf(releases, this.#observe(run));
    const warnings = problem === undefined
      ? [...problems.map(({ text }) => text), ...this.#unseenEdits(releases, run), ...unstored]
      : [];
    yield { event: { case: "outcome", value: { revision: BigInt(numberOf(key)), problem, warnings } } };
  }

  /** Returns the steps that {@linkcode restart} would take. Throws like it. */
  steps(application: string, options: RestartOptions): RestartStep[] {
    return this.#plan({
      ...options,
      application,
      action: `restart "${application}"`,
      generations: new Map(),
    });
  }

  /** Returns a warning for each path whose edits a restarted replica cannot have got. Users often restart to apply an edit. */
  #unseenEdits(releases: readonly ServiceRelease[], run: Run): string[] {
    const { instances } = this.#observe(run);
    return releases.flatMap(({ service, replicaIds }) => {
      const nodeNames = replicaIds.filter((id) => run.generations.has(id)).flatMap((id) =>
        instances.get(id)?.nodeName ?? []
      );
      return unseenEdits(service, { core: this.#options.core, nodeNames });
    });
  }

  #plan(run: Run): RestartStep[] {
    const { store, volumeRecords } = this.#options;
    const { services, action } = run;
    const releases = this.#serving(run);
    const observed = this.#observe(run);
    for (const name of services) findService(releases.map(({ service }) => service), name, action);
    const otherMembers = ({ id }: DesiredReplica) =>
      store.otherMembers(observed.instances.get(id)!.workload.sourceRequest!.replica!, volumeRecords).map((
        member,
      ) => member.id);
    const steps = restartSteps(releases, { ...observed, services, otherMembers });
    const inPlace = steps.filter((step) => step.kind !== "rerun");
    const unnamedOf = (ids: readonly string[]) =>
      releases.filter(({ replicaIds }) => replicaIds.some((id) => ids.includes(id)))
        .map(({ service }) => service.name).filter((name) => !services.includes(name));
    this.#options.dataImages.requireNamed(run.application, {
      resumed: unnamedOf(inPlace.map(({ replica }) => replica.id)),
      renewed: unnamedOf(steps.flatMap((step) => step.kind === "rerun" ? step.ids : [])),
      action,
    });
    for (const { replica } of inPlace) {
      checkHostRole(replica.release.service.template, run.client);
      checkEntry(replica.release.service.template, { ...run, store });
      const volumes = requestedVolumes(replica.release.service.template);
      requireCurrentVolumes(volumes, { store, volumeRecords, own: run.application });
      const absence = absenceOf(observed.instances.get(replica.id));
      if (absence === undefined) continue;
      const advice = "wait until it is back, or name the other services or replicas";
      throw cannot(action, "unavailable", `${nameOf(replica, run)}: ${absence}; ${advice}`);
    }
    return steps;
  }

  /** Returns the services of the serving revision. Throws if there is none, or if a rollout is about to replace it. */
  #serving({ application, action }: Run) {
    const { store } = this.#options;
    const record = store.record(application);
    if (record === undefined) throw notFound(application);
    if (record.isRemoving) throw cannot(action, "precondition", "it is being removed");
    if (outcomeOf(application, record.revision, store) === undefined) {
      throw cannot(action, "precondition", "it is rolling out; wait until the rollout has finished");
    }
    const key = store.rollout(application)?.value.serving;
    if (!key) {
      throw cannot(
        action,
        "precondition",
        `no rollout has succeeded yet; "${commandLine`hypercore start ${application}`}" tries again`,
      );
    }
    const revision = store.revisions.get(application, key);
    if (revision === undefined) throw notReceived(action, key);
    return revision.services;
  }

  /** Reruns finished replicas in new containers. Returns the problem if that rollout fails. */
  async *#rerun(ids: readonly string[], run: Run): AsyncGenerator<RolloutMessage, string | undefined> {
    const { changes } = this.#options;
    const { application, by, client, signal } = run;
    // Do nothing if none of these replicas belongs to the serving revision any more. Another command may have
    // replaced them in the meantime.
    const services = this.#serving(run).filter(({ replicaIds }) => replicaIds.some((id) => ids.includes(id)))
      .map(({ service }) => service.name);
    if (services.length === 0) return undefined;
    await this.#options.storeBeforeStart({ application, services });
    const change = await changes.rerun(application, ids, { by, client, signal });
    for await (
      const { event } of followRollout(application, change, { sources: this.#options, signal })
    ) {
      if (event?.case === "step") yield { event };
      if (event?.case === "outcome") return event.value.problem || undefined;
    }
  }

  /**
   * Performs one restart step and yields its progress. Returns the problem if the replica does not become
   * ready.
   */
  async *#perform(step: ReplicaStep, run: Run): AsyncGenerator<RolloutMessage, string | undefined> {
    const { kind, replica } = step;
    const { id, slot, release } = replica;
    // Skip the replica if a rollout has replaced it since the restart was planned.
    if (!this.#serving(run).some(({ replicaIds }) => replicaIds.includes(id))) return undefined;
    const progress = (state: string): RolloutMessage => {
      const text = [state, this.#observe(run).instances.get(id)?.nodeName].filter(Boolean).join(" on ");
      return { event: { case: "step", value: { service: release.service.name, slot, text } } };
    };
    if (kind !== "wait") yield progress("restarting");
    const problem = await this.#takeTurn(step, run);
    if (problem !== undefined) return `${nameOf(replica, run)}: ${problem}; no further replica is restarted`;
    if (kind !== "begin") yield progress("restarted");
  }

  /**
   * Performs a restart step under the application's lock for stateful sets. The lock keeps a concurrent
   * restart or move from stopping another of the application's replicas at the same time.
   */
  async #takeTurn(step: ReplicaStep, run: Run): Promise<string | undefined> {
    const { locks } = this.#options;
    const { application, signal } = run;
    const lock = await waitForLock(
      () => locks.take(setsLockKey(application), "a replica is being restarted"),
      signal,
    );
    try {
      const problem = step.kind === "wait" ? undefined : await this.#begin(step, run);
      return problem ?? (step.kind === "begin" ? undefined : await this.#wait(step, run));
    } finally {
      await lock.release(this.#observe(run).instances.get(step.replica.id)?.nodeId);
    }
  }

  async #begin({ replica: { id } }: ReplicaStep, run: Run): Promise<string | undefined> {
    const instance = this.#observe(run).instances.get(id);
    if (!instance?.isLive) return absenceOf(instance);
    // Skip a replica that is already starting, because its node would reject the restart.
    if (instance.workload.status === "starting") return undefined;
    run.generations.set(id, instance.workload.generation);
    return await this.#options.replicaStops.control(instance, { ...run, verb: "restart" }).then(
      () => undefined,
      reasonOf,
    );
  }

  async #wait({ replica: { id }, takesOver }: ReplicaStep, run: Run): Promise<string | undefined> {
    const { application, generations, signal } = run;
    const watch = new RestartWatch({
      generation: generations.get(id) ?? 0n,
      takesOver,
      beganMs: performance.now(),
    });
    for (;;) {
      const end = watch.observe(this.#observe(run).instances.get(id), performance.now());
      if (end !== undefined) return end.problem;
      await this.#options.watcher.next(application, { signal, timeoutMs: POLL_MS });
      signal.throwIfAborted();
    }
  }

  #observe({ application }: Run): Observed {
    return observe(this.#options.core.replicas(application), this.#options.store.rollout(application)?.value);
  }
}

function nameOf({ release, slot }: DesiredReplica, { application }: Run): string {
  return replicaName({ application, service: release.service.name, slot });
}
