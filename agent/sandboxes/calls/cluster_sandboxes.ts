import { SandboxService } from "../../../proto/gen/hypercore/v1/sandbox_pb.ts";
import { cannot, isUnreachable } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import type { Steps } from "../../../runtime/sandbox/steps.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { PEER_LIMITS } from "../../cluster/peer/limits.ts";
import { NO_TIMEOUT, type PeerNetwork } from "../../cluster/peer/mod.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import { holderOf, onBehalfOf, type Principal } from "../../rpc/principal.ts";
import type { PoolRecords } from "../../scheduling/pools/pool_records.ts";
import type { ClaimSettings } from "../pools/claim_files.ts";
import { type AskNode, type ClaimNodes, Claims } from "./claims.ts";
import { complete, type Details, type Listed } from "./details.ts";
import { forward, OpenedSteps } from "./forwarding.ts";
import { noSandbox, workloadIdOf } from "./ids.ts";
import {
  covers,
  type NodeSandboxes,
  type NodeSandboxesOptions,
  type SandboxNode,
  type Target,
} from "./node_sandboxes.ts";
import type { Sample } from "./samples.ts";

/** Maximum number of one node's claims and steps that another node serves at a time. More get `exhausted`. */
export const MAX_FORWARDED_CALLS = PEER_LIMITS.streamsPerConnection;
/** Deadline of the calls that another node answers from its memory, in milliseconds. */
const ANSWER_MS = 5_000;
/** Deadline of the calls that can wait for a sync, a start or a removal, in milliseconds. */
const CHANGE_MS = 120_000;

/** A client's call. */
export interface SandboxCall {
  client: Principal;
  signal: AbortSignal;
}

/** A client's request for sandboxes of a pool that {@linkcode ClusterSandboxes.pool} has returned. */
export interface ClaimCall extends SandboxCall {
  pool: string;
  /** Time until the sandbox expires, in milliseconds; 0 for the default. */
  lifeMs: number;
  settings?: ClaimSettings;
}

/** A sandbox on any node. Its node checks the id and the client's rights at each step, and may throw `not-found`. */
export interface OpenSandbox {
  pool: string;
  get(): Promise<Details>;
  /** Resolves once the sandbox can serve a step. */
  enter(): Promise<void>;
  /** Returns false if the sandbox was paused already. */
  pause(): Promise<boolean>;
  /** Returns false if the sandbox runs already. Its life is then extended to `lifeMs`, but never shortened. */
  resume(lifeMs: number): Promise<boolean>;
  setLife(lifeMs: number): Promise<void>;
  /** Returns undefined while the sandbox is paused. */
  measure(): Promise<Sample | undefined>;
  steps: Steps;
  delete(): Promise<void>;
}

export interface ClusterSandboxesOptions
  extends Pick<NodeSandboxesOptions, "checkEntry">, Pick<ClaimNodes, "readyByNode"> {
  nodeId: string;
  local: NodeSandboxes;
  pools: Pick<PoolRecords, "resolve">;
  core: Pick<ClusterCore, "nodes" | "list" | "reads">;
  network: Pick<PeerNetwork, "client" | "tenantClient">;
}

/** The sandboxes of all nodes, as a client of any protocol uses them. The client must have the role `operate`. */
export class ClusterSandboxes {
  readonly #options: ClusterSandboxesOptions;
  readonly #claims: Claims;
  /** By the id of the node that serves the calls. */
  readonly #forwarded = new Map<string, Slots>();

  constructor(options: ClusterSandboxesOptions) {
    this.#options = options;
    this.#claims = new Claims({ live: () => this.#live(), readyByNode: options.readyByNode });
  }

  /** Returns the name of the pool that a client means by a template's name. Throws `not-found`, `invalid` or `denied`. */
  pool(template: string, client: Principal): string {
    const { name, request } = this.#options.pools.resolve(template, (name) => covers(client, name));
    this.#options.checkEntry(request, client);
    return name;
  }

  /** Returns the id of a sandbox that nobody has used. Throws like {@linkcode Claims.claim}. */
  async claim({ client, pool, lifeMs, settings, signal }: ClaimCall): Promise<string> {
    const ask: AskNode = async (nodeId, { waits, signal }) => {
      using node = this.#node(nodeId, client);
      const options = { signal, headers: onBehalfOf(client.name), timeoutMs: waits ? NO_TIMEOUT : ANSWER_MS };
      return (await node.service.claim({ client, pool, lifeMs, waits, settings }, options)).id;
    };
    return await ask(this.#options.nodeId, { waits: false, signal }) ||
      await this.#claims.claim(pool, { ask, signal });
  }

  /** Claims `count` sandboxes. If one claim fails, deletes the other sandboxes, and throws that claim's error. */
  async claimGroup(count: number, call: ClaimCall): Promise<string[]> {
    // A failure cancels no other claim, because the id in a canceled response could not be deleted.
    const results = await Promise.allSettled(Array.from({ length: count }, () => this.claim(call)));
    const ids = results.flatMap((each) => each.status === "fulfilled" ? each.value : []);
    const failed = results.find((each) => each.status === "rejected");
    if (failed === undefined) return ids;
    const cleanup = { client: call.client, signal: new AbortController().signal };
    // A sandbox that cannot be deleted now expires.
    await Promise.allSettled(ids.map(async (id) => await (await this.open(id, cleanup)).delete()));
    throw failed.reason;
  }

  /**
   * Returns the sandboxes in a client's scope that have all entries of `metadata`, and the names of the nodes that
   * do not respond, but may have more of them.
   */
  async list(
    { client, signal }: SandboxCall,
    metadata: Record<string, string> = {},
  ): Promise<{ sandboxes: Listed[]; missingNodes: string[] }> {
    const parts: Listed[][] = [];
    const missing = await askNodes(this.#options.core, {
      ask: async (node) => {
        const { sandboxes } = await this.#lookup(node.id).list(
          { client, id: "", metadata },
          { signal, timeoutMs: ANSWER_MS },
        );
        parts.push(sandboxes);
      },
      signal,
    });
    return { sandboxes: parts.flat(), missingNodes: this.#missingNodes(client, missing) };
  }

