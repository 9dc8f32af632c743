import { Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { AbortScope, untilAborted } from "../lib/async.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { Semaphore } from "../lib/locks.ts";
import type { Log } from "../lib/log.ts";
import { CHECK_PREFIX, GROUP_PREFIX, killGroup, removeDirectory, residentKeyIn } from "./exec.ts";
import { namesIn } from "./io_error.ts";
import { TaskProcess } from "./task_process.ts";

/** Number of containers whose leftover exec processes are killed concurrently in the background. */
const CONCURRENT_CLEAN_UPS = 4;

/** Timeout for a killed process to exit, and for deleting it, in milliseconds. */
const TIMEOUT_MS = 5_000;

const SIGKILL = 9;

export interface LeftoverExecsOptions {
  client: ContainerdClient;
  /** Directory with the FIFOs of exec processes, `<container id>/<exec id>/`. */
  root: string;
  log: Log;
}

/** The exec processes that an earlier agent left behind in one container. */
interface Leftovers {
  /** Exec ids of the processes to kill. */
  execIds: string[];
  ending?: Promise<void>;
  /** The container's residents, which are left running, by the prefixes of their exec ids. */
  residents: Map<string, { execId: string; key: string }>;
}

/**
 * Cleans up the exec processes that an earlier agent left behind. Kills them in the background, except for
 * the residents.
 */
export class LeftoverExecs implements AsyncDisposable {
  readonly #options: LeftoverExecsOptions;
  readonly #containers = new Map<string, Leftovers>();
  readonly #closing = new AbortController();
  #background?: Promise<unknown>;

  constructor(options: LeftoverExecsOptions) {
    this.#options = options;
  }

  /**
   * Finds the exec processes that an earlier agent has left behind, and starts killing them in the
   * background. Must be called before this agent starts any exec process.
   */
  start(): void {
    const { root } = this.#options;
    const places = new Semaphore(CONCURRENT_CLEAN_UPS);
    for (const id of namesIn(root)) {
      const found: Leftovers = { execIds: [], residents: new Map() };
      for (const execId of namesIn(`${root}/${id}`)) {
        const prefix = execId.slice(0, execId.indexOf("-") + 1);
        const key = found.residents.has(prefix) ? undefined : residentKeyIn(`${root}/${id}/${execId}`);
        if (key === undefined) found.execIds.push(execId);
        else found.residents.set(prefix, { execId, key });
      }
      this.#containers.set(id, found);
    }
    this.#background = Promise.all(
      [...this.#containers.keys()].map((id) => places.run(() => this.ended(id))),
    );
  }

  /**
   * Kills the leftover processes of one container now, ahead of the background queue. Resolves once they have
   * exited. Failures are logged.
   */
  async ended(id: string): Promise<void> {
    const found = this.#containers.get(id);
    if (found === undefined) return;
    await (found.ending ??= Promise.all(found.execIds.map((execId) => this.end(id, execId))).then(() => {}));
  }

  /**
   * Returns the resident with this prefix of its exec id that an earlier agent has left running in a container.
   * Later calls return undefined. The caller must resume or kill the resident.
   */
  takeResident(id: string, prefix: string): { execId: string; key: string } | undefined {
    const residents = this.#containers.get(id)?.residents;
    const resident = residents?.get(prefix);
    residents?.delete(prefix);
    return resident;
  }

  /**
   * Kills and deletes a leftover process. If that fails, logs the error, and keeps the process's directory so
   * that the next agent tries again.
   */
  async end(id: string, execId: string): Promise<void> {
    const { client, root, log } = this.#options;
    const { signal } = this.#closing;
    if (signal.aborted) return;
    try {
      await untilAborted(endProcess(new TaskProcess(client, id, { execId }), { signal, log }), signal);
      await removeDirectory(`${root}/${id}/${execId}`, log);
    } catch (error) {
      if (!signal.aborted) {
        log.warn("cannot stop a leftover exec process", { id, execId, error: reasonOf(error) });
      }
    }
  }

  /** Stops killing the leftover exec processes in the background. The next agent kills the remaining ones. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#background;
  }
}

async function endProcess(
  process: TaskProcess,
  { signal, log }: { signal: AbortSignal; log: Log },
): Promise<void> {
  const state = await process.state(signal);
  if (state === undefined) return;
  // Kill the process and wait for its exit only if it has started and not stopped. A process that was never
  // started would never report an exit.
  if (state.status !== Status.CREATED && state.status !== Status.STOPPED) {
    const endsGroup = [CHECK_PREFIX, GROUP_PREFIX].some((prefix) => process.execId.startsWith(prefix));
    if (endsGroup) await killGroup(process, { pid: state.pid, log });
    await process.kill(SIGKILL);
    using scope = new AbortScope([signal], { timeoutMs: TIMEOUT_MS });
    await process.wait(scope.signal);
  }
  await process.delete(TIMEOUT_MS).catch((error) => {
    // A timeout is harmless: the process has exited, but one of its children keeps the output open.
    if (!(error instanceof RuntimeError && error.code === "timeout")) throw error;
  });
}
