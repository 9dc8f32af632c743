import type { RecordStore } from "../../cluster/records/records.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";

/** Key prefix of the records. A pattern follows, with `+` in place of `*`, which a key cannot contain. */
const PREFIX = "scope-purge/";

type Store = Pick<RecordStore, "list" | "put" | "remove">;

/** The scopes whose purge has begun and not finished. Their next owner could still find data of the former one. */
export class UnfinishedPurges {
  readonly #records: Store;

  constructor(records: Store) {
    this.#records = records;
  }

  /** Returns the patterns of these scopes, such as `acme-*`. */
  list(): string[] {
    return this.#records.list(PREFIX).map(({ key }) => patternOf(key));
  }

  async begin(scope: string): Promise<void> {
    for (const key of keysOf(scope)) await this.#records.put(key, new Uint8Array([1]));
  }

  async finish(scope: string): Promise<void> {
    for (const key of keysOf(scope)) await this.#records.remove(key);
  }
}

function keysOf(scope: string): RecordKey[] {
  return scope.split(",").map((pattern) => `${PREFIX}${pattern.replace("*", "+")}` as const);
}

function patternOf(key: string): string {
  return key.slice(PREFIX.length).replace("+", "*");
}
