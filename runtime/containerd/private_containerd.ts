import { spawn } from "node:child_process";
import { closeSync, openSync, readdirSync } from "node:fs";
import process from "node:process";
import { sleepUnref } from "../lib/async.ts";
import { signalProcess } from "../lib/command.ts";
import { cannot, isDiskFull, reasonOf } from "../lib/errors.ts";
import { makeDirectory, overwriteFile } from "../lib/files.ts";

export interface PrivateContainerdOptions {
  dataDir: string;
  stateDir: string;
  socket: string;
  /** Name or path of the containerd program. */
  binary: string;
  /** Value of PATH in the environment of the containerd process. */
  path: string;
}

const CONFIG_FLAG = "--config";

/** Time between SIGTERM and SIGKILL when containerd is stopped, in milliseconds. */
const STOP_GRACE_MS = 10_000;

/**
 * How often to check whether a containerd that an earlier agent started is still running, in milliseconds.
 */
const LIVENESS_INTERVAL_MS = 200;

/** How much of containerd's log to include in the error of a failed start, in characters. */
const LOG_TAIL_BYTES = 2_000;

/** Size above which containerd's log is rotated, in bytes. */
export const MAX_LOG_BYTES = 8 << 20;

/** A containerd process, started by this agent or an earlier one. */
export interface ContainerdProcess {
  readonly pid: number;
  /** Resolves when the process has exited. */
  readonly ended: Promise<void>;
  /** Whether the process has exited. The pid may then be reused by another process. */
  readonly hasEnded: boolean;
}

/**
 * The agent's private containerd process, with its configuration, log and pid file. It runs in its own session, so it keeps running
 * when the agent exits. The next agent finds it by its pid file.
 */
export class PrivateContainerd {
  readonly #options: PrivateContainerdOptions;
  readonly #configFile: string;
  readonly #pidFile: string;
  readonly logFile: string;

  constructor(options: PrivateContainerdOptions) {
    const dir = `${options.dataDir}/containerd`;
    this.#options = options;
    this.#configFile = `${dir}/config.toml`;
    this.#pidFile = `${dir}/containerd.pid`;
    this.logFile = `${dir}/containerd.log`;
  }

