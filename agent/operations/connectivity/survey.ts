import {
  ConnectivityPeerService,
  type ProbeResult,
  type ProbeTargets,
} from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Block, Ports } from "../../../runtime/network/foreign_firewalls/mod.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { MAX_EXAMPLES, type OwnNetwork } from "./own_network.ts";

/** How long a node keeps its test listeners open for the probes of one `hypercore check`, in milliseconds. */
export const OPEN_MS = 60_000;
/**
 * Timeout for each of the two steps of a connectivity check, opening the test listeners and sending the
 * probes, in milliseconds.
 */
const STEP_MS = OPEN_MS / 2;
/**
 * Timeouts for reading a firewall's rules, in milliseconds: `QUICK_MS` during a deploy, and `READ_MS`
 * otherwise.
 */
const QUICK_MS = 2_000, READ_MS = 10_000;
/** Maximum number of other nodes whose mirror ports and published ports one node probes. */
const MAX_PORT_PEERS = 4;

export interface SurveyOptions {
  nodeId: string;
  own: Pick<OwnNetwork, "open" | "send" | "blocks">;
  network: Pick<PeerNetwork, "client">;
  log: Log;
}

/** The results of one node's network probes. */
export interface ProbeReport {
  results: readonly ProbeResult[];
  /**
   * Why the node could not send the probes that test the network from a container's point of view. Empty if
   * it sent them.
   */
  omission: string;
  /** Why the node returned no results; absent if it did. */
  failure?: string;
}

/**
 * What `hypercore check` knows before it probes the network: which nodes have responded, and which tunnels
 * work.
 */
export interface ProbePreconditions {
  hasAnswered(id: string): boolean;
  /** Reports whether the tunnel works from one node to another. */
  hasTunnel(from: string, to: string): boolean;
}

/** Coordinates the network probes of one `hypercore check` across several nodes. */
export class Survey {
  readonly #options: SurveyOptions;

  constructor(options: SurveyOptions) {
    this.#options = options;
  }

  /**
   * Makes the given nodes probe themselves and each other, and returns their reports by node id. Throws if
   * `signal` aborts or `groundwork` rejects.
   */
  async probe(
    ids: readonly string[],
    { groundwork, signal }: { groundwork: Promise<ProbePreconditions>; signal: AbortSignal },
  ): Promise<Map<string, ProbeReport>> {
    await using stack = new AsyncDisposableStack();
    const reports = new Map<string, ProbeReport>();
    const failing = (id: string) => (error: unknown) => {
      reports.set(id, { results: [], omission: "", failure: reasonOf(error) });
      return [];
    };
    const opening = ids.map((id) => this.#open(id, { stack, groundwork, signal }).catch(failing(id)));
    const all = (await Promise.all(opening)).flat();
    const { hasTunnel } = await groundwork;
    await Promise.all(all.map(({ nodeId, omission }, at) => {
      const targets = [...all.slice(at), ...all.slice(0, at)].map((each, distance) => ({
        ...each,
        ...!hasTunnel(nodeId, each.nodeId) && { address: "" },
        ...distance > MAX_PORT_PEERS && { mirrorPorts: [], publishedPorts: [] },
      }));
      return this.#send(nodeId, { targets, signal })
        .then((results) => reports.set(nodeId, { results, omission }), failing(nodeId));
    }));
    signal.throwIfAborted();
    return reports;
  }

  /**
   * Returns the required traffic that a node's firewall blocks; undefined if the firewall cannot be read.
   * `peerIds` are other members to use as sample sources, the most relevant first.
   */
  blocks(
    id: string,
    { peerIds, published, isQuick, isPressing, signal }: {
      peerIds: readonly string[];
      published: Ports[];
      isQuick: boolean;
      /** Whether a deployment is waiting for this read of the node's firewall, which shortens the timeout. */
      isPressing: boolean;
      signal: AbortSignal;
    },
  ): Promise<Block[] | undefined> {
    const { nodeId, own, log } = this.#options;
    const timeoutMs = isPressing ? QUICK_MS : READ_MS;
    const request = { peerIds: peerIds.slice(0, MAX_EXAMPLES), published, isQuick };
    const read = async () =>
      id === nodeId
        ? await own.blocks(request)
        : (await this.#client(id).readFirewall(request, { signal, timeoutMs })).blocks;
    return read().catch((error) => {
      log.info("cannot read a node's firewall", { node: id, reason: reasonOf(error) });
      return undefined;
    });
  }

  async #open(
    id: string,
    { stack, groundwork, signal }: {
      stack: AsyncDisposableStack;
      groundwork: Promise<ProbePreconditions>;
      signal: AbortSignal;
    },
  ): Promise<ProbeTargets> {
    const { nodeId, own } = this.#options;
    if (id === nodeId) return stack.use(await own.open()).targets;
    const end = stack.adopt(new AbortController(), (controller) => controller.abort());
    const options = { signal: AbortSignal.any([signal, end.signal]), timeoutMs: OPEN_MS };
    // Give up early on a node that has not responded to the earlier calls of this connectivity check, because
    // it may be dead. A node that is only slow gets the full timeout.
    groundwork.then(({ hasAnswered }) => hasAnswered(id) || end.abort(), () => end.abort());
    const timer = setTimeout(
      () => end.abort(new Error("the node did not set up its test network in time")),
      STEP_MS,
    );
    try {
      const { value } = await this.#client(id).openTargets({}, options)[Symbol.asyncIterator]().next();
      if (value === undefined) throw new Error("the node did not set up a test network");
      return { ...value, nodeId: id };
    } finally {
      clearTimeout(timer);
    }
  }

  async #send(
    id: string,
    { targets, signal }: { targets: ProbeTargets[]; signal: AbortSignal },
  ): Promise<ProbeResult[]> {
    const { nodeId, own } = this.#options;
    if (id === nodeId) {
      using deadline = new AbortScope([signal], { timeoutMs: STEP_MS });
      return await own.send(targets, deadline.signal);
    }
    return (await this.#client(id).sendProbes({ targets }, { signal, timeoutMs: STEP_MS })).results;
  }

  #client(id: string) {
    return this.#options.network.client(ConnectivityPeerService, id);
  }
}
