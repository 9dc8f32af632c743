import type { MessageInitShape } from "@bufbuild/protobuf";
import type { MoveEventSchema } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { nodeSuffix } from "../../../runtime/volumes/names.ts";
import { type Lock, waitForLock } from "../../cluster/state/locks.ts";
import { MIN_UPTIME_MS } from "../../spec/limits.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { replicaName } from "../../spec/replica_name.ts";
import { MOVED } from "../../workloads/stopper.ts";
import {
  type ClusterMoves,
  type Member,
  type Movable,
  moveAction,
  type Moved,
  type MoveOptions,
  type PlaceMoved,
  refusal,
  type Target,
  type TargetNode,
} from "./cluster_moves.ts";
import { nextToMove } from "./core/drain_order.ts";
import type { SetMoves } from "./set_moves.ts";

/** Maximum number of concurrent moves in a drain that are copying data or starting a container. */
export const MOVES_AT_ONCE = 4;
/** Maximum value of {@linkcode MoveOptions.minUptimeMs}. */
export const LONGEST_UPTIME_MS = 3_600_000;

/** The public methods of {@linkcode ClusterMoves}. */
export type MoveOperations = Pick<ClusterMoves, keyof ClusterMoves>;

export interface MoveAllOptions extends MoveOptions {
  /** Ids of the only workloads to move. By default, all workloads move. */
  only?: ReadonlySet<string>;
  /** Ids of workloads that stay, and are not reported. */
  except?: ReadonlySet<string>;
}

export interface DrainOptions extends MoveAllOptions {
  /** Moves volumes that no workload uses, and skips those that it cannot handle. Only the drained node has it. */
  moveUnused?: (names: readonly string[], options: MoveOptions) => AsyncIterable<MoveStep>;
}

/** Event that reports a step of a move. */
export type MoveStep = MessageInitShape<typeof MoveEventSchema> & {
  /** Why the workload's own move was rejected: `detail` without its action. It is not sent to clients. */
  reason?: string;
};

/**
 * Moves workloads between live nodes: starts a new instance, waits until it is healthy, switches the routes, and stops the old instance.
 * The workload keeps its id and URL. Workloads that share volumes move together, see {@linkcode GroupMove}. The members of a
 * stateful set move one at a time.
 */
export class Mover {
  readonly #cluster: MoveOperations;
  readonly #sets: SetMoves;

  constructor(cluster: MoveOperations, sets: SetMoves) {
    this.#sets = sets;
    this.#cluster = cluster;
  }

  /** Moves a workload and yields each step. Throws if it cannot be moved; the old instance then keeps running. */
  async *move(idOrName: string, options: MoveOptions & { to: string }): AsyncGenerator<MoveStep> {
    checkUptime(options);
    const { id, groupKey } = this.#cluster.find(idOrName);
    const to = options.to === "" ? undefined : this.#cluster.node(options.to);
    const lock = await this.#cluster.lock(groupKey, movingTo(to?.name));
    if (lock.kind === "held") {
      throw refusal(id, "precondition", `${lock.holder} already`);
    }
    yield* this.#locked(lock, id, { ...options, to });
  }

