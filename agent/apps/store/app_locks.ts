import { EXPIRY_WAIT_MS, type Lock, type Locks, takeWithin } from "../../cluster/state/locks.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { OnBehalf } from "../../rpc/principal.ts";
import type { AppStore } from "./app_store.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

export interface AppLocksOptions {
  store: Pick<AppStore, "keysOf" | "revisions">;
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
   * the application, waits up to {@linkcode EXPIRY_WAIT_MS}. After this timeout, throws `unavailable` with the message "Cannot <action>:
   * …".
   */
  async take(
    name: string,
    { action, by, signal }: OnBehalf & { action: string; signal?: AbortSignal },
  ): Promise<Lock> {
    const { store, locks, recordSync } = this.#options;
    const take = () => locks.take(`app/${name}`, by ?? "another client");
    const lock = await takeWithin(take, { timeoutMs: EXPIRY_WAIT_MS, signal });
    if (lock.kind === "held") {
      throw cannot(action, "unavailable", `${lock.holder} is changing it at the same time`);
    }
    if (lock.changedOn !== undefined) {
      await recordSync.catchUp(lock.changedOn, store.keysOf(name));
      await recordSync.catchUp(lock.changedOn, store.revisions.missingOf(name));
    }
    return lock;
  }
}
