import { dirname } from "node:path";
import { TOUCH_ACCESS_TIME } from "../../../runtime/trees/perl_calls.ts";
import { AbortScope, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { exists, ignoreMissing, syncFileSystem } from "../../../runtime/lib/files.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { sandboxed } from "../../../runtime/volumes/sandbox.ts";
import { adviseSnapshots } from "../../spec/advice.ts";
import { MAX_PAUSE_MS } from "../../spec/limits.ts";
import { backUpFiles, type VolumeSource } from "./backup_pass.ts";
import { MAX_PAUSED_SILENCE_MS } from "./limits.ts";
import type { Restic } from "./restic.ts";

/** Coarsest expected resolution of file timestamps, in milliseconds. */
const TIME_STEP_MS = 1_000;
/**
 * How often the nodes that receive a backup are probed while the workload is paused for that backup, in
 * milliseconds.
 */
const PROBE_MS = 250;
/**
 * A directory is first backed up while its workloads run. If that preliminary backup takes at most this many
 * milliseconds, the final backup is expected to fit into the time for which the workloads may be paused.
 */
const SHORT_PASS_MS = MAX_PAUSE_MS / 2;

/** Where a backup is stored. This affects how long it takes to back up a directory. */
export type Destination = "nodes" | "offsite";

export interface DirectoryBackupOptions {
  restic: Pick<Restic, "run" | "forgetSnapshots" | "processes">;
  destination: Destination;
  /** Runs `work` while the workloads that use the volumes are paused. Throws `timeout` after `MAX_PAUSE_MS`. */
  whilePaused: (work: (signal: AbortSignal) => Promise<void>) => Promise<void>;
  /**
   * Whether workloads use the volumes. If so, they are paused for a limited time while the last changes are
   * backed up. If not, the backup has no time limit.
   */
  isUsed: boolean;
  /**
   * Called and awaited after the preliminary backups (made while the workloads run), and before the final one
   * (made while they are paused).
   */
  onDrafted?: () => Promise<unknown>;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
  signal: AbortSignal;
}

/**
 * Thrown if a backup cannot read the changed files of a directory volume within the time for which its
 * workloads may be paused.
 */
export class PauseTooLong extends RuntimeError {
  /** Whether an earlier backup of the volume has failed in the same way, and none has succeeded since. */
  readonly isRepeated: boolean;

  constructor(
    readonly volume: string,
    { isRepeated = false, remedy = adviseSnapshots(volume), ...options }: ErrorOptions & {
      isRepeated?: boolean;
      remedy?: string;
    } = {},
  ) {
    const reason =
      `reading the changes of a plain directory would pause the services for too long (the limit is ${
        MAX_PAUSE_MS / 1000
      } s)`;
    super("precondition", `${reason}; ${remedy}`, { action: `back up volume "${volume}"`, ...options });
    this.isRepeated = isRepeated;
  }
}

/** A preliminary backup of a directory, made while its workloads were running. */
interface Draft extends VolumeSource {
  /** Id of this preliminary backup's restic snapshot, which the final backup uses as its parent. */
  parent: string;
  /** When this preliminary backup was started, in milliseconds since the epoch. */
  beganMs: number;
  /**
   * How long restic took, in milliseconds. This leaves out the wait for memory and restic's start, so
   * that many small directories do not look like a slow one.
   */
  tookMs: number;
  /** How long restic took to start, in milliseconds. The pause includes this if the directories must take turns. */
  startMs: number;
}

/**
 * Backs up plain directories as of one point in time, and returns the snapshot ids in the order of `sources`.
 * Draft passes copy the directories while the workloads run. The final pass copies the remaining changes
 * while the workloads are paused.
 *
 * Throws {@linkcode PauseTooLong} if the final pass takes too long. Later calls then throw the same error
 * without pausing, until a draft pass is short again.
 */
export async function backUpDirectories(
  sources: readonly VolumeSource[],
  options: DirectoryBackupOptions,
): Promise<string[]> {
  const { restic, destination, isUsed, signal } = options;
  const drafts = await draftUntilShort(sources, options);
  const inTurnsMs = drafts.reduce((sum, { startMs }) => sum + startMs, durationOf(drafts));
  if (isUsed && inTurnsMs > SHORT_PASS_MS) {
    for (const draft of drafts.toSorted((a, b) => b.tookMs - a.tookMs)) {
      if (await exists(overrunMark(draft, destination))) {
        throw new PauseTooLong(draft.volume, { isRepeated: true });
      }
    }
  }
  for (const { repository } of drafts) await restic.forgetSnapshots(repository);
  await options.onDrafted?.();
  const snapshots = await lastPass(drafts, options);
  for (const draft of drafts) {
    // Update the ctime of the recently changed files, so that the next backup reads them again. Memory-mapped
    // pages that were dirty during this backup can change again without updating the timestamps.
    await markChanged(draft.dir, { sinceMs: draft.beganMs, signal, isLive: true });
    await removeDraft(draft, signal);
    const mark = overrunMark(draft, destination);
    if (await exists(mark)) await Deno.remove(mark);
  }
  return snapshots;
}

/**
 * Repeats the preliminary backups of directories that are in use, so that few changes remain for the final
 * backup, during which the workloads are paused. Stops when a round is quick enough, or when it takes more
 * than half as long as the previous round.
 */
async function draftUntilShort(
  sources: readonly VolumeSource[],
  options: DirectoryBackupOptions,
): Promise<Draft[]> {
  const { isUsed, signal } = options;
  let drafts = await draftAll(sources, options);
  while (isUsed && durationOf(drafts) > SHORT_PASS_MS) {
    const before = drafts;
    for (const { dir, beganMs } of before) await markChanged(dir, { sinceMs: beganMs, signal, isLive: true });
    // Wait until the clock for file timestamps has advanced. `markChanged` has just updated the ctimes of
    // some files. If the next backup pass started at the same timestamp, those files would seem to have
    // changed during that pass.
    await sleep(TIME_STEP_MS, signal);
    drafts = await draftAll(before, options);
    for (const draft of before) await removeDraft(draft, signal);
    if (durationOf(drafts) > durationOf(before) / 2) break;
  }
  return drafts;
}

async function draftAll(
  sources: readonly VolumeSource[],
  { restic, nowMs, signal }: DirectoryBackupOptions,
): Promise<Draft[]> {
  const beganMs = nowMs();
  const drafts: Draft[] = [];
  // Flushes dirty pages of memory-mapped files. Writes to a page that is already dirty do not update the file's timestamps, so
  // restic would miss them.
  for (const { dir } of sources) await syncFileSystem(`${dir}/data`, signal);
  for (const source of sources) {
    using _reservation = await restic.processes.reserve({ signal });
    const calledMs = nowMs();
    let openedMs: number | undefined;
    const onIndexListed = (): void => void (openedMs ??= nowMs());
    const parent = await backUpFiles(source, {
      restic,
      signal,
      isDraft: true,
      isReserved: true,
      onIndexListed,
    });
    openedMs ??= calledMs;
    drafts.push({ ...source, parent, beganMs, startMs: openedMs - calledMs, tookMs: nowMs() - openedMs });
  }
  return drafts;
}

/**
 * Makes the final backup: copies the changes since the preliminary backups (`drafts`) while the workloads are
 * paused.
 *
 * To shorten the pause, restic is started in advance. Its request for the parent snapshot is answered only
 * once the workloads are paused, so it reads no file before that. If the node lacks the memory for one process
 * per directory, the quickest directories take turns during the pause.
 */
async function lastPass(drafts: readonly Draft[], options: DirectoryBackupOptions): Promise<string[]> {
  const { restic, destination, whilePaused, nowMs } = options;
  const failed = new AbortController();
  using scope = new AbortScope([options.signal, failed.signal]);
  const { signal } = scope;
  const paused = Promise.withResolvers<void>();
  paused.promise.catch(() => {}); // Avoid an unhandled rejection. The restic processes below wait for this promise, and report its error.
  const unfinished = new Set(drafts.toSorted((a, b) => b.tookMs - a.tookMs));
  using reservation = await restic.processes.reserve({ wanted: drafts.length, isAwaited: true, signal });
  const turns = new Semaphore(reservation.count);
  const snapshots = new Map<Draft, string>();
  const passes = [...unfinished].map((draft) => {
    const started = Promise.withResolvers<void>();
    const onParentRead = () => {
      started.resolve();
      return paused.promise;
    };
    const done = turns.run(async () => {
      snapshots.set(draft, await backUpFiles(draft, { restic, signal, onParentRead, isReserved: true }));
      unfinished.delete(draft);
    }, signal);
    return { started: started.promise, done };
  });
  const all = Promise.all(passes.map(({ done }) => done));
  all.catch(() => {}); // avoids an unhandled rejection; the promise is awaited below
  let pausedAtMs = Infinity;
  try {
    // Wait until each restic process has requested the previous backup (its parent snapshot), where it is
    // held until the workloads are paused. Fails if a process exits before that.
    const first = passes.slice(0, reservation.count);
    await Promise.all(first.map(({ started, done }) => Promise.race([started, done.then(tooEarly)])));
    await whilePaused(async (pauseSignal) => {
      using watch = watchRepositories(drafts);
      using pause = new AbortScope([pauseSignal, watch.lost, signal]);
      pausedAtMs = nowMs();
      for (const { dir, beganMs } of drafts) {
        await untilAborted(markChanged(dir, { sinceMs: beganMs, signal: pause.signal }), pause.signal);
      }
      paused.resolve();
      await untilAborted(all, pause.signal);
    });
    await all;
    return drafts.map((draft) => snapshots.get(draft)!);
  } catch (cause) {
    // Record the directories whose backup did not finish quickly while the workloads were paused. Do so after
    // any error, not only a timeout, because another node may have timed out first and aborted the backup.
    const slow = nowMs() - pausedAtMs > SHORT_PASS_MS ? [...unfinished] : [];
    paused.reject(cause);
    failed.abort(cause);
    await Promise.allSettled(passes.map(({ done }) => done));
    const isRepeated = slow.length > 0 && await exists(overrunMark(slow[0], destination));
    for (const draft of slow) {
      await Deno.writeTextFile(overrunMark(draft, destination), "").catch(ignoreMissing);
    }
    const isTimeout = cause instanceof RuntimeError && cause.code === "timeout";
    throw isTimeout && slow.length > 0 ? new PauseTooLong(slow[0].volume, { cause, isRepeated }) : cause;
  }
}

/**
 * Returns a {@linkcode PauseTooLong} error if the latest backup of the directory at `path` needed a longer
 * pause of its workloads than is allowed. Offsite backups do not count.
 */
export async function earlierOverrun(volume: string, path: string): Promise<PauseTooLong | undefined> {
  return await exists(overrunMark({ dir: dirname(path) }, "nodes")) ? new PauseTooLong(volume) : undefined;
}

/**
 * Returns the path of the marker file that exists if a directory's latest backup exceeded the maximum pause.
 * The file is empty, so that it can be created on a full disk.
 */
function overrunMark({ dir }: { dir: string }, destination: Destination): string {
  return `${dir}/pause-exceeded-${destination}`;
}

/** Returns the total duration of the preliminary backups, in milliseconds. */
function durationOf(drafts: readonly Draft[]): number {
  return drafts.reduce((sum, { tookMs }) => sum + tookMs, 0);
}

function removeDraft({ files, parent }: Draft, signal: AbortSignal): Promise<void> {
  return files.remove({ type: "snapshots", name: parent }, signal);
}

/**
 * Probes one repository on each node until the result is disposed. `lost` aborts if one fails or does not respond for
 * {@linkcode MAX_PAUSED_SILENCE_MS}. Without this, restic would wait and retry, and keep the workload paused
 * meanwhile.
 */
function watchRepositories(sources: readonly VolumeSource[]): Disposable & { lost: AbortSignal } {
  const [lost, ended] = [new AbortController(), new AbortController()];
  const probe = async ({ files }: VolumeSource) => {
    for (;;) {
      using scope = new AbortScope([ended.signal], { timeoutMs: MAX_PAUSED_SILENCE_MS, ignoresStalls: true });
      await untilAborted(Array.fromAsync(files.list("config", scope.signal)), scope.signal);
      await sleep(PROBE_MS, ended.signal);
    }
  };
  for (const [source] of Map.groupBy(sources, ({ nodeId }) => nodeId).values()) {
    probe(source).catch((cause) => {
      const reason = "the node for its backups does not respond";
      lost.abort(cannot(`back up volume "${source.volume}"`, "unavailable", reason, { cause }));
    });
  }
  return { lost: lost.signal, [Symbol.dispose]: () => ended.abort() };
}

function tooEarly(): never {
  throw cannot("back up volumes", "failed", "restic read the files before the services were paused");
}

/**
 * Updates the inode change time (ctime) of files that have changed since `sinceMs`, so that restic reads them again. Without this,
 * restic could miss a second change with the same timestamp.
 */
async function markChanged(
  dir: string,
  { sinceMs, signal, isLive = false }: {
    sinceMs: number;
    signal: AbortSignal;
    /** Whether the workload is running, and may delete files during the scan. */
    isLive?: boolean;
  },
): Promise<void> {
  const since = `@${((sinceMs - TIME_STEP_MS) / 1000).toFixed(3)}`;
  // Use `-execdir` if the workload is running. With `-exec`, the workload could redirect the command to
  // another file by replacing a parent directory with a symbolic link.
  const touch = [isLive ? "-execdir" : "-exec", ...TOUCH_ACCESS_TIME, "{}", "+"];
  const args = [`${dir}/data`, "-type", "f", "-newerct", since, ...touch];
  const env = { PATH: "/usr/sbin:/usr/bin:/sbin:/bin" }; // Use a fixed PATH, because `find -execdir` refuses one that contains a relative directory.
  const { code, stderr } = await runCommand({
    ...sandboxed({ program: "find", args }, { writable: [`${dir}/data`] }),
    env,
    signal,
    timeoutMs: Infinity,
    keepsLastErrors: true,
  });
  if (code === 0 || (isLive && code === 1)) return;
  throw cannot('run "find"', "failed", stderr.trim().split("\n")[0]);
}
