import { setTimeout } from "node:timers/promises";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { OnBehalf } from "../peer/on_behalf.ts";
import type { Lock, Locks } from "../placement/locks.ts";
import type { RecordSync } from "../records/record_sync.ts";
import type { AppStore } from "./app_store.ts";

/** Maximum wait for a concurrent change of the same application, milliseconds. */
const WAIT_MS = 10_000;
const POLL_MS = 50;

/** Dependencies of {@linkcode AppLocks}. */
export interface AppLocksOptions {
  store: Pick<AppStore, "keysOf" | "missingOf">;
  locks: Pick<Locks, "take">;
  recordSync: Pick<RecordSync, "catchUp">;
}

/** Distributed locks, one per application, which serialize changes of the same application. */
export class AppLocks {
  readonly #options: AppLocksOptions;

  constructor(options: AppLocksOptions) {
    this.#options = options;
  }

  /**
   * Locks an application, and fetches the records that its previous change wrote on another node. If another client is changing
   * the application, waits up to {@linkcode WAIT_MS}. After this timeout, throws `unavailable` with the message "Cannot <action>:
   * …".
   */
  async take(
    name: string,
    { action, by, signal }: OnBehalf & { action: string; signal?: AbortSignal },
  ): Promise<Lock> {
    const endMs = performance.now() + WAIT_MS;
    for (;;) {
      const lock = await this.#options.locks.take(`app/${name}`, by ?? "another client");
      if (lock.kind === "granted") {
        if (lock.changedOn !== undefined) await this.#catchUp(name, lock.changedOn);
        return lock;
      }
      if (performance.now() > endMs) {
        throw new RuntimeError(
          "unavailable",
          `Cannot ${action}: ${lock.holder} is changing it at the same time`,
        );
      }
      await setTimeout(POLL_MS, undefined, { signal });
    }
  }

  /** Fetches an application's latest records from the node that has just changed them. */
  async #catchUp(name: string, nodeId: string): Promise<void> {
    const { store, recordSync } = this.#options;
    await recordSync.catchUp(nodeId, store.keysOf(name));
    await recordSync.catchUp(nodeId, store.missingOf(name));
  }
}
