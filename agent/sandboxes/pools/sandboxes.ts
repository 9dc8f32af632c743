import type { ContainerEngine } from "../../../runtime/engine.ts";
import { nextTurn, untilAborted } from "../../../runtime/lib/async.ts";
import { bareReason, cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { StoredPool } from "../../scheduling/pools/pool_records.ts";
import { DEFAULT_LIFE_MS } from "../../scheduling/pools/pool_request.ts";
import { liveMembersOf } from "../../scheduling/pools/pool_states.ts";
import { PAUSED } from "../../spec/state_reasons.ts";
import { msUntilExpiry } from "../../spec/ttl.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import {
  checkClaim,
  checkLife,
  type Claim,
  type ClaimFiles,
  type ClaimRequest,
  newClaim,
} from "./claim_files.ts";
import type { LocalPool } from "./local_pool.ts";

/** Number of removals in progress from which a delete waits for its own. */
export const MAX_REMOVALS = 32;
/** How long a sandbox runs on after its automatic pause has failed, in milliseconds. */
const PAUSE_RETRY_MS = 10_000;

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
  /** The sandboxes of the previous agent process, by id. New sandboxes are added to this map. */
  adopted: Map<string, Sandbox>;
  files: ClaimFiles;
  engine: Pick<ContainerEngine, "kill">;
  manager: Pick<WorkloadManager, "find" | "stop" | "pauseSandbox" | "resumeSandbox" | "setExpiry">;
  core: Pick<ClusterCore, "list">;
  /** Returns a pool with this node's share of it. Throws if this node hands out no members of the pool. */
  open(name: string): { pool: StoredPool; local: LocalPool };
  isSuspended(sandbox: Sandbox): boolean;
  /** Is awaited before a claim is stored. If it throws, the member is removed. */
  prepare?(sandbox: Sandbox): Promise<void>;
  onClaim(sandbox: Sandbox, waitedMs: number): void;
  onPause(id: string): void;
  onEnd(id: string): void;
  nowMs(): number;
  log: Log;
}

/** The sandboxes of this node. */
export class Sandboxes {
  readonly #options: SandboxesOptions;
  readonly #claimed: Map<string, Sandbox>;
  /** Orders the pauses, resumes and changes of the deadline of each sandbox. */
  readonly #changes = new KeyedLock();
  #removals = 0;

  constructor(options: SandboxesOptions) {
    this.#options = options;
    this.#claimed = options.adopted;
  }

