import type { AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { ExecStartError } from "../../../runtime/io/exec_error.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { tagOf } from "../../../runtime/lib/error_tags.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import type { ClusterConfig } from "../../config.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { ClusterMoves } from "../../scheduling/moves/cluster_moves.ts";
import type { Placer } from "../../scheduling/placement/placer.ts";
import type { Replacement } from "../../scheduling/placement/replacement_check.ts";
import type { ScopeLimits } from "../../scheduling/placement/scope_limits.ts";
import { memberReports } from "../../scheduling/placement/share_writers.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { OnBehalf } from "../../rpc/principal.ts";
import { isMirrored } from "../../storage/volumes/core/mirroring.ts";
import { hasLiveMajority } from "../../storage/volumes/core/register.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppChanges } from "../changes/app_changes.ts";
import type { AppGarbage } from "../store/app_garbage.ts";
import { withManagedMounts } from "../../spec/directory_volumes.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppVolumes } from "../volumes/app_volumes.ts";
import type { StepFailure } from "../core/app_memory.ts";
import { type AppEffect, AppsCore, type AppsView } from "../core/apps_core.ts";
import type { LiveNode } from "../core/global_services.ts";
import type { AbsentPrimary, AppStep } from "../core/situation.ts";
import { conditionsOf, missesRecords, startsNothing } from "../../cluster/core/liveness/conditions.ts";
import { mountedImages } from "../../spec/mounted_images.ts";
import type { WorkloadCalls } from "../replica_calls.ts";
import { DataWitness, type DataWitnessOptions } from "./data_witness.ts";

/**
 * Maximum interval between two calls of {@linkcode AppsCore.tick}, in milliseconds. Limits the delay until a change of the system
 * clock is detected.
 */
const MAX_SLEEP_MS = 5_000;
/** Minimum delay before a call of {@linkcode AppsCore.tick}, milliseconds. Debounces changes, which often arrive together. */
const MIN_SLEEP_MS = 5;
/** Maximum number of lines in the log excerpt that is stored with a failed rollout. */
const LOG_LINES = 20;
/** Maximum length of the log excerpt that is stored with a failed rollout, characters. */
const MAX_LOG_LENGTH = 4_096;
const LOG_MS = 3_000;

/** Codes of non-retryable errors. */
const FINAL: readonly RuntimeError["code"][] = ["invalid", "not-found", "unauthenticated", "denied"];

export interface AppControllerOptions extends Pick<DataWitnessOptions, "knowsDatabases" | "log"> {
  nodeId: string;
  nodeName: string;
  store: AppStore;
  view: AppsView;
  changes: Pick<AppChanges, "replace" | "followNodes">;
  garbage: Pick<AppGarbage, "collect">;
  appVolumes: Pick<AppVolumes, "of">;
  homes: Pick<VolumeRecords["homes"], "assigned" | "assign">;
  placer: Pick<Placer, "place">;
  limits: Pick<ScopeLimits, "reserve">;
  /**
   * Throws `precondition` if the old replica's node could not start the new replica. The old replica must
   * then keep running.
   */
  checkReplacement(replacement: Replacement): Promise<void>;
  /** Stops or starts the process of a replica, as the commands `stop` and `start` do. */
  control(instance: ListedInstance, options: OnBehalf & { verb: "suspend" | "resume" }): Promise<void>;
  moves: Pick<ClusterMoves, "evict">;
  states: Pick<StateFetcher, "catchUp">;
  calls: WorkloadCalls;
  events: Pick<ClusterEvents, "emit">;
  signal: AbortSignal;
}

/** Driver of an {@linkcode AppsCore}: notifies it of changes, and performs the steps that it returns. */
export class AppController implements Disposable {
  readonly #options: AppControllerOptions;
  readonly #core: AppsCore;
  readonly #witness: DataWitness;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #dueMs = Infinity;

  constructor(options: AppControllerOptions) {
    this.#options = options;
    this.#core = new AppsCore({ selfId: options.nodeId, view: options.view });
    this.#witness = new DataWitness({
      ...options,
      footprintOf: (instance) => options.calls.footprint(instance),
      suspend: (instance) => this.#control(instance, "suspend"),
    });
    this.#arm(MAX_SLEEP_MS);
  }

  [Symbol.dispose](): void {
    clearTimeout(this.#timer);
  }

  /** Schedules the evaluation of an application after a change of its records or replicas. */
  wake(application: string): void {
    this.#core.changed(application);
    this.#arm(MIN_SLEEP_MS);
  }

  #arm(delayMs: number): void {
    const dueMs = performance.now() + delayMs;
    if (dueMs >= this.#dueMs || this.#options.signal.aborted) return;
    this.#dueMs = dueMs;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#tick(), delayMs);
  }

  #tick(): void {
    this.#dueMs = Infinity;
    if (this.#options.signal.aborted) return;
    const nowMs = Date.now();
    for (const effect of this.#core.tick(nowMs)) void this.#run(effect);
    this.#arm(Math.min(MAX_SLEEP_MS, Math.max(MIN_SLEEP_MS, this.#core.nextWakeMs() - nowMs)));
  }

  async #run(effect: AppEffect): Promise<void> {
    const { signal, log } = this.#options;
    const { application, key } = effect;
    let failure: StepFailure | undefined;
    try {
      await this.#perform(effect);
    } catch (error) {
      if (signal.aborted) return;
      const isFinal = error instanceof ExecStartError ||
        error instanceof RuntimeError && FINAL.includes(error.code);
      failure = { reason: reasonOf(error), isFinal, hasRun: tagOf(error) === "failed-after-start" };
      log.warn("a step of a rollout failed", { application, step: key, reason: failure.reason });
    }
    this.#core.done(effect, Date.now(), failure);
    this.#arm(MIN_SLEEP_MS);
  }

  async #perform(effect: AppEffect): Promise<void> {
    const { application, step } = effect;
    const { store, changes, placer, limits, moves, states, calls, nodeId, signal, log } = this.#options;
    const by = this.#author(application);
    switch (step.kind) {
      case "start": {
        const { id, request, generation, to, previousNodeId, lostNodeId, isReturning } = step;
        log.info("starting a replica", { application, service: request.replica?.service, id });
        // After a failed rollout, the serving revision may still bind-mount directories that have since
        // become managed directories. Mount their volumes instead.
        const managed = this.#options.store.directories.get(application).volumes.filter(({ volume }) =>
          !request.replica?.isGlobal && this.#options.view.primariesOf([volume]).length > 0
        );
        const { databases = [] } = store.revisions.get(application, request.replica!.revision) ?? {};
        request.replica!.watchesPeers = databases.length > 0 && this.#witness.isWatching(application);
        await using _reserved = await limits.reserve({ owner: application, id, request, action: "start it" });
        const placed = await placer.place(withManagedMounts(request, managed), {
          id,
          generation,
          to,
          previousNodeId,
          lostNodeId,
          exclude: lostNodeId === undefined ? undefined : new Set([lostNodeId]),
          isReturning,
          onTry: () => this.#witness.noteAttempt(application, id),
          onPull: ({ status, totalBytes }) => {
            if (status === "downloading" && this.#core.downloads(effect, totalBytes)) this.#arm(MIN_SLEEP_MS);
          },
          signal,
          by,
        });
        if (placed.nodeId !== nodeId) await states.catchUp(placed.nodeId);
        return;
      }
      case "pull": {
        const { id, nodeId: to, request } = step;
        await calls.pullImage(to, step, { by });
        for (const image of step.request ? mountedImages(step.request) : []) {
          await calls.pullImage(to, image, { by });
        }
        if (request !== undefined) await this.#options.checkReplacement({ id, request, to, signal, by });
        return;
      }
      case "stop":
        await calls.stopReplica(step.id, { by });
        return;
      case "halt": {
        const { id, nodeId: from, generation } = step;
        await moves.evict({ id, nodeId: from }, { generation: generation + 1, signal, by });
        if (from !== nodeId) await states.catchUp(from);
        return;
      }
      case "write":
        return await this.#write(application, step);
      case "replace":
        await changes.replace(application, step.ids);
        return;
      case "follow":
        return await changes.followNodes(application, step.ids);
      case "forget":
        this.#witness.forget(application);
        if (step.removesVolumes) await this.#removeVolumes(application, by);
        await this.#leaveHome(application, step);
        await store.forget(application);
    }
  }

  async #write(
    application: string,
    step: AppStep & { kind: "write" },
  ): Promise<void> {
    const { store, garbage, nodeName, events, log } = this.#options;
    const before = store.rollout(application)?.value;
    if (step.rollout.phase === "rolling") {
      this.#witness.noteWrite(application, { rollout: step.rollout, before });
    }
    const logs = step.logsOf === undefined ? step.rollout.logs : await this.#logs(step.logsOf);
    const { inquiry } = step;
    const isClean = inquiry && await this.#witness.confirms(application, inquiry) &&
      store.record(application)?.revision === step.rollout.revision;
    if (step.rollout.phase !== "rolling") this.#witness.forget(application);
    const { rollout, partial, crashing = [], paused = [] }: typeof step = isClean
      ? { kind: "write", rollout: inquiry.rollout }
      : step;
    await this.#tryControl(paused, "resume");
    // The inquiry takes seconds, in which another node may have begun the rollout of a later revision.
    if (inquiry && store.rollout(application)?.value.revision !== before?.revision) return;
    // Record the digests of the revision's images before marking the rollout as done. A rollback may follow
    // immediately, and it compares revisions by their image digests.
    // The stored rollout can be the finished one of the previous revision, if another node has rewritten it late.
    const wasDone = before?.phase === "done" && before.revision === rollout.revision;
    if (rollout.phase === "done" && !wasDone) await this.#pinImages(application, rollout);
    // Stop storing the rollout's progress if the application is being removed before it was ever exposed to
    // clients. A completed rollout would open its ports, and the removal relies on no client having reached
    // it.
    if (rollout.isWithheld && store.record(application)?.isRemoving) return;
    await this.#tryControl(crashing, "suspend");
    if (partial !== undefined) {
      await store.revisions.putPartial(application, { key: rollout.serving, value: partial });
    }
    await store.putRollout(application, { ...rollout, logs }, before);
    if (rollout.phase === "rolling" || rollout.phase === before?.phase) return;
    const number = numberOf(rollout.revision);
    const result = rollout.phase === "done" ? "receives requests" : `failed: ${rollout.problem}`;
    log.info("a rollout ended", {
      application,
      revision: number,
      phase: rollout.phase,
      reason: rollout.problem,
    });
    events.emit(
      nodeName,
      { case: "note", value: `revision ${number} of application "${application}" ${result}` },
      { name: application, isShared: true },
    );
    await garbage.collect(application);
  }

  /** Stops or starts the replicas of a failed update. Only logs an error, so that the rollout still ends. */
  async #tryControl(instances: readonly ListedInstance[], verb: "suspend" | "resume"): Promise<void> {
    await Promise.all(instances.map((instance) =>
      this.#control(instance, verb).catch(
        onFailure(this.#options.log).warn("cannot stop or start a replica", {
          id: instance.workload.id,
          verb,
        }),
      )
    ));
  }

  #control(instance: ListedInstance, verb: "suspend" | "resume"): Promise<void> {
    const { application } = instance.workload.sourceRequest!.replica!;
    return this.#options.control(instance, { verb, by: this.#author(application) });
  }

  async #pinImages(
    application: string,
    { revision, servingIds }: Pick<AppRollout, "revision" | "servingIds">,
  ) {
    const { store, view } = this.#options;
    const outdated = store.revisions.get(application, revision)?.services.flatMap((each) =>
      Object.keys(each.outdated)
    );
    const requests = view.replicas(application).filter(({ workload: { id } }) =>
      servingIds.includes(id) && !outdated?.includes(id)
    )
      .flatMap(({ workload: { sourceRequest } }) => sourceRequest ?? []);
    const digests = new Map(
      requests.map(({ replica, imageDigest }) => [replica?.service ?? "", imageDigest]),
    );
    await store.revisions.pinImages(application, revision, digests);
  }

  async #logs(id: string): Promise<string> {
    try {
      using deadline = new AbortScope([this.#options.signal], { timeoutMs: LOG_MS });
      const { signal } = deadline;
      return (await this.#options.calls.logs(id, { tail: LOG_LINES, signal })).slice(-MAX_LOG_LENGTH);
    } catch {
      return ""; // the logs are optional, because the reason for the failure is already known
    }
  }

  async #removeVolumes(application: string, by: string | undefined): Promise<void> {
    const { appVolumes, calls } = this.#options;
    for (const volume of appVolumes.of(application)()) {
      if (volume.keptFor === undefined) await calls.removeVolume(volume, { by });
    }
  }

  /**
   * Forgets the home node of a removed application, unless volumes remain or the project was migrated from
   * Docker. Only the last step of a removal knows that the volumes are gone.
   */
  async #leaveHome(application: string, { removesVolumes }: { removesVolumes: boolean }): Promise<void> {
    const { homes, appVolumes } = this.#options;
    const home = homes.assigned(application);
    // A home node without replicas was kept by an earlier attempt, which may since have deleted the revisions
    // that name the volumes.
    if (home === undefined || Object.keys(home.replicas).length === 0) return;
    const isKept = home.isMovedIn || (!removesVolumes && appVolumes.of(application)().length > 0);
    await homes.assign(application, isKept ? { ...home, replicas: {} } : undefined);
  }

  /** Returns the client that created the desired revision, for the audit logs of other nodes. */
  #author(application: string): string | undefined {
    const { store } = this.#options;
    return store.revisions.get(application, store.record(application)?.revision ?? "")?.createdBy ||
      undefined;
  }
}

