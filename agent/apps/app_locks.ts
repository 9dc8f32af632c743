import { setTimeout } from "node:timers/promises";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { OnBehalf } from "../peer/on_behalf.ts";
import type { Claim, Claims } from "../placement/locks.ts";
import type { RecordSync } from "../records/record_sync.ts";
import type { AppStore } from "./app_store.ts";

/** Maximum wait for a concurrent change of the same application, milliseconds. */
const WAIT_MS = 10_000;
const POLL_MS = 50;

/** Dependencies of {@linkcode AppClaims}. */
export interface AppClaimsParts {
  store: Pick<AppStore, "keysOf" | "missingOf">;
  claims: Pick<Claims, "take">;
  recordSync: Pick<RecordSync, "catchUp">;
}

/** Distributed locks (claims), one per application, which serialize changes of the same application. */
export class AppClaims {
  readonly #parts: AppClaimsParts;

  constructor(parts: AppClaimsParts) {
    this.#parts = parts;
  }

  /**
   * Claims an application, and fetches the records that its previous change wrote on another node. If another client is changing
   * the application, waits up to {@linkcode WAIT_MS}. After this timeout, throws `unavailable` with the message "Cannot <action>:
   * …".
   */
  async take(
    name: string,
    { action, by, signal }: OnBehalf & { action: string; signal?: AbortSignal },
  ): Promise<Claim> {
    const endMs = performance.now() + WAIT_MS;
    for (;;) {
      const claim = await this.#parts.claims.take(`app/${name}`, by ?? "another client");
      if (claim.kind === "granted") {
        if (claim.changedOn !== undefined) await this.#catchUp(name, claim.changedOn);
        return claim;
      }
      if (performance.now() > endMs) {
        throw new RuntimeError(
          "unavailable",
          `Cannot ${action}: ${claim.holder} is changing it at the same time`,
        );
      }
      await setTimeout(POLL_MS, undefined, { signal });
    }
  }

  /** Fetches an application's latest records from the node that has just changed them. */
  async #catchUp(name: string, nodeId: string): Promise<void> {
    const { store, recordSync } = this.#parts;
    await recordSync.catchUp(nodeId, store.keysOf(name));
    await recordSync.catchUp(nodeId, store.missingOf(name));
  }
}
