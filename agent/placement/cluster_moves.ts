import { setTimeout } from "node:timers/promises";
import type {
  Replica,
  VmSpawnRequest,
  WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../runtime/errors.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { signCommand } from "../beacon/signed_command.ts";
import { hasEnded, isServing } from "../cluster/core/copies.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { ListedCopy } from "../cluster/core/reads.ts";
import { howToLeave, pinnedFolders } from "../workloads/folders.ts";
import { MAX_GRACE_MS } from "../workloads/limits.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { requestedVolumes } from "../workloads/mounts.ts";
import { replicaName } from "../workloads/replica_name.ts";
import type { Claims } from "./claims.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import type { StateFetcher } from "../cluster/state_fetcher.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import { type OnBehalf, onBehalfOf } from "../peer/on_behalf.ts";
import type { LocalNode } from "./local_node.ts";
import type { Movable, MoveOptions, MoverParts, PlaceMoved, WatchOptions } from "./mover.ts";
import type { Placer } from "./placer.ts";

/** Maximum wait for the first successful health check of a moved workload, milliseconds. */
const MAX_HEALTH_WAIT_MS = 600_000;
/** Interval at which the published health of a moved workload is polled, milliseconds. */
const HEALTH_POLL_MS = 100;
/**
 * Number of attempts to move a workload back, and the delay between them in milliseconds. An attempt fails if the workload is just
 * being restarted.
 */
const [RETURNS, RETURN_AGAIN_MS] = [3, 500];
/** Timeout of a call that stops a workload's copy on another node, milliseconds; longer than any grace period. */
const EVICT_MS = MAX_GRACE_MS + 60_000;

/** Dependencies of {@linkcode ClusterMoves}. */
export interface ClusterMovesParts {
  nodeId: string;
  manager: WorkloadManager;
  core: ClusterCore;
  view: ClusterView;
  placer: Placer;
  network: Pick<PeerNetwork, "peer">;
  claims: Claims;
  local: Pick<LocalNode, "setCordoned">;
  states: Pick<StateFetcher, "catchUp">;
  identity: NodeIdentity;
}

/** Implements {@linkcode MoverParts} for a running cluster: finds and places workloads, and calls the nodes involved. */
export class ClusterMoves implements MoverParts {
  readonly #parts: ClusterMovesParts;

  constructor(parts: ClusterMovesParts) {
    this.#parts = parts;
  }

  claim(id: string, holder: string): ReturnType<MoverParts["claim"]> {
    return this.#parts.claims.take(`workload/${id}`, holder);
  }

  isStopped(id: string): boolean {
    return this.#parts.core.isStopped(id);
  }

  find(idOrName: string): Movable {
    const copy = this.#parts.view.find(idOrName);
    const { id, sourceRequest } = copy.workload;
    const refuse = (reason: string) =>
      new RuntimeError("precondition", `Cannot move workload "${id}": ${reason}`);
    if (sourceRequest?.job !== undefined) throw refuse("it is a job, which would run twice");
    const [folder] = sourceRequest ? pinnedFolders(sourceRequest) : [];
    if (folder !== undefined) {
      throw refuse(
        `its data is in the folder "${folder}" of node "${copy.nodeName}"; ${howToLeave(sourceRequest!)}`,
      );
    }
    const sharer = this.#sharer(copy);
    if (sharer !== undefined) {
      const { application, service } = sharer;
      const command = `hypercore scale ${application}/${service}=0`;
      const remedy = `stop that with "${command}", and start it again after the move`;
      throw refuse(`${replicaName(sharer)} shares its volumes; ${remedy}`);
    }
    return movable(copy);
  }

  /**
   * Returns another replica that shares a volume with this workload, if any. Only services of the same application share volumes.
   */
  #sharer({ workload }: ListedCopy): Replica | undefined {
    const volumes = workload.sourceRequest ? requestedVolumes(workload.sourceRequest) : [];
    if (volumes.length === 0) return undefined;
    return this.#parts.core.list().find(({ workload: { id, sourceRequest, status } }) =>
      id !== workload.id && status !== "stopping" && sourceRequest?.replica !== undefined &&
      requestedVolumes(sourceRequest).some((volume) => volumes.includes(volume))
    )?.workload.sourceRequest?.replica;
  }

  node(node: string): ReturnType<MoverParts["node"]> {
    const { id, name, life, kind } = this.#parts.view.node(node);
    if (life !== "live") return { id, name, refusal: "is unreachable" };
    return kind === "hypercore" ? { id, name } : { id, name, refusal: "takes no workloads with an id" };
  }

  generation({ id, nodeId }: Pick<Movable, "id" | "nodeId">): number | undefined {
    const workload = this.#copy(id, nodeId)?.workload;
    return workload === undefined || workload.status === "stopping" ? undefined : Number(workload.generation);
  }

  on(nodeId: string): Movable[] {
    const copies = this.#parts.core.list().filter((copy) => copy.nodeId === nodeId && copy.isLive);
    return copies.filter(({ workload }) => !hasEnded(workload)).map(movable);
  }

  async request({ id, nodeId }: Movable, { signal, by }: MoveOptions): Promise<VmSpawnRequest> {
    const { nodeId: selfId, manager, network } = this.#parts;
    if (nodeId === selfId) return manager.get(id).record.request;
    const { request } = await network.peer(nodeId).fetchRequest({ id }, {
      signal,
      headers: onBehalfOf(by),
    });
    if (request === undefined) {
      throw new RuntimeError("not-found", `Cannot move workload "${id}": it has no request`);
    }
    return request;
  }

  async place(
    request: VmSpawnRequest,
    { workload, to, onTry, onPull, minUptimeMs, signal, by }: PlaceMoved,
  ): ReturnType<MoverParts["place"]> {
    const { placer, view } = this.#parts;
    const { id, generation, createdAtMs, restarts, nodeId } = workload;
    // The request may be bound to the old node.
    const { nodeId: placedOn, response } = await placer.place({ ...request, node: "" }, {
      id,
      generation: generation + 1,
      createdAtMs,
      restarts,
      exclude: new Set([nodeId]),
      to,
      dataFrom: nodeId,
      minUptimeMs,
      onPull,
      onTry: (tried) => onTry(view.nodeName(tried)),
      signal,
      by,
    });
    await this.#catchUp(placedOn);
    return { id: placedOn, name: response.node, tookVolumes: response.tookVolumes };
  }

  async putBack(
    request: VmSpawnRequest,
    { workload: { id, nodeId: to }, signal, by }: MoveOptions & { workload: Movable },
  ): Promise<void> {
    for (let attempt = 1;; attempt++) {
      const { nodeId: dataFrom, generation, createdAtMs, restarts } = this.find(id);
      const start = { id, to, dataFrom, generation: generation + 1, createdAtMs, restarts, signal, by };
      try {
        await this.#parts.placer.putBack(request, start);
        return await this.#catchUp(to);
      } catch (error) {
        const isRefused = error instanceof RuntimeError && error.code === "precondition";
        if (!isRefused || attempt === RETURNS) throw error;
        await setTimeout(RETURN_AGAIN_MS, undefined, { signal });
      }
    }
  }

  async illness(id: string, { nodeId, minUptimeMs, signal }: WatchOptions): Promise<string | undefined> {
    const endMs = performance.now() + minUptimeMs + MAX_HEALTH_WAIT_MS;
    let wasSeen = false;
    while (performance.now() < endMs) {
      const copy = this.#copy(id, nodeId);
      if (copy !== undefined) {
        const { workload, isLive } = copy;
        if (!isLive) return "the node is unreachable";
        if (workload.health === "unhealthy") return workload.healthReason;
        // A job can complete before its first health check.
        if (isServing(workload) || workload.status === "completed") return undefined;
        if (workload.status !== "starting" && workload.status !== "running") return endOf(workload);
        wasSeen = true;
      } else if (wasSeen || this.isStopped(id)) return "it was stopped";
      await setTimeout(HEALTH_POLL_MS, undefined, { signal });
    }
    return "no health check has passed in time";
  }

  async crash(
    { id, restarts }: Movable,
    { nodeId, minUptimeMs, signal }: WatchOptions,
  ): Promise<string | undefined> {
    const endMs = performance.now() + minUptimeMs;
    while (performance.now() < endMs) {
      if (this.isStopped(id)) return "it was stopped";
      const { workload, isLive } = this.#copy(id, nodeId) ?? {};
      if (workload !== undefined) {
        if (!isLive) return "the node is unreachable";
        // A health check has passed before the volumes were handed over.
        if (workload.health !== "" || workload.status === "completed") return undefined;
        const hasExited = workload.status === "backing-off" || workload.status === "failed";
        if (hasExited || workload.restarts > restarts) return endOf(workload);
      }
      await setTimeout(HEALTH_POLL_MS, undefined, { signal });
    }
  }

  #copy(id: string, nodeId: string): ListedCopy | undefined {
    const found = this.#parts.core.find(id);
    return found.kind === "found" ? found.copies.find((copy) => copy.nodeId === nodeId) : undefined;
  }

  async #catchUp(nodeId: string): Promise<void> {
    if (nodeId !== this.#parts.nodeId) await this.#parts.states.catchUp(nodeId);
  }

  async evict(
    { id, nodeId }: Pick<Movable, "id" | "nodeId">,
    { generation, signal, by }: MoveOptions & { generation: number },
  ): Promise<boolean> {
    const { nodeId: selfId, manager, core, network, identity } = this.#parts;
    if (nodeId !== selfId) {
      const request = { id, generation: BigInt(generation) };
      const command = { call: "PeerService/Evict", id, generation, to: nodeId } as const;
      const { stopped } = await network.peer(nodeId).evict(request, {
        signal,
        timeoutMs: EVICT_MS,
        headers: { ...onBehalfOf(by), ...signCommand(identity, command, Date.now()) },
      });
      return stopped || core.isStopped(id);
    }
    if (manager.list().some((each) => each.id === id && each.record.generation < generation)) {
      await manager.stop(id);
    }
    return core.isStopped(id);
  }

  async cordon(node: string, cordoned: boolean, { by }: OnBehalf): Promise<void> {
    const { nodeId: selfId, view, local, network, states } = this.#parts;
    const nodeId = view.nodeId(node);
    if (nodeId === selfId) await local.setCordoned(cordoned);
    else {
      await network.peer(nodeId).cordon({ cordoned }, { headers: onBehalfOf(by) });
      // A drain must know the workloads that have just started there.
      await states.catchUp(nodeId);
    }
  }
}

function movable({ nodeId, nodeName, isLive, workload }: ListedCopy): Movable {
  const { id, generation, createdAtMs, restarts } = workload;
  if (!isLive) {
    throw new RuntimeError(
      "unavailable",
      `Cannot move workload "${id}": its node "${nodeName}" is unreachable`,
    );
  }
  if (hasEnded(workload)) {
    throw new RuntimeError("precondition", `Cannot move workload "${id}": it has ${workload.status}`);
  }
  return { id, nodeId, nodeName, generation: Number(generation), createdAtMs: Number(createdAtMs), restarts };
}

/** Returns why the process of a copy has ended. */
function endOf({ reason, exitReason, exitCode, status }: WorkloadState): string {
  return reason || exitReason ||
    (exitCode === undefined ? `it is ${status}` : `it ended with exit code ${exitCode}`);
}
