import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Placement } from "../../scheduling/placement/mod.ts";
import type { PoolRecords, StoredPool } from "../../scheduling/pools/pool_records.ts";
import { problemTags } from "../../scheduling/pools/pool_states.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { isUnclaimed } from "../../workloads/unclaimed_members.ts";
import { claimAction, LocalPool, type LocalPoolOptions } from "./local_pool.ts";

export interface RefillsOptions extends LocalPoolOptions {
  records: Pick<PoolRecords, "get" | "list">;
  manager: Pick<WorkloadManager, "list">;
  placement: {
    local: Pick<Placement["local"], "isCordoned">;
    limits: Pick<Placement["limits"], "surplusMembers">;
  };
  /** Returns a suspended scope that includes this name, if there is one. */
  suspendedScope(name: string): string | undefined;
}

/** Keeps this node's share of every pool filled. */
export class Refills implements Disposable {
  readonly #options: RefillsOptions;
  readonly #pools = new Map<string, LocalPool>();
  #isClosed = false;

  constructor(options: RefillsOptions) {
    this.#options = options;
  }

  get pools(): LocalPool[] {
    return [...this.#pools.values()];
  }

  /** The state tags that tell other nodes which pools this node cannot fill. */
  get tags(): Record<string, string> {
    return problemTags(this.pools.flatMap(({ name, problem }) => problem ? [[name, problem] as const] : []));
  }

  /** Returns a pool with this node's share of it. Throws if this node hands out no members of the pool. */
  open(name: string): { pool: StoredPool; local: LocalPool } {
    const pool = this.#options.records.get(name);
    if (pool === undefined) throw removed(name);
    const obstacle = this.#obstacle(name);
    if (obstacle !== undefined) throw obstacle;
    return { pool, local: this.#local(name) };
  }

  /** Brings the unclaimed members in line with the pools' records. */
  run(): void {
    const { records, manager, placement: { limits }, remove } = this.#options;
    for (const { name } of records.list()) this.#local(name);
    for (const [name, local] of this.#pools) {
      const pool = records.get(name);
      const obstacle = pool === undefined ? removed(name) : this.#obstacle(name);
      if (obstacle !== undefined) local.close(obstacle);
      else if (pool !== undefined) local.refill(pool);
      if (pool === undefined) this.#pools.delete(name);
      // The scope's limits may have been lowered.
      else if (local.readyCount > 0) remove(limits.surplusMembers(name));
    }
    // These are members of an earlier agent process, and members whose claim could not be stored.
    const strays = manager.list().filter((each) =>
      isUnclaimed(each) && !this.#pools.get(each.spec.job?.pool ?? "")?.has(each.id)
    );
    remove(strays.map(({ id }) => id));
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    for (const local of this.pools) local.close(stopping(local.name));
  }

  #local(name: string): LocalPool {
    return this.#pools.getOrInsertComputed(name, () => new LocalPool(name, this.#options));
  }

  #obstacle(name: string): RuntimeError | undefined {
    const { placement, suspendedScope } = this.#options;
    if (this.#isClosed) return stopping(name);
    const scope = suspendedScope(name);
    if (scope !== undefined) return cannot(claimAction(name), "denied", `the scope "${scope}" is suspended`);
    if (placement.local.isCordoned) return cannot(claimAction(name), "unavailable", "the node is cordoned");
  }
}

function removed(name: string): RuntimeError {
  return cannot(claimAction(name), "not-found", "the pool does not exist");
}

function stopping(name: string): RuntimeError {
  return cannot(claimAction(name), "unavailable", "the agent is stopping");
}
