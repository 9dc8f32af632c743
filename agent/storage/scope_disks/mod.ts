/**
 * Keeps each scope within its disk limit, or its share of a disk. holdings.ts finds what the scopes store on this
 * node, and bounds.ts decides how much they may store. Beyond a bound, only growth is stopped: a workload can
 * start, fail over or be restored, and so its tenant can delete files.
 */

import { type ScopeDiskReport, ScopeDiskService } from "../../../proto/gen/hypercore/v1/scope_disk_pb.ts";
import type { ScopeRules } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { BYTES_PER_INODE } from "../../../runtime/kernel/disk_level.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { onFailure } from "../../../runtime/lib/log.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { rulesOfScope, scopesOf } from "../../cluster/secrets/scope_records.ts";
import { type PeerApi, peerApi } from "../../rpc/access.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { LimitUse } from "../../spec/limits.ts";
import { scopeKey } from "../../spec/scope_names.ts";
import type { ScopeRoom } from "../../workloads/context.ts";
import { DISK_POLL_MS, SCOPE_STEP_BYTES } from "../../workloads/disk_watch.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import { amountOf, type Bound, boundsOf, boundText, remedyOf, useOf } from "./bounds.ts";
import { type Holding, Holdings, type HoldingsOptions, ownerOf } from "./holdings.ts";

/** How long the reports of other nodes are reused, in milliseconds: at least, and for each node of the cluster. */
const [REPORT_MS, REPORT_MS_PER_NODE] = [5_000, 100];
const REPORT_TIMEOUT_MS = 2_000;
/** For how long after its first start everything that a workload stores counts as growth, in milliseconds. */
const NEW_MS = 30_000;
/** After a stop, a scope can start no workloads once it has grown by this much more, or by a quarter of the free space. */
const MAX_RELAPSE_BYTES = 1 << 30;

export interface ScopeDisksOptions extends HoldingsOptions {
  manager: HoldingsOptions["manager"] & Pick<WorkloadManager, "fail">;
  engine: Pick<ContainerEngine, "diskLevels">;
  core: Pick<ClusterCore, "nodes" | "replicas">;
  network: Pick<PeerNetwork, "client">;
}

export class ScopeDisks implements Feature, ScopeRoom {
  readonly peerApis: readonly PeerApi[];
  excessBytes = 0;
  readonly #options: ScopeDisksOptions;
  readonly #holdings: Holdings;
  #reviewed?: Map<string, Holding[]>;
  #reports = { atMs: -Infinity, asked: new Set<string>(), byNode: new Map<string, ScopeDiskReport>() };
  /** The least that each holding has weighed since its scope was last within its bounds, by scope and key. */
  #lows = new Map<string, number>();
  /** The scopes that are beyond a bound. After a stop, the value is the size at which they can start nothing here. */
  #exceeding = new Map<string, number>();
  #loop?: Loop;

