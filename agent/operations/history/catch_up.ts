import type { ServiceImpl } from "@connectrpc/connect";
import { HistoryPeerService, Visibility } from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { worstBetween } from "./core/coverage.ts";
import { SAME_CLOCK_MS } from "./core/limits.ts";
import { isBetterCovered, shifted } from "./core/merge.ts";
import type { Excerpt, HistoryStore } from "./history_store.ts";

/** Number of other nodes that a node asks for the events and incidents that it has missed. */
const SOURCES = 3;
/** Number of failed calls after which a node is not asked again until there is a new gap in the history. */
const MAX_ATTEMPTS = 3;
const CALL_MS = 60_000;
/** Number of events or incidents in one response to a node that fetches missing history. */
const BATCH = 500;

export interface CatchUpOptions {
  nodeName: string;
  core: Pick<ClusterCore, "nodes">;
  network: Pick<PeerNetwork, "client">;
  store: Pick<HistoryStore, "coverage" | "merge">;
  onMerged: () => void;
  signal: AbortSignal;
  log: Log;
}

/**
 * Fills the gaps in this node's history: the time before it joined, and times when it was down or cut off.
 * Fetches the missing history from the agents that have been running longest.
 */
export class CatchUp {
  readonly #options: CatchUpOptions;
  /**
   * The nodes that have sent their history since the local history last got a gap, and the number of failed
   * requests per node.
   */
  #asked = { answered: new Set<string>(), failures: new Map<string, number>() };
  #running: Promise<void> | undefined;

  constructor(options: CatchUpOptions) {
    this.#options = options;
  }

  /** Asks the other nodes for their history again, because the local history has a new gap. */
  restart(): void {
    this.#asked = { answered: new Set(), failures: new Map() };
    this.proceed();
  }

  /**
   * Asks further nodes for their history of incidents and events, in the background. Does nothing once
   * `SOURCES` nodes have responded.
   */
  proceed(): void {
    if (this.#asked.answered.size >= SOURCES) return;
    this.#running ??= this.#askAll().finally(() => this.#running = undefined);
  }

  /** Resolves when no request for another node's history is running. */
  async idle(): Promise<void> {
    await this.#running;
  }

  async #askAll(): Promise<void> {
    const { core, signal, log } = this.#options;
    const { answered, failures } = this.#asked;
    const sources = core.nodes().filter(({ id, isSelf, life, kind, header }) =>
      !isSelf && life === "live" && header !== undefined && kind === "hypercore" &&
      !answered.has(id) && (failures.get(id) ?? 0) < MAX_ATTEMPTS
    ).sort((a, b) => Number(a.header!.incarnation - b.header!.incarnation));
    for (const { id, name } of chooseSources(sources, SOURCES - answered.size)) {
      try {
        await this.#ask(id, { isLastAttempt: failures.get(id) === MAX_ATTEMPTS - 1 });
        answered.add(id);
      } catch (error) {
        if (signal.aborted) return;
        failures.set(id, (failures.get(id) ?? 0) + 1);
        log.info("cannot fetch the history of another node", { node: name, error: reasonOf(error) });
      }
    }
  }

  async #ask(nodeId: string, { isLastAttempt }: { isLastAttempt: boolean }): Promise<void> {
    const { network, store, nodeName, onMerged, signal } = this.#options;
    const excerpt: Excerpt = { coverage: [], incidents: [], events: [] };
    const request = { nowMs: Date.now(), coverage: [...store.coverage] };
    for await (
      const part of network.client(HistoryPeerService, nodeId).fillGaps(request, {
        signal,
        timeoutMs: CALL_MS,
      })
    ) {
      // Reject a response that took too long. The other node compares the time in our request with its own
      // clock, and shifts all returned times by the difference. It would mistake a delayed request for clock
      // skew, so the times would be wrong.
      if (part.coverage.length > 0 && Date.now() - request.nowMs > SAME_CLOCK_MS && !isLastAttempt) {
        throw new Error("the node responded too slowly to compare its clock with this node's");
      }
      excerpt.coverage = [
        ...excerpt.coverage,
        ...part.coverage.map(({ fromMs, visibility }) => ({ fromMs, visibility })),
      ];
      excerpt.incidents.push(...part.incidents);
      excerpt.events.push(...part.events);
    }
    await store.merge(excerpt, nodeName);
    onMerged();
  }
}

/**
 * Chooses up to `count` nodes to fetch history from. `oldestFirst` is sorted by the start time of the agents.
 * The nodes are picked at random from the oldest quarter to spread the load, because each response reads
 * megabytes and all nodes ask at once after a partition.
 */
export function chooseSources<T>(oldestFirst: readonly T[], count: number): T[] {
  const pool = oldestFirst.slice(0, Math.max(count, Math.ceil(oldestFirst.length / 4)));
  while (pool.length > count) pool.splice(Math.floor(Math.random() * pool.length), 1);
  return pool;
}

/**
 * Returns the service from which other nodes fetch this node's history. It responds only after `started` has
 * resolved.
 */
export function historyForPeers(
  store: Pick<HistoryStore, "coverage" | "events" | "incidents">,
  started: Promise<void>,
): ServiceImpl<typeof HistoryPeerService> {
  return {
    async *fillGaps(request) {
      const aheadMs = request.nowMs - Date.now();
      const offsetMs = Math.abs(aheadMs) < SAME_CLOCK_MS ? 0 : aheadMs;
      await started;
      const nowMs = Date.now() + offsetMs;
      const mine = request.coverage;
      const theirs = store.coverage.map(({ fromMs, visibility }) => ({
        fromMs: fromMs + offsetMs,
        visibility,
      }));
      const incidents = store.incidents().map((each) => shifted(each, offsetMs))
        .filter(({ startedAtMs, endedAtMs }) =>
          worstBetween(mine, startedAtMs, endedAtMs || nowMs) < Visibility.FULL
        );
      // The response lists the periods during which this node has observed the cluster, each by its start
      // time only. Append an entry that marks the time from now on as unobserved. Without it, the last period
      // would seem to extend into the future.
      yield { coverage: [...theirs, { fromMs: nowMs, visibility: Visibility.NONE }] };
      const events = (await store.events((atMs) => isBetterCovered(atMs + offsetMs, { mine, theirs }))).map((
        event,
      ) => ({ ...event, atMs: event.atMs + offsetMs }));
      for (let i = 0; i < Math.max(incidents.length, events.length); i += BATCH) {
        yield { incidents: incidents.slice(i, i + BATCH), events: events.slice(i, i + BATCH) };
      }
    },
  };
}
