/**
 * Tells the instances of a node apart. A clone of a machine has all its keys, so each run of an agent also has a random id. The instance
 * that counts is the one that answers at the node's address in gossip. See docs/explanations/cluster.md.
 *
 * @module
 */
import { Code, ConnectError, type Interceptor } from "@connectrpc/connect";
import { InstanceService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { callerOf } from "./caller.ts";
import type { PeerAddress } from "./handshake/dial.ts";

/** Header of a call with the id of the caller's instance. */
const INSTANCE_HEADER = "hypercore-instance";
/** Trailer of a call that was refused because another instance of the caller answers. */
const CLONE_TRAILER = "hypercore-clone";

/** Time after which an instance that was admitted for lack of an answer is checked again, milliseconds. */
export const RECHECK_MS = 5_000;

/** A run of an agent that has proved a node's identity. */
export interface Instance {
  nodeId: string;
  /** Random id of the run. */
  id: string;
  /** IP address from which it has connected. */
  host: string;
}

export interface InstancesOptions {
  /** Random id of this run of the agent. */
  id: string;
  /** Returns the address of a member in gossip. */
  resolve: (nodeId: string) => Pick<PeerAddress, "host"> | undefined;
  /** Returns the id of the instance at that address; undefined if none answers. Never throws. */
  challenge: (nodeId: string) => Promise<string | undefined>;
  /** Monotonic clock, milliseconds. */
  nowMs: () => number;
}

/** What this node knows of the instances of another one. */
interface Known {
  /** Id of the instance whose calls are served. */
  admitted?: string;
  /** Time from which that is checked again; absent if it has answered a challenge. */
  recheckAtMs?: number;
  /** Id of the instance that was refused last. */
  refused?: string;
  challenge?: Promise<string | undefined>;
}

/** This instance's id, and the decision which instances of other nodes it serves. */
export class Instances {
  readonly id: string;
  /** Called when an instance is refused for the first time. */
  onClone: (clone: Instance) => void = () => {};
  /** Called when another node has refused a call of this instance. */
  onRefused: () => void = () => {};
  readonly #options: InstancesOptions;
  readonly #known = new Map<string, Known>();

  constructor(options: InstancesOptions) {
    this.#options = options;
    this.id = options.id;
  }

  /** Reports whether another instance of the same node answers a challenge. Sends none while a node keeps its instance. */
  async isClone(instance: Instance): Promise<boolean> {
    const { resolve, nowMs } = this.#options;
    const { nodeId, id, host } = instance;
    const address = resolve(nodeId);
    if (address === undefined) return false;
    // The usual first call needs no connection in the other direction.
    const known = this.#known.get(nodeId) ?? (host === address.host ? { admitted: id } : {});
    this.#known.set(nodeId, known);
    if (known.admitted === id) {
      // In the background, so that a node that this one cannot reach waits only once.
      if ((known.recheckAtMs ?? Infinity) <= nowMs()) void this.#challenge(instance, known);
      return false;
    }
    if ((await this.#challenge(instance, known) ?? id) === id) return false;
    if (known.refused !== id) this.onClone(instance);
    known.refused = id;
    return true;
  }

  /** Forgets the nodes that are no members any more. */
  prune(): void {
    for (const nodeId of this.#known.keys()) {
      if (this.#options.resolve(nodeId) === undefined) this.#known.delete(nodeId);
    }
  }

  /** Interceptor for outgoing calls: names this instance, and notices refusals. */
  readonly identify: Interceptor = (next) => async (request) => {
    request.header.set(INSTANCE_HEADER, this.id);
    try {
      return await next(request);
    } catch (error) {
      if (error instanceof ConnectError && error.metadata.has(CLONE_TRAILER)) this.onRefused();
      throw error;
    }
  };

  /** Interceptor for incoming calls: refuses those of clones with `unavailable`. */
  readonly guard: Interceptor = (next) => async (request) => {
    // Two nodes may challenge each other at once.
    if (request.service === InstanceService) return await next(request);
    const id = request.header.get(INSTANCE_HEADER) ?? "";
    if (!await this.isClone({ ...callerOf({ values: request.contextValues }), id })) {
      return await next(request);
    }
    const message = "Cannot handle the request: another machine runs with the identity of the calling node";
    throw new ConnectError(message, Code.Unavailable, { [CLONE_TRAILER]: "1" });
  };

  /** Admits the instance that answers, or `caller` if none does. Concurrent calls share one challenge. */
  #challenge(caller: Instance, known: Known): Promise<string | undefined> {
    const { challenge, nowMs } = this.#options;
    return known.challenge ??= challenge(caller.nodeId).then((answer) => {
      known.challenge = undefined;
      known.admitted = answer ?? caller.id;
      known.recheckAtMs = answer === undefined ? nowMs() + RECHECK_MS : undefined;
      return answer;
    });
  }
}

/** Answers the challenges of other nodes. */
export function serveInstance({ id }: Instances): Feature {
  return { peerApis: [peerApi(InstanceService, { methods: { challenge: () => ({ instanceId: id }) } })] };
}
