import { AbortScope, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { syncFileSystem } from "../../../runtime/lib/files.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { sandboxed } from "../../../runtime/volumes/sandbox.ts";
import { MAX_PAUSED_SILENCE_MS } from "./limits.ts";
import type { RepositoryFiles } from "./repository.ts";
import type { Restic } from "./restic.ts";

/** Coarsest expected resolution of file timestamps, in milliseconds. */
const TIME_STEP_MS = 1_000;
/** Interval at which the nodes with the repositories are probed while the workload is paused, milliseconds. */
const PROBE_MS = 250;

/** A volume, and the repository for its backup. */
export interface VolumeSource {
  volume: string;
  /** Parent of the volume's `data` directory. */
  dir: string;
  repository: string;
  files: RepositoryFiles;
  password: string;
  /** Id of the parent snapshot: restic reads only the files that have changed since then. If absent, restic reads all files. */
  parent?: string;
  /** Tags of the snapshot. */
  tags?: readonly string[];
}

export interface ConsistentBackupOptions {
  restic: Pick<Restic, "run" | "forgetSnapshots">;
  /** Runs `work` while the workload that uses the volumes is paused; absent if no workload uses them. */
  whilePaused?: (work: (signal: AbortSignal) => Promise<void>) => Promise<void>;
  /** Awaited between the two passes. */
  onDrafted?: () => Promise<unknown>;
  /** Milliseconds since the epoch. */
  nowMs: () => number;
  signal: AbortSignal;
}

/** Snapshots of several volumes as of one point in time. */
export interface ConsistentBackup {
  atMs: number;
  /** Ids of the snapshots, in the order of the sources. */
  snapshots: string[];
}

/**
 * Backs up a workload's volumes as of one point in time, with only a short pause of the workload. The first pass copies the volumes
 * while the workload runs. The second pass copies the changes since then while the workload is paused.
 *
 * To shorten the pause, the restic process of the second pass starts before the pause. It blocks when it requests the snapshot of
 * the first pass, because the response is delayed until the workload is paused.
 */
export async function backUpConsistently(
  sources: readonly VolumeSource[],
  options: ConsistentBackupOptions,
): Promise<ConsistentBackup> {
  const { restic, whilePaused, nowMs } = options;
  const failed = new AbortController();
  using scope = new AbortScope([options.signal, failed.signal]);
  const { signal } = scope;
  if (whilePaused === undefined) {
    const atMs = nowMs();
    const snapshots = [];
    for (const source of sources) snapshots.push(await pass(source, { restic, signal }));
    return { atMs, snapshots };
  }
  const beganMs = nowMs();
  // Flushes dirty pages of memory-mapped files. Writes to a page that is already dirty do not update the file's timestamps, so
  // restic would miss them.
  for (const { dir } of sources) await syncFileSystem(`${dir}/data`, signal);
  const drafts: string[] = [];
  for (const source of sources) {
    drafts.push(await pass(source, { restic, signal, isDraft: true }));
    await restic.forgetSnapshots(source.repository);
  }
  await options.onDrafted?.();
  const paused = Promise.withResolvers<void>();
  paused.promise.catch(() => {}); // the passes report it
  const passes = sources.map((source, i) => {
    const started = Promise.withResolvers<void>();
    const done = pass({ ...source, parent: drafts[i] }, {
      restic,
      signal,
      onParentRead: () => {
        started.resolve();
        return paused.promise;
      },
    });
    return { started: started.promise, done };
  });
  const all = Promise.all(passes.map(({ done }) => done));
  all.catch(() => {}); // awaited below
  let atMs = 0;
  try {
    // Fails if restic ends before it has requested the parent snapshot.
    await Promise.all(passes.map(({ started, done }) => Promise.race([started, done.then(tooEarly)])));
    await whilePaused(async (pauseSignal) => {
      using watch = watchRepositories(sources);
      using pause = new AbortScope([pauseSignal, watch.lost]);
      atMs = nowMs();
      for (const { dir } of sources) {
        await untilAborted(markChanged(dir, { sinceMs: beganMs, signal: pause.signal }), pause.signal);
      }
      paused.resolve();
      await untilAborted(all, pause.signal);
    });
  } catch (error) {
    paused.reject(error);
    failed.abort(error);
    await all.catch(() => {});
    throw error;
  }
  const snapshots = await all;
  // Pages that were dirty in the pause can change again without new timestamps, so the next backup must read their files too.
  for (const { dir } of sources) await markChanged(dir, { sinceMs: beganMs, signal, isLive: true });
  for (const [i, { files }] of sources.entries()) {
    await files.remove({ type: "snapshots", name: drafts[i] }, signal);
  }
  return { atMs, snapshots };
}

/**
 * Probes the repositories until disposal. `lost` aborts if one fails or is silent for {@linkcode MAX_PAUSED_SILENCE_MS}. Restic would
 * wait and retry, and keep the workload paused meanwhile.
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
  for (const source of sources) {
    probe(source).catch((cause) => {
      const message = `Cannot back up volume "${source.volume}": the node for its backups does not answer`;
      lost.abort(new RuntimeError("unavailable", message, { cause }));
    });
  }
  return { lost: lost.signal, [Symbol.dispose]: () => ended.abort() };
}

/** Backs up one volume with `restic backup`. Returns the id of the snapshot. */
async function pass(
  { volume, dir, parent, tags = [], ...source }: VolumeSource,
  { restic, signal, isDraft = false, onParentRead }: Pick<ConsistentBackupOptions, "restic" | "signal"> & {
    /** Whether to accept an incomplete snapshot. Files can disappear while restic reads them. */
    isDraft?: boolean;
    onParentRead?: () => Promise<void>;
  },
): Promise<string> {
  const args = [
    "backup",
    "--host",
    "hypercore",
    ...parent === undefined ? ["--force"] : ["--parent", parent],
    ...tags.flatMap((tag) => ["--tag", tag]),
    "data",
  ];
  const onSnapshotRead = async (name: string) => {
    if (name === parent) await onParentRead?.();
  };
  const { isComplete, snapshots } = await restic.run(args, {
    ...source,
    cwd: dir,
    access: { readable: [`${dir}/data`] },
    signal,
    onSnapshotRead,
  });
  const snapshot = snapshots.at(-1);
  if (snapshot === undefined || !(isComplete || isDraft)) {
    throw new RuntimeError("failed", `Cannot back up volume "${volume}": some of its files cannot be read`);
  }
  return snapshot;
}

function tooEarly(): never {
  throw new RuntimeError("failed", "Cannot back up volumes: restic has compared the files before the pause");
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
    /** Whether the workload runs, and may remove files meanwhile. */
    isLive?: boolean;
  },
): Promise<void> {
  const since = `@${((sinceMs - TIME_STEP_MS) / 1000).toFixed(3)}`;
  // `-execdir` and `-h`, because a running workload could replace a part of a path by a symbolic link.
  const touch = [isLive ? "-execdir" : "-exec", "touch", "-a", "-c", "-h", "--", "{}", "+"];
  const args = [`${dir}/data`, "-type", "f", "-newerct", since, ...touch];
  const env = { PATH: "/usr/sbin:/usr/bin:/sbin:/bin" }; // `-execdir` refuses a PATH with a relative directory
  const { code, stderr } = await runCommand({
    ...sandboxed({ program: "find", args }, { writable: [`${dir}/data`] }),
    env,
    signal,
    timeoutMs: Infinity,
  });
  if (code === 0 || (isLive && code === 1)) return;
  throw new RuntimeError("failed", `Cannot run "find": ${stderr.trim().split("\n")[0]}`);
}