  /**
   * Moves a workload under a lock that the caller has taken, then releases the lock. Yields no steps if the
   * workload is no longer on the node `from`.
   */
  async *#locked(
    lock: Lock,
    id: string,
    options: MoveOptions & { to?: TargetNode; from?: string },
  ): AsyncGenerator<MoveStep> {
    const { to, from, signal, by, minUptimeMs = MIN_UPTIME_MS } = options;
    let changed: string | undefined;
    let turn: Lock | undefined;
    try {
      turn = await this.#sets.lock(this.#cluster.find(id), signal);
      if (options.needsHealthySet) yield* this.#awaitSet(id, options);
      // Look the workload up again, because another move may have finished just before the lock was granted.
      const workload = this.#cluster.find(id);
      if (from !== undefined && workload.nodeId !== from) return;
      const { nodeName } = workload;
      if (to?.id === workload.nodeId) {
        throw refusal(id, "precondition", `it is on node "${nodeName}" already`);
      }
      if (to?.refusal !== undefined) throw refusal(id, "unavailable", `node "${to.name}" ${to.refusal}`);
      yield { id, step: "placing", node: to?.name };
      const request = await this.#cluster.request(workload, { signal, by });
      const onTry = (name: string) => to?.name === name || lock.describe(movingTo(name));
      const placing = { workload, to: to?.id, onTry, minUptimeMs, signal, by };
      const members = this.#cluster.members(workload, request);
      const isSetMember = turn !== undefined && requestedVolumes(request).length > 0;
      // A member of a stateful set must be moved as a group. If its only volumes are the ones that its image
      // declares, `members` is empty, so make it a group of one.
      if (isSetMember && members.length === 0) {
        members.push({ ...workload, name: replicaName(workload.replica!), awaitedIds: [] });
      }
      if (members.length > 1 || isSetMember) {
        const move = new GroupMove(this.#cluster, { ...placing, members, isSetMember });
        try {
          return yield* move.run();
        } finally {
          changed = move.nodeId;
        }
      }
      const node = await this.#cluster.place(request, placing);
      changed = node.id;
      if (!node.tookOver) return yield* this.#replace(workload, node, options);
      // Report the step "stopping" without stopping anything here. The new node has already stopped the old
      // instance permanently when it took over the workload.
      yield { id, step: "stopping", node: nodeName };
      yield { id, step: "started", node: node.name };
      const isStopped = await this.#cluster.evict(workload, {
        generation: workload.generation + 1,
        signal,
        by,
      });
      if (isStopped) throw refusal(id, "not-found", STOPPED);
      const crash = await this.#cluster.crash(workload, { nodeId: node.id, minUptimeMs, signal });
      if (crash !== undefined) {
        const outcome = await this.#cluster.putBack(request, { workload, signal, by }).then(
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
      if (signal.aborted || isExplained || !this.#cluster.isStopped(id)) throw cause;
      throw refusal(id, "not-found", STOPPED, { cause });
    } finally {
      await Promise.all([lock.release(changed), turn?.release(changed)]);
    }
  }

  /**
   * Waits until the other members of a workload's stateful set are healthy, unless the workload has left the
   * node `from`. Throws if a member does not become healthy in time.
   */
  async *#awaitSet(id: string, { from, signal }: MoveOptions & { from?: string }): AsyncGenerator<MoveStep> {
    const workload = this.#cluster.find(id);
    const awaited = this.#sets.unhealthy(workload);
    if (awaited === undefined || (from !== undefined && workload.nodeId !== from)) return;
    yield { id, step: "waiting", detail: `${awaited} is not healthy` };
    const name = await this.#sets.awaitOthers(workload, signal);
    if (name === undefined) return;
    const remedy = `repair it, or run "${commandLine`hypercore move ${id}`}" if both may be down at once`;
    throw refusal(
      id,
      "precondition",
      `${name}, another member of its stateful set, is not healthy; ${remedy}`,
    );
  }

  /**
   * Finishes a move: stops the workload's old instance once the new one is healthy and all nodes route to it.
   * If the new instance fails, or the move is canceled before it is healthy, stops the new instance, keeps
   * the old one, and throws the reason.
   */
  async *#replace(workload: Movable, node: Target, options: MoveOptions): AsyncGenerator<MoveStep> {
    const { signal, by, minUptimeMs = MIN_UPTIME_MS, keepsNewInstance } = options;
    const { id } = workload;
    let reason: string | undefined = "the move was canceled";
    try {
      yield { id, step: "started", node: node.name };
      reason = await this.#cluster.healthFailure(id, { nodeId: node.id, minUptimeMs, signal });
      if (reason === undefined) {
        await this.#cluster.awaitRoutes(node.id, signal);
        yield { id, step: "stopping", node: workload.nodeName };
        reason = await this.#endOld(workload, node, options);
      }
    } finally {
      // Decide whether the workload's new instance is kept. This is in `finally` so that it also runs if the
      // caller stops iterating over the move's progress.
      const isKept = reason === undefined || (signal.aborted && keepsNewInstance?.());
      // Stop the new instance only if the old one still exists. Otherwise the new instance is all that is
      // left of the workload.
      if (!isKept && this.#cluster.generation(workload) !== undefined) {
        // The move has failed, so stop the new instance. Do so whatever its generation (count of starts),
        // which restarts may have increased. If it kept running, the cluster would prefer it to the old
        // instance because of its higher generation.
        const all = {
          generation: Number.MAX_SAFE_INTEGER,
          remainingNodeId: workload.nodeId,
          signal: new AbortController().signal,
          by,
        };
        await this.#cluster.evict({ ...workload, nodeId: node.id }, all).catch((error) => {
          reason += `; the instance there may still exist: ${reasonOf(error)}`;
        });
      }
    }
    // Before reporting a failure, check whether the workload has moved after all. Its old and new nodes can
    // complete the move on their own while this node is cut off from them.
    if (reason !== undefined && !await this.#cluster.hasMoved(workload, node.id)) {
      throw refusal(id, "precondition", `it is unhealthy on node "${node.name}": ${reason}`);
    }
    yield { id, step: "moved", node: node.name };
  }

  /**
   * Stops a moved workload's old instance, so that only the new instance on `node` remains. Returns the
   * reason if the old instance's node refuses.
   */
  async #endOld(workload: Movable, node: Target, { signal, by }: MoveOptions): Promise<string | undefined> {
    // Read the workload's generation number again, because the old instance may have restarted while the move
    // waited for the new one.
    const generation = (this.#cluster.generation(workload) ?? workload.generation) + 1;
    try {
      const isStopped = await this.#cluster.evict(workload, {
        generation,
        remainingNodeId: node.id,
        reason: MOVED,
        signal,
        by,
      });
      if (isStopped) throw refusal(workload.id, "not-found", STOPPED);
    } catch (error) {
      if (!(error instanceof RuntimeError && error.code === "precondition")) throw error;
      return `node "${workload.nodeName}" keeps its instance: ${reasonOf(error)}`;
    }
  }

  /**
   * Tries once to move each workload off a node that is already cordoned. Workloads that cannot be moved stay
   * and are reported as "failed", and so are unused volumes without a mirror (docs/explanations/storage.md).
   * Replicas of global services stop last, because the others may need them.
   */
  async *drain(nodeId: string, options: DrainOptions): AsyncGenerator<MoveStep> {
    yield* this.moveAll(nodeId, { ...options, needsHealthySet: true });
    options.signal.throwIfAborted();
    yield* this.#unusedVolumes(nodeId, options);
    for (const workload of this.#cluster.on(nodeId).filter(({ replica }) => replica?.isGlobal)) {
      const { id, nodeName: node } = workload;
      yield await this.#cluster.evict(workload, { ...options, generation: Number.MAX_SAFE_INTEGER }).then(
        () => ({ id, step: "stopped", node }),
        (error) => failedStep(id, error),
      );
    }
  }

  /**
   * Moves the volumes that remain on a drained node without a workload, and yields a "failed" step for each
   * that stays. Volumes of global services are not reported, because they belong to their node.
   */
  async *#unusedVolumes(nodeId: string, options: DrainOptions): AsyncGenerator<MoveStep> {
    const volumes = await this.#cluster.volumesOn(nodeId, options.signal);
    const remaining = new Set(this.#cluster.on(nodeId).map(({ id }) => id));
    const unused = new Set(
      volumes.filter(({ name, usedBy = "" }) => !remaining.has(usedBy) && !name.endsWith(nodeSuffix(nodeId)))
        .map(({ name }) => name),
    );
    for await (const step of options.moveUnused?.([...unused], options) ?? []) {
      unused.delete(step.id!);
      yield step;
    }
    for (const id of unused) yield { id, step: "failed", detail: UNUSED };
  }

  /** Moves all workloads off a node that is already cordoned, dependencies first; see {@linkcode drain}. */
  async *moveAll(nodeId: string, options: MoveAllOptions): AsyncGenerator<MoveStep> {
    const found = new Set<string>();
    // The groups that have yet to move. The workloads of a group move together.
    const waiting: Movable[][] = [];
    const look = () => {
      const others = this.#cluster.on(nodeId).filter(({ id, replica }) =>
        !replica?.isGlobal && !found.has(id) && (options.only?.has(id) ?? true) && !options.except?.has(id)
      );
      for (const { id } of others) found.add(id);
      waiting.push(...Map.groupBy(others, ({ groupKey }) => groupKey).values());
    };
    look();
    const running = new Map<AsyncGenerator<MoveStep>, Promise<NextStep>>();
    const groups = new Map<AsyncGenerator<MoveStep>, Movable[]>();
    // The moves that count towards the concurrency limit. A move that only waits for its new instance to
    // become healthy does not count.
    const placing = new Set<AsyncGenerator<MoveStep>>();
    const advance = (move: AsyncGenerator<MoveStep>) => {
      running.set(move, move.next().then((result) => ({ move, result })));
    };
    try {
      while (waiting.length > 0 || running.size > 0) {
        options.signal.throwIfAborted();
        while (placing.size < MOVES_AT_ONCE) {
          const group = nextToMove(waiting, [...groups.values()]);
          if (group === undefined) break;
          waiting.splice(waiting.indexOf(group), 1);
          const move = this.#moveOff(nodeId, group, options);
          groups.set(move, group);
          placing.add(move);
          advance(move);
        }
        const { move, result } = await Promise.race(running.values());
        if (result.done || result.value.step === "started") placing.delete(move);
        if (result.done) {
          running.delete(move);
          groups.delete(move);
          // Look for further workloads on the node once all known ones have moved. Workloads that were
          // starting when the node was cordoned appear late.
          if (running.size === 0 && waiting.length === 0) look();
          continue;
        }
        // Request the move's next step before yielding this one, so that the move continues while the caller
        // is busy.
        advance(move);
        yield result.value;
      }
    } finally {
      await Promise.all([...running.keys()].map((move) => move.return(undefined)));
    }
  }

  /**
   * Moves one workload, or a group of workloads that share volumes, off a node that is being drained. First
   * waits for any concurrent move of the same workloads. Never throws: a failure is yielded as "failed"
   * steps.
   */
  async *#moveOff(nodeId: string, group: readonly Movable[], options: MoveOptions): AsyncGenerator<MoveStep> {
    // A workload that was stopped in the meantime needs no move.
    const left = () => group.filter(({ id }) => !this.#cluster.isStopped(id));
    try {
      await using held = new AsyncDisposableStack();
      const lock = await this.#lockWithDependencies(group, { held, signal: options.signal });
      yield* this.#locked(lock, (left().at(0) ?? group[0]).id, { ...options, from: nodeId });
    } catch (error) {
      for (const { id } of left()) yield failedStep(id, error);
    }
  }

  /**
   * Locks a group once its dependencies on other nodes are not moving. Those on cordoned nodes stay locked in
   * `held`, so that a second drain waits for this move. Locks are taken in the order of their keys, which rules
   * out a deadlock.
   */
  async #lockWithDependencies(
    group: readonly Movable[],
    { held, signal }: { held: AsyncDisposableStack; signal: AbortSignal },
  ): Promise<Lock> {
    const [{ groupKey }] = group;
    const dependencies = this.#cluster.remoteDependencies(group);
    await using own = new AsyncDisposableStack();
    let granted: Lock | undefined;
    for (const key of [...new Set([groupKey, ...dependencies.keys()])].sort()) {
      const holder = key === groupKey ? movingTo(undefined) : "a service that depends on it is being moved";
      const lock = await waitForLock(() => this.#cluster.lock(key, holder), signal);
      const release = () => lock.release(lock.changedOn);
      if (key === groupKey) granted = own.adopt(lock, release);
      else if (dependencies.get(key)!.isCordoned) held.defer(release);
      else await release();
    }
    own.move();
    return granted!;
  }
}

