import type { MessageInitShape } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { MoveEventSchema } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { CreateOptions } from "../../runtime/engine.ts";
import { RuntimeError, type RuntimeErrorCode } from "../../runtime/errors.ts";
import type { PullProgress } from "../../runtime/image/mod.ts";
import { streamProgress } from "../lib/progress.ts";
import type { OnBehalf } from "../peer/on_behalf.ts";
import { MIN_UPTIME_MS } from "../workloads/limits.ts";
import type { Claim, ClaimConflict } from "./claims.ts";
import { reasonOf } from "../../runtime/reason.ts";

/** Event that reports a step of a move. */
export type MoveStep = MessageInitShape<typeof MoveEventSchema>;

/** A workload that is being moved, with the properties that its new copy needs. */
export interface Movable {
  id: string;
  nodeId: string;
  nodeName: string;
  generation: number;
  createdAtMs: number;
  restarts: number;
}

/** Dependencies of {@linkcode Mover}. */
export interface MoverParts {
  /**
   * Claims a workload, to prevent concurrent moves. `holder` describes this move; other claimants receive it with their refusal.
   */
  claim(id: string, holder: string): Promise<Claim | ClaimConflict>;
  /** Returns a workload by id or name. Throws if it does not exist or cannot be moved. */
  find(idOrName: string): Movable;
  /**
   * Returns a node by name or id. `refusal` is the reason why the node accepts no workloads, if any. Throws `not-found` if the node
   * is unknown.
   */
  node(node: string): { id: string; name: string; refusal?: string };
  /** Reports whether a workload was stopped permanently. */
  isStopped(id: string): boolean;
  /** Returns the generation of a workload's copy on its node; undefined if that copy has ended or is being stopped. */
  generation(workload: Pick<Movable, "id" | "nodeId">): number | undefined;
  /** Returns the workloads of a node. */
  on(nodeId: string): Movable[];
  /** Returns the complete spawn request of a workload, including secrets. */
  request(workload: Movable, options: MoveOptions): Promise<VmSpawnRequest>;
  /**
   * Transfers the volumes of a workload to another node, and starts a new copy there. `onTry` receives the name of each node that
   * is tried.
   */
  place(request: VmSpawnRequest, options: PlaceMoved): Promise<Target>;
  /** Moves a workload with its volumes back to `workload.nodeId`, even if that node is cordoned. */
  putBack(request: VmSpawnRequest, options: MoveOptions & { workload: Movable }): Promise<void>;
  /** Waits until a new copy receives requests. Returns the reason if it is unhealthy or ends before, otherwise undefined. */
  illness(id: string, options: WatchOptions): Promise<string | undefined>;
  /**
   * Watches a new copy for `minUptimeMs`, unless it has a health check. Returns the reason if its process ends in this time,
   * otherwise undefined.
   */
  crash(workload: Movable, options: WatchOptions): Promise<string | undefined>;
  /**
   * Stops a node's copy of a workload if the copy's generation is lower than `generation`. Returns whether the workload itself was
   * stopped permanently in the meantime.
   */
  evict(
    workload: Pick<Movable, "id" | "nodeId">,
    options: MoveOptions & { generation: number },
  ): Promise<boolean>;
  cordon(node: string, cordoned: boolean, options: OnBehalf): Promise<void>;
}

/** The node on which a move has started a new copy. */
export interface Target {
  id: string;
  name: string;
  /** Whether the node has taken over the workload's volumes. The old copy has then stopped for good. */
  tookVolumes: boolean;
}

/** Options of a move. */
export interface MoveOptions extends OnBehalf {
  signal: AbortSignal;
  /** Time that a workload without a health check must run on the new node, milliseconds; {@linkcode MIN_UPTIME_MS} by default. */
  minUptimeMs?: number;
  /** Called if the move is canceled while its new copy is not healthy yet. Reports whether that copy stays; by default it does not. */
  keepsNewCopy?: () => boolean;
}

/** Options for watching the new copy on the node `nodeId`. */
export interface WatchOptions {
  nodeId: string;
  minUptimeMs: number;
  signal: AbortSignal;
}

/** Options of {@linkcode MoverParts.place}. */
export interface PlaceMoved extends MoveOptions {
  workload: Movable;
  /** Id of the target node; undefined if any node is allowed. */
  to: string | undefined;
  onTry: (nodeName: string) => void;
  onPull?: CreateOptions["onPull"];
}

/** Interval at which a drain retries to claim a workload that is already being moved, milliseconds. */
const MOVED_POLL_MS = 250;

/** Maximum number of moves of a drain that copy data or start a container at the same time. */
export const MOVES_AT_ONCE = 4;
/** Maximum value of {@linkcode MoveOptions.minUptimeMs}. */
export const LONGEST_UPTIME_MS = 3_600_000;

/**
 * Moves workloads between live nodes: starts a new copy, waits until it is healthy, switches the routes, and stops the old copy.
 * The workload keeps its id and URL.
 */
