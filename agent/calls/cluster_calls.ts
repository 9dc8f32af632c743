import { create } from "@bufbuild/protobuf";
import {
  ClusterService,
  type Node,
  NodeSchema,
  type NodesStateResponse,
  NodeStateResponseSchema,
  type VmSpawnRequest,
  type VmSpawnResponse,
  VolumeOutcomeSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerEngine, CreateOptions } from "../../runtime/engine.ts";
import { allDone } from "../../runtime/lib/async.ts";
import { cannot, isUnreachable, RuntimeError } from "../../runtime/lib/errors.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { GUEST_SYNC_MS } from "../../runtime/vm/mod.ts";
import { workloadOfVolume } from "../../runtime/volumes/generated_names.ts";
import { isVm } from "../spec/vm.ts";
import type { ClusterView } from "../cluster/state/cluster_view.ts";
import { isForeign } from "../cluster/core/tags.ts";
import type { CoreDriver } from "../cluster/state/core_driver.ts";
import type { SerfMember } from "../cluster/state/serf_member.ts";
import type { StateFetcher } from "../cluster/state/state_fetcher.ts";
import { NO_TIMEOUT } from "../cluster/peer/client.ts";
import { PEER_LIMITS } from "../cluster/peer/limits.ts";
import type { PeerNetwork } from "../cluster/peer/mod.ts";
import { type OnBehalf, onBehalfOf } from "../rpc/principal.ts";
import { UpstreamNodes } from "../scheduling/placement/upstream_nodes.ts";
import type { LocalNode } from "../scheduling/placement/local_node.ts";
import type { Placer } from "../scheduling/placement/placer.ts";
import type { ReportState } from "./report_state.ts";
import type { ScheduleRecords } from "../scheduling/cron/schedule_records.ts";
import type { ScheduleStates } from "../scheduling/cron/schedule_states.ts";
import { DEFAULT_GRACE_MS, MAX_DRAIN_MS } from "../spec/limits.ts";
import { requestedVolumes } from "../spec/mounts.ts";
import { logOwner, type WorkloadManager } from "../workloads/manager.ts";
import type { LogSearch } from "./log_search.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { PoolRecords } from "../scheduling/pools/pool_records.ts";
import { membersOf, poolState } from "../scheduling/pools/pool_states.ts";
import { isPoolMember } from "../spec/pool_members.ts";

/**
 * How long another node may take to remove a stopped workload, in milliseconds. A slow machine needs more
 * than the default call deadline. Keepalive pings detect a dead node sooner, and the CLI gives up after a
 * minute.
 */
const REMOVAL_MS = 45_000;

export interface ClusterCallsOptions {
  localCalls: LocalCalls;
  view: Pick<ClusterView, "find" | "list" | "node" | "runsOf">;
  membership: Pick<SerfMember, "ask" | "members">;
  network: Pick<PeerNetwork, "client">;
  states: Pick<StateFetcher, "catchUp">;
  driver: Pick<CoreDriver, "tombstone">;
  placer: Pick<Placer, "spawn">;
  logs: Pick<LogSearch, "locate">;
  schedules: Pick<ScheduleRecords, "find" | "remove">;
  pools: Pick<PoolRecords, "find" | "list" | "remove">;
  core: Pick<ClusterCore, "list">;
  reportState: ReportState;
  scheduleStates: Pick<ScheduleStates, "addTo">;
}

/**
 * Implements the API's `spawn`, `stop`, `list` and `logs` calls for the workloads of all nodes. The calls are
 * compatible with the upstream Go implementation. They throw `RuntimeError`.
 */
export class ClusterCalls {
  readonly #options: ClusterCallsOptions;
  readonly #upstreamNodes: UpstreamNodes;

  constructor(options: ClusterCallsOptions) {
    this.#options = options;
    this.#upstreamNodes = new UpstreamNodes(options.membership);
  }

  /** Spawns a workload. With `dry_run`, only selects a node for it, and returns that node with an empty workload id. */
  spawn(request: VmSpawnRequest, options: CreateOptions & OnBehalf = {}): Promise<VmSpawnResponse> {
    return this.#options.placer.spawn(request, options);
  }

