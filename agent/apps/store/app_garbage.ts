import { nextTurn } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { overflowOf } from "../../cluster/records/core/quotas.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { type Locks, releasing } from "../../cluster/state/locks.ts";
import type { Principal } from "../../rpc/principal.ts";
import type { AppStore } from "./app_store.ts";
import type { Growth } from "./revisions.ts";
import { CLEANUP_END, CLEANUP_START, MAX_REVISIONS, ORPHAN_MS } from "../core/limits.ts";
import {
  EVICTED_QUOTAS,
  evictionOf,
  type EvictionOptions,
  excessOf,
  type Garbage,
  garbageOf,
  isLacking,
  type QuotaSpace,
  quotaSpaceOf,
  replacedSpace,
} from "../core/retention.ts";
import { scopeCovers } from "../../spec/scope_names.ts";

/** Minimum interval between two searches for the records of removed applications, milliseconds. */
const SEARCH_MS = 3_600_000;

export interface AppGarbageOptions {
  nodeId: string;
  store: AppStore;
  locks: Pick<Locks, "take">;
  core: Pick<ClusterCore, "replicas">;
  /** Returns the current time, milliseconds since the epoch. */
  nowMs: () => number;
  log: Log;
}

/**
 * Space in the record store that is reserved for a change of an application. Until the reservation is
 * disposed, the file contents that the change refers to are not garbage-collected.
 */
export interface Reservation extends Disposable {
  /** Warnings to show in the plan of the change. */
  warnings: string[];
}

/**
 * To free space in the record store, old revisions are deleted in up to three passes. These are the numbers
 * of earlier revisions that each application keeps in each pass.
 *
 * The first pass deletes only revisions beyond the normal limit, which a rejoining member has brought back.
 * The last pass also deletes the target of `rollback`, and runs only if a change would otherwise be rejected.
 */
const SPARED = [MAX_REVISIONS - 1, 1, 0];

/** Result of deleting old revisions: how many were deleted, and how much space is still missing. */
interface Evicted {
  removed: number;
  lack: QuotaSpace;
}

interface Search {
  /**
   * How many old revisions each application may keep. Garbage collection makes one attempt to free space for
   * each number in this list, which is a prefix of {@linkcode SPARED}.
   */
  passes: readonly number[];
  /** Name of the application that the caller has already locked, if any. */
  locked?: string;
  /**
   * If true, the revisions that `rollback` would restore are never deleted, except in the application
   * `locked`.
   */
  sparesOthers?: boolean;
  /** If set, only the applications in this scope lose revisions. */
  scope?: string;
  isDryRun?: boolean;
}

/**
 * Garbage collector for the records of applications. Deletes old revisions and their file contents when an
 * application exceeds its limit, or when the record store is short of space. core/retention.ts chooses what
 * to delete.
 */
export class AppGarbage {
  readonly #options: AppGarbageOptions;
  /**
   * Record keys of the file contents that the changes in progress refer to. These records must not be
   * garbage-collected.
   */
  readonly #reserved = new Set<readonly string[]>();
  readonly #restoring = new KeyedLock();
  #searchedMs = -Infinity;
  #isEvicting = false;