/**
 * An update from one of the workload moves that a node drain runs concurrently: the move's next step, or its
 * completion.
 */
interface NextStep {
  move: AsyncGenerator<MoveStep>;
  result: IteratorResult<MoveStep>;
}

const STOPPED = "it was stopped meanwhile";
/** Why a drain leaves a volume without a mirror on its node. */
export const UNUSED =
  "this volume stays, because no workload runs with it; uncordon the node, start its workload and drain again, " +
  'or save its data with "hypercore volume export" and then delete it with "volume remove"';

/** Throws `invalid` if `minUptimeMs` is too long. */
export function checkUptime({ minUptimeMs = 0 }: Pick<MoveOptions, "minUptimeMs">): void {
  if (minUptimeMs <= LONGEST_UPTIME_MS) return;
  const reason = `a minimum uptime of ${minUptimeMs} ms is more than ${LONGEST_UPTIME_MS} ms`;
  throw cannot("move workloads", "invalid", reason);
}

function movingTo(nodeName: string | undefined): string {
  return nodeName === undefined ? "it is being moved" : `it is being moved to ${nodeName}`;
}

/** Options of {@linkcode GroupMove}. `workload` is the group member whose move was requested. */
interface GroupMoveOptions extends PlaceMoved {
  /** All workloads that move together because they share volumes, dependencies first. */
  members: readonly Member[];
  minUptimeMs: number;
}