  /** A live node can have given out any member. A dead node keeps only its paused sandboxes. */
  #missingNodes(client: Principal, silent: Record<string, string>): string[] {
    const members = this.#options.core.list().filter(({ nodeName, isLive, workload }) => {
      const pool = workload.sourceRequest?.job?.pool;
      const mayExist = isLive ? Object.hasOwn(silent, nodeName) : workload.status === "paused";
      return pool && mayExist && covers(client, pool);
    });
    return [...new Set(members.map(({ nodeName }) => nodeName))].sort();
  }

  /** Finds the node of a sandbox. Throws `invalid`, `not-found`, or `unavailable` if that node does not respond. */
  async open(id: string, call: SandboxCall): Promise<OpenSandbox> {
    const { client } = call;
    const { nodeId, pool } = this.#locate(id, client) ?? await this.#search(id, call);
    const [target, headers] = [{ client, id }, onBehalfOf(client.name)];
    const { signal } = call;
    const [lookup, slow] = [() => this.#lookup(nodeId), { signal, headers, timeoutMs: CHANGE_MS }];
    return {
      pool,
      get: async () => complete(await lookup().get(target, { signal, timeoutMs: ANSWER_MS })),
      enter: async () => void await lookup().enter(target, slow),
      pause: async () => (await lookup().pause(target, slow)).isChanged,
      resume: async (lifeMs) => (await lookup().resume({ target, lifeMs }, slow)).isChanged,
      setLife: async (lifeMs) => void await lookup().setLife({ target, lifeMs }, slow),
      measure: async () => {
        using node = this.#node(nodeId, client);
        return (await node.service.measure(target, slow)).sample;
      },
      steps: this.#steps(nodeId, target),
      delete: async () => void await lookup().delete(target, { headers, timeoutMs: CHANGE_MS }),
    };
  }

  #steps(nodeId: string, target: Target & { client: Principal }): Steps {
    const { local, network } = this.#options;
    return new OpenedSteps((request, options) => {
      if (nodeId === this.#options.nodeId) return local.open(request, { ...options, target });
      const [service, headers] = [
        network.tenantClient(SandboxService, nodeId),
        onBehalfOf(target.client.name),
      ];
      return forward(request, {
        ...options,
        target,
        slot: this.#node(nodeId, target.client),
        send: (requests, signal) => service.step(requests, { signal, headers }),
      });
    });
  }

  /** Looks a sandbox up without calling other nodes. */
  #locate(id: string, client: Principal): { nodeId: string; pool: string } | undefined {
    const { local, core, nodeId } = this.#options;
    const [own] = local.list({ client, id }).sandboxes;
    if (own !== undefined) return { nodeId, pool: own.pool };
    const [instance] = core.reads.instances(workloadIdOf(id));
    if (instance === undefined) return undefined;
    const pool = instance.workload.sourceRequest?.job?.pool;
    if (!pool || instance.isSelf || !covers(client, pool)) throw noSandbox(id);
    if (instance.isLive) return { nodeId: instance.nodeId, pool };
    const advice = instance.workload.status === "paused"
      ? "the sandbox is paused, and returns with that node, so try again later"
      : "sandboxes do not fail over, so try again when that node is back, or create a new one";
    const reason = `its node "${instance.nodeName}" does not respond; ${advice}`;
    throw cannot(`reach sandbox "${workloadIdOf(id)}"`, "unavailable", reason);
  }

  /** Asks the other nodes for a sandbox. A member can be claimed before this node has heard of it. */
  async #search(id: string, { client, signal }: SandboxCall): Promise<{ nodeId: string; pool: string }> {
    const answers = this.#live().slice(1).map(async (nodeId) => {
      const { sandboxes } = await this.#lookup(nodeId).list({ client, id }, { signal, timeoutMs: ANSWER_MS });
      if (sandboxes.length === 0) throw noSandbox(id);
      return { nodeId, pool: sandboxes[0].pool };
    });
    return await Promise.any(answers).catch(({ errors }: AggregateError) => {
      throw errors.find(isUnreachable) ?? noSandbox(id);
    });
  }

  #live(): string[] {
    const nodes = this.#options.core.nodes();
    return nodes.filter(({ life, kind }) => life === "live" && kind === "hypercore").map(({ id }) => id);
  }

  /** Returns a node's service for short calls, which do not wait behind steps. */
  #lookup(nodeId: string): SandboxNode {
    const { local, network } = this.#options;
    return nodeId === this.#options.nodeId ? local : network.client(SandboxService, nodeId);
  }

  /** Returns a node's service for one call that can last as long as the client or the sandbox wants. */
  #node(nodeId: string, client: Principal): { service: SandboxNode } & Disposable {
    const { local, network } = this.#options;
    if (nodeId === this.#options.nodeId) return { service: local, [Symbol.dispose]() {} };
    const slots = this.#forwarded.getOrInsertComputed(
      nodeId,
      () => new Slots("calls through this node to the sandboxes of one other node", MAX_FORWARDED_CALLS),
    );
    return { ...slots.take(holderOf(client.name)), service: network.tenantClient(SandboxService, nodeId) };
  }
}
