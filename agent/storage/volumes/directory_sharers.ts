import type { ContainerMount } from "../../../runtime/engine.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { everyTick } from "../../../runtime/lib/ticks.ts";
import { isSystemPath } from "../../../runtime/volumes/names.ts";
import { realPaths } from "../../../runtime/volumes/node_paths.ts";
import { managedMounts, needsManagedMount } from "../../../runtime/volumes/mount_table.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { HomeNodeRecords } from "./home_node_records.ts";

/** Interval at which the folders are looked at, and the longest grace period of a workload that has lost one; milliseconds. */
const [POLL_MS, GRACE_MS] = [1_000, 2_000];
const AWAY = "away";

export interface DirectorySharersOptions {
  manager: Pick<WorkloadManager, "list" | "interrupt" | "stop">;
  homes: Pick<HomeNodeRecords, "published">;
  log: Log;
}

/**
 * Interrupts the workloads that mount a path at, in or around a covered folder when its files leave or are replaced, because a
 * container keeps the mounts with which it has started. They start again once the path has the live files.
 */
export class DirectorySharers implements Disposable {
  readonly #options: DirectorySharersOptions;
  readonly #polling: Disposable;
  /** What each covered folder has last shown, by its path: the identity of a directory, or {@linkcode AWAY}. */
  #shown = new Map<string, string>();
  readonly #interruptions = new Map<Workload, Promise<void>>();

  /** Must precede the first mount of this agent, because the watchdog may have taken a folder away since the last one. */
  constructor(options: DirectorySharersOptions) {
    this.#options = options;
    if (this.#hasPlaces && this.#candidates().length > 0) this.#shown = shownNow();
    this.#polling = everyTick(POLL_MS, () => {
      if (this.#hasPlaces && this.#candidates().length > 0) void this.refresh();
    });
  }

  [Symbol.dispose](): void {
    this.#polling[Symbol.dispose]();
  }

  /** Resolves once no workload runs with files that its path no longer shows. Also called before a start, which is then spared. */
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
      ["running", "sleeping"].includes(phase) && boundPaths(spec.mounts).length > 0
    );
  }

  async #interruptIfIn({ id, spec }: Workload, paths: readonly string[]): Promise<void> {
    const { manager, log } = this.#options;
    const sources = await realPaths(boundPaths(spec.mounts));
    const path = paths.find((path) => sources.some((source) => needsManagedMount(source, { path })));
    if (path === undefined) return;
    const reason = `the files at ${path} have moved`;
    const graceMs = Math.min(GRACE_MS, spec.stopGraceMs);
    // A job must not run twice.
    const ended = spec.job
      ? manager.stop(id, { graceMs })
      : manager.interrupt(id, { reason, graceMs, wakes: true });
    await ended.catch((error) =>
      log.warn("cannot stop a workload that mounts a managed directory which has moved to another node", {
        id,
        reason: reasonOf(error),
      })
    );
  }
}

/** Returns the sources of the bind mounts among these that can have data. */
export function boundPaths(mounts: readonly ContainerMount[]): string[] {
  return mounts.flatMap((mount) => mount.type === "bind" && !isSystemPath(mount.source) ? mount.source : []);
}

/** Mount ids are reused at once, but a directory keeps its numbers to itself while a container has it mounted. */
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
