/**
 * Detects cloned machines. A clone has all the keys of the real node, so each run of an agent (an instance)
 * also has a random id. The legitimate instance is the one that responds at the node's gossip address. See
 * docs/explanations/cluster.md.
 *
 * @module
 */
import { Code, ConnectError, type Interceptor } from "@connectrpc/connect";
import { InstanceService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { callerOf } from "./caller.ts";
import type { PeerAddress } from "./handshake/dial.ts";
import { WHOLE_MESSAGE } from "../../../runtime/lib/error_tags.ts";

/** Request header that carries the instance id of the calling agent. */
const INSTANCE_HEADER = "hypercore-instance";
/** Response trailer that marks a call as rejected because the caller is a clone of another running agent. */
const CLONE_TRAILER = "hypercore-clone";

/**
 * Delay before a clone check is repeated if it got no response, in milliseconds. The check calls the agent at
 * a node's gossip address, and compares its instance id with that of the caller. The caller's calls are
 * accepted in the meantime.
 */
export const RECHECK_MS = 5_000;

/** One run of an agent that has authenticated as the node `nodeId`. */
export interface Instance {
  nodeId: string;
  /** Random id that the agent generated when it started. */
  id: string;
  /** IP address from which the agent has connected. */
  host: string;
}

export interface InstancesOptions {
  /** Random id of this run of the agent. */
  id: string;
  /** Returns a member's address according to gossip. */
  resolve: (nodeId: string) => Pick<PeerAddress, "host"> | undefined;
  /**
   * Asks the agent at the node's gossip address for its instance id. Returns undefined if there is no
   * response. Never throws.
   */
  challenge: (nodeId: string) => Promise<string | undefined>;
  /** Monotonic clock, in milliseconds. */
  nowMs: () => number;
}

/**
 * What this node knows about the agent processes that call it under one other node's identity, for detecting
 * clones.
 */
interface Known {
  /**
   * Id of the agent process whose calls are accepted as coming from the other node. Calls from a clone of
   * that node have a different id.
   */
  admitted?: string;
  /**
   * When to call the other node's gossip address again, to verify that the accepted agent process is not a
   * clone of that node, in monotonic milliseconds. Absent once such a call has succeeded.
   */
  recheckAtMs?: number;
  /** Id of the agent instance that was most recently rejected as a clone. */
  refused?: string;
  challenge?: Promise<string | undefined>;
}

/**
 * Holds the instance id of the local agent, and decides which agent instances of other nodes may call this
 * node.
 */
export class Instances {
  readonly id: string;
  /** Called the first time that an agent instance is rejected as a clone. */
  onClone: (clone: Instance) => void = () => {};
  /** Called when another node has rejected a call because it considers the local agent a clone. */
  onRefused: () => void = () => {};
  readonly #options: InstancesOptions;
  readonly #known = new Map<string, Known>();

  constructor(options: InstancesOptions) {
    this.#options = options;
    this.id = options.id;
  }

  /**
   * Returns whether `instance` is a clone, which means that a different instance responds to a challenge at
   * the node's gossip address. Sends no challenge as long as the node's calls come from the same confirmed
   * instance.
   */
  async isClone(instance: Instance): Promise<boolean> {
    const { resolve, nowMs } = this.#options;
    const { nodeId, id, host } = instance;
    const address = resolve(nodeId);
    if (address === undefined) return false;
    // If a node calls for the first time, and from the address that gossip lists for it, trust that it is not
    // a clone. This saves calling the node back to check.
    const known = this.#known.getOrInsert(nodeId, host === address.host ? { admitted: id } : {});
    if (known.admitted === id) {
      // If it is time to check again that the caller is not a clone, do so in the background. The check calls
      // the node back, and can be slow if that fails. This way only the first check delays the node's calls.
      if ((known.recheckAtMs ?? Infinity) <= nowMs()) void this.#challenge(instance, known);
      return false;
    }
    if ((await this.#challenge(instance, known) ?? id) === id) return false;
    if (known.refused !== id) this.onClone(instance);
    known.refused = id;
    return true;
  }

  /** Forgets what is known about the agent processes of nodes that are no longer members. */
  prune(): void {
    for (const nodeId of this.#known.keys()) {
      if (this.#options.resolve(nodeId) === undefined) this.#known.delete(nodeId);
    }
  }

  /**
   * Interceptor for outgoing calls. Adds the local instance id, and calls `onRefused` if the call is rejected
   * as coming from a clone.
   */
  readonly identify: Interceptor = (next) => async (request) => {
    request.header.set(INSTANCE_HEADER, this.id);
    try {
      return await next(request);
    } catch (error) {
      if (error instanceof ConnectError && error.metadata.has(CLONE_TRAILER)) this.onRefused();
      throw error;
    }
  };

  /** Interceptor for incoming calls. Rejects calls from clones with `unavailable`. */
  readonly guard: Interceptor = (next) => async (request) => {
    // Do not check for a clone on the calls that make up the clone check itself. Otherwise, two nodes that
    // check each other at the same time would deadlock.
    if (request.service === InstanceService) return await next(request);
    const id = request.header.get(INSTANCE_HEADER) ?? "";
    if (!await this.isClone({ ...callerOf({ values: request.contextValues }), id })) {
      return await next(request);
    }
    const message = "Cannot handle the request: another machine runs with the identity of the calling node";
    throw new ConnectError(message, Code.Unavailable, { ...WHOLE_MESSAGE, [CLONE_TRAILER]: "1" });
  };

  /**
   * Asks the agent at the gossip address of the caller's node for its instance id. From then on accepts calls
   * only from that instance, or from `caller` if there is no response. Concurrent calls share one such
   * request.
   */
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

/** Serves the RPC with which other nodes ask for this agent's instance id to detect clones. */
export function serveInstance({ id }: Instances): Feature {
  return { peerApis: [peerApi(InstanceService, { methods: { challenge: () => ({ instanceId: id }) } })] };
}
