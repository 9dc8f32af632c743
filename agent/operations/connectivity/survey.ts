import { Code, ConnectError } from "@connectrpc/connect";
import {
  ConnectivityPeerService,
  type ProbeResult,
  type ProbeTargets,
} from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { Block, Ports } from "../../../runtime/network/firewall/mod.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { MAX_EXAMPLES, type OwnNetwork } from "./own_network.ts";

/** Time for which a node keeps its targets open for one check, milliseconds. */
export const OPEN_MS = 60_000;
/** Timeout for opening targets and for reading a firewall, for reading it during a deploy, and for sending probes, milliseconds. */
const CALL_MS = 10_000, QUICK_MS = 2_000, SEND_MS = 30_000;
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
}

/** Directs the probes of a check on several nodes. A node that does not answer, or runs 0.1.0, is left out. */
export class Survey {
  readonly #options: SurveyOptions;

  constructor(options: SurveyOptions) {
    this.#options = options;
  }

  /**
   * Lets these nodes probe themselves and each other, and returns their reports by id. They begin once `tunnels` resolves, to a test
   * whether the tunnel works from one node to another. Throws only if `signal` aborts, or `tunnels` rejects.
   */
  async probe(
    ids: readonly string[],
    { tunnels, signal }: { tunnels: Promise<(from: string, to: string) => boolean>; signal: AbortSignal },
  ): Promise<Map<string, ProbeReport>> {
    await using stack = new AsyncDisposableStack();
    const opened = await Promise.all(
      ids.map((id) => this.#open(id, { stack, signal }).catch(this.#skip(id))),
    );
    const all = opened.filter((targets) => targets !== undefined), hasTunnel = await tunnels;
    const reports = await Promise.all(all.map(async ({ nodeId, omission }, at) => {
      const targets = [...all.slice(at), ...all.slice(0, at)].map((each, distance) => ({
        ...each,
        ...!hasTunnel(nodeId, each.nodeId) && { address: "" },
        ...distance > MAX_PORT_PEERS && { mirrorPorts: [], publishedPorts: [] },
      }));
      const results = await this.#send(nodeId, { targets, signal }).catch(this.#skip(nodeId));
      return results === undefined ? [] : [[nodeId, { results, omission }] as const];
    }));
    signal.throwIfAborted();
    return new Map(reports.flat());
  }

  /** Returns what a node's firewall drops; undefined if it cannot tell. `peerIds` are other members, the most interesting first. */
  blocks(
    id: string,
    { peerIds, published, isQuick, signal }: {
      peerIds: readonly string[];
      published: Ports[];
      isQuick: boolean;
      signal: AbortSignal;
    },
  ): Promise<Block[] | undefined> {
    const { nodeId, own } = this.#options, timeoutMs = isQuick ? QUICK_MS : CALL_MS;
    const request = { peerIds: peerIds.slice(0, MAX_EXAMPLES), published, isQuick };
    const read = async () =>
      id === nodeId
        ? await own.blocks(request)
        : (await this.#client(id).readFirewall(request, { signal, timeoutMs })).blocks;
    return read().catch(this.#skip(id));
  }

  async #open(
    id: string,
    { stack, signal }: { stack: AsyncDisposableStack; signal: AbortSignal },
  ): Promise<ProbeTargets> {
    const { nodeId, own } = this.#options;
    if (id === nodeId) return stack.use(await own.open()).targets;
    const end = stack.adopt(new AbortController(), (controller) => controller.abort());
    const options = { signal: AbortSignal.any([signal, end.signal]), timeoutMs: OPEN_MS };
    const timer = setTimeout(() => end.abort(), CALL_MS);
    try {
      const { value } = await this.#client(id).openTargets({}, options)[Symbol.asyncIterator]().next();
      if (value === undefined) throw new Error("it has opened nothing");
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
      return await own.send(targets, AbortSignal.any([signal, AbortSignal.timeout(SEND_MS)]));
    }
    return (await this.#client(id).sendProbes({ targets }, { signal, timeoutMs: SEND_MS })).results;
  }

  #client(id: string) {
    return this.#options.network.client(ConnectivityPeerService, id);
  }

  #skip(nodeId: string): (error: unknown) => undefined {
    return (error) => {
      if (ConnectError.from(error).code === Code.Unimplemented) return;
      this.#options.log.info("the check of a node's network is incomplete", {
        nodeId,
        reason: reasonOf(error),
      });
    };
  }
}
