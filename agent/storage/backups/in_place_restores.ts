import type { JointReport, RestoreTask } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { AbortScope, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { cannot, reasonOf, RuntimeError, wrapError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { retry } from "../../../runtime/lib/retry.ts";
import type { MirroredVolumes } from "../volumes/mirrored_volumes.ts";
import type { Replacement, Replacements } from "../volumes/replacements.ts";
import type { Restore, Restores } from "../volumes/restores.ts";
import { isRegister, plain, type VolumeRecords } from "../volumes/volume_records.ts";
import { randomId } from "../volumes/vote_store.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Backups } from "./backups.ts";
import type { BackedUpVolume } from "./backup_records.ts";
import { copiedContent, type CopiedContentOptions } from "./copied_content.ts";
import { type Connect, type Participant, type Report, runInLockstep } from "./lockstep.ts";
import type { OffsiteBackups, Restorer } from "./restorer.ts";
import { loweredWarning } from "../volumes/core/mirroring.ts";
import { lowersMinimum, type Offer } from "../volumes/core/restore_steps.ts";

/** Initial and maximum delay before a volume's primary retries a failed restore step, in milliseconds. */
const [FIRST_RETRY_MS, LONGEST_RETRY_MS] = [50, 2_000];
/**
 * How long a failed step of a restore is retried before the client is told that the restore continues in the
 * background, in milliseconds.
 */
const PATIENCE_MS = 60_000;
/**
 * Numbers of the rounds in which the volumes' primaries wait for each other during a restore. By
 * `COPIED_ROUND`, they have copied all data from the backups. After `STAGED_ROUND`, they stop the workloads.
 * In `OFFERED_ROUND`, they tell each other that they are ready to switch to the restored data.
 */
const [COPIED_ROUND, STAGED_ROUND, OFFERED_ROUND] = [3, 4, 5];

export interface InPlaceRestoresOptions {
  nodeId: string;
  manager:
    & Pick<WorkloadManager, "stopVolumeUsers" | "resumeUsers" | "awaitUsers">
    & CopiedContentOptions["manager"];
  replacements: Replacements;
  restores: Pick<Restores, "awaitReadable">;
  copies: { readonly mirrors?: Pick<MirroredVolumes, "awaitCopies"> };
  volumeRecords: Pick<VolumeRecords, "get">;
  restorer: Pick<Restorer, "open">;
  offsite: Pick<OffsiteBackups, "openBackup">;
  backups: Pick<Backups, "whileLocked" | "restored">;
  connect: Connect;
  log: Log;
}

/** The parameters of an in-place restore, as given by the coordinating node. See `RestoreTask`. */
export interface InPlaceRequest
  extends
    Partial<Pick<RestoreTask, "isOffsite" | "skipsHealth" | "sources" | "parts" | "acceptsLowerMinimum">> {
  atMs: number;
  /**
   * Called and awaited after all data has been copied, before any is replaced. If it throws, no data is
   * replaced.
   */
  onCopied?: () => Promise<void>;
  signal: AbortSignal;
}

/**
 * Thrown if the coordinating node has lost track of a restore that the volumes' primaries may still complete.
 */
export class UndecidedRestore extends RuntimeError {}

/** What a restore reports about volumes whose data is back. */
export interface RestoreMessages {
  /** Messages about volumes that cannot be read, and about their workloads that are not serving. */
  problems: string[];
  /** Messages about volumes that lack copies, or whose minimum was lowered. The restore still succeeds. */
  warnings: string[];
}

export interface RestoredInPlace extends RestoreMessages {
  /**
   * Maps the name of each restored volume to the name under which its replaced data is kept, or to "" if it
   * had no data.
   */
  keptAs: Record<string, string>;
}

/**
 * Rolls volumes back to a restore point on their primaries, either all of them or none. The workloads keep
 * running while the data is copied. They are then stopped until the primary knows the outcome, even across
 * restarts of its agent.
 *
 * As in a two-phase commit, each primary first offers to switch to the restored data. One transaction over
 * the replicated state of all volumes then commits the restore.
 *
 * A primary that loses contact with the other primaries withdraws its offer, unless the transaction has
 * already committed. For that it needs only a majority of its volume's voters. If a primary dies, the
 * failover withdraws its offer in the same way.
 */
export class InPlaceRestores implements AsyncDisposable {
  readonly #options: InPlaceRestoresOptions;
  readonly #loaded = Promise.withResolvers<void>();
  readonly #running = new Set<Promise<unknown>>();
  readonly #closing = new AbortController();

  constructor(options: InPlaceRestoresOptions) {
    this.#options = options;
  }

  /**
   * Loads the restores that were unfinished when the agent last stopped, and reserves their volumes so that
   * no workload starts on them. Must run before any volume can be mounted. Returns a function that resumes
   * the restores.
   */
  async load(): Promise<() => void> {
    const { replacements } = this.#options;
    const found = await replacements.load();
    for (const replacement of found) replacements.reserve(replacement);
    this.#loaded.resolve();
    return () => {
      for (const replacement of found) {
        // Resume each interrupted restore. First stop the workloads that use its volumes again, because a
        // sleeping workload may have mounted the old data.
        this.#track(this.#retry(() => this.#suspend(replacement)).then(() => this.#finish(replacement)));
      }
    };
  }

  /**
   * Coordinates a restore of volumes as of `atMs`. The first argument maps each volume id to the id of its
   * primary. Throws the first error of a node, or {@linkcode UndecidedRestore} if the restore may still
   * complete.
   */
  async lead(
    holders: Record<string, string>,
    { atMs, onCopied, signal, ...task }: InPlaceRequest,
  ): Promise<RestoredInPlace> {
    const order = {
      case: "restore" as const,
      value: { id: randomId(), atMs: BigInt(atMs), holders, ...task },
    };
    const tasks = new Map(Object.values(holders).map((nodeId) => [nodeId, { order }]));
    let round = 0;
    const onRound = (next: number) => {
      round = next;
      return round === COPIED_ROUND ? onCopied?.() : undefined;
    };
    const run = async () => {
      // Once the workloads are being stopped, the restore continues even if its client cancels.
      const canceled = new AbortController();
      signal.throwIfAborted();
      signal.addEventListener("abort", () => round >= STAGED_ROUND || canceled.abort(signal.reason));
      using scope = new AbortScope([canceled.signal, this.#closing.signal]);
      return await runInLockstep(tasks, { connect: this.#options.connect, onRound, signal: scope.signal });
    };
    const reports = await untilAborted(this.#track(run()), signal).catch(
      (cause) => {
        const mayCommit = round >= (signal.aborted ? STAGED_ROUND : OFFERED_ROUND);
        if (!mayCommit || (cause instanceof RuntimeError && cause.code === "precondition")) throw cause;
        const reason = "the nodes complete it for all volumes or for none, which `hypercore apps` will show";
        throw new UndecidedRestore("unavailable", reason, {
          action: `report the result of the restore (${reasonOf(cause)})`,
          cause,
        });
      },
    );
    return {
      keptAs: Object.assign({}, ...reports.map(({ keptAs }) => keptAs)),
      problems: reports.flatMap(({ problems }) => problems),
      warnings: reports.flatMap(({ warnings }) => warnings),
    };
  }

  /**
   * Performs this node's part of a restore. The local workloads are restarted even if the coordinating node
   * fails.
   */
  takePart(task: RestoreTask, participant: Participant): Promise<Report> {
    return this.#track(this.#takePart(task, participant));
  }

  /** Stops all restores. The volumes of restores whose outcome is unknown stay reserved. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(cannot("go on with the restore", "canceled", "the agent is stopping"));
    while (this.#running.size > 0) await Promise.all(this.#running);
  }

  async #takePart(task: RestoreTask, participant: Participant): Promise<Report> {
    const { nodeId, replacements, volumeRecords, restorer, offsite, backups, manager } = this.#options;
    using scope = new AbortScope([participant.signal, this.#closing.signal]);
    const { signal } = scope;
    await untilAborted(this.#loaded.promise, signal);
    const { id, holders } = task;
    const atMs = Number(task.atMs);
    const registers = Object.keys(holders).filter((each) => holders[each] === nodeId).map((each) => {
      const register = volumeRecords.get(each);
      if (register !== undefined) return register;
      throw cannot(`restore volume "${each.slice(0, 64)}"`, "precondition", "it was removed");
    });
    const names = registers.map(({ name }) => name);
    const barrier = (report?: Report) => untilAborted(participant.barrier(report), signal);
    const choice = { atMs, isExact: true, signal };
    const open = (source: BackedUpVolume) =>
      task.isOffsite ? offsite.openBackup(source, choice) : restorer.open(source, choice);
    const warnings: string[] = [];
    using kept = new DisposableStack();
    const work = async () => {
      await barrier();
      const restores: Restore[] = [];
      for (const register of registers) {
        const { id, name } = register;
        const parts = task.parts.filter(({ volumeId }) => volumeId === id);
        if (parts.length === 0) {
          restores.push({ register, ...await open({ id: task.sources[id] ?? id, name }) });
          continue;
        }
        const copied = await copiedContent(name, { parts, open, manager, signal });
        restores.push({ register, atMs, content: copied.content });
        warnings.push(...copied.warnings);
      }
      await replacements.check(restores, task);
      await barrier();
      const replacement = {
        id,
        atMs,
        volumes: await replacements.stage(restores, { ...task, kept, signal }),
      };
      await barrier();
      // Check again that the volumes can be replaced, because the other nodes in this restore may have taken
      // hours to copy their data.
      await replacements.recheck(replacement, signal);
      await barrier();
      return { replacement, offers: await this.#offer(replacement) };
    };
    const { replacement, offers } = await backups.whileLocked(names, { work, signal }).catch(
      async (error) => {
        await replacements.drop(id);
        throw error;
      },
    );
    let reason = "a volume has changed its node or its copies meanwhile";
    const explain = (error: unknown) => void (reason = reasonOf(error));
    await barrier({ offers }).then(async (reports) => {
      // Of the nodes that take part in this restore, only the one with the lowest id commits it, because
      // concurrent transactions would abort each other.
      if (nodeId === Object.values(holders).sort()[0]) {
        await replacements.commit(offersIn(reports)).catch(explain);
      }
      await barrier();
    }).catch(explain);
    const stalled = Promise.withResolvers<never>();
    const { keptAs, problems } = await Promise.race([
      this.#track(this.#finish(replacement, { onStall: stalled.reject, skipsHealth: task.skipsHealth })),
      stalled.promise,
    ]);
    const left = names.find((name) => !(name in keptAs));
    if (left !== undefined) {
      throw cannot(`restore volume "${left}"`, "precondition", `${reason}; repeat the restore`);
    }
    problems.push(...await this.#options.restores.awaitReadable(names, signal));
    warnings.push(
      ...offers.filter(lowersMinimum).map(({ register }) => loweredWarning(register, 1)),
      ...await this.#options.copies.mirrors?.awaitCopies(names, signal) ?? [],
    );
    return { keptAs, problems, warnings };
  }

  /**
   * The first phase of a restore's two-phase commit. Stops the workloads, and returns this node's agreement
   * to switch each volume to the restored data. If that fails, restarts the workloads.
   */
  async #offer(replacement: Replacement): Promise<Offer[]> {
    const { replacements } = this.#options;
    replacements.reserve(replacement);
    try {
      await this.#suspend(replacement);
      return await replacements.offer(replacement);
    } catch (error) {
      await this.#retry(() => replacements.drop(replacement.id));
      await this.#resume(replacement);
      throw error;
    }
  }

  /**
   * Completes or aborts an in-place restore, according to the outcome in the volumes' replicated state, and
   * restarts the workloads. The result is empty if the restore was aborted.
   */
  async #finish(
    replacement: Replacement,
    { onStall, skipsHealth }: { onStall?: (error: unknown) => void; skipsHealth?: boolean } = {},
  ): Promise<Omit<RestoredInPlace, "warnings">> {
    const { replacements, manager, backups } = this.#options;
    const keptAs: Record<string, string> = {};
    await this.#retry(async () => {
      await replacements.finish(replacement, keptAs);
      await replacements.drop(replacement.id);
    }, onStall);
    try {
      await this.#resume(replacement);
      if (skipsHealth) return { keptAs, problems: [] };
      return { keptAs, problems: await manager.awaitUsers(Object.keys(keptAs), this.#closing.signal) };
    } finally {
      backups.restored(replacement.volumes.map(({ name }) => name));
      await replacements.openKept(Object.values(keptAs));
    }
  }

  #suspend({ volumes }: Replacement): Promise<void> {
    return this.#options.manager.stopVolumeUsers(
      volumes.map(({ name }) => name),
      "its volumes are being restored from a backup",
    );
  }

  async #resume(replacement: Replacement): Promise<void> {
    this.#options.replacements.release(replacement);
    await this.#options.manager.resumeUsers(replacement.volumes.map(({ name }) => name));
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
          this.#options.log.warn("a restore has stalled, retrying", { reason: reasonOf(error) });
          onStall?.(wrapError(error, "unavailable"));
        }
        const delayMs = backoffMs(retries, { firstMs: FIRST_RETRY_MS, maxMs: LONGEST_RETRY_MS });
        return sleep(delayMs, signal);
      },
    });
  }

  /** Makes the disposal of this object wait for `work`. The caller may ignore a failure of `work`. */
  #track<T>(work: Promise<T>): Promise<T> {
    const settled = work.catch(() => {}).finally(() => this.#running.delete(settled));
    this.#running.add(settled);
    return work;
  }
}

/**
 * Extracts the offers from the reports that the volumes' primaries send during a restore. In an offer, a
 * primary agrees to switch a volume to the restored data. Throws `invalid` if an offer is malformed.
 */
function offersIn(reports: readonly JointReport[]): Offer[] {
  return reports.flatMap(({ offers }) => offers.map(plain)).map(({ register, ...offer }) => {
    if (isRegister(register)) return { ...offer, register };
    throw new RuntimeError("invalid", "another node has sent a malformed register");
  });
}
