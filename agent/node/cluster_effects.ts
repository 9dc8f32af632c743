import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { AppWatcher } from "../apps/rollout/app_watcher.ts";
import type { Beacon } from "../trust/beacon/mod.ts";
import { type ClusterEvents, joinNote } from "../cluster/state/cluster_events.ts";
import type { ClusterView } from "../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { ClusterEffect, MachineProbe, ProxyProbe, RequestPlan } from "../cluster/core/contract.ts";
import { MACHINE_PROBE_MS, WAN_PROXY_PROBE_MS } from "../cluster/core/limits.ts";
import type { CoreDriver } from "../cluster/state/core_driver.ts";
import type { DurableState } from "../cluster/state/durable.ts";
import { probePort } from "../cluster/state/machine_probe.ts";
import type { RequestRecords } from "../cluster/state/request_records.ts";
import type { SealedLabels } from "../cluster/state/sealed_labels.ts";
import type { SerfMember } from "../cluster/state/serf_member.ts";
import type { StateFetcher } from "../cluster/state/state_fetcher.ts";
import type { ClusterConfig } from "../config.ts";
import type { PrivateNetworks } from "../network/discovery/private_networks.ts";
import { type Lock, type LockConflict, type Locks, waitForLock } from "../cluster/state/locks.ts";
import type { Placer } from "../scheduling/placement/placer.ts";
import type { RecordSync } from "../cluster/records/record_sync.ts";
import { type Audit, GOSSIP } from "../rpc/audit_entry.ts";
import { requestedVolumes } from "../spec/mounts.ts";
import type { NodeTunnel } from "../network/tunnel/mod.ts";
import { groupKey, type ServiceGroups } from "../spec/service_groups.ts";
import type { Takeovers } from "../storage/mirrors/takeovers.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { Eviction, Evictions } from "../scheduling/placement/eviction.ts";

/**
 * How long to wait for another node that has priority in rescheduling a workload to say whether it is already
 * doing so, in milliseconds. The rescheduling itself may make that node slow to answer.
 */
const BUSY_CANDIDATE_MS = 10_000;

export interface ClusterEffectsOptions {
  config: Pick<ClusterConfig, "profile">;
  core: ClusterCore;
  driver: CoreDriver;
  states: StateFetcher;
  membership: SerfMember;
  manager: WorkloadManager;
  evictions: Pick<Evictions, "awaitRoutes" | "evict">;
  placer: Pick<Placer, "place">;
  locks: Pick<Locks, "take">;
  apps: ServiceGroups;
  requestRecords: Pick<RequestRecords, "store" | "remove">;
  durable: DurableState;
  events: ClusterEvents;
  audit: Pick<Audit, "record">;
  view: Pick<ClusterView, "nodeName">;
  labels: Pick<SealedLabels, "refresh">;
  beacon: Pick<Beacon, "refused">;
  recordSync: Pick<RecordSync, "heard">;
  watcher: Pick<AppWatcher, "replicasChanged">;
  discovery: Pick<PrivateNetworks, "changed">;
  tunnel?: Pick<NodeTunnel, "suspect" | "isCutOff">;
  takeovers: Pick<Takeovers, "askMirrors" | "relieveOf">;
  signal: AbortSignal;
  log: Log;
}

/** Performs the effects that the cluster core requests, and passes their results to the core. */
export class ClusterEffects {
  readonly #options: ClusterEffectsOptions;
  #areRequestsStored = true;

  constructor(options: ClusterEffectsOptions) {
    this.#options = options;
  }

