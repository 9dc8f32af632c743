import type { Query } from "../../gossip/mod.ts";
import {
  BeaconAttestationSchema,
  ClusterEvent,
  type ClusterMessage,
  NodeSchema,
  PolicyQuerySchema,
  ProofVerificationSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
  VmStopRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { GOSSIP } from "../cluster/core/tags.ts";
import type { SerfMember } from "../cluster/state/serf_member.ts";
import type { EnrolledNodes } from "../cluster/members/enrolled_nodes.ts";
import type { LocalNode } from "../scheduling/placement/local_node.ts";
import { type Audit, GOSSIP as BY_GOSSIP } from "../rpc/audit_entry.ts";
import {
  decodeClusterMessage,
  encodeClusterMessage,
  encodeRefusal,
  unwrap,
} from "../rpc/cluster_messages.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { LocalCalls } from "./cluster_calls.ts";
import { owningApplication } from "../spec/replica_name.ts";
import { isPoolMember } from "../spec/pool_members.ts";
import { rejectUnknownFields } from "../spec/upstream_fields.ts";

/** Maximum number of gossip queries that are answered concurrently. Further queries are dropped. */
export const MAX_QUERIES_IN_WORK = 64;

/** Answers one kind of gossip query. `answer` returns the encoded response, or undefined to send none. */
export interface QueryAnswerer {
  answer(message: ClusterMessage): Promise<Uint8Array | undefined>;
}

export interface QueryAnswersOptions {
  nodeName: string;
  local: Pick<LocalNode, "offer" | "start">;
  localCalls: Pick<LocalCalls, "stop">;
  manager: Pick<WorkloadManager, "list">;
  membership: Pick<SerfMember, "answer">;
  enrolled: Pick<EnrolledNodes, "isOpen">;
  attestations: QueryAnswerer;
  policies: QueryAnswerer;
  proofs: QueryAnswerer;
  audit: Pick<Audit, "record">;
  newId(): string;
  log: Log;
}

/**
 * Answers gossip queries named `hypercore_query`, which are requests from nodes that run the upstream Go
 * implementation.
 */
export class QueryAnswers {
  readonly #options: QueryAnswersOptions;
  /** Number of gossip queries that this node is currently answering. */
  inWork = 0;
  /** Number of queries dropped because of {@linkcode MAX_QUERIES_IN_WORK}. */
  dropped = 0;

  constructor(options: QueryAnswersOptions) {
    this.#options = options;
  }

  /**
   * Handles a gossip query. Ignores this node's own queries and those not named `hypercore_query`. Drops the
   * query if too many are already being handled.
   */
  handle(query: Query): void {
    const { nodeName } = this.#options;
    if (query.name !== GOSSIP.query || query.sourceNode === nodeName) return;
    if (this.inWork >= MAX_QUERIES_IN_WORK) return void this.dropped++;
    this.inWork++;
    this.#work(query).catch((error) => {
      this.#options.log.error("cannot respond to a gossip query", {
        error: error instanceof Error ? error.stack : String(error),
      });
    }).finally(() => this.inWork--);
  }

  async #work(query: Query): Promise<void> {
    const { nodeName, membership } = this.#options;
    const message = decodeClusterMessage(query.payload);
    if (message instanceof Error) return membership.answer(query, encodeRefusal(message.message, nodeName));
    try {
      const reply = await this.#reply(message, query);
      if (reply !== undefined) membership.answer(query, reply);
    } catch (error) {
      membership.answer(query, encodeRefusal(reasonOf(error), nodeName));
    }
  }

  #reply(message: ClusterMessage, query: Query): Promise<Uint8Array | undefined> {
    switch (message.event) {
      case ClusterEvent.SPAWN:
        return this.#spawn(required(unwrap(message, VmSpawnRequestSchema)), query);
      case ClusterEvent.STOP:
        return this.#stop(message, query);
      case ClusterEvent.BEACON_ATTEST:
        required(unwrap(message, BeaconAttestationSchema));
        return this.#options.attestations.answer(message);
      case ClusterEvent.POLICY_QUERY:
        required(unwrap(message, PolicyQuerySchema));
        return this.#options.policies.answer(message);
      case ClusterEvent.PROOF_VERIFY:
        required(unwrap(message, ProofVerificationSchema));
        return this.#options.proofs.answer(message);
      case ClusterEvent.ERROR:
        return Promise.resolve(undefined);
      default:
        return Promise.reject(new Error(`Cannot respond to query "${Number(message.event)}": unknown kind`));
    }
  }

  async #spawn(request: VmSpawnRequest, query: Query): Promise<Uint8Array> {
    const { local, newId } = this.#options;
    if (!request.dryRun) this.#checkOpen("start a workload");
    if (!request.dryRun && owningApplication(request) !== undefined) {
      throw new Error("Cannot start a workload for a gossip query: only members start those of applications");
    }
    if (!request.dryRun && request.job?.borrowedVolumes.length) {
      throw new Error("Cannot start a workload for a gossip query: only schedules borrow volumes");
    }
    if (!request.dryRun && isPoolMember(request)) {
      throw new Error("Cannot start a workload for a gossip query: only a pool starts its members");
    }
    const id = newId();
    const response =
      await (request.dryRun
        ? local.offer(request)
        : this.#recorded(query, { call: "query/SPAWN", object: id }, () => local.start(request, { id })));
    return encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnResponseSchema, response);
  }

  /**
   * Throws unless this node accepts commands by gossip (`--allow-original-nodes`). The senders of such commands are not
   * authenticated.
   */
  #checkOpen(action: string): void {
    if (this.#options.enrolled.isOpen) return;
    throw new Error(`Cannot ${action} for a gossip query: this node runs without --allow-original-nodes`);
  }

  async #stop(message: ClusterMessage, query: Query): Promise<Uint8Array | undefined> {
    this.#checkOpen("stop a workload");
    const request = required(unwrap(message, VmStopRequestSchema));
    const { id, graceMs } = request;
    const { localCalls, manager } = this.#options;
    if (!manager.list().some((each) => each.id === id || each.spec.name === id)) return undefined;
    rejectUnknownFields(request);
    const node = await this.#recorded(query, { call: "query/STOP", object: id }, () => {
      return localCalls.stop(id, { graceMs });
    });
    return encodeClusterMessage(ClusterEvent.STOP, NodeSchema, node);
  }

  /**
   * Runs `work` on behalf of a gossip query, and records the result in the audit log. The entry names the
   * query's sender, which is not authenticated.
   */
  async #recorded<T>(
    { sourceNode }: Query,
    change: { call: string; object: string },
    work: () => Promise<T>,
  ): Promise<T> {
    const source = { who: `node/${sourceNode}`, from: BY_GOSSIP };
    try {
      const result = await work();
      this.#options.audit.record({ ...source, ...change, result: "ok" });
      return result;
    } catch (error) {
      this.#options.audit.record({ ...source, ...change, result: "failed" });
      throw error;
    }
  }
}

function required<T>(value: T | undefined): T {
  if (value === undefined) {
    throw new Error("Cannot respond to the query: its content does not match its kind");
  }
  return value;
}