/**
 * Moves a group of workloads that share volumes. The first workload moves like a single one, but all members
 * stop with it, and it takes all volumes along in one step. The other members then start where their data is.
 * If this node fails in between, their application's controller starts them there.
 *
 * A member of a stateful set, such as an etcd node, also moves this way. It may acknowledge writes to its
 * peers before it is healthy, so its data must move back with it if the move fails.
 */
class GroupMove {
  /**
   * Id of the node to which the volumes of this group of workloads have most recently moved. Undefined if
   * they have not moved.
   */
  nodeId: string | undefined;
  readonly #cluster: MoveOperations;
  readonly #options: GroupMoveOptions;

  constructor(cluster: MoveOperations, options: GroupMoveOptions) {
    this.#cluster = cluster;
    this.#options = options;
  }

  /**
   * Moves a group of workloads that share volumes, and yields each step. If one of them is unhealthy on the
   * new node, moves the whole group back and throws the reason.
   */
  async *run(): AsyncGenerator<MoveStep> {
    const { workload: { id, nodeName }, members, minUptimeMs, signal, by } = this.#options;
    const all = await Promise.all(
      members.map(async (member) => ({
        ...member,
        request: await this.#cluster.request(member, { signal, by }),
      })),
    );
    const [first, ...companions] = all;
    const placing = { ...this.#options, workload: first, companions };
    const node = await this.#cluster.place(first.request, placing);
    this.nodeId = node.id;
    // Start the other workloads of the moving group before yielding any progress, so that they start even if
    // the caller stops reading the progress.
    const failure = await this.#follow(companions, node.id);
    // If the new node has failed, leave the old instances of the workloads in place. The old node needs those
    // instances to run the workloads again; see stranded_workloads.ts.
    if (failure !== undefined && !await this.#cluster.hasAny(node.id, all)) {
      const hint = `"hypercore apps" shows where the services are running now`;
      throw refusal(id, "unavailable", `node "${node.name}" has failed meanwhile: ${failure}; ${hint}`);
    }
    yield { id, step: "stopping", node: nodeName };
    if (failure === undefined) { for (const { id } of all) yield { id, step: "started", node: node.name }; }
    await Promise.all(all.map((each) => this.#evict(each, each.nodeId)));
    const reason = failure ??
      await this.#cluster.groupHealthFailure(all, { nodeId: node.id, minUptimeMs, signal });
    if (reason !== undefined) {
      const [subject, again] = all.length > 1 ? ["its group", "the group"] : ["it", "it"];
      const outcome = await this.#moveBack(all, node).then(
        () => `${again} runs on node "${nodeName}" again`,
        (error) => `${again} cannot run on node "${nodeName}" again: ${reasonOf(error)}`,
      );
      throw refusal(
        id,
        "precondition",
        `${subject} is unhealthy on node "${node.name}": ${reason}; ${outcome}`,
      );
    }
    for (const { id } of all) yield { id, step: "moved", node: node.name };
  }

  /**
   * Starts the other workloads that move together with the first one, each after its dependencies are
   * healthy. Returns the reason if one cannot start.
   */
  async #follow(groupMembers: readonly Moved[], nodeId: string): Promise<string | undefined> {
    const { members, by } = this.#options;
    // Ignore a cancellation of the move, because these workloads have already stopped permanently on the old
    // node.
    const { signal } = new AbortController();
    for (const groupMember of groupMembers) {
      const awaited = members.filter(({ id }) => groupMember.awaitedIds.includes(id));
      const reason = await this.#cluster.groupHealthFailure(awaited, { nodeId, minUptimeMs: 0, signal }) ??
        await this.#cluster.follow(groupMember, { nodeId, signal, by }).then(
          () => undefined,
          (error) => `${groupMember.name}: ${reasonOf(error)}`,
        );
      if (reason !== undefined) return reason;
    }
  }

