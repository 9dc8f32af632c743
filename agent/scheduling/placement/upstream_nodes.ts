import { create, type DescMessage, type MessageShape } from "@bufbuild/protobuf";
import {
  ClusterEvent,
  ErrorResponseSchema,
  type Node,
  NodeSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type VmSpawnResponse,
  VmSpawnResponseSchema,
  VmStopRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterMember } from "../../cluster/core/contract.ts";
import { askOne, type SerfMember } from "../../cluster/state/serf_member.ts";
import { decodeClusterMessage, encodeClusterMessage, unwrap } from "../../rpc/cluster_messages.ts";
import { toUpstream } from "../../spec/upstream_fields.ts";

/**
 * Timeout of a spawn request to a node that runs the upstream Go implementation, in milliseconds. Includes
 * the time to pull the image.
 */
export const GO_SPAWN_MS = 60_000;
/** Timeout of a stop request to a node that runs the upstream Go implementation, in milliseconds. */
export const GO_STOP_MS = 30_000;

/**
 * Starts and stops workloads on nodes that run the upstream Go implementation. Uses gossip queries, each
 * addressed to a single node.
 */
export class UpstreamNodes {
  readonly #membership: Pick<SerfMember, "ask">;

  constructor(membership: Pick<SerfMember, "ask">) {
    this.#membership = membership;
  }

  /**
   * Starts a workload on a node that runs the upstream Go implementation. That node generates the workload's
   * id. Throws `unavailable` with the node's reason, and `invalid` if the request is too long.
   */
  async spawn(
    member: ClusterMember,
    request: VmSpawnRequest,
    signal: AbortSignal | undefined,
  ): Promise<VmSpawnResponse> {
    const payload = encodeClusterMessage(
      ClusterEvent.SPAWN,
      VmSpawnRequestSchema,
      toUpstream({ ...request, imageRef: versionOf(request), dryRun: false }),
    );
    const what = { event: ClusterEvent.SPAWN, schema: VmSpawnResponseSchema, action: "start the workload" };
    const response = await this.#ask(member, payload, { ...what, timeoutMs: GO_SPAWN_MS, signal });
    return create(VmSpawnResponseSchema, { ...response, node: member.name });
  }

  /** Stops a workload on the node. Throws `unavailable` with the node's reason. */
  async stop(member: ClusterMember, id: string): Promise<Node> {
    const payload = encodeClusterMessage(
      ClusterEvent.STOP,
      VmStopRequestSchema,
      create(VmStopRequestSchema, { id }),
    );
    const what = { event: ClusterEvent.STOP, schema: NodeSchema, action: `stop workload "${id}"` };
    return await this.#ask(member, payload, { ...what, timeoutMs: GO_STOP_MS });
  }

  async #ask<S extends DescMessage>(
    member: ClusterMember,
    payload: Uint8Array,
    expected: { event: ClusterEvent; schema: S; action: string; timeoutMs: number; signal?: AbortSignal },
  ): Promise<MessageShape<S>> {
    const { event, schema, action, timeoutMs, signal } = expected;
    const answer = await askOne(this.#membership, { member: member.name, payload, timeoutMs, signal });
    const message = answer && decodeClusterMessage(answer);
    if (message !== undefined && !(message instanceof Error)) {
      const content = message.event === event ? unwrap(message, schema) : undefined;
      if (content !== undefined) return content;
    }
    throw cannot(`${action} on node "${member.name}"`, "unavailable", refusalOf(message));
  }
}

/**
 * Returns the image reference with the digest appended, because the upstream Go implementation ignores
 * `imageDigest`.
 */
function versionOf({ imageRef, imageDigest }: VmSpawnRequest): string {
  return imageDigest === "" || imageRef.includes("@") ? imageRef : `${imageRef}@${imageDigest}`;
}

function refusalOf(message: ReturnType<typeof decodeClusterMessage> | undefined): string {
  if (message === undefined) return "it did not respond";
  const refusal = !(message instanceof Error) && message.event === ClusterEvent.ERROR
    ? unwrap(message, ErrorResponseSchema)
    : undefined;
  return refusal?.error || "its response cannot be read";
}
