import type { ContainerEngine } from "../../../runtime/engine.ts";
import { nextTurn, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { StoredPool } from "../../scheduling/pools/pool_records.ts";
import { liveMembersOf } from "../../scheduling/pools/pool_states.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import { checkClaim, type Claim, type ClaimFiles, type ClaimRequest, newClaim } from "./claim_files.ts";
import type { LocalPool } from "./local_pool.ts";

/** Number of removals in progress from which a delete waits for its own. */
export const MAX_REMOVALS = 32;

/** A member that has been claimed. */
export interface Sandbox {
  /** The workload's id. */
  id: string;
  /** The pool's name, which decides the sandbox's scope. */
  pool: string;
  claim: Claim;
  workload: Workload;
}

export interface SandboxesOptions {
  /** The sandboxes of the previous agent process. */
  adopted: readonly Sandbox[];
  files: ClaimFiles;
  engine: Pick<ContainerEngine, "kill">;
  manager: Pick<WorkloadManager, "find" | "stop">;
  core: Pick<ClusterCore, "list">;
  /** Returns a pool with this node's share of it. Throws if this node hands out no members of the pool. */
  open(name: string): { pool: StoredPool; local: LocalPool };
  isSuspended(sandbox: Sandbox): boolean;
  onClaim(sandbox: Sandbox, waitedMs: number): void;
  onEnd(id: string): void;
  log: Log;
}

/** The sandboxes of this node. */
export class Sandboxes {
  readonly #options: SandboxesOptions;
  readonly #claimed: Map<string, Sandbox>;
  #removals = 0;

  constructor(options: SandboxesOptions) {
    this.#options = options;
    this.#claimed = new Map(options.adopted.map((sandbox) => [sandbox.id, sandbox]));
  }

  /**
   * Claims a ready member. Returns undefined if this node has none. Throws `invalid`, and `denied` if the pool's
   * scope is suspended.
   */
  tryClaim(name: string, request: ClaimRequest): Sandbox | undefined {
    try {
      const { pool, local } = this.#open(name, request);
      const member = local.take(pool);
      return member && this.#give(member, { request, waitedMs: 0 });
    } catch (error) {
      if (error instanceof RuntimeError && ["not-found", "unavailable"].includes(error.code)) {
        return undefined;
      }
      throw error;
    }
  }

  /**
   * Claims a ready member, or waits for a new one. Also throws `exhausted` if a limit or a full node blocks the
   * refill, `unavailable` if this node cannot start members, and `not-found` if the pool does not exist.
   */
  async claim(name: string, request: ClaimRequest, signal: AbortSignal): Promise<Sandbox> {
    signal.throwIfAborted();
    const ready = this.tryClaim(name, request);
    if (ready !== undefined) return ready;
    const beganMs = performance.now();
    const { promise, resolve, reject } = Promise.withResolvers<Sandbox>();
    const give = (member: Workload): void =>
      resolve(Promise.try(() => this.#give(member, { request, waitedMs: performance.now() - beganMs })));
    using _waiting = this.#open(name, request).local.wait({ give, reject });
    return await untilAborted(promise, signal);
  }

  /** Returns a sandbox that still runs. */
  find(id: string): Sandbox | undefined {
    const sandbox = this.#claimed.get(id);
    return sandbox?.workload.phase === "running" ? sandbox : undefined;
  }

  list(): Sandbox[] {
    return [...this.#claimed.keys()].flatMap((id) => this.find(id) ?? []);
  }

  /** Kills a sandbox, and removes it in the background. Waits for the removal if only that can kill it. Throws `not-found`. */
  async delete(id: string): Promise<void> {
    const { workload } = this.find(id) ?? {};
    if (workload === undefined) throw cannot(`delete sandbox "${id}"`, "not-found", "it does not exist");
    this.#forget(id);
    const isKilled = workload.container !== undefined && await this.#options.engine.kill(workload.container);
    if (isKilled) workload.killedAtMs = Date.now();
    const removed = this.#remove(workload);
    if (!isKilled || this.#removals > MAX_REMOVALS) await removed;
  }

  /** Returns the number of a pool's ready members on each live node that has any of its members, by node id. */
  readyByNode(name: string): Map<string, number> {
    const byNode = Map.groupBy(liveMembersOf(name, this.#options.core), ({ nodeId }) => nodeId);
    return new Map(
      Array.from(byNode, ([nodeId, all]) => [nodeId, all.filter(({ workload }) => workload.isReady).length]),
    );
  }

  /** Removes the sandboxes that have exited, and the claims of those that have expired or were stopped. */
  sweep(): void {
    for (const sandbox of this.#claimed.values()) {
      const { id, workload } = sandbox;
      // A suspension keeps the files of its scope's workloads.
      const isKept = workload.record.outcome !== undefined && this.#options.isSuspended(sandbox);
      const exists = this.#options.manager.find(id) === workload && workload.phase !== "stopping";
      if (exists && (workload.record.outcome === undefined || isKept)) continue;
      this.#forget(id);
      if (exists) void this.#remove(workload);
    }
  }

  #open(name: string, request: ClaimRequest): ReturnType<SandboxesOptions["open"]> {
    checkClaim(request);
    return this.#options.open(name);
  }

  /** Stores a claim. This is synchronous, so that no member is given out twice, or without its file. */
  #give(workload: Workload, { request, waitedMs }: { request: ClaimRequest; waitedMs: number }): Sandbox {
    const { files, onClaim } = this.#options;
    const claim = newClaim(request, Date.now());
    files.write(workload.id, claim);
    const sandbox = sandboxOf(workload, claim);
    this.#claimed.set(sandbox.id, sandbox);
    onClaim(sandbox, waitedMs);
    return sandbox;
  }

  /** Deletes a claim. From then on, a starting agent removes the workload. */
  #forget(id: string): void {
    this.#options.files.remove(id);
    this.#claimed.delete(id);
    this.#options.onEnd(id);
  }

  /** Never rejects. The workload manager repeats a failed removal. */
  async #remove({ id }: Workload): Promise<void> {
    const { manager, log } = this.#options;
    this.#removals++;
    try {
      // Let the client's response go first.
      await nextTurn();
      if (manager.find(id) !== undefined) await manager.stop(id, { graceMs: 0 });
    } catch (error) {
      onFailure(log).warn("cannot remove a sandbox yet")(error);
    } finally {
      this.#removals--;
    }
  }
}

/** Marks a member as claimed. The caller sets its expiry time, which also publishes the change. */
export function sandboxOf(workload: Workload, claim: Claim): Sandbox {
  workload.claimedAtMs = claim.claimedAtMs;
  return { id: workload.id, pool: workload.spec.job?.pool ?? "", claim, workload };
}
