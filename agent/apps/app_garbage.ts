import type { Locks } from "../placement/locks.ts";
import type { AppStore, StoredRevision } from "./app_store.ts";
import { MAX_REVISIONS } from "./core/limits.ts";

/**
 * Minimum age of orphaned records before they are deleted, in milliseconds. Records are orphaned if their application no longer
 * exists.
 */
const ORPHAN_MS = 24 * 3_600_000;

/**
 * Garbage collector for the records of applications: removes old revisions, and file contents that no remaining revision refers to.
 */
export class AppGarbage {
  readonly #options: { store: AppStore; locks: Pick<Locks, "take"> };

  constructor(options: { store: AppStore; locks: Pick<Locks, "take"> }) {
    this.#options = options;
  }

  /**
   * Removes the unused records of an application, and old records of applications that no longer exist. Does nothing while the
   * application is being changed, because the next rollout triggers another collection.
   */
  async collect(application: string): Promise<void> {
    const { store, locks } = this.#options;
    const lock = await locks.take(`app/${application}`, "the removal of old revisions");
    if (lock.kind === "held") return;
    try {
      // Another node has just changed the application. The new revision may arrive here after the file contents that it refers to.
      if (lock.changedOn !== undefined) return;
      const revisions = store.revisions(application);
      const needed = [store.record(application)?.revision, store.rollout(application)?.value.serving];
      const kept = revisions.filter(({ key }, at) => at < MAX_REVISIONS || needed.includes(key));
      for (const { key } of revisions) {
        if (!kept.some((each) => each.key === key)) await store.removeRevision(application, key);
      }
      const used = new Set(kept.flatMap(contentsOf));
      await store.removeContents(application, (record) => used.has(record));
      await store.removeOrphans(Date.now() - ORPHAN_MS);
    } finally {
      await lock.release();
    }
  }
}

function contentsOf({ value }: StoredRevision): string[] {
  return value.services.flatMap(({ service }) => service!.template!.files.map(({ record }) => record));
}