export class Mover {
  readonly #parts: MoverParts;

  constructor(parts: MoverParts) {
    this.#parts = parts;
  }

  /** Moves a workload and yields each step. Throws if it cannot be moved; the old copy then keeps running. */
  async *move(idOrName: string, options: MoveOptions & { to: string }): AsyncGenerator<MoveStep> {
    checkUptime(options);
    const { id } = this.#parts.find(idOrName);
    const to = options.to === "" ? undefined : this.#parts.node(options.to);
    const claim = await this.#parts.claim(id, movingTo(to?.name));
    if (claim.kind === "held") {
      throw refusal(id, "precondition", `${claim.holder} already`);
    }
    yield* this.#claimed(claim, id, { ...options, to });
  }

  /**
   * Moves a workload whose claim was granted, then releases the claim. Yields no steps if the workload is no longer on the node
   * `from`.
   */
  async *#claimed(
    claim: Claim,
    id: string,
    options: MoveOptions & { to?: ReturnType<MoverParts["node"]>; from?: string },
  ): AsyncGenerator<MoveStep> {
    const { to, from, signal, by, minUptimeMs = MIN_UPTIME_MS } = options;
    let changed: string | undefined;
    try {
      // Another move may have ended just before.
      const workload = this.#parts.find(id);
      if (from !== undefined && workload.nodeId !== from) return;
      const { nodeName } = workload;
      if (to?.id === workload.nodeId) {
        throw refusal(id, "precondition", `it is on node "${nodeName}" already`);
      }
      if (to?.refusal !== undefined) throw refusal(id, "unavailable", `node "${to.name}" ${to.refusal}`);
      yield { id, step: "placing", node: to?.name };
      const request = await this.#parts.request(workload, { signal, by });
      const onTry = (name: string) => to?.name === name || claim.describe(movingTo(name));
      const placing = { workload, to: to?.id, onTry, minUptimeMs, signal, by };
      let node!: Target;
      for await (
        const event of streamProgress((report) => this.#parts.place(request, { ...placing, ...report }))
      ) {
        if (event.case === "result") node = event.value;
        if (event.case === "pull" && event.value.status === "copying") yield copying(id, event.value);
      }
      changed = node.id;
      if (node.tookVolumes) yield { id, step: "started", node: node.name };
      else yield* this.#awaitHealth(workload, node, options);
      yield { id, step: "stopping", node: nodeName };
      // The old copy may have restarted during the wait. After a transfer of volumes it does not.
      const latest = node.tookVolumes ? undefined : this.#parts.generation(workload);
      const generation = (latest ?? workload.generation) + 1;
      const isStopped = await this.#parts.evict(workload, { generation, signal, by });
      if (isStopped) throw refusal(id, "not-found", STOPPED);
      const crash = node.tookVolumes
        ? await this.#parts.crash(workload, { nodeId: node.id, minUptimeMs, signal })
        : undefined;
      if (crash !== undefined) {
        const outcome = await this.#parts.putBack(request, { workload, signal, by }).then(
          () => {
            changed = workload.nodeId;
            return `it runs on node "${nodeName}" again`;
          },
          (error) =>
            `its data stays there, because it cannot return to node "${nodeName}": ${reasonOf(error)}`,
        );
        throw refusal(id, "precondition", `it is unhealthy on node "${node.name}": ${crash}; ${outcome}`);
      }
      yield { id, step: "moved", node: node.name };
    } catch (cause) {
      const isExplained = cause instanceof RuntimeError && cause.code === "not-found";
      if (signal.aborted || isExplained || !this.#parts.isStopped(id)) throw cause;
      throw refusal(id, "not-found", STOPPED, { cause });
    } finally {
      await claim.release(changed);
    }
  }

  /**
   * Reports the start of the new copy, and waits until it is healthy. If it does not become healthy or the move is canceled, stops
   * it and throws the reason; the old copy is kept.
   */
  async *#awaitHealth(workload: Movable, node: Target, options: MoveOptions): AsyncGenerator<MoveStep> {
    const { signal, by, minUptimeMs = MIN_UPTIME_MS, keepsNewCopy } = options;
    const { id } = workload;
    let reason: string | undefined = "the move was canceled";
    try {
      yield { id, step: "started", node: node.name };
      reason = await this.#parts.illness(id, { nodeId: node.id, minUptimeMs, signal });
    } finally {
      // Also reached if the caller stops reading the steps.
      const isKept = reason === undefined || (signal.aborted && keepsNewCopy?.());
      // Without the old copy, the new one is all that is left of the workload.
      if (!isKept && this.#parts.generation(workload) !== undefined) {
        // Each restart has increased the generation of the new copy. It would replace the old one if it continued to run.
        const all = { generation: Number.MAX_SAFE_INTEGER, signal: new AbortController().signal, by };
        await this.#parts.evict({ ...workload, nodeId: node.id }, all).catch((error) => {
          reason += `; the copy there may be left: ${reasonOf(error)}`;
        });
      }
    }
    if (reason !== undefined) {
      throw refusal(id, "precondition", `it is unhealthy on node "${node.name}": ${reason}`);
    }
  }

  /** Cordons or uncordons a node. Throws `not-found` if the node is unknown. */
  async cordon(node: string, cordoned: boolean, options: OnBehalf): Promise<void> {
    await this.#parts.cordon(node, cordoned, options);
  }

  /** Cordons a node and moves all its workloads. Workloads that cannot be moved stay and are reported as "failed". */
  async *drain(node: string, options: MoveOptions): AsyncGenerator<MoveStep> {
    checkUptime(options);
    const nodeId = this.#parts.node(node).id;
    await this.#parts.cordon(nodeId, true, options);
    yield* this.moveAll(nodeId, options);
  }

  /** Like {@linkcode drain}, for a node that accepts no workloads already. With `only`, moves only the workloads with these ids. */
  async *moveAll(
    nodeId: string,
    options: MoveOptions & { only?: ReadonlySet<string> },
  ): AsyncGenerator<MoveStep> {
    const found = new Set<string>();
    const waiting: Movable[] = [];
    const look = () => {
      const others = this.#parts.on(nodeId).filter(({ id }) =>
        !found.has(id) && (options.only?.has(id) ?? true)
      );
      for (const { id } of others) found.add(id);
      waiting.push(...others);
    };
    look();
    const running = new Map<AsyncGenerator<MoveStep>, Promise<NextStep>>();
    // Moves that only wait for the health of their new copy do not hold up others.
    const placing = new Set<AsyncGenerator<MoveStep>>();
    const advance = (move: AsyncGenerator<MoveStep>) => {
      running.set(move, move.next().then((result) => ({ move, result })));
    };
    try {
      while (waiting.length > 0 || running.size > 0) {
        options.signal.throwIfAborted();
        while (placing.size < MOVES_AT_ONCE && waiting.length > 0) {
          const move = this.#moveOff(nodeId, waiting.shift()!.id, options);
          placing.add(move);
          advance(move);
        }
        const { move, result } = await Promise.race(running.values());
        if (result.done || result.value.step === "started") placing.delete(move);
        if (result.done) {
          running.delete(move);
          // Workloads whose start was in progress when the node was cordoned appear later.
          if (running.size === 0 && waiting.length === 0) look();
          continue;
        }
        // The move continues while the caller processes the step.
        advance(move);
        yield result.value;
      }
    } finally {
      await Promise.all([...running.keys()].map((move) => move.return(undefined)));
    }
  }

  /**
   * Moves one workload away from a drained node. First waits for the end of any concurrent move of the workload. Never throws: a
   * failure is yielded as a "failed" step.
   */
  async *#moveOff(nodeId: string, id: string, options: MoveOptions): AsyncGenerator<MoveStep> {
    try {
      const claim = await this.#claimPatiently(id, options.signal);
      yield* this.#claimed(claim, id, { ...options, from: nodeId });
    } catch (error) {
      // A workload that was stopped in the meantime needs no move.
      if (!this.#parts.isStopped(id)) yield { id, step: "failed", detail: reasonOf(error) };
    }
  }

  async #claimPatiently(id: string, signal: AbortSignal): Promise<Claim> {
    for (;;) {
      const claim = await this.#parts.claim(id, movingTo(undefined));
      if (claim.kind === "granted") return claim;
      await new Promise((resolve) => setTimeout(resolve, MOVED_POLL_MS));
      signal.throwIfAborted();
    }
  }
}

