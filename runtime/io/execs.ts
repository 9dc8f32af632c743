import type { ExecOptions } from "../engine.ts";
import { untilAborted } from "../lib/async.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { KeyedLock } from "../lib/locks.ts";
import {
  CHECK_PREFIX,
  type ExecContext,
  type ExecSession,
  type ExecTarget,
  GROUP_PREFIX,
  HELPER_PREFIX,
  isResident,
  residentKey,
  resumeResident,
  startExec,
} from "./exec.ts";
import { LeftoverExecs } from "./leftover_execs.ts";

/**
 * Default maximum number of concurrent exec processes per agent. Health checks do not count. Beyond the limit, an exec gets
 * `resource_exhausted`.
 */
export const MAX_EXECS = 256;
/** Maximum number of detached processes that an agent starts in one container. They do not count towards {@linkcode MAX_EXECS}. */
export const MAX_DETACHED_EXECS = 32;

export interface ExecsOptions extends Pick<ExecContext, "client" | "log" | "resolveUser"> {
  /**
   * Directory for the FIFOs of exec processes. Each process has the subdirectory `<container id>/<exec id>/`.
   */
  root: string;
  /** Maximum number of concurrent exec processes; {@linkcode MAX_EXECS} by default. */
  maxExecs?: number;
}

/**
 * Manages the exec processes of a node. Each container can always run one health check process. All other
 * processes share a node-wide limit.
 */
export class Execs implements AsyncDisposable {
  readonly #options: ExecsOptions;
  readonly #leftovers: LeftoverExecs;
  readonly #starts = new KeyedLock();
  /** The exec processes that are starting or running in containers, by exec id. */
  readonly #open = new Map<string, { id: string; options: ExecOptions; session?: ExecSession }>();
  /** The latest health check process of each container, until that process exits. */
  readonly #checks = new Map<string, ExecSession>();

  constructor(options: ExecsOptions) {
    this.#options = options;
    this.#leftovers = new LeftoverExecs(options);
  }

  /**
   * Number of open exec processes that count towards the node's maximum. Health checks, helpers and detached
   * processes do not count.
   */
  get count(): number {
    return this.#open.values().reduce(
      (count, { options }) => count + (options.healthCheck || options.isHelper || options.isDetached ? 0 : 1),
      0,
    );
  }

  /** Reports whether an exec process is starting or running in a container. */
  has(id: string): boolean {
    return this.#open.values().some((each) => each.id === id);
  }

  /** Starts killing the exec processes that an earlier agent left behind; see {@linkcode LeftoverExecs}. */
  endLeftovers(): void {
    this.#leftovers.start();
  }

  /** Starts an exec process; see `ContainerEngine.exec`. Aborting `options.signal` kills the process. */
  async exec(id: string, options: ExecOptions, target?: ExecTarget): Promise<ExecSession> {
    const { root, maxExecs = MAX_EXECS } = this.#options;
    const { healthCheck, signal } = options;
    if (!healthCheck && !options.isHelper && this.count >= maxExecs) {
      const reason = `${maxExecs} exec processes are already running, which is the limit`;
      throw cannot(`exec in "${id}"`, "exhausted", reason);
    }
    const detached = [...this.#open.values()].filter((each) => each.id === id && each.options.isDetached);
    if (options.isDetached && detached.length >= MAX_DETACHED_EXECS) {
      const reason = `${MAX_DETACHED_EXECS} detached processes are already running in it, which is the limit`;
      throw cannot(`exec in "${id}"`, "exhausted", reason);
    }
    const execId = `${prefixOf(options)}${crypto.randomUUID()}`;
    const context = {
      ...this.#options,
      directory: `${root}/${id}/${execId}`,
      execId,
      ...target,
      starts: this.#starts,
    };
    this.#open.set(execId, { id, options });
    try {
      // Wait until the exec processes that an earlier agent left in this container are gone. Otherwise, a
      // command that is retried after an agent restart could run alongside its first attempt.
      await untilAborted(this.#leftovers.ended(id), signal);
      const resumed = isResident(options) ? await this.#resumeResident(id, options, context) : undefined;
      const session = resumed ?? await startExec(id, options, context);
      this.#track(execId, session);
      return session;
    } catch (error) {
      this.#open.delete(execId);
      if (!signal?.aborted || error instanceof RuntimeError) throw error;
      throw cannot(`exec in "${id}"`, "canceled", "canceled", { cause: error });
    }
  }

  /**
   * Runs `work` while no exec process is starting in the container. Throws `canceled` if `signal` aborts
   * while waiting for the lock.
   */
  betweenStarts(id: string, work: () => Promise<void>, signal: AbortSignal): Promise<void> {
    return this.#starts.run(id, work, { signal });
  }

  /**
   * Kills all exec processes, except for detached ones and the residents, which the next agent
   * resumes.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#leftovers[Symbol.asyncDispose]();
    await Promise.all(
      [...this.#open.values()].map(({ options, session }) =>
        isResident(options) || options.isDetached ? session?.detach() : session?.[Symbol.asyncDispose]()
      ),
    );
  }

  /**
   * Returns the resident that an earlier agent left in the container, if it still runs with the same arguments.
   * Otherwise kills that resident.
   */
  async #resumeResident(
    id: string,
    options: ExecOptions,
    context: ExecContext,
  ): Promise<ExecSession | undefined> {
    const resident = this.#leftovers.takeResident(id, prefixOf(options));
    if (resident === undefined) return undefined;
    const { execId, key } = resident;
    const { root, log } = this.#options;
    try {
      const directory = `${root}/${id}/${execId}`;
      const session = key === residentKey(options) &&
        await resumeResident(id, { ...context, execId, directory });
      if (session) return session;
    } catch (error) {
      log.debug("cannot resume a process of an earlier agent", { id, error: String(error) });
    }
    await this.#leftovers.end(id, execId);
  }

  #track(execId: string, session: ExecSession): void {
    const open = this.#open.get(execId)!;
    const { id, options: { healthCheck, isDetached, signal } } = open;
    open.session = session;
    if (healthCheck) {
      this.#kill(this.#checks.get(id));
      this.#checks.set(id, session);
    }
    const kill = () => this.#kill(session);
    if (signal?.aborted) kill();
    else if (!isDetached) signal?.addEventListener("abort", kill, { once: true });
    void session.finished.then(() => {
      signal?.removeEventListener("abort", kill);
      this.#open.delete(execId);
      if (this.#checks.get(id) === session) this.#checks.delete(id);
    });
  }

  #kill(session: ExecSession | undefined): void {
    session?.[Symbol.asyncDispose]().catch((error) =>
      this.#options.log.warn("cannot stop a process that exec started", { error: String(error) })
    );
  }
}

function prefixOf({ isHelper, healthCheck, endsGroup }: ExecOptions): string {
  if (isHelper) return HELPER_PREFIX;
  return healthCheck ? CHECK_PREFIX : endsGroup ? GROUP_PREFIX : "exec-";
}
