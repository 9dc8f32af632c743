import type { Log } from "../../runtime/lib/log.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { StoredRecord } from "./core/record.ts";

/** Listeners for changes of records, each for the keys with a prefix. */
export class RecordListeners {
  readonly #listeners = new Set<{ prefix: string; changed: (record: StoredRecord) => void }>();

  constructor(private readonly log: Log) {}

  /** Returns a function that removes the listener. */
  add(prefix: string, changed: (record: StoredRecord) => void): () => void {
    const listener = { prefix, changed };
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  notify(record: StoredRecord): void {
    for (const { prefix, changed } of this.#listeners) {
      if (record.key.startsWith(prefix)) this.call(record.key, () => changed(record));
    }
  }

  /** Calls a listener about the record `key`, and logs what it throws. */
  call(key: string, listener: () => void): void {
    try {
      listener();
    } catch (error) {
      this.log.error("a listener of records failed", { key, reason: reasonOf(error) });
    }
  }
}
