import { create } from "@bufbuild/protobuf";
import {
  type Node,
  NodeSchema,
  VolumeOutcomeSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { CoreDriver } from "../cluster/core_driver.ts";
import type { SerfMember } from "../cluster/serf_member.ts";
import { logOwner, type WorkloadManager } from "../workloads/manager.ts";

/**
 * Maximum size of a log in a response, in bytes. Beyond it, the oldest lines are omitted. Stock gRPC clients accept messages of up
 * to 4 MiB.
 */
export const MAX_LOG_RESPONSE_BYTES = 3 << 20;

const NEWLINE = 0x0a;

/** Dependencies of {@linkcode LocalCalls}. */
export interface LocalCallsParts {
  manager: Pick<WorkloadManager, "get" | "stop" | "volumes" | "volumesOf" | "removeVolume">;
  engine: Pick<ContainerEngine, "logs" | "findLog">;
  membership: Pick<SerfMember, "self">;
  driver: Pick<CoreDriver, "tombstone">;
}

/** Options for stopping a workload. */
export interface StopCall {
  graceMs?: number;
  removeVolumes?: boolean;
}

/** Implements the API calls `stop` and `logs` for the workloads of this node. The methods throw `RuntimeError`. */
export class LocalCalls {
  readonly #parts: LocalCallsParts;

  constructor(parts: LocalCallsParts) {
    this.#parts = parts;
  }

  get node(): Node {
    const { id, name, address } = this.#parts.membership.self;
    return create(NodeSchema, { id, name, ip: address.host });
  }

  /** Stops a workload permanently. Returns this node, with what became of the workload's volumes. */
  async stop(idOrName: string, options: StopCall = {}): Promise<Node> {
    const { manager, driver } = this.#parts;
    const workload = manager.get(idOrName);
    const { id, record } = workload;
    driver.tombstone({ id, generation: BigInt(record.generation) });
    await manager.stop(id, { graceMs: options.graceMs });
    const volumes = await manager.volumesOf(workload);
    const { node } = this;
    for (const { name, usedBy } of volumes.length > 0 ? await manager.volumes() : []) {
      if (!volumes.includes(name)) continue;
      const deleted = options.removeVolumes === true && usedBy === undefined;
      if (deleted) await manager.removeVolume(name);
      const reason = options.removeVolumes && !deleted ? `workload ${usedBy} uses it` : "";
      node.volumes.push(create(VolumeOutcomeSchema, { name, node: node.name, deleted, reason }));
    }
    return node;
  }

  /** Returns the newest lines of a workload's log that fit {@linkcode MAX_LOG_RESPONSE_BYTES}. */
  async logs(id: string, options: { tail?: number; signal?: AbortSignal } = {}): Promise<string> {
    const owner = await logOwner(id, this.#parts);
    const chunks: Uint8Array[] = [];
    let length = 0;
    for await (const { data: chunk } of this.#parts.engine.logs(owner, options)) {
      chunks.push(chunk);
      length += chunk.length;
      while (length - chunks[0].length >= MAX_LOG_RESPONSE_BYTES) length -= chunks.shift()!.length;
    }
    return new TextDecoder().decode(newest(chunks, length));
  }
}

/** Joins the chunks of a log. If they exceed {@linkcode MAX_LOG_RESPONSE_BYTES}, omits the oldest lines. */
function newest(chunks: readonly Uint8Array[], length: number): Uint8Array {
  const all = new Uint8Array(length);
  let at = 0;
  for (const chunk of chunks) {
    all.set(chunk, at);
    at += chunk.length;
  }
  if (length <= MAX_LOG_RESPONSE_BYTES) return all;
  const cut = all.subarray(length - MAX_LOG_RESPONSE_BYTES);
  return cut.subarray(cut.indexOf(NEWLINE) + 1);
}
