import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { cannot, wrapError } from "../../../runtime/lib/errors.ts";
import { scopeKey } from "../../spec/scope_names.ts";
import type { Coordinator } from "./coordinator.ts";
import { TENANT_BACKUP_PAUSE_MS } from "./limits.ts";

/** The offsite backups that tokens with a scope request on a single machine, which has no other backups. */
export class TenantBackups {
  readonly #coordinator: Pick<Coordinator, "backUp">;
  readonly #nowMs: () => number;
  /** When each scope may request its next backup, in milliseconds since the Unix epoch. */
  readonly #nextMs = new Map<string, number>();

  constructor(coordinator: Pick<Coordinator, "backUp">, nowMs: () => number) {
    this.#coordinator = coordinator;
    this.#nowMs = nowMs;
  }

  /**
   * Implements `OffsiteBackups.backUpFor`. A failure is tagged `offsite-target`, because its message can name the
   * volumes of other tenants.
   */
  async backUp(scope: string, signal: AbortSignal): Promise<Error | undefined> {
    const tenant = sha256Hex(scopeKey(scope)).slice(0, 16);
    const nowMs = this.#nowMs();
    for (const [each, nextMs] of this.#nextMs) if (nextMs <= nowMs) this.#nextMs.delete(each);
    const nextMs = this.#nextMs.get(tenant);
    if (nextMs !== undefined) {
      const reason = `a scope can start one every ${TENANT_BACKUP_PAUSE_MS / 60_000} minutes; ` +
        `try again after ${new Date(nextMs).toISOString()}`;
      throw cannot("start an offsite backup", "exhausted", reason);
    }
    this.#nextMs.set(tenant, nowMs + TENANT_BACKUP_PAUSE_MS);
    try {
      await this.#coordinator.backUp(signal, tenant);
    } catch (cause) {
      signal.throwIfAborted();
      return wrapError(cause, "failed", { tag: "offsite-target" });
    }
  }
}
