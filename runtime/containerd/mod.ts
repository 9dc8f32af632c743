/**
 * Access to containerd: a typed gRPC client (`client.ts`), error conversion and retries, and the stream of
 * task events (`events.ts`). {@linkcode ContainerdSupervisor} finds a running containerd, or starts a private
 * instance (`private_containerd.ts`) and restarts that instance whenever it exits.
 */

import { sleep } from "../lib/async.ts";
import { backoffMs } from "../lib/backoff.ts";
import { signalProcess } from "../lib/command.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { type Log, onFailure } from "../lib/log.ts";
import { ContainerdClient } from "./client.ts";
import { makeDirectory, writeAtomically } from "../lib/files.ts";
import { repeat } from "../lib/repeat.ts";
import { type ContainerdProcess, PrivateContainerd, readIfThere } from "./private_containerd.ts";
import { moveToCgroup, removeIfEmpty } from "./shim_cgroup.ts";
import { probe, waitUntilReady } from "./retries.ts";

export interface ContainerdSupervisorOptions {
  /** Socket of an existing containerd, used if it responds. */
  socket: string;
  namespace: string;
  /** Data directory of the private containerd: images, snapshots, records and socket. */
  dataDir: string;
  /** Directory for the private containerd's runtime state, which a reboot invalidates. */
  stateDir: string;
  log: Log;
  /** Name or path of the containerd program; `containerd` by default. */
  binary?: string;
  /**
   * Environment variable PATH of the private containerd, which uses it to find shims and OCI runtimes. By default the PATH of this
   * process.
   */
  path?: string;
  /**
   * Name of a top-level cgroup for the private containerd and its shims. By default they stay in this
   * process's cgroup.
   */
  cgroup?: string;
  /** How long to wait for containerd to start, in milliseconds; {@linkcode START_TIMEOUT_MS} by default. */
  startTimeoutMs?: number;
}

/** Description of the containerd that the agent uses. */
export interface ContainerdInfo {
  socket: string;
  /** Whether this containerd is a private instance that the agent manages. */
  isPrivate: boolean;
  version: string;
  /** `overlayfs`, or `native` if the kernel or file system does not support overlayfs. */
  snapshotter: string;
  /** The snapshotter's directory, which contains all layers. */
  snapshotsDir: string;
}

/**
 * Default timeout for containerd to start, in milliseconds. It is long because containerd needs more than 30
 * s on a machine that gives it less than 1% of a core, and a retry would be just as slow. If a containerd
 * that the agent has started exits, that is noticed at once, without this timeout.
 */
export const START_TIMEOUT_MS = 120_000;

/** Name of the file in the data directory that has the socket of an external containerd. */
export const EXTERNAL_FILE = "external-containerd";

/** Oldest supported release of containerd: major and minor version. */
const MIN_VERSION = [1, 6] as const;

/** Exponential backoff between restarts of a private containerd, in milliseconds. */
const RESTART_BACKOFF = { firstMs: 50, maxMs: 30_000 };

/** Uptime of a private containerd after which the restart backoff is reset, in milliseconds. */
const STEADY_MS = 60_000;

/** How often to check the size of containerd's log, in milliseconds. */
const LOG_CHECK_MS = 60_000;

const SNAPSHOTTER_TYPE = "io.containerd.snapshotter.v1";
const SNAPSHOTTERS = ["overlayfs", "native"];

/**
 * Connects the agent to containerd. Uses, in order of preference, the private instance that an earlier agent started, an existing
 * containerd on the given socket, or a new private instance. Restarts a private instance whenever it exits. Containers keep running
 * while containerd or the agent is down.
 */
export class ContainerdSupervisor implements AsyncDisposable {
  readonly #options: ContainerdSupervisorOptions;
  readonly #stopped = new AbortController();
  readonly #private: PrivateContainerd;
  readonly #privateSocket: string;
  /**
   * Path of a file that records the socket of an external containerd, if this node's containers are in that
   * containerd.
   */
  readonly #externalFile: string;
  #process?: ContainerdProcess;
  #supervising?: Promise<void>;
  #info?: ContainerdInfo;
  #restarts = 0;
  #isRestarting = false;

