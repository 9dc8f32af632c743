import { create } from "@bufbuild/protobuf";
import { FetchStateRequestSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { asError } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import type { ClusterCore } from "../core/cluster_core.ts";
import type { ClusterEffect } from "../core/contract.ts";
import type { CoreDriver } from "./core_driver.ts";

/** Timeout for fetching all states of a large cluster, in milliseconds. */
const FETCH_ALL_MS = 60_000;
/** Timeout for fetching the state of a node after an operation on that node, in milliseconds. */
const CATCH_UP_MS = 2_000;

/**
 * Maximum number of live nodes that have been asked to confirm a failure (witnesses) and have not responded
 * yet. At the limit, no further ones are asked.
 */
const MAX_AWAITED_WITNESSES = 8;

export interface StateFetcherOptions {
  core: ClusterCore;
  driver: CoreDriver;
  network: Pick<PeerNetwork, "peer">;
  signal: AbortSignal;
  log: Log;
}

/**
 * Fetches the published states of other nodes, and passes them to this node's cluster state machine
 * (`ClusterCore`).
 */
export class StateFetcher {
  readonly #options: StateFetcherOptions;
  /** Ids of the witnesses that have not responded to a question yet. */
  readonly #awaited = new Set<string>();

  constructor(options: StateFetcherOptions) {
    this.#options = options;
  }

  /**
   * Fetches the state of another node after an operation on that node, so that the local node's clients see
   * the result immediately. Never rejects: after a failure or timeout, gossip delivers the state later.
   */
  async catchUp(nodeId: string): Promise<void> {
    await this.refresh(nodeId);
  }

  /**
   * Fetches the state of another node. Returns whether the local copy is now at least as new as the state
   * that the node had during the call.
   */
  async refresh(nodeId: string): Promise<boolean> {
    const { core, driver, network, signal } = this.#options;
    const { incarnation, version } = core.root(nodeId) ?? {};
    const request = create(FetchStateRequestSchema, { incarnation, version });
    using scope = new AbortScope([signal], { timeoutMs: CATCH_UP_MS, ignoresStalls: true });
    const answer = await network.peer(nodeId).fetchState(request, { signal: scope.signal }).catch(() => {});
    if (answer === undefined) return false;
    driver.input((nowMs) => core.fetched(nowMs, nodeId, answer));
    const known = core.root(nodeId);
    const { state } = answer;
    return state !== undefined && known?.incarnation === state.incarnation && known.version >= state.version;
  }

  /**
   * Requests another node's published state directly from that node, and passes the response or the error to
   * the cluster's state machine.
   */
  async fetch({ nodeId, since }: Pick<ClusterEffect & { kind: "fetch" }, "nodeId" | "since">): Promise<void> {
    const { core, driver, network, signal } = this.#options;
    const request = create(FetchStateRequestSchema, since ?? {});
    const answer = await network.peer(nodeId).fetchState(request, { signal }).catch(asError);
    driver.input((nowMs) => core.fetched(nowMs, nodeId, answer));
  }

  /** Fetches the states that a node knows of all nodes, including unreachable ones. Throws if the call fails. */
  async relayFrom(nodeId: string): Promise<void> {
    const { core, driver, network, signal } = this.#options;
    const updates = network.peer(nodeId).fetchStates({}, { signal, timeoutMs: FETCH_ALL_MS });
    for await (const update of updates) driver.input((nowMs) => core.learned(nowMs, update, nodeId));
  }

  /** Performs the effect `fetch-all`: fetches the states of all nodes from a single node. */
  async fetchAll({ nodeId }: ClusterEffect & { kind: "fetch-all" }): Promise<void> {
    const { core, driver } = this.#options;
    try {
      await this.relayFrom(nodeId);
      driver.input((nowMs) => core.learnedAll(nowMs, nodeId));
    } catch (error) {
      driver.input((nowMs) => core.learnedAll(nowMs, nodeId, asError(error)));
    }
  }

  /**
   * Asks another node (a witness) whether it also cannot reach the nodes that seem to have failed; this is
   * the effect `ask-witness`. If the call fails, no failure counts as confirmed.
   */
  async askWitness(effect: ClusterEffect & { kind: "ask-witness" }): Promise<void> {
    const { core, driver, network, signal, log } = this.#options;
    const nodeIds = [...effect.about];
    const isWitness = !nodeIds.includes(effect.nodeId);
    // Limit the number of unanswered requests that ask other nodes to confirm a node's failure. Such requests
    // are repeated every second, which would add load to nodes that are already too busy to respond.
    if (isWitness && (this.#awaited.has(effect.nodeId) || this.#liveAwaited() >= MAX_AWAITED_WITNESSES)) {
      return;
    }
    if (isWitness) this.#awaited.add(effect.nodeId);
    const answer = await network.peer(effect.nodeId).checkNodes({ nodeIds }, { signal }).catch(
      onFailure(log).debug("a node that was asked to confirm another node's failure does not respond", {
        node: effect.nodeId,
      }),
    );
    if (isWitness) this.#awaited.delete(effect.nodeId);
    if (answer === undefined) return;
    driver.input((nowMs) => core.witnessed(nowMs, effect, answer.unreachableNodeIds));
  }

  #liveAwaited(): number {
    return this.#awaited.size - this.#options.core.unreachable([...this.#awaited]).length;
  }
}
