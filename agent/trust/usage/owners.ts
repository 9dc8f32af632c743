import type { Records } from "../../cluster/records/records.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import { RETENTION_MS } from "./record.ts";

/** Key prefix of the records with the times at which names were given up. A name or a pattern follows. */
const PREFIX = "name-owner/";
/** Maximum number of times that are kept for a name. The oldest are dropped. */
const MAX_TIMES = 16;

/**
 * Separates the successive owners of a name, so that an owner cannot read the usage of earlier owners. The
 * times at which names were given up are cluster records, so a node that was down learns them too.
 */
export class NameOwners {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove" | "read">;

  constructor(records: Pick<Records, "get" | "list" | "put" | "remove" | "read">) {
    this.#records = records;
  }

  /** Records that the owner of `names` is gone. `names` has the form of a scope, such as "acme,acme-*". */
  async end(names: string, nowMs: number = Date.now()): Promise<void> {
    for (const record of this.#records.list(PREFIX)) {
      if (record.atMs < nowMs - RETENTION_MS) await this.#records.remove(record.key);
    }
    for (const pattern of names.split(",")) {
      const times = [...this.#times(this.#records.get(keyOf(pattern))), nowMs].slice(-MAX_TIMES);
      await this.#records.put(keyOf(pattern), new TextEncoder().encode(times.join()));
    }
  }

  /** Returns when a name was last given up until `atMs`, in milliseconds since the epoch; 0 if it never was. */
  ownedSinceMs(name: string, atMs: number = Infinity): number {
    const patterns = [name, ...[...name.matchAll(/-/g)].map(({ index }) => `${name.slice(0, index)}-*`)];
    const times = patterns.flatMap((pattern) => this.#times(this.#records.get(keyOf(pattern))));
    return Math.max(0, ...times.filter((timeMs) => timeMs <= atMs));
  }

  #times(record: StoredRecord | undefined): number[] {
    const text = record && this.#records.read(record, (value) => new TextDecoder().decode(value));
    return text?.split(",").map(Number).filter(Number.isSafeInteger) ?? [];
  }
}

/** A key cannot contain `*`, and a name cannot contain `+`. */
function keyOf(pattern: string): RecordKey {
  return `${PREFIX}${pattern.replace("*", "+")}`;
}