  constructor(options: ContainerdSupervisorOptions) {
    this.#options = options;
    this.#externalFile = `${options.dataDir}/${EXTERNAL_FILE}`;
    // The socket for the agent's own containerd. Use the configured socket only if it is in the data
    // directory, because a socket elsewhere may belong to another program's containerd.
    this.#privateSocket = options.socket.startsWith(`${options.dataDir}/`)
      ? options.socket
      : `${options.dataDir}/containerd.sock`;
    this.#private = new PrivateContainerd({
      dataDir: options.dataDir,
      stateDir: options.stateDir,
      socket: this.#privateSocket,
      binary: options.binary ?? "containerd",
      path: options.path ?? Deno.env.get("PATH") ?? "",
    });
  }

  /** Number of restarts of the private containerd. */
  get restarts(): number {
    return this.#restarts;
  }

  /** Process id of the private containerd; undefined while none runs. */
  get pid(): number | undefined {
    return this.#process?.hasEnded ? undefined : this.#process?.pid;
  }

  /**
   * Kills a hung private containerd, so that the supervisor restarts it. Does nothing while a restart is
   * still in progress.
   */
  kill(): void {
    const { pid } = this;
    if (pid === undefined || this.#isRestarting) return;
    this.#options.log.warn("containerd does not respond, killing it", { pid });
    signalProcess(pid, "SIGKILL");
  }

  /** Describes the containerd in use. Throws an Error before {@linkcode start}. */
  get info(): ContainerdInfo {
    if (this.#info === undefined) throw new Error("ContainerdSupervisor is not started");
    return this.#info;
  }

  /**
   * Finds or starts containerd. Throws a RuntimeError on failure. Its code is `precondition` if containerd's version is too old.
   */
  async start(signal?: AbortSignal): Promise<ContainerdInfo> {
    const scope = AbortSignal.any([this.#stopped.signal, ...(signal ? [signal] : [])]);
    const adopted = await this.#private.running();
    if (adopted === undefined) {
      await using client = this.#client(this.#options.socket);
      if (await this.#isExternal(client, scope)) {
        this.#info = await this.#inspect(client, { isPrivate: false, signal: scope });
        await this.#noteExternal(client.socket);
        return this.#info;
      }
    }
    this.#process = adopted ?? await this.#startPrivate();
    try {
      await using client = this.#client(this.#privateSocket);
      await this.#waitUntilReady(this.#process, client, scope);
      this.#info = await this.#inspect(client, { isPrivate: true, signal: scope });
    } catch (error) {
      await this.#private.stop(this.#process);
      throw error;
    }
    this.#supervising = this.#supervise(this.#process);
    return this.#info;
  }

  /**
   * Reports whether an external containerd serves the socket. If an earlier agent used that containerd, then
   * this node's containers are there, so this waits for a response, and throws `timeout` if none comes.
   */
  async #isExternal(client: ContainerdClient, signal: AbortSignal): Promise<boolean> {
    if (await readIfThere(this.#externalFile) !== client.socket) {
      return await probe(client, signal) !== undefined;
    }
    await waitUntilReady(client, { timeoutMs: this.#options.startTimeoutMs ?? START_TIMEOUT_MS, signal });
    return true;
  }

  /**
   * If `socket` belongs to a containerd that the agent does not run itself, writes the socket's path to the
   * data directory, to remember where this node's containers are.
   */
  async #noteExternal(socket: string): Promise<void> {
    if (socket === this.#privateSocket || await readIfThere(this.#externalFile) === socket) return;
    await makeDirectory(this.#options.dataDir, { mode: 0o711 });
    await writeAtomically(this.#externalFile, socket);
  }

  /** Stops a private containerd. Its containers keep running, and the next agent takes them over. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopped.abort();
    await this.#supervising;
    if (this.#process !== undefined) await this.#private.stop(this.#process);
    if (this.#options.cgroup !== undefined) await removeIfEmpty(this.#options.cgroup);
  }

  async #startPrivate(): Promise<ContainerdProcess> {
    const { cgroup, log } = this.#options;
    const process = await this.#private.start();
    if (cgroup === undefined) return process;
    await moveToCgroup(process.pid, cgroup).catch((error) =>
      log.warn("cannot move containerd out of the agent's cgroup", { error: reasonOf(error) })
    );
    return process;
  }

  /**
   * Restarts the private containerd whenever it exits, and limits the size of its log. Runs until disposal.
   */
  async #supervise(first: ContainerdProcess): Promise<void> {
    const { log } = this.#options;
    const onError = onFailure(log).warn("cannot truncate containerd's log");
    using _bounding = repeat(() => this.#private.boundLog(), { everyMs: LOG_CHECK_MS, onError });
    const { signal } = this.#stopped;
    const stopped = new Promise<void>((resolve) => signal.addEventListener("abort", () => resolve()));
    let process: ContainerdProcess | undefined = first;
    let startedMs = performance.now();
    for (let retries = 0;; retries++) {
      await Promise.race([process?.ended, stopped]);
      if (signal.aborted) return;
      if (performance.now() - startedMs > STEADY_MS) retries = 0;
      const pauseMs = backoffMs(retries, RESTART_BACKOFF);
      log.warn("containerd exited, restarting it", { pid: process?.pid, pauseMs });
      await sleep(pauseMs, signal).catch(() => {});
      if (signal.aborted) return;
      startedMs = performance.now();
      this.#restarts++;
      this.#isRestarting = true;
      process = await this.#restart();
      this.#isRestarting = false;
    }
  }

  async #restart(): Promise<ContainerdProcess | undefined> {
    try {
      this.#process = await this.#startPrivate();
      await using client = this.#client(this.#privateSocket);
      await this.#waitUntilReady(this.#process, client, this.#stopped.signal);
      return this.#process;
    } catch (error) {
      if (!this.#stopped.signal.aborted) {
        this.#options.log.error("cannot restart containerd", {
          error: error instanceof Error ? error.message : error,
        });
        if (this.#process !== undefined) await this.#private.stop(this.#process);
      }
      return undefined;
    }
  }

  /** Waits until containerd responds. If the start fails, the error contains the end of containerd's log. */
  async #waitUntilReady(
    process: ContainerdProcess,
    client: ContainerdClient,
    signal: AbortSignal,
  ): Promise<void> {
    const dead = new AbortController();
    let isWaiting = true;
    void process.ended.then(() => isWaiting && dead.abort());
    try {
      await waitUntilReady(client, {
        timeoutMs: this.#options.startTimeoutMs ?? START_TIMEOUT_MS,
        signal: AbortSignal.any([signal, dead.signal]),
      });
    } catch (error) {
      if (signal.aborted) throw cannot("start containerd", "canceled", "canceled", { cause: signal.reason });
      const reason = dead.signal.aborted ? "it ended" : "it does not respond";
      const why = `${reason}; ${this.#private.logFile} ends with: ${await this.#private.logTail()}`;
      throw cannot("start containerd", "failed", why, { cause: error });
    } finally {
      isWaiting = false;
    }
  }

  #client(socket: string): ContainerdClient {
    return new ContainerdClient({ socket, namespace: this.#options.namespace });
  }

  /**
   * Returns version and snapshotter of the running containerd. Throws `precondition` if the version is too
   * old or a plug-in is missing.
   */
  async #inspect(
    client: ContainerdClient,
    options: { isPrivate: boolean; signal: AbortSignal },
  ): Promise<ContainerdInfo> {
    const { isPrivate, signal } = options;
    const { socket } = client;
    const { version } = await client.version.version({}, { signal });
    const { plugins } = await client.introspection.plugins({}, { signal });
    const refuse = (reason: string) =>
      cannot(`use containerd ${version} at "${socket}"`, "precondition", reason);
    if (!isSupported(version)) throw refuse(`${MIN_VERSION.join(".")} or newer is needed`);
    const loaded = new Set(plugins.filter((p) => p.initErr === undefined).map((p) => `${p.type}/${p.id}`));
    if (!loaded.has("io.containerd.runtime.v2/task")) throw refuse("it has no runtime plug-in");
    const snapshotter = SNAPSHOTTERS.find((name) => loaded.has(`${SNAPSHOTTER_TYPE}/${name}`));
    if (snapshotter === undefined) throw refuse(`it has none of the snapshotters ${SNAPSHOTTERS.join(", ")}`);
    if (snapshotter !== SNAPSHOTTERS[0]) {
      this.#options.log.warn("overlayfs can't be used: each container gets a full copy of its image", {
        snapshotter,
      });
    }
    const { exports } = plugins.find(({ id, type }) => type === SNAPSHOTTER_TYPE && id === snapshotter)!;
    return { socket, isPrivate, version, snapshotter, snapshotsDir: exports.root ?? "" };
  }
}

/** Reports whether a containerd version is supported. Accepts versions that cannot be parsed. */
export function isSupported(version: string): boolean {
  const parts = /^v?(\d+)\.(\d+)/.exec(version);
  if (parts === null) return true;
  const [major, minor] = [Number(parts[1]), Number(parts[2])];
  return major > MIN_VERSION[0] || (major === MIN_VERSION[0] && minor >= MIN_VERSION[1]);
}
