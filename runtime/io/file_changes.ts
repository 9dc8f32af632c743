import { repeat } from "../lib/repeat.ts";

/**
 * How often a file's status is checked while inotify is active, in milliseconds. The check is necessary because
 * inotify events can be lost.
 */
export const MISSED_CHANGE_MS = 1_000;

/** How often a file's status is checked if inotify is unavailable, in milliseconds. */
const POLL_MS = 100;

/** A subscription to a file's changes. */
export interface Subscription extends Disposable {
  /**
   * Number of changes so far. Get it before reading the file and pass it to {@linkcode next}, so that changes during the read are
   * not missed.
   */
  readonly version: number;
  /** Waits for the file to change, that is, until `version` exceeds `seen`. Also resolves on abort. */
  next(seen: number, signal?: AbortSignal): Promise<void>;
}

/**
 * Notifies readers when a file changes. All readers share one inotify watch and one periodic check of the
 * file's status, which exist only while the file has readers. The check is more frequent if inotify is
 * unavailable, for example because the user's inotify limit is reached.
 */
export class FileChanges {
  readonly #path: string;
  readonly #waiters = new Set<() => void>();
  #subscribers = 0;
  #version = 0;
  #watcher: Deno.FsWatcher | undefined;
  #checks: Disposable | undefined;

  constructor(path: string) {
    this.#path = path;
  }

  /** Number of current readers. */
  get subscribers(): number {
    return this.#subscribers;
  }

  /** Starts watching the file; all later changes are reported. */
  subscribe(): Subscription {
    if (this.#subscribers++ === 0) this.#open();
    let active = true;
    const version = () => this.#version;
    return {
      get version() {
        return version();
      },
      next: (seen, signal) => this.#next(seen, signal),
      [Symbol.dispose]: () => {
        if (!active) return;
        active = false;
        if (--this.#subscribers === 0) this.#close();
      },
    };
  }

  /** Notifies all readers. */
  notify(): void {
    this.#version++;
    for (const wake of [...this.#waiters]) wake();
  }

  #next(seen: number, signal?: AbortSignal): Promise<void> {
    if (this.#version > seen || signal?.aborted) return Promise.resolve();
    return new Promise((resolve) => {
      const wake = () => {
        signal?.removeEventListener("abort", wake);
        this.#waiters.delete(wake);
        resolve();
      };
      signal?.addEventListener("abort", wake, { once: true });
      this.#waiters.add(wake);
    });
  }

  #open(): void {
    try {
      this.#watcher = Deno.watchFs(this.#path, { recursive: false });
    } catch {
      // inotify is unavailable or the file does not exist.
      return this.#checkEvery(POLL_MS);
    }
    this.#checkEvery(MISSED_CHANGE_MS);
    void this.#pump(this.#watcher);
  }

  async #pump(watcher: Deno.FsWatcher): Promise<void> {
    try {
      for await (const _ of watcher) this.notify();
    } catch {
      if (this.#watcher !== watcher) return;
      this.#watcher = undefined;
      this.#checkEvery(POLL_MS);
      this.notify();
    }
  }

  #checkEvery(intervalMs: number): void {
    this.#checks?.[Symbol.dispose]();
    const first = statusOf(this.#path);
    let before = first;
    this.#checks = repeat(() => {
      const now = statusOf(this.#path);
      // If another program has moved or deleted the file, the path says nothing about what the readers have open.
      const isGone = now === undefined || now.ino !== first?.ino;
      if (isGone || now.size !== before?.size || now.mtimeMs !== before.mtimeMs) this.notify();
      before = now;
    }, { everyMs: intervalMs });
  }

  #close(): void {
    const watcher = this.#watcher;
    this.#watcher = undefined;
    watcher?.close();
    this.#checks?.[Symbol.dispose]();
  }
}

/** Returns undefined if the file cannot be examined. */
function statusOf(path: string): { ino: number | null; size: number; mtimeMs?: number } | undefined {
  try {
    const { ino, size, mtime } = Deno.statSync(path);
    return { ino, size, mtimeMs: mtime?.getTime() };
  } catch {
    return undefined;
  }
}
