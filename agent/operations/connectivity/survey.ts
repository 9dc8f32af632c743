import {
  ConnectivityPeerService,
  type ProbeResult,
  type ProbeTargets,
} from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Block, Ports } from "../../../runtime/network/firewall/mod.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { MAX_EXAMPLES, type OwnNetwork } from "./own_network.ts";

/** Time for which a node keeps its targets open for one check, milliseconds. */
export const OPEN_MS = 60_000;
/** Timeout for opening targets, and for sending probes, milliseconds. */
const STEP_MS = OPEN_MS / 2;
/** Timeout for reading a firewall: during a deploy, and otherwise, milliseconds. */
const QUICK_MS = 2_000, READ_MS = 10_000;
/** Maximum number of nodes whose ports for mirrors and clients one node tries. */
const MAX_PORT_PEERS = 4;

export interface SurveyOptions {
  nodeId: string;
  own: Pick<OwnNetwork, "open" | "send" | "blocks">;
  network: Pick<PeerNetwork, "client">;
  log: Log;
}

/** What a node has found out about its network. */
export interface ProbeReport {
  results: readonly ProbeResult[];
  /** Why it has sent nothing from a workload's network; empty if it has. */
  omission: string;
  /** Why it has not reported; absent if it has. */
  failure?: string;
}

/** What a check has learned of the nodes before their probes begin. */
export interface Groundwork {
  hasAnswered(id: string): boolean;
  /** Reports whether the tunnel works from one node to another. */
  hasTunnel(from: string, to: string): boolean;
}

/** Directs the probes of a check on several nodes. */
export class Survey {
  readonly #options: SurveyOptions;

  constructor(options: SurveyOptions) {
    this.#options = options;
  }

  /** Lets these nodes probe themselves and each other, and returns their reports by id. Throws if `signal` aborts, or `groundwork` rejects. */
  async probe(
    ids: readonly string[],
    { groundwork, signal }: { groundwork: Promise<Groundwork>; signal: AbortSignal },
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

  /** Returns what a node's firewall drops; undefined if it cannot tell. `peerIds` are other members, the most interesting first. */
  blocks(
    id: string,
    { peerIds, published, isQuick, isPressing, signal }: {
      peerIds: readonly string[];
      published: Ports[];
      isQuick: boolean;
      /** Whether a deploy waits for it. */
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
      groundwork: Promise<Groundwork>;
      signal: AbortSignal;
    },
  ): Promise<ProbeTargets> {
    const { nodeId, own } = this.#options;
    if (id === nodeId) return stack.use(await own.open()).targets;
    const end = stack.adopt(new AbortController(), (controller) => controller.abort());
    const options = { signal: AbortSignal.any([signal, end.signal]), timeoutMs: OPEN_MS };
    // A node that is only slow gets more time than one that may be dead.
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