  readonly perform = (effect: ClusterEffect): void => {
    const { membership, manager, durable, core, events, view, log } = this.#options;
    switch (effect.kind) {
      case "event":
        try {
          if (effect.agentsOnly) return membership.notifyAgents(effect.name, effect.payload);
          return membership.broadcast(effect.name, effect.payload);
        } catch (error) {
          return log.error("cannot send an event to the cluster", {
            event: effect.name,
            error: reasonOf(error),
          });
        }
      case "direct":
        return membership.sendDirect(effect.nodeIds, effect.payload);
      case "fetch":
        return this.#background(() => this.#options.states.fetch(effect));
      case "fetch-all":
        return this.#background(() => this.#options.states.fetchAll(effect));
      case "probe-machine":
        this.#options.tunnel?.suspect(effect.nodeId);
        return this.#background(() => this.#probeMachine(effect));
      case "probe-proxy":
        return this.#background(() => this.#probeProxy(effect));
      case "ask-witness":
        return this.#background(() => this.#options.states.askWitness(effect));
      case "ask-mirrors":
        return this.#background(() => this.#askMirrors(effect));
      case "relieve":
        return this.#options.takeovers.relieveOf(effect.nodeId, effect.workload.sourceRequest!);
      case "end-duplicate":
        return this.#endDuplicate(effect);
      case "message-refused":
        return log.warn("cannot handle a message of the cluster", {
          name: effect.name,
          reason: reasonOf(effect.error),
        });
      case "lose-name":
        return this.#background(() => this.#loseName(effect));
      case "end-stopped":
        log.info("removing the local container of a workload that was stopped for good", { id: effect.id });
        return this.#background(() => this.#end(effect, effect.from));
      case "extend":
        return this.#background(() => manager.extendUntil(effect.id, effect.untilMs));
      case "reschedule":
        return this.#background(() => this.#reschedule(effect));
      case "store-requests":
        return this.#background(() => this.#storeRequests(effect));
      case "remove-requests":
        return this.#background(() => this.#options.requestRecords.remove(effect.nodeId, effect.ids));
      case "compare-records":
        return this.#options.recordSync.heard(effect.nodeId, effect.digest);
      case "save-tombstones":
        return durable.saveTombstones(() => core.tombstones());
      case "feature-level":
        return this.#options.labels.refresh();
      case "routes":
        return this.#background(() => manager.syncRoutes());
      case "application":
        return this.#options.watcher.replicasChanged(effect.name);
      case "networks":
        return this.#options.discovery.changed();
      case "workload":
        return events.emitChange(view.nodeName(effect.nodeId), effect);
      case "refused":
        return this.#options.beacon.refused(effect);
      case "note": {
        const { nodeId, text, privateReason } = effect;
        log.info("cluster", { node: view.nodeName(nodeId), note: joinNote(text, privateReason) });
        return events.emit(view.nodeName(nodeId), { case: "note", value: text }, effect);
      }
    }
  };