/** Result that a drain receives from one of its concurrent moves: the next step, or the completion of the move. */
interface NextStep {
  move: AsyncGenerator<MoveStep>;
  result: IteratorResult<MoveStep>;
}

const STOPPED = "it was stopped meanwhile";

function checkUptime({ minUptimeMs = 0 }: MoveOptions): void {
  if (minUptimeMs <= LONGEST_UPTIME_MS) return;
  const reason = `a minimum uptime of ${minUptimeMs} ms is more than ${LONGEST_UPTIME_MS} ms`;
  throw new RuntimeError("invalid", `Cannot move workloads: ${reason}`);
}

function refusal(id: string, code: RuntimeErrorCode, reason: string, options?: ErrorOptions): RuntimeError {
  return new RuntimeError(code, `Cannot move workload "${id}": ${reason}`, options);
}

function copying(id: string, { digest, bytes, totalBytes, bytesPerSecond }: PullProgress): MoveStep {
  return {
    id,
    step: "copying",
    detail: digest,
    bytes: BigInt(bytes),
    totalBytes: BigInt(totalBytes),
    bytesPerSecond: BigInt(Math.round(bytesPerSecond)),
  };
}

function movingTo(nodeName: string | undefined): string {
  return nodeName === undefined ? "it is being moved" : `it is being moved to ${nodeName}`;
}
