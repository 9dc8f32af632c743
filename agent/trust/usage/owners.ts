import type { Records } from "../../cluster/records/records.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import { scopesOf } from "../../cluster/secrets/scope_records.ts";
import { storedTokens } from "../../cluster/secrets/token_records.ts";
import { scopeKey } from "../../spec/scope_names.ts";
import { RETENTION_MS } from "./record.ts";
import { poolOfMember } from "../../spec/pool_members.ts";

/**
 * Key prefix of the records that bills need beside the signed sums. A name or a pattern follows in the record of a
 * scope's purges. The other keys have an `@`, which no name contains.
 */
export const OWNER_PREFIX = "name-owner/";
const RECOVERED = `${OWNER_PREFIX}@recovered`;
/** Maximum number of times that are kept for a name. The oldest are dropped. */
const MAX_TIMES = 16;

type Store = Pick<Records, "get" | "list" | "put" | "remove" | "read">;

/**
 * Separates the successive owners of a name, so that an owner cannot read the usage of earlier owners. Only the
 * purge of a scope ends an owner. The times are cluster records, so a node that was down learns them too. All
 * times are in milliseconds since the epoch, and 0 means never.
 */
export class NameOwners {
  readonly #records: Store;

  constructor(records: Store) {
    this.#records = records;
  }

  /** Records that the owner of a scope, such as "acme,acme-*", is gone. */
  async end(scope: string, nowMs: number = Date.now()): Promise<void> {
    await this.#append(scope.split(",").map(keyOf), nowMs);
  }

  /** Records that an application was purged. Its usage stays with its owner. */
  async notePurge(application: string, nowMs: number = Date.now()): Promise<void> {
    await this.#append([keyOf(`${application}@purged`)], nowMs);
  }

  /** Records that the cluster takes over the names of a lost cluster, whose usage is in no backup. */
  async noteRecovery(nowMs: number = Date.now()): Promise<void> {
    await this.#append([RECOVERED], nowMs);
  }

  get recoveredAtMs(): number {
    return this.#latest([RECOVERED]);
  }

  /** Returns when a scope with a name was last purged, until `atMs`. */
  ownedSinceMs(name: string, atMs: number = Infinity): number {
    return this.#latest(patternsOf(name).map(keyOf), atMs);
  }

  /** Returns when the data of a name was last purged, alone or with its scope. */
  purgedAtMs(name: string): number {
    return this.#latest([...patternsOf(name), `${name}@purged`].map(keyOf));
  }

  /**
   * Returns {@linkcode ownedSinceMs} for the names of an existing scope. Release 0.6.0 records the purge of an
   * application like that of a scope with this one name. If a token of a wider scope is older, it was no such scope.
   */
  ofScope(scope: string): (name: string) => number {
    const createdMs = storedTokens(this.#records).filter((token) => scopeKey(token.scope) === scopeKey(scope))
      .reduce((oldestMs, { createdAtMs }) => Math.min(oldestMs, Number(createdAtMs)), Infinity);
    return (name) => {
      if (scope.split(",").includes(name)) return this.ownedSinceMs(name);
      return Math.max(this.ownedSinceMs(name, createdMs), this.#latest(patternsOf(name).slice(1).map(keyOf)));
    };
  }

  /** Returns the pattern by which a scope includes a name, or did until its purge; undefined if there is none. */
  patternOf(name: string): string | undefined {
    const current = scopesOf(this.#records, name).flatMap(({ scope }) => scope.split(","));
    return patternsOf(name).find((pattern) => current.includes(pattern)) ??
      patternsOf(name).find((pattern) => this.#records.get(keyOf(pattern)) !== undefined);
  }

  async #append(keys: readonly RecordKey[], nowMs: number): Promise<void> {
    for (const record of this.#records.list(OWNER_PREFIX)) {
      if (record.atMs < nowMs - RETENTION_MS) await this.#records.remove(record.key);
    }
    // A time also tells the owners apart, so it must grow even if the clock is behind.
    const atMs = Math.max(nowMs, this.#latest(keys) + 1);
    for (const key of keys) {
      const times = [...this.#times(key), atMs].slice(-MAX_TIMES);
      await this.#records.put(key, new TextEncoder().encode(times.join()));
    }
  }

  #latest(keys: readonly RecordKey[], untilMs: number = Infinity): number {
    return Math.max(0, ...keys.flatMap((key) => this.#times(key)).filter((timeMs) => timeMs <= untilMs));
  }

  #times(key: RecordKey): number[] {
    const record = this.#records.get(key);
    const text = record && this.#records.read(record, (value) => new TextDecoder().decode(value));
    return text?.split(",").map(Number).filter(Number.isSafeInteger) ?? [];
  }
}

/** Returns a name, or a sandbox's pool, and then the patterns that include it, the narrowest first. */
export function patternsOf(given: string): string[] {
  const name = poolOfMember(given) ?? given;
  return [name, ...[...name.matchAll(/-/g)].map(({ index }) => `${name.slice(0, index)}-*`).reverse()];
}

/** A key cannot contain `*`, and a name cannot contain `+`. */
function keyOf(pattern: string): RecordKey {
  return `${OWNER_PREFIX}${pattern.replace("*", "+")}`;
}