  /** Returns the private containerd that an earlier agent started, if it still runs. */
  async running(): Promise<ContainerdProcess | undefined> {
    const noted = Number(await readIfThere(this.#pidFile));
    if (this.#isOurs(noted)) return containerdProcess(noted, this.#endOf(noted));
    if (await readIfThere(this.#configFile) === undefined) return undefined; // Without a configuration file, no agent has ever started a private containerd.
    // Search all processes for containerd, because the earlier agent may have been killed before it wrote the
    // pid file.
    for (const pid of readdirSync("/proc").map(Number)) {
      if (!this.#isOurs(pid)) continue;
      await this.#note(pid);
      return containerdProcess(pid, this.#endOf(pid));
    }
    return undefined;
  }

  /** Writes the configuration and starts the process. Throws `precondition` if the program does not exist. */
  async start(): Promise<ContainerdProcess> {
    const { dataDir, stateDir, socket, binary } = this.#options;
    const dir = `${dataDir}/containerd`;
    const config = containerdConfig({
      root: `${dir}/root`,
      state: `${stateDir}/containerd`,
      socket,
      opt: `${dir}/opt`,
    });
    let log: number;
    try {
      await makeDirectory(dir, { mode: 0o700 });
      await Deno.mkdir(stateDir, { recursive: true, mode: 0o711 });
      await overwriteFile(this.#configFile, config);
      log = openSync(this.logFile, "a", 0o600);
    } catch (error) {
      throw cannot(`start containerd in "${dir}"`, "precondition", reasonOf(error), { cause: error });
    }
    try {
      const started = await this.#spawn(binary, log);
      await this.#note(started.pid);
      return started;
    } finally {
      closeSync(log);
    }
  }

  /**
   * Sends SIGTERM, and SIGKILL after a grace period. Resolves once containerd has exited. Shims and
   * containers keep running.
   */
  async stop(running: ContainerdProcess): Promise<void> {
    if (running.hasEnded) return;
    signalProcess(running.pid, "SIGTERM");
    const timer = setTimeout(() => signalProcess(running.pid, "SIGKILL"), STOP_GRACE_MS);
    try {
      await running.ended;
    } finally {
      clearTimeout(timer);
    }
  }

  /** Returns the end of the log, to explain a failed start. */
  async logTail(): Promise<string> {
    const text = await readIfThere(this.logFile) ?? "";
    return text.slice(-LOG_TAIL_BYTES).trim();
  }

  /**
   * Rotates the log if it is larger than {@linkcode MAX_LOG_BYTES}: copies it to `.1` and truncates it. Throws Deno's
   * errors.
   */
  async boundLog(): Promise<void> {
    const size = await Deno.stat(this.logFile).then((info) => info.size, () => 0);
    if (size <= MAX_LOG_BYTES) return;
    // containerd opens its log in append mode, so after the truncation it continues at the start of the file.
    await Deno.copyFile(this.logFile, `${this.logFile}.1`);
    await Deno.truncate(this.logFile);
  }

  #spawn(binary: string, log: number): Promise<ContainerdProcess> {
    return new Promise((resolve, reject) => {
      const child = spawn(binary, [CONFIG_FLAG, this.#configFile, "--log-level", "warn"], {
        detached: true,
        env: { ...process.env, PATH: this.#options.path },
        stdio: ["ignore", log, log],
      });
      const ended = new Promise<void>((done) => child.once("exit", () => done()));
      child.once("error", (error) => {
        const missing = (error as { code?: string }).code === "ENOENT";
        const reason = missing
          ? `there is no program "${binary}" on the PATH; install containerd ` +
            "(Debian: apt-get install containerd runc) or name a running one with --containerd-socket"
          : error.message;
        const action = missing ? "start containerd" : `start containerd "${binary}"`;
        reject(cannot(action, "precondition", reason, { cause: error }));
      });
      child.once("spawn", () => {
        child.unref();
        resolve(containerdProcess(child.pid!, ended));
      });
    });
  }

  async #note(pid: number): Promise<void> {
    await overwriteFile(this.#pidFile, String(pid)).catch((error) => {
      if (!isDiskFull(error)) throw error; // Ignore a full disk. Without a pid file, `running()` finds the process by scanning /proc.
    });
  }

  /**
   * Reports whether the pid belongs to a running containerd that uses this instance's configuration file.
   * Synchronous for speed, because the agent may call it for every process on the machine at startup.
   */
  #isOurs(pid: number): boolean {
    if (!(pid > 1)) return false;
    try {
      const args = Deno.readTextFileSync(`/proc/${pid}/cmdline`).split("\0");
      const at = args.indexOf(CONFIG_FLAG);
      return at > 0 && args[at + 1] === this.#configFile;
    } catch (error) {
      if (isAbsent(error)) return false;
      throw error;
    }
  }

  async #endOf(pid: number): Promise<void> {
    for (;;) {
      try {
        if (!this.#isOurs(pid)) return;
      } catch {
        // Keep polling. A failed read, for example because of too many open files, does not mean that the
        // process has exited.
      }
      await sleepUnref(LIVENESS_INTERVAL_MS);
    }
  }
}

function containerdProcess(pid: number, ended: Promise<void>): ContainerdProcess {
  let hasEnded = false;
  return {
    pid,
    ended: ended.then(() => {
      hasEnded = true;
    }),
    get hasEnded() {
      return hasEnded;
    },
  };
}

export async function readIfThere(path: string): Promise<string | undefined> {
  try {
    return await Deno.readTextFile(path);
  } catch (error) {
    if (isAbsent(error)) return undefined;
    throw error;
  }
}

/** Reports whether a read failed because the file does not exist. */
function isAbsent(error: unknown): boolean {
  // If a process ends while its /proc file is read, the read fails with ESRCH, for which Deno has no error class.
  return error instanceof Deno.errors.NotFound || error instanceof Deno.errors.NotADirectory ||
    /ESRCH|os error 3\b/.test(reasonOf(error));
}

/** Maximum length of a unix socket path on Linux, in bytes (`sun_path` without the NUL). */
const MAX_SOCKET_PATH_BYTES = 107;

/** Paths of a private containerd, which the agent runs for itself. */
export interface ContainerdPaths {
  /** Directory for data that survives a reboot: images, snapshots and metadata. */
  root: string;
  /** Directory for runtime state that a reboot invalidates: OCI bundles and the state of the shims. */
  state: string;
  /** gRPC socket; containerd also opens `<socket>.ttrpc` for its shims. */
  socket: string;
  /** Directory for programs that `ctr install` adds; containerd creates it at every start. */
  opt: string;
}

/**
 * Returns the configuration file of a private containerd. Uses format version 2, because containerd 1.6 and 1.7 read it and 2.x
 * migrates it. Disables Kubernetes' CRI and plugins that write outside the given paths (NRI).
 */
export function containerdConfig(paths: ContainerdPaths): string {
  const bytes = new TextEncoder().encode(`${paths.socket}.ttrpc`).length;
  if (bytes > MAX_SOCKET_PATH_BYTES) {
    const reason = "its path may have " +
      `${MAX_SOCKET_PATH_BYTES - ".ttrpc".length} bytes and has ${
        bytes - ".ttrpc".length
      }; choose a shorter data dir`;
    throw cannot(`use containerd socket "${paths.socket}"`, "invalid", reason);
  }
  return `version = 2
root = ${JSON.stringify(paths.root)}
state = ${JSON.stringify(paths.state)}
disabled_plugins = [${DISABLED_PLUGINS.map((name) => JSON.stringify(name)).join(", ")}]

[grpc]
  address = ${JSON.stringify(paths.socket)}

[plugins."io.containerd.internal.v1.opt"]
  path = ${JSON.stringify(paths.opt)}
`;
}

/** Plugins to disable. Some exist only in some versions of containerd, which ignores unknown names. */
const DISABLED_PLUGINS = [
  "io.containerd.grpc.v1.cri",
  "io.containerd.cri.v1.images",
  "io.containerd.cri.v1.runtime",
  "io.containerd.podsandbox.controller.v1.podsandbox",
  "io.containerd.grpc.v1.sandbox-controllers",
  "io.containerd.nri.v1.nri",
  "io.containerd.snapshotter.v1.devmapper",
];
