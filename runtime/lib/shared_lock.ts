/** A lock that several operations can share, or that one holds alone. Waiting operations get it in FIFO order. */
export class SharedLock {
  /** End of the last operation that holds the lock alone. */
  #alone: Promise<unknown> = Promise.resolve();
  /** Ends of the operations that share the lock since then. */
  readonly #sharing = new Set<Promise<unknown>>();

  /** Runs `work` while others may share the lock. */
  share<T>(work: () => Promise<T>): Promise<T> {
    const done = this.#alone.then(work);
    const ended = done.catch(() => {}).finally(() => this.#sharing.delete(ended)); // reported to the caller
    this.#sharing.add(ended);
    return done;
  }

  /** Runs `work` while no other operation holds the lock. */
  run<T>(work: () => Promise<T>): Promise<T> {
    const done = Promise.all([this.#alone, ...this.#sharing]).then(work);
    this.#alone = done.catch(() => {}); // reported to the caller
    return done;
  }
}