  /**
   * Claims a ready member. Returns undefined if this node has none. Throws `invalid`, and `denied` if the pool's
   * scope is suspended.
   */
  async tryClaim(name: string, request: ClaimRequest): Promise<Sandbox | undefined> {
    try {
      const { pool, local } = this.#open(name, request);
      const member = local.take(pool);
      return member && await this.#give(member, { request, waitedMs: 0 });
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
    const ready = await this.tryClaim(name, request);
    if (ready !== undefined) return ready;
    const beganMs = performance.now();
    const { promise, resolve, reject } = Promise.withResolvers<Sandbox>();
    const give = (member: Workload): void =>
      resolve(this.#give(member, { request, waitedMs: performance.now() - beganMs }));
    using _waiting = this.#open(name, request).local.wait({ give, reject });
    return await untilAborted(promise, signal);
  }

  /** Returns a sandbox that runs or is paused. */
  find(id: string): Sandbox | undefined {
    const sandbox = this.#claimed.get(id);
    return sandbox && (sandbox.workload.phase === "running" || isPaused(sandbox)) ? sandbox : undefined;
  }

  list(): Sandbox[] {
    return [...this.#claimed.keys()].flatMap((id) => this.find(id) ?? []);
  }

  /**
   * Stops a sandbox's processes until {@linkcode resume}, and fails its open calls. Resolves once its files and its
   * claim would outlive a power cut. Returns false if it was paused already. Throws `not-found`.
   */
  pause(id: string): Promise<boolean> {
    return this.#changes.run(id, () => this.#pause(this.#get(id, "pause")));
  }

  /**
   * Lets a paused sandbox run for `lifeMs`, by default as long as its claim has asked for. If the sandbox runs already,
   * only extends its life to `lifeMs`, and returns false. Throws `not-found`, `invalid`, and `denied` in a suspended scope.
   */
  resume(id: string, { lifeMs }: { lifeMs?: number } = {}): Promise<boolean> {
    const { manager, isSuspended, nowMs } = this.#options;
    return this.#changes.run(id, async () => {
      const sandbox = this.#get(id, "resume");
      const { workload, claim } = sandbox;
      if (lifeMs !== undefined) checkLife(lifeMs);
      if (!isPaused(sandbox)) {
        const untilMs = nowMs() + (lifeMs ?? -Infinity);
        if (untilMs > (deadlineMs(sandbox) ?? 0)) await manager.setExpiry(workload, untilMs);
        return false;
      }
      if (isSuspended(sandbox)) throw cannot(`resume sandbox "${id}"`, "denied", "its scope is suspended");
      await manager.resumeSandbox(workload, lifeMs ?? claim.e2b?.lifeMs ?? DEFAULT_LIFE_MS);
      return true;
    });
  }

  /** Moves a sandbox's deadline to `lifeMs` from now. Throws `not-found`, `invalid`, and `precondition` if it is paused. */
  setLife(id: string, lifeMs: number): Promise<void> {
    return this.#changes.run(id, async () => {
      checkLife(lifeMs);
      const sandbox = this.#get(id, "set the timeout of");
      if (isPaused(sandbox)) throw cannot(`set the timeout of sandbox "${id}"`, "precondition", PAUSED);
      await this.#options.manager.setExpiry(sandbox.workload, this.#options.nowMs() + lifeMs);
    });
  }

  /**
   * Kills a sandbox, and removes it in the background. Waits for the removal if only that can kill it, or if a reboot
   * would bring it back. Throws `not-found`, and `unavailable` if that removal fails.
   */
  async delete(id: string): Promise<void> {
    const { workload } = this.#get(id, "delete");
    const mayReturn = workload.record.pause !== undefined || this.#changes.isBusy(id);
    this.#forget(id);
    // The removal begins also if the kill fails.
    const isKilled = workload.container !== undefined &&
      await this.#options.engine.kill(workload.container).catch(() => false);
    if (isKilled) workload.killedAtMs = Date.now();
    const removed = this.#remove(workload);
    const isOver = isKilled && !mayReturn;
    if (isOver && this.#removals <= MAX_REMOVALS) return;
    const cause = await removed;
    if (isOver || cause === undefined) return;
    const reason = `${bareReason(cause)}; it may still run, and its node keeps trying to remove it`;
    throw cannot(`delete sandbox "${id}"`, "unavailable", reason, { cause });
  }

  /** Returns the number of a pool's ready members on each live node that has any of its members, by node id. */
  readyByNode(name: string): Map<string, number> {
    const byNode = Map.groupBy(liveMembersOf(name, this.#options.core), ({ nodeId }) => nodeId);
    return new Map(
      Array.from(byNode, ([nodeId, all]) => [nodeId, all.filter(({ workload }) => workload.isReady).length]),
    );
  }

  /**
   * Begins the automatic pauses that are due. Removes the sandboxes that have exited, and the claims of those that have
   * expired or were stopped.
   */
  sweep(): void {
    for (const sandbox of this.#claimed.values()) {
      const { id, workload } = sandbox;
      if (isPauseDue(sandbox, this.#options.nowMs()) && !this.#changes.isBusy(id)) {
        void this.#pauseAtDeadline(sandbox);
      }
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

  #get(id: string, verb: string): Sandbox {
    const sandbox = this.find(id);
    if (sandbox === undefined) throw cannot(`${verb} sandbox "${id}"`, "not-found", "it does not exist");
    return sandbox;
  }

  /** Stores a claim. Until then, no client can find the sandbox, and a starting agent would remove it. */
  async #give(
    workload: Workload,
    { request, waitedMs }: { request: ClaimRequest; waitedMs: number },
  ): Promise<Sandbox> {
    const { files, prepare, onClaim, onEnd, nowMs } = this.#options;
    const sandbox = sandboxOf(workload, newClaim(request, nowMs()));
    try {
      await prepare?.(sandbox);
      files.write(sandbox.id, sandbox.claim);
    } catch (error) {
      onEnd(sandbox.id);
      void this.#remove(workload);
      throw error;
    }
    this.#claimed.set(sandbox.id, sandbox);
    onClaim(sandbox, waitedMs);
    return sandbox;
  }

  async #pause(sandbox: Sandbox): Promise<boolean> {
    const { files, manager, onPause } = this.#options;
    const { id, claim, workload } = sandbox;
    const wasRunning = !isPaused(sandbox);
    try {
      if (workload.record.pause === undefined) await files.keep(id, claim);
      await manager.pauseSandbox(workload);
    } finally {
      if (!this.#claimed.has(id)) files.remove(id);
      else if (isPaused(sandbox)) onPause(id);
    }
    this.#get(id, "pause");
    return wasRunning;
  }

  /** Never rejects. A sandbox that cannot be paused keeps running, because its client relies on its files. */
  async #pauseAtDeadline(sandbox: Sandbox): Promise<void> {
    const { id, workload } = sandbox;
    await this.#changes.run(id, () => this.#pause(sandbox)).catch((error) => {
      if (this.find(id) === undefined) return;
      onFailure(this.#options.log).warn("cannot pause a sandbox at its deadline yet")(error);
      if (!isPaused(sandbox)) workload.extend(this.#options.nowMs() + PAUSE_RETRY_MS);
    });
  }

  /** Deletes a claim. From then on, a starting agent removes the workload. */
  #forget(id: string): void {
    this.#options.files.remove(id);
    this.#claimed.delete(id);
    this.#options.onEnd(id);
  }

  /** Resolves with the error if the removal fails. The workload manager then repeats it. */
  async #remove({ id }: Workload): Promise<unknown> {
    const { manager, log } = this.#options;
    this.#removals++;
    try {
      // Let the client's response go first.
      await nextTurn();
      if (manager.find(id) !== undefined) await manager.stop(id, { graceMs: 0 });
    } catch (error) {
      onFailure(log).warn("cannot remove a sandbox yet")(error);
      return error;
    } finally {
      this.#removals--;
    }
  }
}

/** Reports whether a sandbox is paused, or is being paused or resumed. Its helper must not be used then. */
export function isPaused({ workload }: Sandbox): boolean {
  return workload.phase === "paused";
}

/** Returns when a sandbox is removed or paused, in milliseconds since the epoch; undefined while it is paused. */
export function deadlineMs({ workload }: Sandbox): number | undefined {
  return Number(workload.record.request.expiresAtMs) || undefined;
}

/** Marks a member as claimed, and gives it the claim's deadline unless it has its own. The caller publishes this. */
export function sandboxOf(workload: Workload, claim: Claim): Sandbox {
  const sandbox = { id: workload.id, pool: workload.spec.job?.pool ?? "", claim, workload };
  workload.claimedAtMs = claim.claimedAtMs;
  workload.pausesAtExpiry = claim.e2b?.autoPause === true;
  if (!isPaused(sandbox)) workload.setExpiry(deadlineMs(sandbox) ?? claim.expiresAtMs);
  return sandbox;
}

function isPauseDue({ workload: { phase, pausesAtExpiry, record } }: Sandbox, nowMs: number): boolean {
  return pausesAtExpiry && phase === "running" && msUntilExpiry(record.request, nowMs) <= 0;
}
