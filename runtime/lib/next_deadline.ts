/** Caches the earliest of many deadlines, because the cluster core needs it after every input. */
export class NextDeadline {
  readonly #find: () => number;
  #atMs: number | undefined;

  /** `find` calculates the earliest of all deadlines. It is called only when no result is cached. */
  constructor(find: () => number) {
    this.#find = find;
  }

  /** The earliest deadline, or Infinity if there is no deadline. */
  get atMs(): number {
    return this.#atMs ??= this.#find();
  }

  /** Discards the cached earliest deadline. Call it whenever a deadline changes. */
  changed(): void {
    this.#atMs = undefined;
  }
}
