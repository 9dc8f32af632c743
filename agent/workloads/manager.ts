import { isOneOf } from "../../runtime/lib/one_of.ts";
import { untilAborted } from "../../runtime/lib/async.ts";
import type { BackupPolicy, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { PreviewRequest, PreviewResponse } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import type { ClaimRules } from "../../runtime/contract/network_rules.ts";
import type { ContainerEngine, CreateOptions, Footprint } from "../../runtime/engine.ts";
import { cannot, RuntimeError } from "../../runtime/lib/errors.ts";
import { isAnonymous } from "../../runtime/volumes/generated_names.ts";
import type { VolumeFilter } from "../../runtime/volumes/mod.ts";
import type { PortFailure } from "../proxy/mod.ts";
import { parseBackup } from "../spec/backup_plan.ts";
import { type LimitUse, MAX_GRACE_MS } from "../spec/limits.ts";
import { parseIdOrName, parseSpawn, type WorkloadSpec } from "../spec/mod.ts";
import { volumeNames } from "../spec/mounts.ts";
import { isOfGroup } from "../spec/service_groups.ts";
import type { Admission, Capacity, Usage } from "./admission.ts";
import { WorkloadContext, type WorkloadManagerOptions } from "./context.ts";
import { DiskWatch, type DiskWatchOptions } from "./disk_watch.ts";
import { Expiry } from "./expiry.ts";
import {
  awaitUsers,
  interruptWorkload,
  restartWorkload,
  resumeUsers,
  stopInPlace,
  stopVolumeUsers,
} from "./interruptions.ts";
import { makeExitFinal } from "./final_exit.ts";
import { backupLabels, requestLabels, SEALED_LABEL, UNNAMED_LABELS } from "./labels.ts";
import { type PauseWork, type ResumingWork, whilePaused } from "./pause.ts";
import { preview } from "./preview.ts";
import { domainUrl, workloadUrl } from "./routes.ts";
import { RuleUpdates } from "./rule_updates.ts";
import { pauseSandbox, resumeSandbox } from "./sandbox_pause.ts";
import { ScopeSuspension } from "./scope_suspension.ts";
import { shutDown } from "./shutdown.ts";
import { Sleeper } from "./sleep/mod.ts";
import { allocationOf } from "./sleep/sleep_plan.ts";
import { checkNode, dryRun, spawnWorkload, type WorkloadStart } from "./spawner.ts";
import { findListeners } from "./health/listeners.ts";
import { findDatabaseServers } from "./shared_data.ts";
import { changeSources } from "./source_changes.ts";
import type { StartFailures } from "./start_failures.ts";
import { type StopOptions, stopWorkload } from "./stopper.ts";
import { Supervisor } from "./supervisor.ts";
import { giveWorkload, type HoldOptions, holdWorkload, releaseHold, renewHold } from "./transfer/hold.ts";
import type { ListedVolume, VolumeUser } from "./volume_provider.ts";
import type { Successor, Workload, WorkloadBackup, WorkloadEvent } from "./workload.ts";
import { replicaName } from "../spec/replica_name.ts";
import { needsLease } from "../spec/failover.ts";
import { decideNow, type IncomingMove, undecidedMoves } from "./transfer/takeover.ts";
import { usersOfAny, volumesOf } from "./workload_volumes.ts";
import { removeUnclaimed, yieldingIds } from "./unclaimed_members.ts";

/** A volume of this node. */
export interface NodeVolume extends ListedVolume {
  /** Id of the workload that uses the volume. Absent if no workload uses it. */
  usedBy?: string;
}

/**
 * Spawns, stops, restarts and routes the workloads of this node. Stores their persistent state only in container labels, from which
 * a restarted agent recovers it.
 */
export class WorkloadManager implements AsyncDisposable {
  readonly #context: WorkloadContext;
  readonly #supervisor: Supervisor;
  readonly #suspension: ScopeSuspension;
  readonly #sleeper: Sleeper;
  readonly #expiry: Expiry;
  readonly #rules: RuleUpdates;
  #supervising?: Promise<void>;

  constructor(options: WorkloadManagerOptions) {
    this.#context = new WorkloadContext(options);
    this.#supervisor = new Supervisor(this.#context);
    this.#sleeper = new Sleeper(this.#context);
    this.#expiry = new Expiry(this.#context);
    this.#rules = new RuleUpdates(this.#context);
    this.#suspension = new ScopeSuspension(this.#context, {
      supervisor: this.#supervisor,
      expiry: this.#expiry,
    });
  }

  /** Adopts running workloads and begins to handle containerd's events. Resolves after the first reconciliation with containerd. */
  async start(signal: AbortSignal): Promise<void> {
    const ready = Promise.withResolvers<void>();
    this.#supervising = this.#supervisor.run(ready.resolve);
    await untilAborted(ready.promise, signal);
  }

  /**
   * Checks whether this node currently admits any workloads, and workloads with `runtime` if that is given.
   * Rejects with the reason if it does not. See {@linkcode checkNode}.
   */
  checkNode(runtime?: Workload["spec"]["runtime"]): Promise<void> {
    return checkNode(this.#context, runtime);
  }

  /** Checks whether this node would admit a spawn request, without creating anything. Rejects if it would not. */
  dryRun(request: VmSpawnRequest): Promise<void> {
    return dryRun(this.#context, request);
  }

  /**
   * Returns the signature rules that a request's image must satisfy on this node, or undefined if there are
   * none. Throws if a policy rejects the request.
   */
  async requiredSignatures(request: VmSpawnRequest): Promise<Admission["signatures"]> {
    const { node, policies } = this.#context.options;
    const { own } = await policies.choose(request);
    const workload = { ...parseSpawn(request, node), id: request.workloadId || undefined };
    return policies.admit(own, workload, { isDryRun: true }).signatures;
  }

  /** Filters `paths` down to the ones that exist on this node and that workloads may mount. */
  findSources(paths: readonly string[], application?: string): Promise<string[]> {
    return this.#context.options.volumes.findSources(paths, application);
  }

  /**
   * Returns which of several spawn requests this node would admit, and its remaining capacity. Creates
   * nothing. See {@linkcode preview}.
   */
  preview(request: PreviewRequest, pendingGrants?: readonly string[]): Promise<PreviewResponse> {
    return preview(this.#context, request, pendingGrants);
  }

  /** Returns the footprint of a replica's container. Peers that are services of the cluster appear as "APP/SERVICE". */
  async footprint(id: string, signal: AbortSignal): Promise<Footprint> {
    const { engine, later: { discovery } } = this.#context.options;
    const { areFilesUnchanged, peers } = await engine.footprint(id, { signal });
    return {
      areFilesUnchanged,
      peers: discovery && peers?.flatMap((peer) => discovery.directory.ownersOf(peer)),
    };
  }

  forgetFootprint(id: string): void {
    this.#context.options.engine.forgetFootprint(id);
  }

  /** Returns those of the given workloads that listen on a socket; see {@linkcode findListeners}. */
  findListeners(ids: readonly string[]): Promise<string[]> {
    return findListeners(this.#context, ids);
  }

  /** Returns those of the given workloads that have a database's files in a writable mount. */
  findDatabaseServers(ids: readonly string[]): Promise<string[]> {
    return findDatabaseServers(this.#context, ids);
  }

  /**
   * Spawns a workload. Resolves once it is running and its routes are open. If a step fails, rolls back and throws
   * {@linkcode RuntimeError}.
   */
  spawn(request: VmSpawnRequest, options: CreateOptions & WorkloadStart = {}): Promise<Workload> {
    return spawnWorkload(this.#context, request, options);
  }

  /**
   * Watches the disk until disposed, and stops workloads that use too much space; see {@linkcode DiskWatch}.
   */
  watchDisk(options: DiskWatchOptions): AsyncDisposable {
    return new DiskWatch(this.#context, options, this.#supervisor);
  }

  /**
   * Restarts a workload that is backing off without waiting for the delay; see {@linkcode
   * Supervisor.endBackoff}. Ignores an unknown id.
   */
  endBackoff(id: string): void {
    this.#supervisor.endBackoff(id);
  }

  /** Reports that the firewall drops new connections of the container with this address. */
  reportRefusedConnections(address: string, reason: string): void {
    const id = this.at(address)?.id;
    if (id === undefined) return;
    this.#context.options.log.warn(
      "dropping new connections of a workload that has reached a connection limit",
      { id, reason },
    );
    this.#context.emit("connections-dropped", id, reason);
  }

  /** See {@linkcode RuleUpdates.applyPolicies}. */
  applyNetworkPolicies(options?: { isFirst?: boolean }): void {
    this.#rules.applyPolicies(options);
  }

  /** See {@linkcode RuleUpdates.applyContainment}. */
  applyContainment(application?: string): void {
    this.#rules.applyContainment(application);
  }

  /** See {@linkcode RuleUpdates.restrictEgress}. */
  restrictEgress(workload: Workload, claimed: ClaimRules): Promise<void> {
    return this.#rules.restrictEgress(workload, claimed);
  }

  /** Stops and removes a workload. Throws `not-found`. */
  stop(idOrName: string, options: StopOptions = {}): Promise<void> {
    const { graceMs } = options;
    if (graceMs !== undefined && graceMs > MAX_GRACE_MS) {
      throw cannot(`accept grace_ms "${graceMs}"`, "invalid", `at most ${MAX_GRACE_MS}`);
    }
    return stopWorkload(this.#context, this.get(idOrName), options);
  }

  /**
   * Runs `work` while one or more workloads are paused, together with all other workloads that share their
   * volumes. `work` receives a signal that aborts after `MAX_PAUSE_MS` (`agent/spec/limits.ts`). `onIdle` is
   * awaited just before the pause. Throws `not-found`.
   */
  whilePaused(ids: string | readonly string[], work: ResumingWork, onIdle?: PauseWork): Promise<void> {
    return whilePaused(this.#context, [ids].flat(), { work, onIdle });
  }

  /**
   * Changes the backup settings of a workload, which keeps running. If `policy` is undefined, backups are
   * turned off. Throws `invalid`.
   */
  async changeBackups(workload: Workload, policy: BackupPolicy | undefined): Promise<void> {
    const { queue, options: { engine } } = this.#context;
    await queue.run(workload.id, async () => {
      if (!workload.record.isComplete || workload.phase === "stopping") return;
      const plan = parseBackup(policy);
      await engine.setLabels(workload.id, backupLabels(policy));
      workload.changeBackups(policy, plan);
    });
  }

  /** Encrypts, in the background, the labels of the workloads whose containers store them unencrypted. */
  sealLabels(): void {
    const { workloads, queue, options: { engine, labelCipher } } = this.#context;
    for (const workload of workloads.values()) {
      const { id, record: { request: { labels } } } = workload;
      if (Object.keys(labels).length === 0 || workload.container?.labels[SEALED_LABEL]) continue;
      this.#context.background(
        "cannot encrypt the labels of a workload",
        id,
        () =>
          queue.run(id, async () => {
            if (workloads.get(id) !== workload || workload.phase === "stopping") return;
            await labelCipher.prepare(labels);
            await engine.setLabels(id, requestLabels(workload.record.request, labelCipher));
          }),
      );
    }
  }

  /** Makes the next exit of a replica's program final; see {@linkcode makeExitFinal}. */
  makeExitFinal(workload: Workload): Promise<void> {
    return makeExitFinal(this.#context, workload);
  }

  /** Changes which host paths a workload mounts; see {@linkcode changeSources}. */
  changeSources(workload: Workload, options: Parameters<typeof changeSources>[2]): Promise<void> {
    return changeSources(this.#context, workload, options);
  }

  /**
   * Stops the processes of the workloads that mount one of these volumes; see {@linkcode stopVolumeUsers}.
   * `reason` is shown to the operator.
   */
  async stopVolumeUsers(names: readonly string[], reason: string): Promise<void> {
    await stopVolumeUsers(this.#context, { names, reason });
  }

  /** Restarts the processes that {@linkcode stopVolumeUsers} has stopped. */
  resumeUsers(names: readonly string[]): Promise<void> {
    return resumeUsers(this.#context, names);
  }

  /**
   * Waits until the workloads that mount these volumes are running and healthy; see {@linkcode awaitUsers}.
   */
  awaitUsers(names: readonly string[], signal: AbortSignal): Promise<string[]> {
    return awaitUsers(this.#context, { names, signal });
  }

  /** Records the result of a workload's backup. Emits an event when backups fail for a new reason, and when they succeed again. */
  backedUp(id: string, { atMs, problem, reasonOffset, nodes }: WorkloadBackup): void {
    const workload = this.find(id);
    if (workload?.spec.backup === undefined) return;
    const before = workload.backup;
    workload.setBackup({ atMs: atMs ?? before?.atMs, problem, reasonOffset, nodes });
    if (problem !== "" && problem !== before?.problem) this.#context.emit("backup-failed", id, problem);
    if (problem === "" && before?.problem) {
      this.#context.emit("backed-up", id, "backups of its volumes succeed again");
    }
  }

  /**
   * Removes the name of a workload that has lost a name conflict. Returns the removed name; undefined if the workload has no name
   * or does not exist.
   */
  async loseName(id: string): Promise<string | undefined> {
    const { workloads, queue, ledger, options: { engine } } = this.#context;
    return await queue.run(id, async () => {
      const workload = workloads.get(id);
      const name = workload?.spec.name;
      if (workload === undefined || name === undefined) return undefined;
      await engine.setLabels(id, UNNAMED_LABELS);
      workload.loseName();
      ledger.adopt(id, allocationOf(workload));
      await this.#context.syncRoutes();
      return name;
    });
  }

  /** Returns this node's volumes, or the wanted ones, each with the workload that uses it. */
  async volumes(isWanted?: VolumeFilter): Promise<NodeVolume[]> {
    const volumes = await this.#context.options.volumes.list(isWanted);
    return volumes.map((volume) => {
      const usedBy = this.#volumeOwner(volume.name);
      // To say who uses the volume, prefer the names of the replicas that mount it now. The volume's own
      // metadata names the last workload that mounted it, which can be a job that no longer exists.
      const names = this.usersOf(volume.name).flatMap(({ spec }) =>
        spec.replica ? replicaName(spec.replica) : []
      );
      const isOutdated = names.length > 0 && !names.includes(volume.workload);
      return { ...volume, usedBy, workload: isOutdated ? names[0] : volume.workload };
    });
  }

  /**
   * Returns the workloads that mount a volume and have not exited for good, plus any that are moving with the
   * volume.
   */
  usersOf(name: string): Workload[] {
    return usersOfAny(this.#context, [name]);
  }

  /** The starts that have failed on this node recently. */
  get startFailures(): StartFailures {
    return this.#context.startFailures;
  }

  /** Returns the workloads that have volumes and have not exited for good. */
  volumeUsers(): VolumeUser[] {
    return [...this.#context.workloads.values()].flatMap(({ id, spec, record, phase, container }) => {
      const volumes = volumeNames(spec.mounts);
      if (volumes.length === 0 || record.outcome !== undefined) return [];
      const mayFailOver = needsLease(record.request, { isMirrored: this.isMirrored({ spec }) });
      const isRunning = phase === "running" || (phase === "sleeping" && container?.status === "suspended");
      const user = { id, volumes, mayFailOver, isRunning };
      // Groups matter only for leases and mounts, which begin after the applications are known.
      const group = spec.replica && this.#context.options.later.apps?.groupOf(spec.replica);
      const isAlone = group === undefined || (group.services.length <= 1 && group.slotIds.length <= 1);
      return isAlone ? user : { ...user, isOfGroup: (name: string) => isOfGroup(name, group) };
    });
  }

  /** Reports whether a workload has volumes, and all are mirrored. */
  isMirrored({ spec }: Pick<Workload, "spec">): boolean {
    return this.#context.options.volumes.areMirrored(spec.mounts);
  }

  /**
   * Returns a warning if a standalone workload's volumes have fewer copies than it requested. For a replica,
   * the deployment plan has that warning instead.
   */
  copyWarnings({ spec }: Workload): string[] {
    if ((spec.volumeCopies ?? spec.volumeMinCopies) === undefined || spec.replica !== undefined) return [];
    const warning = this.#context.options.volumes.copyWarning(spec.mounts, spec);
    return warning === undefined ? [] : [warning];
  }

  /**
   * Returns the notice that a workload's volumes were restored from a backup. Empty if they were not, or if
   * the notice was acknowledged.
   */
  restoreNotice({ spec }: Workload): string {
    return this.#context.options.volumes.restoreNotices(spec.mounts).join("; ");
  }

  /** Stops a workload's process and restarts it as soon as possible; see {@linkcode interruptWorkload}. */
  async interrupt(id: string, options: { reason: string; graceMs: number; wakes?: boolean }): Promise<void> {
    await interruptWorkload(this.#context, this.get(id), options);
  }

  /** Stops a workload's process for good, and keeps its files; see {@linkcode Supervisor.fail}. */
  fail(id: string, options: { reason: string; graceMs: number }): Promise<void> {
    return this.#supervisor.fail(id, options);
  }

  /** Deletes a volume of this node and its data. Throws `precondition` while a workload uses it. */
  async removeVolume(name: string): Promise<void> {
    const owner = this.#volumeOwner(name);
    if (owner !== undefined) {
      throw cannot(`remove volume "${name}"`, "precondition", `workload ${owner} uses it`);
    }
    await this.#context.options.ballast?.makeSpace("removal");
    await this.#context.options.volumes.remove(name);
  }

  /**
   * Stops and removes the workloads that use a volume, because this node's copy of the volume is outdated.
   * `reason` is shown to the operator.
   */
  async evict(name: string, reason: string): Promise<void> {
    const users = this.usersOf(name);
    await Promise.all(users.map((workload) => stopWorkload(this.#context, workload, { replaced: reason })));
  }

  /** Restarts a workload in place by id or name; see {@linkcode restartWorkload}. */
  restart(idOrName: string, { graceMs }: { graceMs?: number } = {}): Promise<void> {
    return restartWorkload(this.#context, this.get(idOrName), {
      appliesEdits: true,
      graceMs: graceMs && Math.min(graceMs, MAX_GRACE_MS),
    });
  }

  /** Stops the process of a workload until {@linkcode resume}; see {@linkcode stopInPlace}. */
  suspend(idOrName: string, { graceMs }: { graceMs?: number } = {}): Promise<void> {
    return stopInPlace(this.#context, this.get(idOrName), {
      graceMs: graceMs && Math.min(graceMs, MAX_GRACE_MS),
    });
  }

  /**
   * Starts a stopped workload. Does nothing if it is already starting, running or sleeping. Throws the same
   * errors as {@linkcode restart}.
   */
  async resume(idOrName: string, { appliesEdits }: { appliesEdits?: boolean } = {}): Promise<void> {
    const workload = this.get(idOrName);
    if (!isOneOf(workload.phase, ["starting", "running", "sleeping"])) {
      await restartWorkload(this.#context, workload, { appliesEdits });
    }
  }

  /** Stops and starts workloads as the suspensions of their scopes demand; see {@linkcode ScopeSuspension.apply}. */
  applySuspensions(): boolean {
    return this.#suspension.apply();
  }

  /** Postpones the end of a workload's time to live; see {@linkcode Expiry.extend}. */
  extend(idOrName: string, seconds?: number): Promise<number> {
    return this.#expiry.extend(this.get(idOrName), seconds);
  }

  /**
   * Extends a workload's life to at least `untilMs`; see {@linkcode Expiry.extendUntil}. Does nothing if this
   * node does not have the workload.
   */
  async extendUntil(id: string, untilMs: number): Promise<void> {
    const workload = this.find(id);
    if (workload !== undefined) await this.#expiry.extendUntil(workload, untilMs);
  }

  /** Returns the names of a workload's volumes, including those that its image declares. */
  volumesOf(workload: Workload): Promise<string[]> {
    return volumesOf(this.#context, workload);
  }

  /**
   * Stops the processes of a workload, and of the workloads that share its volumes, so that the last changes
   * of the volumes can be copied to another node. They stay stopped under a lease, called a hold; see
   * {@linkcode holdWorkload}.
   */
  hold(id: string, options: HoldOptions): Promise<number> {
    return holdWorkload(this.#context, this.get(id), options);
  }

  /**
   * Renews the lease that keeps a moving workload stopped while another node copies its volumes. If `leaseMs`
   * is 0, ends the lease, so that the workload starts again here. Throws `precondition` if there is no such
   * lease to renew.
   */
  renewHold(id: string, successor: Successor & { leaseMs: number }): void {
    if (successor.leaseMs === 0) releaseHold(this.#context, id, successor);
    else renewHold(this.#context, this.get(id), successor);
  }

  /**
   * Completes a move on the source node: hands a workload that was stopped for the move over to its new
   * instance on another node. Returns false if this node keeps the workload or does not have it.
   */
  async give(id: string, successor: Successor): Promise<boolean> {
    const workload = this.find(id);
    return workload !== undefined && await giveWorkload(this.#context, workload, successor);
  }

  /**
   * Returns the moves of workloads from the given nodes to this node whose outcome is still unknown; see
   * {@linkcode undecidedMoves}.
   */
  undecidedMoves(nodeIds: readonly string[], signal: AbortSignal): Promise<IncomingMove[]> {
    return undecidedMoves(this.#context, { nodeIds, signal });
  }

  /**
   * Completes or reverts a move of a workload to this node whose outcome was still unknown, without waiting
   * for the next retry; see {@linkcode decideNow}. Does nothing if this node does not have the workload.
   */
  async decideMove(id: string): Promise<void> {
    const workload = this.find(id);
    if (workload?.record.takenFrom !== undefined) await decideNow(this.#context, workload);
  }

  /**
   * Wakes a workload if it sleeps, and keeps it awake until the result is disposed of. Throws `exhausted` if the node has too
   * little free CPU or memory.
   */
  keepAwake(id: string): Promise<Disposable> {
    return this.#sleeper.keepAwake(this.get(id));
  }

  #volumeOwner(name: string): string | undefined {
    const { ledger, workloads } = this.#context;
    const creator = isAnonymous(name) ? workloads.get(name.split(".")[0]) : undefined;
    return creator?.id ?? ledger.volumeOwner(name);
  }

  /** Returns a workload by id or name. Throws `invalid` or `not-found`. */
  get(idOrName: string): Workload {
    const key = parseIdOrName(idOrName);
    const { workloads } = this.#context;
    const workload = workloads.get(key) ?? [...workloads.values()].find((each) => each.spec.name === key);
    if (workload !== undefined) return workload;
    throw cannot(`find workload "${key}"`, "not-found", "no such id or name on this node");
  }

  /** Reports whether an operation on a workload, such as a start or a stop, is in progress or queued. */
  isBusy(id: string): boolean {
    return this.#context.queue.isBusy(id);
  }

  /** Returns a workload by id; undefined if it does not exist. */
  find(id: string): Workload | undefined {
    return this.#context.workloads.get(id);
  }

  /** Returns the running, paused or stopping workload with this IP address; undefined if there is none. */
  at(address: string): Workload | undefined {
    return this.#context.workloads.values().find((workload) =>
      isOneOf(workload.phase, ["running", "paused", "stopping"]) && workload.address === address
    );
  }

  /** Returns all workloads, oldest first. */
  list(): Workload[] {
    const all = [...this.#context.workloads.values()];
    return all.sort((a, b) => a.record.createdAtMs - b.record.createdAtMs || (a.id < b.id ? -1 : 1));
  }

  /**
   * Returns the URL of a workload or service (see {@linkcode workloadUrl}); empty if it exposes no ports. If the spec has no name,
   * the host name contains `id` instead.
   */
  url(
    { id, spec }: { id: string; spec: Pick<WorkloadSpec, "ports" | "ownPorts"> & Partial<WorkloadSpec> },
  ): string {
    return workloadUrl({ ...spec, id: spec.name ?? id }, this.#context.options.node);
  }

  /** Returns the URL of a workload or service at one of its custom domains. `spec` contains its ports. */
  domainUrl(domain: string, spec: Pick<WorkloadSpec, "ports" | "ownPorts">): string {
    return domainUrl(domain, spec, this.#context.options.node);
  }

  /** Updates the proxy's routes and the published ports. Must be called after changes to the routes of other nodes. */
  syncRoutes(): Promise<void> {
    return this.#context.syncRoutes();
  }

  /** Host ports of the cluster's workloads that this node cannot open. */
  get portFailures(): readonly PortFailure[] {
    return this.#context.routes.failures;
  }

  /** Yields workload events that occur after the call. */
  watch(signal: AbortSignal): AsyncIterable<WorkloadEvent> {
    return this.#context.events.watch(AbortSignal.any([signal, this.#context.closing.signal]));
  }

  /** Number of event subscribers that were disconnected because they were too slow. */
  get readersCutOff(): number {
    return this.#context.events.cutOff;
  }

  get capacity(): Capacity {
    return this.#context.ledger.capacity;
  }

  /** The reserved resources, without those of the members of pools that would give way. */
  get usage(): Usage {
    return this.#context.ledger.usageWithout(new Set(yieldingIds(this.#context)));
  }

  /** How many more addresses the node can give to workloads now. */
  get freeAddresses(): number {
    const { addresses, usage } = this.#context.ledger;
    return addresses.max - usage.addresses;
  }

  /** Publishes that a member of a pool has been claimed, and begins its time to live. */
  publishClaim(workload: Workload): void {
    this.#context.changed(workload);
    this.#context.emit("claimed", workload, "a client has claimed it");
  }

  /** See {@linkcode Supervisor.listedIds}. */
  get listedIds(): ReadonlySet<string> {
    return this.#supervisor.listedIds;
  }

  /** Calls `adopt` with each present workload, and with each one that a later reconciliation finds in containerd. */
  forEachAdopted(adopt: (workload: Workload) => void): void {
    this.#context.onAdopted = adopt;
    for (const workload of this.#context.workloads.values()) {
      adopt(workload);
      this.#expiry.follow(workload);
    }
  }

  /** Replaces and stores a sandbox's expiry time, in milliseconds since the epoch. It may be earlier than before. */
  async setExpiry(workload: Workload, atMs: number): Promise<void> {
    workload.setExpiry(atMs);
    await this.#expiry.extendUntil(workload, atMs);
  }

  /** See {@linkcode pauseSandbox}. */
  pauseSandbox(workload: Workload): Promise<void> {
    return pauseSandbox(this.#context, workload);
  }

  /** See {@linkcode resumeSandbox}. */
  resumeSandbox(workload: Workload, lifeMs: number): Promise<void> {
    return resumeSandbox(this.#context, workload, lifeMs);
  }

  /** Removes those of these workloads that are unclaimed members of pools, in the background. */
  removeUnclaimed(ids: readonly string[]): void {
    removeUnclaimed(this.#context, ids);
  }

  /** Returns the resources that are still free for more workloads. */
  room(): Usage & { unclaimedBytes: number } {
    const { ledger } = this.#context;
    return { ...ledger.room(new Set(yieldingIds(this.#context))), unclaimedBytes: ledger.unclaimedBytes };
  }

  /** Measures the memory usage of each workload, in MiB by workload id. */
  usedMemoryMib(): Record<string, number> {
    return this.#context.memory.usedMib(this.#context.workloads.keys());
  }

  /** The usage and maximum of each resource that admission checks. */
  get limits(): LimitUse[] {
    return this.#context.ledger.limits;
  }

  /** Stops the processes of all workloads because the machine shuts down; see {@linkcode shutDown}. */
  shutDown(): Promise<void> {
    return shutDown(this.#context);
  }

  /** Aborts operations in progress. Containers keep running and are adopted by the next agent. */
  async [Symbol.asyncDispose](): Promise<void> {
    const { closing, workloads, queue, routes } = this.#context;
    closing.abort(cannot("go on", "canceled", "the agent is stopping"));
    for (const workload of workloads.values()) workload.setTimer(undefined);
    this.#sleeper[Symbol.dispose]();
    this.#expiry[Symbol.dispose]();
    await this.#context.health[Symbol.asyncDispose]();
    await this.#supervising;
    await queue.idle();
    await routes[Symbol.asyncDispose]();
    for (const workload of workloads.values()) workload.setTimer(undefined);
  }
}

/**
 * Resolves an id or name to the workload's id, in order to read the workload's log. Also finds a recently
 * removed workload whose log still exists. If there is no such workload, throws `not-found`.
 */
export async function logOwner(
  idOrName: string,
  { manager, engine }: { manager: Pick<WorkloadManager, "get">; engine: Pick<ContainerEngine, "findLog"> },
): Promise<string> {
  try {
    return manager.get(idOrName).id;
  } catch (error) {
    const isUnknown = error instanceof RuntimeError && error.code === "not-found";
    const found = isUnknown ? await engine.findLog(idOrName) : undefined;
    if (found === undefined) throw error;
    return found.id;
  }
}
