/**
 * Maintains the union of many owners' sets of items, by reference counting. Replacing one owner's items takes
 * time proportional to that owner's items only.
 */
export class Tally<T> {
  readonly #items = new Map<string, ReadonlySet<T>>();
  readonly #counts = new Map<T, number>();

  /**
   * Replaces the items that `owner` contributes to the union of all owners' items. Returns the items that
   * were thereby added to the union or removed from it.
   */
  set(owner: string, items: Iterable<T>): { added: T[]; removed: T[] } {
    const before = this.#items.get(owner) ?? new Set<T>();
    const after = new Set(items);
    if (after.size > 0) this.#items.set(owner, after);
    else this.#items.delete(owner);
    return {
      added: [...after.difference(before)].filter((item) => this.#count(item, 1) === 1),
      removed: [...before.difference(after)].filter((item) => this.#count(item, -1) === 0),
    };
  }

  get size(): number {
    return this.#counts.size;
  }

  has(item: T): boolean {
    return this.#counts.has(item);
  }

  keys(): IteratorObject<T> {
    return this.#counts.keys();
  }

  #count(item: T, step: number): number {
    const count = (this.#counts.get(item) ?? 0) + step;
    if (count > 0) this.#counts.set(item, count);
    else this.#counts.delete(item);
    return count;
  }
}
