import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Member, Moved, MoveOperations, PlaceMoved, Target } from "./move_operations.ts";
import { type MoveStep, refusal, withCopySteps } from "./move_steps.ts";

/** Options of {@linkcode GroupMove}. `workload` is the member that was asked for. */
export interface GroupMoveOptions extends PlaceMoved {
  /** All workloads of the group, dependencies first. */
  members: readonly Member[];
  minUptimeMs: number;
}

/**
 * The move of workloads that share volumes. The first one moves like a single workload, but all stop with it and it takes all volumes
 * along, in one step. The others then start where their data is. If this node fails in between, their application starts them there.
 */
export class GroupMove {
  /** Id of the node to which the volumes have gone last; undefined if they have not moved. */
  nodeId: string | undefined;
  readonly #cluster: MoveOperations;
  readonly #options: GroupMoveOptions;

  constructor(cluster: MoveOperations, options: GroupMoveOptions) {
    this.#cluster = cluster;
    this.#options = options;
  }

  /** Moves the group and yields each step. If a member is unhealthy on the new node, moves all back and throws the reason. */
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
    // The starts are part of this call, so that they do not depend on a caller that reads the steps.
    const { node, failure } = yield* withCopySteps(id, async (report) => {
      const node = await this.#cluster.place(first.request, { ...placing, ...report });
      this.nodeId = node.id;
      return { node, failure: await this.#follow(companions, node.id) };
    });
    yield { id, step: "stopping", node: nodeName };
    if (failure === undefined) { for (const { id } of all) yield { id, step: "started", node: node.name }; }
    await Promise.all(all.map((each) => this.#evict(each, each.nodeId)));
    const reason = failure ??
      await this.#cluster.groupHealthFailure(all, { nodeId: node.id, minUptimeMs, signal });
    if (reason !== undefined) {
      const outcome = await this.#moveBack(all, node).then(
        () => `the group runs on node "${nodeName}" again`,
        (error) => `the group cannot run on node "${nodeName}" again: ${reasonOf(error)}`,
      );
      throw refusal(
        id,
        "precondition",
        `its group is unhealthy on node "${node.name}": ${reason}; ${outcome}`,
      );
    }
    for (const { id } of all) yield { id, step: "moved", node: node.name };
  }

  /** Starts the companions, each once those that it awaits are healthy. Returns the reason if one cannot start. */
  async #follow(companions: readonly Moved[], nodeId: string): Promise<string | undefined> {
    const { members, by } = this.#options;
    // They have stopped for good on the old node, so this goes on if the move is canceled.
    const { signal } = new AbortController();
    for (const companion of companions) {
      const awaited = members.filter(({ id }) => companion.awaitedIds.includes(id));
      const reason = await this.#cluster.groupHealthFailure(awaited, { nodeId, minUptimeMs: 0, signal }) ??
        await this.#cluster.follow(companion, { nodeId, signal, by }).then(
          () => undefined,
          (error) => `${companion.name}: ${reasonOf(error)}`,
        );
      if (reason !== undefined) return reason;
    }
  }

  /** Moves the members that have started on `node` back with the volumes, and starts the others on the old node too. */
  async #moveBack(all: readonly Moved[], node: Target): Promise<void> {
    const { workload: { nodeId }, by } = this.#options;
    const { signal } = new AbortController();
    const there = new Set(this.#cluster.on(node.id).map(({ id }) => id));
    const [first, ...companions] = all.filter(({ id }) => there.has(id));
    if (first === undefined) {
      throw new Error(`none of its workloads can be reached on node "${node.name}", which has its data`);
    }
    await this.#cluster.putBack(first.request, { workload: first, companions, signal, by });
    this.nodeId = nodeId;
    const others = all.filter((each) => each !== first);
    // A copy that has failed for good is still there, and would count as the replica.
    await Promise.all(others.map((each) => this.#evict(each, node.id)));
    const failure = await this.#follow(others, nodeId);
    if (failure !== undefined) throw new Error(failure);
  }

  /** Waits until a node has removed its copy of a member. */
  async #evict({ id }: Member, nodeId: string): Promise<void> {
    const { signal } = new AbortController();
    await this.#cluster.evict({ id, nodeId }, {
      generation: Number.MAX_SAFE_INTEGER,
      signal,
      by: this.#options.by,
    });
  }
}