  /**
   * Stops a workload permanently, and returns its node. Only the controller of an application (`isController`) can stop the
   * application's replicas.
   *
   * If the node is down, publishes a tombstone. The node stops its instance after it has rejoined the cluster. If the node is
   * considered alive but is unreachable, publishes a tombstone and throws `unavailable`.
   *
   * If `idOrName` is a schedule, removes the schedule, and stops its runs. Likewise for a pool and its members.
   */
  async stop(
    idOrName: string,
    options: StopCall & OnBehalf & { isController?: boolean } = {},
  ): Promise<Node> {
    const { localCalls, view, membership, network, driver, states, schedules } = this.#options;
    const schedule = schedules.find(idOrName);
    if (schedule !== undefined) {
      await schedules.remove(schedule.id);
      await allDone(view.runsOf(schedule.id).map(({ workload }) => this.stop(workload.id, options)));
      return create(NodeSchema);
    }
    const pool = this.#options.pools.find(idOrName);
    if (pool !== undefined) return await this.#removePool(pool.name, options);
    const { isSelf, isLive, nodeId, nodeName, workload: { id, generation, sourceRequest } } = view.find(
      idOrName,
    );
    if (sourceRequest?.replica !== undefined && !options.isController) {
      const { application } = sourceRequest.replica;
      const reason = `it belongs to application "${application}"; ` +
        `use "${commandLine`hypercore stop ${application}/${sourceRequest.replica.service}`}", or "${commandLine`hypercore remove ${application}`}", which deletes all its containers and logs`;
      throw cannot(`stop workload "${id}"`, "precondition", reason);
    }
    if (isSelf) return await localCalls.stop(id, options);
    const { removeVolumes = false } = options;
    if (!isLive && removeVolumes) {
      const reason = `their node "${nodeName}" is unreachable; stop it without them`;
      throw cannot(`remove the volumes of workload "${id}"`, "unavailable", reason);
    }
    if (!isLive) {
      driver.tombstone({ id, generation });
      const volumes = requestedVolumes(sourceRequest ?? { mounts: [] }).map((name) => ({
        name,
        node: nodeName,
      }));
      return create(NodeSchema, { id: nodeId, name: nodeName, volumes });
    }
    const member = membership.members().get(nodeId);
    if (member !== undefined && isForeign(member)) {
      const node = await this.#upstreamNodes.stop(member, id);
      // Without a tombstone, the workload would be listed until the Go node's next broadcast.
      driver.tombstone({ id, generation });
      return node;
    }
    const graceMs = options.graceMs ?? sourceRequest?.stopGraceMs ?? DEFAULT_GRACE_MS;
    const syncMs = isVm(sourceRequest ?? {}) ? GUEST_SYNC_MS : 0;
    const maySuspend = syncMs > 0 && sourceRequest!.sleepAfterMs > 0;
    // Use a shorter timeout if the caller is an application's controller, which has other replicas to manage
    // meanwhile.
    const removalMs = options.isController ? PEER_LIMITS.callMs : REMOVAL_MS;
    // Wait for the node without a timeout if the stop may take long. Deleting volumes with millions of files
    // takes minutes. A suspended microVM must resume before it can stop, and may have to queue for that.
    const timeoutMs = removeVolumes || maySuspend ? NO_TIMEOUT : removalMs + MAX_DRAIN_MS + graceMs + syncMs;
    try {
      const request = { id, graceMs: options.graceMs, removeVolumes };
      const node = await network.client(ClusterService, nodeId).stop(request, {
        timeoutMs,
        headers: onBehalfOf(options.by),
      });
      await states.catchUp(nodeId);
      return node;
    } catch (error) {
      if (!isUnreachable(error)) throw error;
      driver.tombstone({ id, generation });
      const reason = `workload "${id}" will be stopped as soon as the node is back`;
      throw cannot(`reach node "${nodeName}"`, "unavailable", reason, { cause: error });
    }
  }

  async #removePool(name: string, { by }: OnBehalf): Promise<Node> {
    const { pools, core } = this.#options;
    await pools.remove(name);
    await allDone(
      membersOf(name, core).map(({ workload }) =>
        this.stop(workload.id, { by }).catch((error) => {
          // Each node also removes its unclaimed members by itself.
          if (!(error instanceof RuntimeError && error.code === "not-found")) throw error;
        })
      ),
    );
    return create(NodeSchema);
  }

  list(): NodesStateResponse {
    const { view, scheduleStates, pools, core, reportState } = this.#options;
    const listed = view.list();
    const states = listed.states.map((node) => ({ ...node, workloads: node.workloads.map(reportState) }));
    const workloads = pools.list().map((pool) => poolState(pool, core));
    if (workloads.length > 0) states.push(create(NodeStateResponseSchema, { node: {}, workloads }));
    return scheduleStates.addTo({ ...listed, states });
  }

  /** Returns the newest lines of a workload's log, as many as fit into one response. */
  async logs(idOrName: string, options: { tail?: number; signal?: AbortSignal } = {}): Promise<string> {
    const { localCalls, logs, network } = this.#options;
    const { id, nodeId } = await logs.locate(idOrName);
    if (nodeId === undefined) return await localCalls.logs(id, options);
    const { tail = 0, signal } = options;
    return (await network.client(ClusterService, nodeId).logs({ id, tail }, { signal })).logs;
  }
}