  constructor(options: ScopeDisksOptions) {
    this.#options = options;
    this.#holdings = new Holdings(options);
    this.peerApis = [
      peerApi(ScopeDiskService, { methods: { report: ({ scopes }) => this.#report(scopes) } }),
    ];
  }

  start(): void {
    const { signal, log } = this.#options;
    const onError = onFailure(log).warn("cannot check the disk space of scopes");
    this.#loop = repeat(() => this.review(), { everyMs: DISK_POLL_MS, onError, signal });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#loop?.stop();
  }

  /** Returns the disk space that a scope uses on the reachable nodes, without mirrors. */
  async usedBytes(text: string): Promise<number> {
    const scope = scopeKey(text);
    const [own, others] = await Promise.all([this.#report([scope]), this.#ask([scope])]);
    return [own, ...others.values()].reduce((sum, { uses }) => sum + (uses[scope]?.bytes ?? 0), 0);
  }

  /** Returns the bounds of the scopes that store something on this node, for `hypercore check`. */
  async limitUses(): Promise<LimitUse[]> {
    const rules = this.#rulesOf(await this.#holdings.byScope());
    const bounds = (await this.#bounds(rules)).filter(({ kind }) => kind !== "mirror");
    return bounds.map(({ kind, scope, resource, used, max }) => {
      const [unit, size] = resource === "bytes" ? ["MiB of disk space", 2 ** 20] : ["inodes", 1];
      const amounts = { used: Math.round(used / size), max: Math.round(max / size) };
      const name = `${unit} for the scope "${scope}"`;
      return { name, ...amounts, remedy: remedyOf(scope), isOfCluster: kind === "limit" };
    });
  }

  async requireStart(workload: Workload): Promise<void> {
    const rules = scopesOf(this.#options.records, ownerOf(workload));
    const addedBytes = rules.length > 0 ? this.#addedBytes(workload) : 0;
    const ceilingOf = (scope: string) => this.#exceeding.get(scope) ?? Infinity;
    if (addedBytes === 0 && rules.every(({ scope }) => ceilingOf(scope) === Infinity)) return;
    const all = await this.#holdings.byScope();
    const others = (scope: string) => all.get(scope)?.filter(({ key }) => key !== workload.id) ?? [];
    const byScope = new Map(rules.map(({ scope }) => [scope, others(scope)]));
    for (const bound of await this.#bounds(rules, { byScope })) {
      const hasRelapsed = useOf(others(bound.scope)).bytes > ceilingOf(bound.scope);
      if (bound.kind === "mirror" || fits(bound, addedBytes) || addedBytes === 0 && !hasRelapsed) continue;
      const cause = hasRelapsed ? "its scope has grown again after a stop" : "its disk (--disk) does not fit";
      throw cannot("start the workload", "exhausted", `${cause}: ${boundText(bound)}`);
    }
  }

  /** Returns by how much a workload's own disk is larger than that of the replica which it replaces. */
  #addedBytes({ id, spec: { diskBytes = 0, replica } }: Workload): number {
    const replicas = diskBytes > 0 && replica ? this.#options.core.replicas(replica.application) : [];
    const replaced = replicas.map(({ workload }) => workload)
      .find((each) => each.id !== id && each.sourceRequest?.replica?.slotId === replica?.slotId);
    return Math.max(0, diskBytes - Number(replaced?.sourceRequest?.diskBytes ?? 0));
  }

  /** Passes on the data for a new volume of an application or single workload. Throws once it does not fit. */
  async *limit(data: AsyncIterable<Uint8Array>, owner: string): AsyncGenerator<Uint8Array> {
    const bounds = await this.#bounds(scopesOf(this.#options.records, owner));
    let bytes = 0;
    for await (const part of data) {
      bytes += part.length;
      for (const bound of bounds) {
        if (!fits(bound, bytes)) throw new RuntimeError("exhausted", `it is too large: ${boundText(bound)}`);
      }
      yield part;
    }
  }

  /** Stops the workloads that have grown while their scope is beyond a bound. */
  async review(): Promise<void> {
    const byScope = await this.#holdings.byScope();
    if (byScope === this.#reviewed && this.#exceeding.size === 0) return;
    const all = await this.#bounds(this.#rulesOf(byScope), { byScope, isRoutine: true });
    const { data, volumes: { free } = data } = await this.#options.engine.diskLevels();
    const [lows, exceeding] = [new Map<string, number>(), new Map<string, number>()];
    const rooms = new Map<Workload, number>();
    let excessBytes = 0;
    for (const [scope, bounds] of Map.groupBy(all, ({ scope }) => scope)) {
      const holdings = byScope.get(scope) ?? [];
      const { bytes } = useOf(holdings);
      const room = Math.min(
        ...bounds.flatMap(({ resource, used, max }) => resource === "bytes" ? max - used : []),
      );
      const exceeded = bounds.filter(({ used, max }) => used > max);
      let ceiling = this.#exceeding.get(scope) ?? Infinity;
      for (const holding of holdings.filter(({ usage }) => usage !== undefined)) {
        const [key, weight] = [`${scope} ${holding.key}`, weightOf(holding)];
        const low = this.#lows.get(key) ?? (isNew(holding.creator) ? holding.allocatedBytes ?? 0 : weight);
        const writers = holding.writers.filter(canWrite);
        const bound = exceeded.find(({ kind }) => kind !== "mirror" || holding.mirrorIds.length > 0);
        lows.set(key, bound && writers.length > 0 ? Math.min(low, weight) : weight);
        for (const each of writers) rooms.set(each, Math.min(room, rooms.get(each) ?? Infinity));
        if (bound === undefined || writers.length === 0 || weight - low <= SCOPE_STEP_BYTES) continue;
        for (const each of writers) this.#stop(each, bound);
        ceiling = Math.min(ceiling, bytes + Math.min(MAX_RELAPSE_BYTES, free.bytes / 4));
      }
      if (exceeded.length > 0) exceeding.set(scope, ceiling);
      excessBytes += Math.min(bytes, Math.max(0, -room));
    }
    for (const workload of this.#options.manager.list()) workload.scopeRoomBytes = rooms.get(workload);
    [this.#reviewed, this.#lows, this.#exceeding, this.excessBytes] = [byScope, lows, exceeding, excessBytes];
  }

  #stop({ id }: Workload, bound: Bound): void {
    const { manager, log } = this.#options;
    manager.fail(id, { reason: `its files grew too much: ${boundText(bound)}`, graceMs: 0 }).catch(
      onFailure(log).error("cannot stop a workload that takes too much of the disk", { id }),
    );
  }

  #rulesOf(byScope: ReadonlyMap<string, Holding[]>): ScopeRules[] {
    return [...byScope.keys()].flatMap((scope) => rulesOfScope(this.#options.records, scope) ?? []);
  }

  async #bounds(
    all: readonly ScopeRules[],
    { byScope, isRoutine }: { byScope?: Map<string, Holding[]>; isRoutine?: boolean } = {},
  ): Promise<Bound[]> {
    const { nodeId, engine, core } = this.#options;
    const rules = all.filter(({ limits, hasDiskShare }) => limits?.diskBytes || hasDiskShare);
    if (rules.length === 0) return [];
    const scopes = rules.map(({ scope }) => scope);
    const maxAgeMs = Math.max(REPORT_MS, REPORT_MS_PER_NODE * core.nodes().length);
    const { atMs, asked } = this.#reports;
    if (isRoutine && (performance.now() - atMs >= maxAgeMs || !asked.isSupersetOf(new Set(scopes)))) {
      this.#reports = { byNode: await this.#ask(scopes), atMs: performance.now(), asked: new Set(scopes) };
    }
    const reports = isRoutine ? this.#reports.byNode : await this.#ask(scopes);
    const holdings = byScope ?? await this.#holdings.byScope();
    const survey = { nodeId, reports, levels: await engine.diskLevels() };
    return rules.flatMap((each) => boundsOf(each, { ...survey, holdings: holdings.get(each.scope) ?? [] }));
  }

  /** Returns the reports of the other nodes that respond, by node id. */
  async #ask(scopes: string[]): Promise<Map<string, ScopeDiskReport>> {
    const { core, network, signal } = this.#options;
    const reports = new Map<string, ScopeDiskReport>();
    await askNodes(core, {
      isWanted: ({ isSelf }) => !isSelf,
      async ask({ id }) {
        const options = { signal, timeoutMs: REPORT_TIMEOUT_MS };
        reports.set(id, await network.client(ScopeDiskService, id).report({ scopes }, options));
      },
      signal,
    });
    return reports;
  }

  async #report(scopes: readonly string[]) {
    const byScope = await this.#holdings.byScope();
    const { data, volumes: { free, total } = data } = await this.#options.engine.diskLevels();
    const uses = scopes.filter((scope) => byScope.has(scope))
      .map((scope) => [scope, useOf(byScope.get(scope) ?? [])] as const);
    return { uses: Object.fromEntries(uses), freeBytes: free.bytes, totalBytes: total.bytes };
  }
}

function fits({ resource, used, max }: Bound, bytes: number): boolean {
  return used + (resource === "bytes" ? bytes : 0) <= max;
}

/** Returns a size in bytes that also grows with empty files. */
function weightOf(holding: Holding): number {
  const { bytes, inodes } = amountOf(holding);
  return bytes + inodes * BYTES_PER_INODE / 8;
}

/** A held workload is excluded, because a restore or move may be changing its volumes. */
function canWrite({ record }: Workload): boolean {
  return record.outcome === undefined && !record.isHeld && !record.isStoppedInPlace;
}

function isNew(workload: Workload | undefined): boolean {
  const { generation, startedAtMs } = workload?.record ?? {};
  return generation === 1 && (!startedAtMs || Date.now() - startedAtMs < NEW_MS);
}
