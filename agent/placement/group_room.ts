import type { Offer, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { parseSpawn } from "../spec/mod.ts";
import type { ServiceGroups } from "../volumes/service_groups.ts";
import type { Round } from "./round.ts";

/** Options of {@linkcode GroupRoom}. */
export interface GroupRoomOptions {
  /** Requests of the other workloads of the group. */
  companions: readonly VmSpawnRequest[];
  /** Whether nodes without room for all are refused. Otherwise they come last. */
  isRequired: boolean;
  /** Returns a node's offer for a workload whose volumes it does not have yet. Throws if it would refuse the workload. */
  offer(request: VmSpawnRequest, nodeId: string): Promise<Offer | undefined>;
  signal?: AbortSignal;
}

/** Chooses the node for the first workload of a group, which the others have to follow. */
export class GroupRoom {
  readonly #round: Round;
  readonly #options: GroupRoomOptions;
  readonly #postponed: string[] = [];

  constructor(round: Round, options: GroupRoomOptions) {
    this.#round = round;
    this.#options = options;
  }

  /** Like {@linkcode Round.next}, for nodes that would accept the companions too. */
  async next(): Promise<string> {
    const round = this.#round;
    const { isRequired, signal } = this.#options;
    for (;;) {
      let nodeId: string;
      try {
        nodeId = await round.next();
      } catch (error) {
        if (signal?.aborted || this.#postponed.length === 0) throw error;
        round.siblings = undefined;
        return this.#postponed.shift()!;
      }
      try {
        await this.#requireRoom(nodeId);
        return nodeId;
      } catch (error) {
        signal?.throwIfAborted();
        if (round.isAlone && isRequired) throw error;
        if (round.isAlone) return nodeId;
        round.failed(nodeId, error);
        if (!isRequired) this.#postponed.push(nodeId);
      }
    }
  }

  async #requireRoom(nodeId: string): Promise<void> {
    const { companions, offer } = this.#options;
    const services = new Map(companions.map((request) => [request.replica?.service, request]));
    const [room] = await Promise.all(
      Array.from(services, ([service, request]) =>
        offer(request, nodeId).catch((cause) => {
          throw refusal(`service "${service}" shares its volumes: ${reasonOf(cause)}`);
        })),
    );
    if (room === undefined) return;
    const specs = [this.#round.request, ...companions].map((request) =>
      parseSpawn(request, { nodeName: request.node, reservedPorts: new Set() })
    );
    const milliCpus = specs.reduce((sum, spec) => sum + spec.milliCpus, 0);
    const memoryBytes = specs.reduce((sum, spec) => sum + spec.memoryBytes, 0);
    if (milliCpus <= room.freeMilliCpus && memoryBytes <= room.freeMemoryBytes) return;
    const amounts = (cpu: number, bytes: number) =>
      `${cpu / 1000} vCPUs and ${Math.floor(bytes / 2 ** 20)} MiB`;
    const left = amounts(room.freeMilliCpus, Number(room.freeMemoryBytes));
    throw refusal(
      `the services that share volumes need ${amounts(milliCpus, memoryBytes)}, ${left} are left`,
    );
  }
}

/** Returns requests for the other replicas that a replica's group should have. They include jobs that may have completed. */
export function plannedCompanions({ replica }: VmSpawnRequest, groups: ServiceGroups): VmSpawnRequest[] {
  if (replica === undefined) return [];
  return groups.groupOf(replica).services.flatMap(({ name: service, template, replicas, isDisabled }) => {
    const length = isDisabled ? 0 : (replicas || 1) - Number(service === replica.service);
    return Array.from({ length }, () => ({ ...template!, replica: { ...replica, service } }));
  });
}

function refusal(reason: string): RuntimeError {
  return new RuntimeError("exhausted", `Cannot take the group: ${reason}`);
}
