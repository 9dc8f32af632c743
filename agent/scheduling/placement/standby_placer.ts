import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { signCommand } from "../../trust/beacon/signed_command.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import { requiredRecords } from "../../cluster/secrets/requested_secrets.ts";
import { STANDBY_MS } from "../../spec/limits.ts";
import type { LocalNode } from "./local_node.ts";
import type { Placed, PlaceOptions, Placer, PlacerOptions } from "./placer.ts";

/** Dependencies of {@linkcode StandbyPlacer}. */
export interface StandbyPlacerOptions
  extends Pick<PlacerOptions, "nodeId" | "network" | "identity" | "records"> {
  placer: Pick<Placer, "place">;
  local: Pick<LocalNode, "standBy">;
  log: Log;
}

/** Options of {@linkcode StandbyPlacer.standBy}. */
export interface PlaceStandby extends OnBehalf {
  /** Id with which the workload will be placed. */
  id: string;
  /** Id of the node for the standby. */
  to: string;
  signal?: AbortSignal;
}

/** Creates standbys on nodes, and prefers these nodes in the placement of their workloads. */
export class StandbyPlacer {
  readonly #options: StandbyPlacerOptions;
  /** Node of each standby and the time of its expiry (monotonic, milliseconds), by workload id. */
  readonly #standbys = new Map<string, { nodeId: string; endMs: number }>();

  constructor(options: StandbyPlacerOptions) {
    this.#options = options;
  }

  /**
   * Asks a node to create a workload's standby. If the node has no room or does not answer, the container
   * is created at its start. Throws only `precondition`, if the node admits no workloads: the predecessor must not stop then.
   */
  async standBy(request: VmSpawnRequest, options: PlaceStandby): Promise<void> {
    const { id, to } = options;
    const nowMs = performance.now();
    for (const [other, { endMs }] of this.#standbys) if (endMs < nowMs) this.#standbys.delete(other);
    try {
      if (await this.#ask(request, options)) {
        this.#standbys.set(id, { nodeId: to, endMs: nowMs + STANDBY_MS });
      }
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "precondition") {
        throw error;
      }
      this.#options.log.info("a workload gets no standby", { id, reason: reasonOf(error) });
    }
  }

  /** Like {@linkcode Placer.place}, but prefers the node with the workload's standby. */
  place(request: VmSpawnRequest, options: PlaceOptions): Promise<Placed> {
    const standbyOn = this.#standbys.get(options.id)?.nodeId;
    this.#standbys.delete(options.id);
    return this.#options.placer.place(request, { ...options, standbyOn });
  }

  async #ask(request: VmSpawnRequest, { id, to, by, signal }: PlaceStandby): Promise<boolean> {
    const { nodeId, local, network, identity, records } = this.#options;
    if (to === nodeId) return await local.standBy(request, { id, signal });
    const command = { call: "PeerService/StandBy", id, generation: 0, to } as const;
    const headers = { ...onBehalfOf(by), ...signCommand(identity, command, Date.now()) };
    const given = { request, id, records: requiredRecords(request, records) };
    return (await network.peer(to).standBy(given, { signal, headers, timeoutMs: STANDBY_MS })).created;
  }
}