  /**
   * Reverts the move of a group of workloads. Moves the volumes, and the workloads that have already started
   * on `node`, back to the old node. Then starts the group's other workloads there too.
   */
  async #moveBack(all: readonly Moved[], node: Target): Promise<void> {
    const { workload: { nodeId }, isSetMember, by } = this.#options;
    const { signal } = new AbortController();
    const there = new Set(this.#cluster.on(node.id).map(({ id }) => id));
    const first = all.find(({ id }) => there.has(id));
    if (first === undefined) {
      throw new Error(`none of its workloads can be reached on node "${node.name}", which has its data`);
    }
    const others = all.filter((each) => each !== first);
    await this.#cluster.putBack(first.request, {
      workload: first,
      companions: others,
      isSetMember,
      signal,
      by,
    });
    this.nodeId = nodeId;
    // The workloads that were moving together with this one may still have instances on the failed move's
    // destination node. Remove those first, because an instance that has permanently failed there would stay
    // listed and count as the replica.
    await Promise.all(others.map((each) => this.#evict(each, node.id)));
    const failure = await this.#follow(others, nodeId);
    if (failure !== undefined) throw new Error(failure);
  }

  /** Removes the instance of one of the moving workloads from a node, and waits until that is done. */
  async #evict({ id }: Member, nodeId: string): Promise<void> {
    const { signal } = new AbortController();
    await this.#cluster.evict(
      { id, nodeId },
      { generation: Number.MAX_SAFE_INTEGER, signal, by: this.#options.by },
    );
  }
}

/** Returns the step that reports why the workload `id` was not moved. */
export function failedStep(id: string, error: unknown): MoveStep {
  const isRefusal = error instanceof RuntimeError && error.action === moveAction(id);
  return { id, step: "failed", detail: reasonOf(error), ...isRefusal && { reason: error.reason } };
}
