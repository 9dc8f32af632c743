import type { CopyIndex } from "./copies.ts";

/** Index of the replicas of each application. */
export class ReplicaIndex {
  readonly #copies: CopyIndex;
  readonly #ids = new Map<string, Set<string>>();
  /** Name of each replica's application, by workload id. */
  readonly #applications = new Map<string, string>();
  readonly #changed = new Set<string>();

  constructor(copies: CopyIndex) {
    this.#copies = copies;
  }

  /** Number of replicas of all applications. */
  get size(): number {
    return this.#applications.size;
  }

  /** Re-evaluates a workload after a change of its copies or their nodes. */
  touch(id: string): void {
    const before = this.#applications.get(id);
    const [copy] = this.#copies.of(id);
    const after = copy?.state.sourceRequest?.replica?.application;
    if (before !== undefined) this.#changed.add(before);
    if (before === after) return;
    if (before !== undefined) this.#remove(id, before);
    if (after === undefined) return;
    this.#changed.add(after);
    this.#applications.set(id, after);
    const ids = this.#ids.get(after);
    if (ids === undefined) this.#ids.set(after, new Set([id]));
    else ids.add(id);
  }

  /** Returns the workload ids of an application's replicas. */
  of(application: string): string[] {
    return [...this.#ids.get(application) ?? []];
  }

  /** Returns the applications whose replicas have changed since the last call. */
  takeChanged(): string[] {
    const changed = [...this.#changed];
    this.#changed.clear();
    return changed;
  }

  #remove(id: string, application: string): void {
    this.#applications.delete(id);
    const ids = this.#ids.get(application)!;
    ids.delete(id);
    if (ids.size === 0) this.#ids.delete(application);
  }
}