  constructor(options: AppGarbageOptions) {
    this.#options = options;
    options.store.revisions.watchRemovals((name, removed) => {
      // If records were deleted that the application still needs, restore them one at a time, in order. The
      // order matters, because a stored file counts as needed only once the revision that refers to the file
      // is back.
      this.#restoring.run(name, () => this.#restore(name, removed)).catch(
        onFailure(options.log).error("cannot restore a deleted record that an application still needs", {
          key: removed.key,
        }),
      );
    });
  }

  /**
   * Removes the unused records of an application after its rollout, old records of applications that no longer exist, and old
   * revisions of any application if their quotas are nearly full. Skips applications that are being changed, because their next rollout
   * triggers another collection.
   */
  async collect(application: string): Promise<void> {
    const { store, nowMs } = this.#options;
    await this.#whileUnchanged(application, async () => {
      const holdings = store.revisions.holdings(application);
      if (holdings === undefined) return;
      const { revisions, contents } = garbageOf(holdings, nowMs());
      const mounted = new Set(this.#mountedContents(application));
      await store.revisions.removeParts(application, {
        revisions,
        contents: contents.filter((key) => !mounted.has(key)),
      });
    });
    if (Math.abs(nowMs() - this.#searchedMs) >= SEARCH_MS) {
      this.#searchedMs = nowMs();
      await store.revisions.removeOrphans(nowMs() - ORPHAN_MS);
    }
    const excess = (share: number) => excessOf((quota) => store.level(quota), share);
    if (this.#isEvicting || !isLacking(excess(CLEANUP_START))) return;
    this.#isEvicting = true;
    try {
      await this.#evict(excess(CLEANUP_END), { passes: SPARED.slice(0, -1) });
    } finally {
      this.#isEvicting = false;
    }
  }

  /**
   * Reserves space for the new records of an application, deleting old revisions if necessary. A dry run only
   * counts those revisions. If deleting would not free enough, deletes nothing and throws `exhausted` with a
   * remedy.
   *
   * The caller must hold the application's lock. For a client with a scope, the revisions that other
   * applications need for `rollback` are never deleted.
   */
  async reserve(
    name: string,
    { added, contents }: Growth,
    { action, isDryRun, client }: { action: string; isDryRun?: boolean; client?: Principal },
  ): Promise<Reservation> {
    const { store } = this.#options;
    const check = (quota: keyof Growth["added"], freedBytes = 0) => {
      const level = store.level(quota);
      const used = { ...level.used, bytes: level.used.bytes - freedBytes };
      const reason = overflowOf({ ...level, used }, added[quota]);
      if (reason !== undefined) throw cannot(action, "exhausted", reason);
    };
    using stack = new DisposableStack();
    this.#reserved.add(contents);
    stack.defer(() => this.#reserved.delete(contents));
    check("applications");
    const scope = client?.scope;
    const warnings = scope
      ? await this.#keepShare(name, { added, contents }, { action, isDryRun, scope })
      : [];
    // Calculate how much space must be freed by deleting old revisions. Count only bytes, because a deletion
    // does not lower the number of records at once. It leaves a tombstone, which counts as a record until it
    // is compacted.
    const lack = quotaSpaceOf((quota) => {
      const { used, limit } = store.level(quota);
      const { bytes } = added[quota];
      return { size: 0, bytes: bytes > 0 ? used.bytes + bytes - limit.bytes : 0 };
    });
    const search = { passes: SPARED, locked: name, sparesOthers: client?.scope !== undefined };
    const { lack: left, removed } = await this.#evict(lack, { ...search, isDryRun: true });
    for (const quota of EVICTED_QUOTAS) check(quota, lack[quota].bytes - left[quota].bytes);
    if (!isDryRun && isLacking(lack)) {
      await this.#evict(lack, search);
      for (const quota of EVICTED_QUOTAS) check(quota);
    }
    const warning =
      `the cluster's storage for revisions is too full for this change, so old revisions of applications are removed (${removed}); ` +
      'see "hypercore check"';
    const kept = stack.move();
    return {
      warnings: removed > 0 ? [...warnings, warning] : warnings,
      [Symbol.dispose]: () => kept.dispose(),
    };
  }

  /**
   * Keeps a change within its scope's share of the records, by deleting the scope's own old revisions. If that is
   * not enough, throws `exhausted`, unless the change adds hardly more than it replaces. Returns warnings.
   */
  async #keepShare(
    name: string,
    { added, contents }: Growth,
    { action, isDryRun, scope }: { action: string; isDryRun?: boolean; scope: string },
  ): Promise<string[]> {
    const { shares, revisions } = this.#options.store;
    for (const group of ["applications", "details"] as const) {
      shares.require(group, { scope, added: added.applications, action });
    }
    const lack = quotaSpaceOf((quota) => shares.lack(quota, { scope, added: added[quota] }));
    if (!isLacking(lack)) return [];
    const search = { passes: SPARED, locked: name, sparesOthers: true, scope };
    const { lack: left, removed } = await this.#evict(lack, { ...search, isDryRun: true });
    const replaced = replacedSpace(revisions.holdings(name), contents);
    for (const quota of EVICTED_QUOTAS) {
      if (left[quota].size <= replaced[quota].size && left[quota].bytes <= replaced[quota].bytes) continue;
      throw shares.refusal(quota, { scope, added: added[quota], action });
    }
    if (!isDryRun) await this.#evict(lack, search);
    const warning =
      `the scope "${scope}" has used up its share of the storage for revisions, so old revisions ` +
      `of its applications are removed (${removed})`;
    return removed > 0 ? [warning] : [];
  }

  /** Deletes old revisions until the missing space `lack` has been freed. */
  async #evict(lack: QuotaSpace, search: Search): Promise<Evicted> {
    let result: Evicted = { lack, removed: 0 };
    for (const spared of search.passes) {
      if (!isLacking(result.lack)) break;
      // In a dry run, start each pass with the original totals. A dry run deletes nothing, so each pass finds
      // the old revisions of the earlier passes again, and would otherwise count them twice.
      result = await this.#evictOnce(search.isDryRun ? { lack, removed: 0 } : result, { ...search, spared });
    }
    const count = search.isDryRun ? 0 : result.removed;
    if (count > 0) {
      this.#options.log.info("removed old revisions, because the storage for revisions was full", { count });
    }
    return result;
  }

  /**
   * Makes one pass over the applications to delete old revisions, starting with the applications that use the
   * most space.
   */
  async #evictOnce(
    before: Evicted,
    { locked, sparesOthers, scope, isDryRun, spared: least }: Search & { spared: number },
  ): Promise<Evicted> {
    const { store } = this.#options;
    const result = { ...before };
    const { lack } = before;
    const quotas = EVICTED_QUOTAS.filter((quota) => lack[quota].size > 0 || lack[quota].bytes > 0);
    for (const name of store.revisions.largestHolders(quotas)) {
      if (!isLacking(result.lack)) break;
      if (scope !== undefined && !scopeCovers(scope, name)) continue;
      const spared = sparesOthers && name !== locked ? Math.max(least, 1) : least;
      if (spared > 0 && store.names.has(name) && store.revisions.count(name) <= spared + 1) continue;
      // Yield to the event loop, because decoding the revisions of many applications would block the agent's
      // other work.
      await nextTurn();
      const plan = () => this.#evictionOf(name, { lack: result.lack, spared });
      const evict = async () => {
        const eviction = plan();
        if (eviction === undefined) return;
        if (!isDryRun) await store.revisions.removeParts(name, eviction);
        result.lack = eviction.lack;
        result.removed += eviction.revisions.length;
      };
      if (isDryRun || name === locked) await evict();
      else if (plan() !== undefined) await this.#whileUnchanged(name, evict);
    }
    return result;
  }

  /**
   * Returns the revisions and file contents of an application that can be deleted, or undefined if there are
   * none.
   */
  #evictionOf(
    name: string,
    options: Pick<EvictionOptions, "lack" | "spared">,
  ): Garbage & { lack: QuotaSpace } | undefined {
    const { store, core, nowMs } = this.#options;
    const holdings = store.revisions.holdings(name);
    if (holdings === undefined) return undefined;
    // Keep the revisions of all live replicas. A replica from a superseded update may still be serving, and
    // needs its revision to restart.
    const servingIds = new Set(store.rollout(name)?.value.servingIds);
    const running = core.replicas(name).filter(({ workload }) =>
      !servingIds.has(workload.id) && !hasEnded(workload)
    )
      .map(({ workload }) => workload.sourceRequest?.replica?.revision ?? "");
    const needed = new Set([...running, ...this.#mountedContents(name), ...[...this.#reserved].flat()]);
    const eviction = evictionOf(holdings, { ...options, needed, nowMs: nowMs() });
    return eviction.revisions.length + eviction.contents.length > 0 ? eviction : undefined;
  }

  /**
   * Returns the record keys of the files with which an application's replicas restart. A replica away from the
   * home node can have an older copy of an edited path than any revision.
   */
  #mountedContents(name: string): string[] {
    return this.#options.core.replicas(name)
      .flatMap(({ workload }) => workload.sourceRequest?.files ?? []).map(({ record }) => record);
  }

  /** Runs `work` while holding the application's lock. Does nothing if the application is being changed. */
  async #whileUnchanged(name: string, work: () => Promise<void>): Promise<void> {
    const lock = await this.#options.locks.take(`app/${name}`, "the removal of old revisions");
    if (lock.kind === "held") return;
    await using _lock = releasing(lock);
    // Skip the cleanup if another node has just changed the application. Its file contents may arrive here
    // before the revision that refers to them, and would look like garbage.
    if (lock.changedOn === undefined) await work();
  }

  /**
   * Stores a deleted revision or file content again if it is still needed. A member that missed the latest
   * change, for example during a partition, can mistake such a record for garbage. Only the node that made
   * the latest change restores the record.
   */
  async #restore(name: string, removed: StoredRecord): Promise<void> {
    const { store, nodeId } = this.#options;
    const isReserved = [...this.#reserved].some((keys) => keys.includes(removed.key));
    const isNeeded = isReserved ||
      (store.origin(name)?.writer === nodeId && store.revisions.needs(name, removed.key));
    if (isNeeded) await store.revisions.restore(removed);
  }
}
