import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { isSystemPath } from "../../../runtime/volumes/names.ts";
import { realPaths } from "../../../runtime/volumes/node_paths.ts";
import { managedMounts, needsManagedMount } from "../../../runtime/volumes/mount_table.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { HomeNodeRecords } from "./home_node_records.ts";

/**
 * `POLL_MS` is how often the managed directories are checked. `GRACE_MS` is the longest grace period for
 * stopping a workload whose directory has gone. Both are in milliseconds.
 */
const [POLL_MS, GRACE_MS] = [1_000, 2_000];
const AWAY = "away";

export interface DirectorySharersOptions {
  manager: Pick<WorkloadManager, "list" | "interrupt" | "stop">;
  homes: Pick<HomeNodeRecords, "published">;
  log: Log;
}

/**
 * Interrupts workloads whose bind mounts overlap a managed directory, when that directory's files move to
 * another node or are replaced. This is needed because a container keeps the mounts with which it started.
 * The workloads restart once the path has the live files again.
 */
export class DirectorySharers implements Disposable {
  readonly #options: DirectorySharersOptions;
  readonly #polling: Disposable;
  /**
   * The directory that was mounted at each managed path at the last check, by path: its device and inode, or
   * {@linkcode AWAY} if the files were not on this node.
   */
  #shown = new Map<string, string>();
  readonly #interruptions = new Map<Workload, Promise<void>>();

  /**
   * Create this object before the agent mounts any managed directory. It must record which files the running
   * workloads currently see, because the watchdog may have unmounted a directory while no agent was running.
   */
  constructor(options: DirectorySharersOptions) {
    this.#options = options;
    if (this.#hasPlaces && this.#candidates().length > 0) this.#shown = shownNow();
    this.#polling = repeat(() => {
      if (this.#hasPlaces && this.#candidates().length > 0) void this.refresh();
    }, { everyMs: POLL_MS });
  }

  [Symbol.dispose](): void {
    this.#polling[Symbol.dispose]();
  }

  /**
   * Stops the workloads whose bind mounts are stale because the mount at a managed directory has changed, and
   * resolves once they have stopped. Also called before a workload starts, so that an earlier change is not
   * applied to the new workload.
   */
  async refresh(): Promise<void> {
    const before = this.#shown;
    const now = this.#shown = shownNow();
    const paths = [...before.keys(), ...now.keys()].filter((path) =>
      now.get(path) === AWAY || now.get(path) !== before.get(path)
    );
    for (const workload of paths.length > 0 ? this.#candidates() : []) {
      if (this.#interruptions.has(workload)) continue;
      const done = this.#interruptIfIn(workload, paths).finally(() => this.#interruptions.delete(workload));
      this.#interruptions.set(workload, done);
    }
    await Promise.all(this.#interruptions.values());
  }

  get #hasPlaces(): boolean {
    return this.#shown.size + this.#options.homes.published().length > 0;
  }

  #candidates(): Workload[] {
    return this.#options.manager.list().filter(({ phase, spec }) =>
      isOneOf(phase, ["running", "sleeping"]) && boundPaths(spec.mounts).length > 0
    );
  }

  async #interruptIfIn({ id, spec }: Workload, paths: readonly string[]): Promise<void> {
    const { manager, log } = this.#options;
    const sources = await realPaths(boundPaths(spec.mounts));
    const path = paths.find((path) => sources.some((source) => needsManagedMount(source, { path })));
    if (path === undefined) return;
    const reason = `the files at ${path} have moved`;
    const graceMs = Math.min(GRACE_MS, spec.stopGraceMs);
    // An interrupted workload is started again later. A job must not run twice, so stop a job permanently
    // instead.
    const ended = spec.job
      ? manager.stop(id, { graceMs })
      : manager.interrupt(id, { reason, graceMs, wakes: true });
    await ended.catch(
      onFailure(log).warn(
        "cannot stop a workload that mounts a managed directory which has moved to another node",
        { id },
      ),
    );
  }
}

/** Returns the sources of the bind mounts in `mounts` that can contain data, which excludes system paths. */
export function boundPaths(mounts: readonly ContainerMount[]): string[] {
  return mounts.flatMap((mount) => mount.type === "bind" && !isSystemPath(mount.source) ? mount.source : []);
}

/**
 * Returns the device and inode number of what is mounted at each managed directory's path. A change in these
 * numbers shows that the mount was replaced. Mount ids would not show that, because the kernel reuses them at
 * once. An inode number is not reused while a container has the directory mounted.
 */
function shownNow(): Map<string, string> {
  return new Map(
    managedMounts().map(({ path }) => {
      try {
        const { dev, ino } = Deno.statSync(path);
        return [path, `${dev}:${ino}`];
      } catch {
        return [path, AWAY];
      }
    }),
  );
}
