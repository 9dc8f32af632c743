import { compareTexts } from "../../../../runtime/lib/text.ts";
import { kindOf } from "./kinds.ts";

/** The entries whose keys have the same first segment, such as "secret". */
interface Group<T> {
  entries: Map<string, T>;
  /**
   * The entries ordered by key. Undefined until they are first listed, so that a bulk load needs only one
   * sort.
   */
  sorted?: T[];
}

/** Finds entries by the prefix of their key, such as "secret/" or "content/shop/", without reading the others. */
export class PrefixIndex<T extends { key: string }> {
  readonly #kinds = new Map<string, Group<T>>();

  /** Adds an entry whose key is not in the index. */
  add(entry: T): void {
    const kind = kindOf(entry.key);
    const { entries, sorted } = this.#kinds.getOrInsertComputed(kind, () => ({ entries: new Map() }));
    entries.set(entry.key, entry);
    sorted?.splice(positionOf(entry.key, sorted), 0, entry);
  }

  delete(key: string): void {
    const group = this.#kinds.get(kindOf(key));
    if (!group?.entries.delete(key)) return;
    group.sorted?.splice(positionOf(key, group.sorted), 1);
    if (group.entries.size === 0) this.#kinds.delete(kindOf(key));
  }

  /** Returns the entries whose key starts with `prefix`, ordered by key. */
  list(prefix: string): T[] {
    if (!prefix.includes("/")) {
      const prefixes = Array.from(this.#kinds.keys(), (kind) => `${kind}/`);
      return prefixes.filter((each) => each.startsWith(prefix)).sort().flatMap((each) => this.list(each));
    }
    const group = this.#kinds.get(kindOf(prefix));
    if (group === undefined) return [];
    const sorted = group.sorted ??= [...group.entries.values()].sort((a, b) => compareTexts(a.key, b.key));
    return sorted.slice(positionOf(prefix, sorted), positionOf(`${prefix}\uffff`, sorted));
  }
}

/** Returns the number of sorted entries whose key is less than `key`. */
function positionOf(key: string, sorted: readonly { key: string }[]): number {
  let low = 0;
  let high = sorted.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (sorted[middle].key < key) low = middle + 1;
    else high = middle;
  }
  return low;
}