  async #probeMachine(probe: MachineProbe): Promise<void> {
    const { nodeId, withinMs } = probe;
    const { config, core, membership, signal } = this.#options;
    // Do not probe a silent node's machine in the `wan` profile. Outages of a few seconds are normal there,
    // and would be mistaken for failures.
    const address = config.profile === "wan" ? undefined : membership.locate(nodeId);
    if (address === undefined || await probePort(address, { withinMs, signal }) !== "silent") return;
    this.#report((nowMs) => core.machineIsSilent(nowMs, probe));
  }

  async #probeProxy(probe: ProxyProbe): Promise<void> {
    const { config, core, signal } = this.#options;
    const withinMs = config.profile === "wan" ? WAN_PROXY_PROBE_MS : MACHINE_PROBE_MS;
    const answer = await probePort(probe.address, { withinMs, signal });
    if (!signal.aborted) this.#report((nowMs) => core.proxyProbed(nowMs, probe, answer === "open"));
  }

  async #askMirrors({ nodeId, workloads: asked }: ClusterEffect & { kind: "ask-mirrors" }): Promise<void> {
    const { core, takeovers, tunnel } = this.#options;
    const workloads = await takeovers.askMirrors(nodeId, asked);
    const isCutOff = tunnel?.isCutOff(nodeId);
    this.#report((nowMs) => core.mirrorsAnswered(nowMs, nodeId, { workloads, isCutOff }));
  }

  #endDuplicate(effect: ClusterEffect & { kind: "end-duplicate" }): void {
    const { evictions, signal, log, view } = this.#options;
    const { id, reason } = effect;
    const winner = view.nodeName(effect.winner);
    log.info("stopping the local container of a workload that runs on another node", { id, winner, reason });
    const options = { replaced: `it runs on node "${winner}": ${reason}`, remainingNodeId: effect.winner };
    this.#background(async () => {
      await evictions.awaitRoutes(effect.winner, signal);
      await this.#end(effect, effect.winner, options);
    });
  }

  /**
   * Stops this node's instance of a workload if its generation is at most `generation`. `by` is the node
   * whose gossiped state caused the stop, and is recorded in the audit log.
   */
  async #end(
    { kind, id, generation }: ClusterEffect & { kind: "end-duplicate" | "end-stopped" },
    by: string | undefined,
    options: Pick<Eviction, "replaced" | "remainingNodeId"> = { remainingNodeId: "" },
  ): Promise<void> {
    const { evictions, audit } = this.#options;
    if (await evictions.evict({ id, generation: generation + 1n, ...options }) && by !== undefined) {
      audit.record({ who: `node/${by}`, from: GOSSIP, call: `state/${kind}`, object: id, result: "ok" });
    }
  }

  async #loseName({ id, winner }: { id: string; winner: string }): Promise<void> {
    const { manager, membership, log, events } = this.#options;
    const name = await manager.loseName(id);
    if (name === undefined) return;
    const text = `workload ${id} keeps running without the name "${name}": workload ${winner} had it first`;
    log.warn("two workloads have the same name", { id, name, winner });
    events.emit(membership.self.name, { case: "note", value: text });
  }

  async #reschedule(effect: ClusterEffect & { kind: "reschedule" }): Promise<void> {
    const { core, placer, locks, apps, signal, log, events, view } = this.#options;
    const { id, generation, from, request, createdAtMs, restarts } = effect;
    const hasVolumes = requestedVolumes(request).length > 0;
    let error: Error | undefined;
    const lock = await this.#lockAttempt(effect, { hasVolumes });
    // Skip this attempt to reschedule the workload if another node holds the lock for it. Also skip it if it
    // is no longer needed: the previous lock holder may have rescheduled the workload, or the failed node may
    // be back.
    if (lock.kind === "held" || !(hasVolumes || core.isRescheduleDue(id))) {
      if (lock.kind === "granted") await lock.release();
      return this.#report((nowMs) => core.rescheduled(nowMs, { id, generation, isContended: true }));
    }
    let placedOn: string | undefined;
    const key = groupKey(id, request.replica, apps);
    let turn: Lock | undefined;
    try {
      // If several workloads share volumes, the first one to be rescheduled takes over all those volumes
      // while it holds a lock. The others then start concurrently on the same node.
      if (key !== id) {
        turn = await waitForLock(() => locks.take(`takeover/${key}`, "its volumes are failing over"), signal);
        if (this.#hasFailedOver(key, effect)) {
          await turn.release();
          turn = undefined;
        }
      }
      // Start the workload on another node. This throws if the workload's spawn request allows only the
      // failed node.
      const { nodeId, response } = await placer.place(request, {
        id,
        generation: Number(generation),
        createdAtMs: Number(createdAtMs) || undefined,
        restarts,
        exclude: new Set([from]),
        lostNodeId: hasVolumes ? from : undefined,
        signal,
      });
      if (!hasVolumes) placedOn = nodeId;
      const text = `workload ${id} of node "${view.nodeName(from)}" runs on node "${response.node}" now`;
      log.info("rescheduled", { id, from: view.nodeName(from), to: response.node });
      events.emit(response.node, { case: "note", value: text }, { isShared: true });
    } catch (cause) {
      error = new Error(`Cannot reschedule workload "${id}" of node "${view.nodeName(from)}"`, { cause });
    } finally {
      await turn?.release();
      await lock.release(placedOn);
    }
    this.#report((nowMs) => core.rescheduled(nowMs, { id, generation, error }));
  }

  /**
   * Takes the lock that prevents two nodes from rescheduling a workload at once. The lock is needed because
   * another node takes over the rescheduling after a fixed delay, even if this node's attempt is merely slow.
   */
  #lockAttempt(
    { id, from }: { id: string; from: string },
    { hasVolumes }: { hasVolumes: boolean },
  ): Promise<Lock | LockConflict> {
    const { locks } = this.#options;
    const lockReason = "it is already failing over";
    // For a workload with volumes, use the lock's short default timeout, after which the next lock manager is
    // asked. The first one may be the dead node itself, because a mirror can take over a volume before that
    // node is declared failed.
    if (hasVolumes) return locks.take(`takeover/${id}`, lockReason);
    // Use the workload id as the lock's key. The node that grants a lock and the node that first attempts a
    // failover are both chosen by hashing a key, so with the same key they are the same node. That node needs
    // no remote call to get the lock, and the lock disappears if it dies.
    return locks.take(id, lockReason, { timeoutMs: BUSY_CANDIDATE_MS, without: from });
  }

  /**
   * Returns whether a replica from the group `key` (services that share volumes) already runs on a node other
   * than the failed one.
   */
  #hasFailedOver(key: string, { from, request }: ClusterEffect & { kind: "reschedule" }): boolean {
    const { core, apps } = this.#options;
    return core.replicas(request.replica!.application).some(({ nodeId, isLive, workload }) =>
      isLive && nodeId !== from && workload.status === "running" &&
      groupKey(workload.id, workload.sourceRequest?.replica, apps) === key
    );
  }

  /**
   * Stores the spawn requests that other nodes need to reschedule this node's workloads. The cluster core
   * retries after a failure, so only the first of consecutive failures emits an event.
   */
  async #storeRequests(plan: RequestPlan): Promise<void> {
    const { requestRecords, membership, events } = this.#options;
    try {
      await requestRecords.store(plan);
      this.#areRequestsStored = true;
    } catch (error) {
      if (!this.#areRequestsStored) return;
      this.#areRequestsStored = false;
      const text = `new workloads of this node may not be rescheduled if it fails: ${reasonOf(error)}`;
      events.emit(membership.self.name, { case: "note", value: text });
      throw error;
    }
  }

  #report(give: (nowMs: number) => ClusterEffect[]): void {
    this.#options.driver.input(give);
  }

  #background(work: () => Promise<void>): void {
    work().catch((error) => {
      if (!this.#options.signal.aborted) {
        this.#options.log.warn("a background task of the cluster failed", { error: reasonOf(error) });
      }
    });
  }
}