/**
 * Maximum size of a log in a response, in bytes. Beyond it, the oldest lines are omitted. Stock gRPC clients accept messages of up
 * to 4 MiB.
 */
export const MAX_LOG_RESPONSE_BYTES = 3 << 20;

const NEWLINE = 0x0a;

export interface LocalCallsOptions {
  manager: Pick<WorkloadManager, "get" | "stop" | "volumes" | "volumesOf" | "removeVolume">;
  engine: Pick<ContainerEngine, "logs" | "findLog">;
  membership: Pick<SerfMember, "self">;
  driver: Pick<CoreDriver, "tombstone">;
  local: Pick<LocalNode, "publish">;
}

/** Options for stopping a workload. */
export interface StopCall {
  graceMs?: number;
  /** Whether to delete the anonymous volumes too, as `docker rm -v` does. A workload with a time to live never leaves them behind. */
  removeVolumes?: boolean;
}

/** Implements the API calls `stop` and `logs` for the workloads of this node. The methods throw `RuntimeError`. */
export class LocalCalls {
  readonly #options: LocalCallsOptions;

  constructor(options: LocalCallsOptions) {
    this.#options = options;
  }

  get node(): Node {
    const { id, name, address } = this.#options.membership.self;
    return create(NodeSchema, { id, name, ip: address.host });
  }

  /**
   * Stops a workload permanently. Returns this node's description, including whether each of the workload's
   * volumes was deleted.
   */
  async stop(idOrName: string, options: StopCall = {}): Promise<Node> {
    const { manager, driver, local } = this.#options;
    const workload = manager.get(idOrName);
    const { id, record } = workload;
    const stopped = manager.stop(id, { graceMs: options.graceMs });
    // Publish the status "stopping" before the tombstone, because a tombstone hides an instance with any other
    // status. An application's controller would treat the hidden replica as removed, stop the replica's
    // dependencies too early, and report the removal as complete.
    await local.publish();
    // A pool's member has no other instance, and the tombstones of sandboxes would displace all others.
    if (!isPoolMember(record.request)) driver.tombstone({ id, generation: BigInt(record.generation) });
    await stopped;
    const volumes = await manager.volumesOf(workload);
    const { node } = this;
    const listed = volumes.length > 0 ? await manager.volumes((name) => volumes.includes(name)) : [];
    for (const { name, usedBy } of listed) {
      const isAnonymous = workloadOfVolume(name) === id;
      const isDue = isAnonymous && (options.removeVolumes === true || record.request.ttlSeconds > 0);
      const deleted = isDue && usedBy === undefined;
      if (deleted) await manager.removeVolume(name);
      const why = isAnonymous ? `workload ${usedBy} uses it` : "only anonymous volumes are deleted";
      const reason = options.removeVolumes && !deleted ? why : "";
      node.volumes.push(create(VolumeOutcomeSchema, { name, node: node.name, deleted, reason }));
    }
    return node;
  }

  /** Returns the newest lines of a workload's log that fit {@linkcode MAX_LOG_RESPONSE_BYTES}. */
  async logs(id: string, options: { tail?: number; signal?: AbortSignal } = {}): Promise<string> {
    const owner = await logOwner(id, this.#options);
    const chunks: Uint8Array[] = [];
    let length = 0;
    for await (const { data: chunk } of this.#options.engine.logs(owner, options)) {
      chunks.push(chunk);
      length += chunk.length;
      while (length - chunks[0].length >= MAX_LOG_RESPONSE_BYTES) length -= chunks.shift()!.length;
    }
    return new TextDecoder().decode(newest(concatBytes(chunks)));
  }
}

/** Omits the oldest lines of a log that exceeds {@linkcode MAX_LOG_RESPONSE_BYTES}. */
function newest(all: Uint8Array): Uint8Array {
  if (all.length <= MAX_LOG_RESPONSE_BYTES) return all;
  const cut = all.subarray(all.length - MAX_LOG_RESPONSE_BYTES);
  return cut.subarray(cut.indexOf(NEWLINE) + 1);
}
