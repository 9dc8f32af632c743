import type { RestoreTask } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { AbortScope, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { retry } from "../../../runtime/lib/retry.ts";
import type { MirroredVolumes } from "../volumes/mirrored_volumes.ts";
import type { Replacement, Replacements } from "../volumes/replacements.ts";
import type { Restore } from "../volumes/restores.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import { randomId } from "../volumes/vote_store.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Backups } from "./backups.ts";
import { type Connect, type Participant, type Report, runJointly } from "./joint_run.ts";
import type { Restorer } from "./restorer.ts";

/** First and longest delay before a holder asks the others again, or repeats a failed step, milliseconds. */
const [FIRST_RETRY_MS, LONGEST_RETRY_MS] = [50, 2_000];
/** Time for which a step is retried before the client is told that the restore continues in the background, milliseconds. */
const PATIENCE_MS = 60_000;
/** Round after which the holders have all data, and stop the workloads. */
const STAGED_ROUND = 2;

export interface InPlaceRestoresOptions {
  nodeId: string;
  manager: Pick<WorkloadManager, "suspendUsers" | "resumeUsers" | "awaitUsers">;
  replacements: Replacements;
  copies: { readonly mirrors?: Pick<MirroredVolumes, "convertRestored" | "awaitCopies"> };
  volumeRecords: Pick<VolumeRecords, "get">;
  restorer: Pick<Restorer, "open">;
  backups: Pick<Backups, "whileLocked" | "restored">;
  connect: Connect;
  /** Asks another node how far it is with a restore. */
  askState: (nodeId: string, call: { id: string; signal: AbortSignal }) => Promise<RestoreState>;
  isRevoked: (nodeId: string) => boolean;
  log: Log;
}

/**
 * State of a holder in the two-phase commit of a restore:
 *
 * - `staging`: it is copying the data, and may still abort
 * - `prepared`: it has the data on disk, has stopped the workloads, and has durably voted to commit
 * - `committed`: it has durably recorded that all holders were prepared
 * - `unknown`: it has aborted, or has finished and knows that no holder is still prepared
 */
export type RestoreState = "staging" | "prepared" | "committed" | "unknown";

export interface RestoredInPlace {
  /** Names of the restored volumes, each with the name under which its replaced data is kept; empty if it had none. */
  keptAs: Record<string, string>;
  /** Why workloads of these volumes do not serve, and which volumes lack copies. */
  problems: string[];
}

/**
 * Rolls volumes back to a restore point on the nodes that hold them: all, or none. Their workloads run while the data is copied, and
 * are then stopped until the holder knows the outcome, also across restarts of its agent.
 *
 * This is a two-phase commit: the restore is committed if all holders are prepared. They find that out by asking each other, so it
 * needs neither the client nor the node that began it.
 */
export class InPlaceRestores implements AsyncDisposable {
  readonly #options: InPlaceRestoresOptions;
  readonly #states = new Map<string, RestoreState>();
  readonly #loaded = Promise.withResolvers<void>();
  readonly #running = new Set<Promise<unknown>>();
  readonly #closing = new AbortController();

  constructor(options: InPlaceRestoresOptions) {
    this.#options = options;
  }

  /** Reserves the volumes of an earlier agent's unfinished restores, before any can be mounted. Returns a function that resumes the restores. */
  async load(): Promise<() => void> {
    const { replacements } = this.#options;
    const found: { replacement: Replacement; isPending: boolean }[] = [];
    for (const { replacement, state } of await replacements.load()) {
      this.#states.set(replacement.id, state);
      const isPending = await replacements.isPending(replacement.id);
      if (isPending) replacements.reserve(replacement);
      found.push({ replacement, isPending });
    }
    this.#loaded.resolve();
    return () => {
      for (const { replacement, isPending } of found) {
        this.#options.backups.restored(replacement.volumes.map(({ name }) => name));
        this.#track<unknown>(isPending ? this.#finish(replacement, () => {}) : this.#forget(replacement));
      }
    };
  }