/** Lifetime of the cached ranking of the live nodes, in milliseconds. */
const RANKING_MS = 1_000;
/** Only this many live nodes, those ranked highest for an application, can become its controller. */
const MAX_RANK = 3;

export interface LiveAppsViewOptions {
  nodeId: string;
  config: Pick<ClusterConfig, "quorum">;
  store: AppStore;
  core: Pick<
    ClusterCore,
    "nodes" | "reads" | "replicas" | "isStopped" | "unreachable" | "hasMajority" | "hasJoined" | "headcount"
  >;
  enrolled: Pick<EnrolledNodes, "isDenied" | "everyone">;
  volumeRecords: Pick<VolumeRecords, "holders" | "registers" | "declaredBy">;
  recordSync: Pick<RecordSync, "isBehind">;
  limits: Pick<ScopeLimits, "shortage">;
  /** Reports whether the machine of an unreachable node still responds. */
  isMachineUp(nodeId: string): boolean;
}

/** Implementation of {@linkcode AppsView} that reads this node's records and its view of the cluster. */
export class LiveAppsView implements AppsView {
  readonly #options: LiveAppsViewOptions;
  #ranking: { nodes: Rendezvous; atMs: number } | undefined;

  constructor(options: LiveAppsViewOptions) {
    this.#options = options;
  }

