import type { ContainerdClient } from "../containerd/client.ts";
import { probe } from "../containerd/retries.ts";
import type { GarbageReport } from "../engine.ts";
import { sleep } from "../lib/async.ts";
import { backoffMs } from "../lib/backoff.ts";
import { RuntimeError } from "../lib/errors.ts";
import type { KeyedLock } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import { TRIAL_ID } from "../network/contract.ts";
import { type EngineContext, listContainers } from "./context.ts";
import { removeKeptDisks } from "./kept_disks.ts";
import { killOrphanedProcesses, processOwners } from "./orphaned_processes.ts";
import { decodeRecord, storedMounts } from "./record.ts";
import { removeContainer } from "./remove.ts";
import { PROBE_ID } from "./runtime_check.ts";
import { deleteLease, leaseOwners, removeSnapshot, snapshotOwners } from "./snapshot.ts";

/** Exponential backoff for polling an unreachable containerd, in milliseconds. */
const PROBE_BACKOFF = { firstMs: 50, maxMs: 1_000 };
/**
 * Maximum number of attempts at a garbage collection that fails because containerd becomes unreachable again. Afterwards, leftovers
 * remain until the next regular garbage collection.
 */
const MAX_COLLECTIONS = 5;

/**
 * Removes orphaned resources, such as leftovers of killed agents and of manual changes. Skips containers with
 * an operation in progress. If a removal fails, continues with the others and throws the first error at the
 * end. Starts no further removal once `signal` aborts.
 */
export async function collectGarbage(
  context: EngineContext,
  mutex: KeyedLock,
  signal?: AbortSignal,
): Promise<GarbageReport> {
  const report: GarbageReport = { netns: 0, addresses: 0, veths: 0, rules: 0, snapshots: 0, logs: 0 };
  const failures: unknown[] = [];
  const attempt = async (what: string, work: () => Promise<void>) => {
    if (signal?.aborted) return;
    try {
      await work();
    } catch (error) {
      context.log.error("cannot run the garbage collection of containers", { what, error: String(error) });
      failures.push(error);
    }
  };
  // The ids of containers with an operation in progress. Operations that start during the garbage collection
  // add their ids too, so check this set right before each removal.
  using busy = mutex.watch();
  const live = busy.seen;
  live.add(PROBE_ID);
  // Runs `work` while holding a container's lock. Skips containers with an operation in progress, so it never
  // has to wait for the lock.
  const exclusively = async (id: string, work: () => Promise<void>) => {
    if (!live.has(id)) await attempt(id, () => mutex.run(id, work, { unseenBy: busy }));
  };
  // Delete the containerd leases of all idle containers, because a lease is needed only during an operation.
  // This step skips the ids in `live`, so it must run before the step `unfinished` adds the fully created
  // containers to `live`.
  await attempt("leases", async () => {
    for (const { id, leaseId } of await leaseOwners(context)) {
      await exclusively(id, () => deleteLease(context, leaseId));
    }
  });
  // Remove the host's temporary mounts for user namespaces, in-memory files and network shares. They are
  // needed only while an operation on their container is in progress.
  await attempt("mounts", async () => {
    for (const id of await context.userNamespaces.owners()) {
      await exclusively(id, () => Promise.resolve(context.userNamespaces.release(id)));
    }
    for (const mounts of [context.ramFiles, context.shares]) {
      for (const id of await mounts.owners()) await exclusively(id, () => mounts.release(id));
    }
  });
  if (signal?.aborted) return report;
  for (const id of await unfinished(context, live)) {
    await exclusively(id, () => removeContainer(context, id));
  }
  await attempt("processes", async () => {
    for (const id of await processOwners(context)) {
      await exclusively(id, async () => {
        context.log.warn("killing orphaned processes that containerd no longer tracks", { id });
        await killOrphanedProcesses(context, id);
      });
    }
  });
  await attempt("networks", async () => {
    Object.assign(report, await context.network.collectGarbage(() => Promise.resolve(live), signal));
  });
  await attempt("own disks", async () => {
    for (const id of await context.ownDisks.owners()) {
      await exclusively(id, () => context.ownDisks.release(id));
    }
  });
  await attempt("tmpfs volumes", async () => {
    for (const id of await context.tmpfsVolumes.owners()) {
      await exclusively(id, () => context.tmpfsVolumes.release(id));
    }
  });
  await attempt("Docker sockets", async () => {
    for (const id of await context.dockerSockets.owners()) {
      await exclusively(id, () => context.dockerSockets.release(id));
    }
  });
  await attempt("virtual machines", async () => {
    for (const id of context.vms.owners()) await exclusively(id, () => context.vms.release(id));
  });
  await attempt("snapshots", async () => {
    for (const id of await snapshotOwners(context)) {
      await exclusively(id, async () => {
        await removeSnapshot(context, id);
        report.snapshots++;
      });
    }
  });
  await attempt("kept disks", async () => {
    report.snapshots += await removeKeptDisks(context, { nowMs: Date.now() });
  });
  await attempt("logs", async () => {
    report.logs = await context.io.collectGarbage(live);
  });
  await attempt("copies of the helper", async () => {
    await context.helperCopies.collectGarbage(async () =>
      (await listContainers(context)).flatMap(storedMounts)
    );
  });
  await attempt("spec files", async () => void await context.specs.collectGarbage(live));
  if (failures.length > 0) throw failures[0];
  return report;
}

