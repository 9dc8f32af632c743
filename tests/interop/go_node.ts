import { create, fromBinary } from "@bufbuild/protobuf";
import { decodeClusterMessage, encodeClusterMessage, unwrap } from "../../agent/rpc/cluster_messages.ts";
import { encodeFragments } from "../../agent/cluster/core/broadcast/upstream_states.ts";
import { GOSSIP } from "../../agent/cluster/core/tags.ts";
import { HeartbeatSchema, StateUpdateSchema } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { joinAs, type TestNode } from "../cluster/nodes.ts";
import type { Query, Serf } from "../../gossip/mod.ts";
import {
  ClusterEvent,
  type ClusterMessage,
  ErrorResponseSchema,
  NodeSchema,
  type NodeStateResponse,
  NodeStateResponseSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
  VmStopRequestSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";

const BROADCAST_MS = 5_000;

/**
 * A simulated node of the original, at its commit fc7c7c8. It answers queries and broadcasts its workloads in
 * fragments every 5 s, but has no port for calls from other nodes.
 */
export class GoNode implements AsyncDisposable {
  readonly workloads = new Map<string, VmSpawnRequest>();
  /** Spawn requests received by query, including dry runs. */
  readonly asked: VmSpawnRequest[] = [];
  /** Received fragments of other nodes' states, in order. */
  readonly fragments: NodeStateResponse[] = [];
  /**
   * Received events and queries that the original does not know. The original ignores names, so it would fail to
   * decode their content and log errors.
   */
  readonly unreadable: { name: string; nodeId: string; version: bigint }[] = [];
  /** Reason for refusing workloads; empty if the node accepts them. */
  refusal = "";
  #nextId = 1;
  readonly #timer = setInterval(() => this.broadcast(), BROADCAST_MS);

  private constructor(readonly serf: Serf) {
    serf.listen((event) => {
      if (event.kind === "query" && event.name === "hypercore_query") {
        this.#answer(event);
      }
      if (event.kind === "user" && event.name === "hypercore_state_broadcast") {
        this.fragments.push(fromBinary(NodeStateResponseSchema, event.payload));
      } else if (event.kind === "user" || (event.kind === "query" && event.name !== "hypercore_query")) {
        this.unreadable.push(stated(event));
      }
    });
  }

  /** Joins the cluster of `node`. */
  static async join(node: TestNode, name: string): Promise<GoNode> {
    return new GoNode(await joinAs(node, name, {}));
  }

  /**
   * Broadcasts this node's workloads without their environment, also if there are none. The original does so only
   * at its interval, for which tests need not wait.
   */
  broadcast(): void {
    const workloads = [...this.workloads].map(([id, sourceRequest]): WorkloadState =>
      create(WorkloadStateSchema, { id, sourceRequest: { ...sourceRequest, env: [] }, ip: "192.168.127.2" })
    );
    const uuid = crypto.randomUUID();
    for (const payload of encodeFragments({ name: this.serf.name, uuid, workloads })) {
      this.serf.userEvent("hypercore_state_broadcast", payload, { coalesce: false });
    }
  }

  /** Sends a query to one node and returns its response. Throws without one. */
  async ask(node: string, payload: Uint8Array): Promise<ClusterMessage> {
    let answer: Uint8Array | undefined;
    const enough = new AbortController();
    await this.serf.query("hypercore_query", {
      payload,
      filters: [{ kind: "nodes", nodes: [node] }],
      timeoutMs: 60_000,
      signal: enough.signal,
      onResponse(_from, bytes) {
        answer = bytes;
        queueMicrotask(() => enough.abort());
      },
    });
    const message = answer && decodeClusterMessage(answer);
    if (message === undefined || message instanceof Error) throw new Error(`no answer: ${message}`);
    return message;
  }

  /** Returns the ids of a node's workloads, from its last state that fitted into one fragment. */
  told(name: string): string[] | undefined {
    return this.fragments.findLast(({ node }) => node?.id === name && node.ip.endsWith("_complete"))
      ?.workloads.map(({ id }) => id);
  }

  [Symbol.asyncDispose](): Promise<void> {
    clearInterval(this.#timer);
    return this.serf[Symbol.asyncDispose]();
  }

  #answer(query: Query): void {
    const message = decodeClusterMessage(query.payload);
    if (message instanceof Error) return;
    const request = unwrap(message, VmSpawnRequestSchema);
    const stop = unwrap(message, VmStopRequestSchema);
    if (message.event === ClusterEvent.SPAWN && request !== undefined) this.#spawn(query, request);
    if (message.event === ClusterEvent.STOP && stop !== undefined && this.workloads.delete(stop.id)) {
      const node = create(NodeSchema, { id: this.serf.name, ip: "127.0.0.1" });
      this.serf.respond(query, encodeClusterMessage(ClusterEvent.STOP, NodeSchema, node));
      this.broadcast();
    }
  }

  #spawn(query: Query, request: VmSpawnRequest): void {
    this.asked.push(request);
    if (this.refusal !== "") {
      const error = create(ErrorResponseSchema, { error: this.refusal });
      return this.serf.respond(query, encodeClusterMessage(ClusterEvent.ERROR, ErrorResponseSchema, error));
    }
    const id = request.dryRun ? "" : `go-${this.#nextId++}`;
    const response = create(VmSpawnResponseSchema, { id, url: id && `${id}.example.com` });
    this.serf.respond(query, encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnResponseSchema, response));
    if (request.dryRun) return;
    this.workloads.set(id, request);
    this.broadcast();
  }
}

/** Returns the node and the state version that an event refers to. */
function stated({ name, payload }: { name: string; payload: Uint8Array }) {
  if (name === GOSSIP.heartbeat) {
    const { nodeId, version } = fromBinary(HeartbeatSchema, payload);
    return { name, nodeId, version };
  }
  const state = name === GOSSIP.stateDelta ? fromBinary(StateUpdateSchema, payload).state : undefined;
  return { name, nodeId: state?.node?.id ?? "", version: state?.version ?? 0n };
}

/** Returns the workloads that a node lists: the name of the owning node by workload id. */
export function listed(node: TestNode): Map<string, string> {
  const { states } = node.running.calls.list();
  return new Map(states.flatMap(({ node, workloads }) => workloads.map(({ id }) => [id, node!.name])));
}
