import { allDone } from "../lib/async.ts";
import type { Log } from "../lib/log.ts";
import { reasonOf } from "../lib/errors.ts";
import type { NetworkAttachOptions } from "./contract.ts";

/**
 * Maximum number of container networks that are created in advance. Additional networks are created on
 * demand.
 */
export const MAX_PREPARED = 4;

/**
 * Delay before the next spare container network is created in advance, in milliseconds. The delay restarts
 * with each change of a container's network.
 */
const IDLE_MS = 100;

/**
 * Prefix of the ids of spare networks that are created in advance for future containers. It cannot collide
 * with a container id, which never has two hyphens in a row.
 */
const PREFIX = "ready--";

export interface PreparedNetworksOptions {
  /** Whether the networks are for containers with user namespaces. */
  hasUserNamespace: boolean;
  /**
   * Creates a container network with the given id. If that fails, this function must remove whatever it has
   * created.
   */
  create: (id: string, signal: AbortSignal) => Promise<unknown>;
  remove: (id: string) => Promise<void>;
  log: Log;
}

/**
 * Reports whether an id belongs to a spare network that was created in advance, instead of to a container.
 */
export function isPreparedId(id: string): boolean {
  return id.startsWith(PREFIX);
}

/**
 * Pool of networks that are created in advance for future containers. Without it, a third of the time to
 * create a container is spent on its network. The pool is filled while the node is idle. Filling starts only
 * after the first container operation, that is, once the first {@linkcode PreparedNetworks.pause} has ended.
 *
 * Disposal removes the networks in the pool. If the agent is killed, garbage collection removes them later.
 */
export class PreparedNetworks implements AsyncDisposable {
  readonly #options: PreparedNetworksOptions;
  readonly #ready: string[] = [];
  #isClosed = false;
  #pauses = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #clearing: Promise<unknown> = Promise.resolve();
  #creating: { id: string; cancel: AbortController; done: Promise<void> } | undefined;

  constructor(options: PreparedNetworksOptions) {
    this.#options = options;
  }

  /**
   * Reports whether the container network with this id is in the pool of spare networks, or is being created
   * for that pool.
   */
  has(id: string): boolean {
    return this.#creating?.id === id || this.#ready.includes(id);
  }

  /**
   * Returns the id of a pooled network that fits a container's options, and removes it from the pool. Returns undefined if there is
   * none.
   */
  take(
    { tap = false, connectionsLimit, idGroup, isFiltered, hasUserNamespace = false }: NetworkAttachOptions,
  ): string | undefined {
    const isUsual = !tap && connectionsLimit === undefined && idGroup === undefined && !isFiltered;
    return isUsual && hasUserNamespace === this.#options.hasUserNamespace ? this.#ready.shift() : undefined;
  }

  /**
   * Drains the pool: removes its networks, including the one that is being created, to free their addresses for containers. Also
   * waits for removals that earlier calls have started.
   */
  clear(): Promise<unknown> {
    const earlier = this.#clearing.catch(() => {}); // wait for an earlier call of `clear`, but leave its errors to its own caller
    return this.#clearing = allDone([earlier, this.#removeAll()]);
  }

  async #removeAll(): Promise<void> {
    this.#creating?.cancel.abort();
    await this.#creating?.done;
    await allDone(this.#ready.splice(0).map((id) => this.#options.remove(id)));
  }

  /**
   * Pauses the creation of spare container networks until shortly after the returned object is disposed. Call
   * it while the node is busy.
   */
  pause(): Disposable {
    this.#pauses++;
    clearTimeout(this.#timer);
    return {
      [Symbol.dispose]: () => {
        this.#pauses--;
        this.#plan();
      },
    };
  }

  /**
   * Schedules the creation of the next spare container network after an idle time, unless the pool of spare
   * networks is full, paused or closing.
   */
  #plan(): void {
    clearTimeout(this.#timer);
    if (this.#pauses > 0 || this.#isClosed || this.#ready.length >= MAX_PREPARED) return;
    this.#timer = setTimeout(() => this.#create(), IDLE_MS);
  }

  #create(): void {
    if (this.#creating !== undefined) return;
    const id = `${PREFIX}${crypto.randomUUID().slice(0, 8)}`;
    const { create, log } = this.#options;
    const cancel = new AbortController();
    const done = create(id, cancel.signal).then(() => {
      this.#ready.push(id);
      this.#creating = undefined;
      this.#plan();
    }, (error) => {
      // Creating a network in advance can fail, for example if all IP addresses are in use. It is tried again
      // the next time that a container's network changes.
      this.#creating = undefined;
      if (!cancel.signal.aborted) log.debug("cannot prepare a network", { error: reasonOf(error) });
    });
    this.#creating = { id, cancel, done };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    clearTimeout(this.#timer);
    this.#isClosed = true;
    await this.clear();
  }
}