  /**
   * Restores volumes as of `atMs`. `holders` has their ids, each with that of its holder. Throws the first error of a node; its message
   * says if the restore may still happen.
   */
  async lead(
    holders: Record<string, string>,
    { atMs, signal }: { atMs: number; signal: AbortSignal },
  ): Promise<RestoredInPlace> {
    const order = { case: "restore" as const, value: { id: randomId(), atMs: BigInt(atMs), holders } };
    const tasks = new Map(Object.values(holders).map((nodeId) => [nodeId, { order }]));
    let mayCommit = false;
    const onRound = (round: number) => mayCommit = round >= STAGED_ROUND;
    const reports = await runJointly(tasks, { connect: this.#options.connect, onRound, signal }).catch(
      (cause) => {
        if (!mayCommit || (cause instanceof RuntimeError && cause.code === "precondition")) throw cause;
        const message = `Cannot follow the restore to its end (${reasonOf(cause)}): ` +
          "the nodes complete it for all volumes or for none, which `hypercore apps` will show";
        throw new RuntimeError("unavailable", message, { cause });
      },
    );
    return {
      keptAs: Object.assign({}, ...reports.map(({ keptAs }) => keptAs)),
      problems: reports.flatMap(({ problems }) => problems),
    };
  }

  /** Does this node's part of a restore. Once it is prepared, that continues without the leading node. */
  takePart(task: RestoreTask, participant: Participant): Promise<Report> {
    return this.#track(this.#takePart(task, participant));
  }

  /** Returns how far this node is with a restore. */
  async stateOf(id: string, signal: AbortSignal): Promise<RestoreState> {
    await untilAborted(this.#loaded.promise, signal);
    return this.#states.get(id) ?? "unknown";
  }

  /** Leaves the volumes of undecided restores reserved. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new RuntimeError("canceled", "Cannot go on with the restore: the agent is stopping"));
    while (this.#running.size > 0) await Promise.all(this.#running);
  }

  async #takePart(task: RestoreTask, participant: Participant): Promise<Report> {
    const { nodeId, manager, replacements, volumeRecords, restorer, backups } = this.#options;
    using scope = new AbortScope([participant.signal, this.#closing.signal]);
    const { signal } = scope;
    await untilAborted(this.#loaded.promise, signal);
    const { id, holders } = task, atMs = Number(task.atMs);
    const registers = Object.keys(holders).filter((each) => holders[each] === nodeId).map((each) => {
      const register = volumeRecords.get(each);
      if (register !== undefined) return register;
      throw new RuntimeError("precondition", `Cannot restore volume "${each.slice(0, 64)}": it was removed`);
    });
    const names = registers.map(({ name }) => name);
    const work = async () => {
      await untilAborted(participant.barrier(), signal);
      const restores: Restore[] = [];
      for (const register of registers) {
        restores.push({ register, ...await restorer.open(register, { atMs, isExact: true, signal }) });
      }
      const replacement = { id, atMs, holders, volumes: await replacements.stage(id, restores) };
      await untilAborted(participant.barrier(), signal);
      await this.#prepare(replacement);
      return replacement;
    };
    this.#states.set(id, "staging");
    const replacement = await backups.whileLocked(names, { work, signal }).catch(async (error) => {
      this.#states.delete(id);
      await replacements.drop(id);
      throw error;
    });
    const stalled = Promise.withResolvers<never>();
    const keptAs = await Promise.race([
      this.#track(this.#finish(replacement, stalled.reject)),
      stalled.promise,
    ]);
    const taken = names.find((name) => !(name in keptAs));
    if (taken !== undefined) {
      const reason =
        "another node has taken it meanwhile, while other volumes may be restored; repeat the restore";
      throw new RuntimeError("precondition", `Cannot restore volume "${taken}": ${reason}`);
    }
    const problems = await Promise.all([
      manager.awaitUsers(names, signal),
      this.#options.copies.mirrors?.awaitCopies(names, signal) ?? [],
    ]);
    return { keptAs, problems: problems.flat() };
  }

  /** Stops the workloads, and stores that. After a failure they start again. */
  async #prepare(replacement: Replacement): Promise<void> {
    const { replacements } = this.#options;
    replacements.reserve(replacement);
    try {
      await this.#suspend(replacement);
      await replacements.prepare(replacement);
    } catch (error) {
      await this.#retry(() => replacements.drop(replacement.id));
      await this.#resume(replacement);
      throw error;
    }
    this.#states.set(replacement.id, "prepared");
  }

  /**
   * Follows the decision about a prepared restore, and starts the workloads again. Returns {@linkcode RestoredInPlace.keptAs}. Throws
   * `precondition` after an abort.
   */
  async #finish(
    replacement: Replacement,
    onStall: (error: unknown) => void,
  ): Promise<Record<string, string>> {
    const { replacements, copies, backups } = this.#options;
    const { id, volumes } = replacement;
    const decide = async () => {
      const decision = decideRestore(await this.#askOthers(replacement));
      if (decision !== undefined) return decision;
      throw new RuntimeError("unavailable", "Cannot commit the restore: another node is not ready");
    };
    if (this.#states.get(id) === "prepared" && await this.#retry(decide, onStall) === "abort") {
      await this.#retry(() => replacements.drop(id));
      this.#states.delete(id);
      await this.#resume(replacement);
      const reason = "another node could not take part, and nothing was changed";
      throw new RuntimeError("precondition", `Cannot restore the volumes: ${reason}`);
    }
    const keptAs = {};
    await this.#retry(async () => {
      await replacements.commit(id);
      this.#states.set(id, "committed");
      // After a restart of the agent, a sleeping workload may have mounted the old data.
      await this.#suspend(replacement);
      await replacements.swap(replacement, keptAs);
    }, onStall);
    const names = volumes.map(({ name }) => name);
    await copies.mirrors?.convertRestored(names, { isReserved: true });
    backups.restored(names);
    await this.#resume(replacement);
    this.#track(this.#forget(replacement));
    return keptAs;
  }

  async #forget(replacement: Replacement): Promise<void> {
    await this.#retry(async () => {
      if (!mayForgetRestore(await this.#askOthers(replacement))) throw new Error("another node is not ready");
      await this.#options.replacements.drop(replacement.id);
    });
    this.#states.delete(replacement.id);
  }

  #suspend({ volumes }: Replacement): Promise<void> {
    return this.#options.manager.suspendUsers(
      volumes.map(({ name }) => name),
      "its volumes are being restored from a backup",
    );
  }

  async #resume(replacement: Replacement): Promise<void> {
    this.#options.replacements.release(replacement);
    await this.#options.manager.resumeUsers(replacement.volumes.map(({ name }) => name));
  }

  /** Returns the states of the other holders. An unreachable one that has lost its volumes can never commit, and counts as aborted. */
  #askOthers({ id, holders }: Replacement): Promise<(RestoreState | undefined)[]> {
    const { nodeId: selfId, askState, isRevoked, volumeRecords } = this.#options;
    const isLost = (nodeId: string) =>
      isRevoked(nodeId) ||
      Object.keys(holders).some((each) =>
        holders[each] === nodeId && volumeRecords.get(each)?.holder !== nodeId
      );
    const others = [...new Set(Object.values(holders))].filter((nodeId) => nodeId !== selfId);
    return Promise.all(
      others.map((nodeId) =>
        askState(nodeId, { id, signal: this.#closing.signal }).catch(() =>
          isLost(nodeId) ? "unknown" as const : undefined
        )
      ),
    );
  }

  /** Repeats `step` until it succeeds. Throws only if the agent stops. */
  async #retry<T>(step: () => Promise<T>, onStall?: (error: unknown) => void): Promise<T> {
    const { signal } = this.#closing;
    let stallMs = performance.now() + PATIENCE_MS;
    return await retry(step, {
      pause: (retries, error) => {
        signal.throwIfAborted();
        if (performance.now() > stallMs) {
          stallMs = Infinity;
          this.#options.log.warn("a restore is stalled; retrying", { reason: reasonOf(error) });
          onStall?.(new RuntimeError("unavailable", reasonOf(error), { cause: error }));
        }
        const delayMs = backoffMs(retries, { firstMs: FIRST_RETRY_MS, maxMs: LONGEST_RETRY_MS });
        return sleep(delayMs, signal);
      },
    });
  }

  /** Makes the disposal wait for `work`, whose failure the caller may ignore. */
  #track<T>(work: Promise<T>): Promise<T> {
    const settled = work.catch(() => {}).finally(() => this.#running.delete(settled));
    this.#running.add(settled);
    return work;
  }
}

/** Returns the decision of a prepared holder; undefined if it must wait. `others` has undefined for those that do not answer. */
function decideRestore(others: readonly (RestoreState | undefined)[]): "commit" | "abort" | undefined {
  if (others.includes("committed") || others.every((state) => state === "prepared")) return "commit";
  return others.includes("unknown") ? "abort" : undefined;
}

/** Reports whether a holder may forget a committed restore. A holder that is still prepared would mistake its `unknown` for an abort. */
function mayForgetRestore(others: readonly (RestoreState | undefined)[]): boolean {
  return others.every((state) => state === "committed" || state === "unknown");
}