  names = () => [...this.#options.store.names];
  record = (application: string) => this.#options.store.record(application);
  origin = (application: string) => this.#options.store.origin(application);
  rollout = (application: string) => this.#options.store.rollout(application);
  revision = (application: string, key: string) => this.#options.store.revisions.get(application, key);
  replicas = (application: string) => this.#options.core.replicas(application);
  isStopped = (id: string) => this.#options.core.isStopped(id);
  declaredBy = (slotId: string) => this.#options.volumeRecords.declaredBy(slotId);
  shortage: AppsView["shortage"] = (application, starts) =>
    this.#options.limits.shortage(application, starts);
  isLive = (nodeId: string) => this.#options.core.unreachable([nodeId]).length === 0;

  isCordoned(nodeId: string): boolean {
    return this.#options.core.nodes().find(({ id }) => id === nodeId)?.header?.cordoned === true;
  }

  liveNodes(): LiveNode[] {
    const { core, enrolled } = this.#options;
    return core.nodes().flatMap(({ id, name, life, kind, member, header }) => {
      if (life !== "live" || kind !== "hypercore" || header === undefined || enrolled.isDenied(id)) return [];
      return { id, name, tags: { ...member?.tags, ...header.tags }, cordoned: header.cordoned };
    });
  }

  primariesOf(volumes: readonly string[]): string[] {
    return volumes.flatMap((name) => this.#options.volumeRecords.holders(name)).map(({ nodeId }) => nodeId);
  }

  absentPrimary(volumes: readonly string[]): AbsentPrimary | undefined {
    const { core, enrolled, volumeRecords } = this.#options;
    const registers = volumes.flatMap((name) => volumeRecords.registers(name));
    const primaries = this.primariesOf(volumes);
    const mirrored = registers.filter(isMirrored);
    const ailing = mirrored.length < registers.length
      ? undefined
      : mirrored.find(({ holder }) => startsNothing(core.reads.conditions(holder)))?.holder;
    const [nodeId = ailing] = core.unreachable(primaries);
    if (nodeId === undefined) return undefined;
    const life = core.nodes().find(({ id }) => id === nodeId)?.life;
    return {
      nodeId,
      hasMirrors: mirrored.length > 0,
      hasUnmounted: mirrored.some(({ mirroring }) => mirroring!.isClean),
      lacksMajority: mirrored.some((value) => !hasLiveMajority(value, this.isLive)),
      hasFailed: (life === "live" && nodeId === ailing) || life === "failed" || life === "stale" ||
        enrolled.isDenied(nodeId),
    };
  }

  absentNodes(): ReturnType<AppsView["absentNodes"]> {
    return memberReports(this.#options).filter(({ isLive }) => !isLive)
      .map((report) => ({ ...report, isMachineUp: this.#options.isMachineUp(report.id) }));
  }

  rank(application: string): number {
    const nowMs = performance.now();
    if (this.#ranking === undefined || nowMs - this.#ranking.atMs > RANKING_MS) {
      const live = this.#options.core.nodes().filter(({ life, kind }) =>
        life === "live" && kind === "hypercore"
      );
      // The node that controls an application must store the rollout's progress and call other nodes, so
      // leave out nodes whose faults prevent that. If no node is left, use all live nodes.
      const able = live.filter((node) => !missesRecords(conditionsOf(node)));
      const ids = (able.length > 0 ? able : live).map(({ id }) => id);
      this.#ranking = { nodes: new Rendezvous(ids), atMs: nowMs };
    }
    const rank = this.#ranking.nodes.position(`app/${application}`, this.#options.nodeId, { most: MAX_RANK });
    return rank < 0 || rank >= MAX_RANK ? Infinity : rank;
  }

  get isCurrent(): boolean {
    const { core, recordSync } = this.#options;
    return !recordSync.isBehind && (core.hasJoined || core.headcount.alive <= 1);
  }

  get hasQuorum(): boolean {
    return this.#options.config.quorum === "any" || this.#options.core.hasMajority;
  }
}