/**
 * Returns the ids of the containers that garbage collection must remove: those whose creation or removal is
 * incomplete, a leftover test container, and tasks without a container record. Adds the ids of all other
 * containers to `live`, the set of ids to keep.
 */
async function unfinished(context: EngineContext, live: Set<string>): Promise<string[]> {
  const containers = await listContainers(context);
  const ids: string[] = [];
  for (const container of containers) {
    const phase = decodeRecord(container)?.phase;
    // A container without our phase label belongs to another program that uses this containerd namespace, and
    // is left alone.
    if (container.id !== TRIAL_ID && (phase === undefined || phase === "ready")) live.add(container.id);
    else ids.push(container.id);
  }
  const { tasks } = await context.client.tasks.list({});
  const known = new Set(containers.map((container) => container.id));
  return [...ids, ...tasks.map((task) => task.id).filter((id) => !known.has(id))];
}

export interface LeftoversOptions {
  client: ContainerdClient;
  collect(): Promise<GarbageReport>;
  log: Log;
}

/**
 * Cleans up after operations whose rollback failed because containerd was unreachable. Collects garbage as soon as containerd
 * responds again.
 */
export class Leftovers implements AsyncDisposable {
  readonly #options: LeftoversOptions;
  readonly #closing = new AbortController();
  #isDue = false;
  #collecting: Promise<void> | undefined;

  constructor(options: LeftoversOptions) {
    this.#options = options;
  }

  /**
   * Requests a garbage collection of containers' leftover resources, after an operation could not be fully
   * rolled back. Resolves once the collection has ended. Never rejects.
   */
  add(): Promise<void> {
    if (this.#closing.signal.aborted) return Promise.resolve();
    this.#isDue = true;
    return this.#collecting ??= this.#collectAll().finally(() => this.#collecting = undefined);
  }

  async #collectAll(): Promise<void> {
    const { signal } = this.#closing;
    let left = MAX_COLLECTIONS;
    try {
      for (let probes = 0; this.#isDue; probes++) {
        await sleep(backoffMs(probes, PROBE_BACKOFF), signal);
        if (await probe(this.#options.client, signal) === undefined) continue;
        this.#isDue = false;
        if (await this.#isAwayAgain() && --left > 0) this.#isDue = true;
      }
    } catch (error) {
      if (!signal.aborted) {
        this.#options.log.error("cannot clean up after removed containers", { error: String(error) });
      }
    }
  }

  /**
   * Cleans up after removed containers. Returns true if the cleanup failed because containerd is unreachable
   * again.
   */
  async #isAwayAgain(): Promise<boolean> {
    try {
      const report = await this.#options.collect();
      this.#options.log.info("cleaned up after removed containers", { ...report });
      return false;
    } catch (error) {
      // Do not log the error here, because `collect` has already logged it.
      return error instanceof RuntimeError && error.code === "unavailable";
    }
  }

  /** Stops polling containerd, and waits for a running garbage collection. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#collecting;
  }
}
