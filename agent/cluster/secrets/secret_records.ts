import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { excerpt } from "../../../runtime/lib/text.ts";
import { isSecretName, SECRET_NAME_RULE, SECRET_PREFIX, secretKey } from "../../spec/secrets.ts";
import type { Records } from "../records/records.ts";
import { SEALING_BYTES } from "../records/wire.ts";
import { requestedSecrets } from "./requested_secrets.ts";
import { isOutdated } from "./secret_stamps.ts";

/** Maximum number of secrets in the cluster. Creating more is rejected. */
export const MAX_SECRETS = 32_768;
/** Maximum size of a secret's value, in bytes, as in Docker. A larger value fails with `invalid_argument`. */
export const MAX_SECRET_BYTES = 512_000;

/** A secret without its value. */
export interface StoredSecret {
  name: string;
  /** Time of the last change, in milliseconds since the Unix epoch. */
  changedAtMs: number;
  /** Size of the value. */
  bytes: number;
}

/** Secrets of workloads, in encrypted records that all members store. */
export class SecretRecords {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove">;

  constructor(records: Pick<Records, "get" | "list" | "put" | "remove">) {
    this.#records = records;
  }

  /** Returns all secrets, ordered by name. */
  list(): StoredSecret[] {
    return this.#records.list(SECRET_PREFIX).map(({ key, atMs, value }) => ({
      name: key.slice(SECRET_PREFIX.length),
      changedAtMs: atMs,
      bytes: value!.length - SEALING_BYTES,
    }));
  }

  /**
   * Creates a secret or replaces its value. Throws `invalid` for an invalid name or value, and `exhausted` if a limit is reached.
   */
  async set(name: string, value: Uint8Array): Promise<void> {
    const refuse = (code: "invalid" | "exhausted", reason: string) => {
      throw cannot(`set secret "${printable(name)}"`, code, reason);
    };
    if (!isSecretName(name)) refuse("invalid", SECRET_NAME_RULE);
    if (value.length === 0) refuse("invalid", "its value is empty");
    if (value.length > MAX_SECRET_BYTES) {
      refuse("invalid", `its value has ${value.length} bytes, the limit is ${MAX_SECRET_BYTES}`);
    }
    const isNew = this.#records.get(secretKey(name)) === undefined;
    if (isNew && this.#records.list(SECRET_PREFIX).length >= MAX_SECRETS) {
      refuse("exhausted", `the limit of ${MAX_SECRETS} secrets is reached; remove unused ones`);
    }
    await this.#records.put(secretKey(name), value, { isSecret: true });
  }

  /** Reports whether a workload that was started from `request` runs with an earlier value of one of its secrets. */
  isOutdatedIn(state: WorkloadState, request: VmSpawnRequest): boolean {
    return isOutdated(
      state,
      requestedSecrets(request).flatMap((name) => this.#records.get(secretKey(name)) ?? []),
    );
  }

  /** Removes a secret. Throws `not-found` if it does not exist. */
  async remove(name: string): Promise<void> {
    if (!isSecretName(name) || this.#records.get(secretKey(name)) === undefined) {
      throw cannot(`remove secret "${printable(name)}"`, "not-found", "it does not exist");
    }
    await this.#records.remove(secretKey(name));
  }
}

function printable(text: string): string {
  return excerpt(text, 64);
}
