import { type ChildProcess, spawn } from "node:child_process";
import { closeSync, constants, existsSync, openSync, readSync, writeSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { moveToCgroup } from "../containerd/shim_cgroup.ts";
import { readCounters, readIfThere } from "../kernel/kernel_files.ts";
import { sleep } from "../lib/async.ts";
import { helperEnvironment, signalProcess } from "../lib/command.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { removeAll } from "../lib/files.ts";
import type { CopyContext } from "./context.ts";
import { parseStat } from "../lib/processes.ts";

/** The program that all storage daemons run. */
export const DAEMON_PROGRAM = "qemu-storage-daemon";
/** File descriptor number that the first of {@linkcode StartOptions.inherited} gets in the daemon. */
export const FIRST_INHERITED_FD = 3;
const SOCKET_DIR = "new";
/** Path at which an unprivileged daemon creates a socket; see {@linkcode Daemon.receiveSocket}. */
export const NEW_SOCKET = `${SOCKET_DIR}/socket`;
/** Timeout for a daemon to start or to exit, in milliseconds. */
const TIMEOUT_MS = 30_000;
/**
 * Minimum and maximum interval for polling a daemon's state, in milliseconds. Between these bounds, the
 * interval is a fraction of the time waited so far.
 */
const [MIN_POLL_MS, MAX_POLL_MS, POLL_SHARE] = [5, 250, 1 / 5];
/**
 * GnuTLS priority string that selects AES. By default, GnuTLS would choose ChaCha20 for a pre-shared key,
 * although processors accelerate AES.
 */
const CIPHERS = "NORMAL:-CIPHER-ALL:+AES-128-GCM";
/**
 * The Diffie-Hellman group ffdhe2048 of RFC 7919. Without a fixed group, a server searches for a prime at
 * each start, while writes are blocked.
 */
const DH_PARAMETERS = `-----BEGIN DH PARAMETERS-----
MIIBCAKCAQEA//////////+t+FRYortKmq/cViAnPTzx2LnFg84tNpWp4TZBFGQz
+8yTnc4kmz75fS/jY2MMddj2gbICrsRhetPfHtXV/WVhJDP1H18GbtCFY2VVPe0a
87VXE15/V8k1mE8McODmi3fipona8+/och3xWKE2rec1MKzKT0g6eXq8CrGCsyT7
YdEIqUuyyOP7uWrat2DX9GgdT0Kj3jlN9K5W7edjcrsZCwenyO4KbXCeAvzhzffi
7MA0BM0oNC9hkXL+nOmFg/+OTxIy7vKBg8P+OxtMb61zO7X8vC7CIAXFjvGDfRaD
ssbzSibBsu/6iGtCOGEoXJf//////////wIBAg==
-----END DH PARAMETERS-----
`;
/**
 * Pattern of the trace events that QEMU's NBD server logs just before it responds with an error. The exact
 * names depend on QEMU's version.
 */
const ERROR_EVENTS = "nbd_co_send_*_error";
/**
 * Settings that make glibc's allocator reuse the storage daemon's buffers, with thresholds in bytes. QEMU
 * allocates an aligned buffer per request, for which glibc would otherwise get new pages from the kernel each
 * time. glibc's caches of small chunks are disabled, because they keep freed buffers from merging and thus
 * from being reused.
 */
const KEEP_BUFFERS = {
  MALLOC_MMAP_THRESHOLD_: String(16 << 20),
  MALLOC_TRIM_THRESHOLD_: String(32 << 20),
  GLIBC_TUNABLES: "glibc.malloc.tcache_count=0:glibc.malloc.mxfast=0",
};
/** Options of setpriv(1) that drop all privileges. */
const NO_PRIVILEGES = ["--clear-groups", "--no-new-privs", "--inh-caps=-all", "--bounding-set=-all"];
/**
 * Last command-line options of an unprivileged daemon, which make it signal that it has started. They create
 * a QEMU monitor without input, which writes its greeting to the file `ready`. A pid file would not work,
 * because QEMU refuses to write one unless it can enter all directories above it.
 */
const GREET_WHEN_READY = ["--chardev", "file,id=ready,path=ready", "--monitor", "chardev=ready"];

/** A command-line option of qemu-storage-daemon and its value. An object value is passed as JSON. */
export type DaemonOption = readonly [name: string, value: string | object];

type DaemonContext = Pick<CopyContext, "dir" | "calls" | "inNetwork" | "daemonProgram" | "cgroup" | "log">;

interface DaemonProcess {
  pid: number;
  isStopped: boolean;
}

/** How a daemon runs. */
interface StartOptions {
  stopsOnError?: boolean;
  /**
   * User and group id as which the daemon runs, without capabilities and without permission to create files
   * in its directory. By default, the daemon runs as root.
   */
  user?: number;
  /** File descriptors that the daemon inherits, numbered from {@linkcode FIRST_INHERITED_FD}. */
  inherited?: readonly number[];
  signal?: AbortSignal;
}

/**
 * A QEMU storage daemon or helper process that serves a volume and outlives the agent. All state is in the
 * daemon's working directory, so any later agent can find it.
 *
 * A daemon that is started with `stopsOnError` stops instead of answering an NBD request with an error. QEMU
 * has no option for that. Instead, QEMU's trace event for the error is written to a pipe, and the kernel
 * stops the process as soon as that pipe has input. If a later QEMU renames the trace event, the workload
 * gets an I/O error, but never a false acknowledgement.
 */
export class Daemon {
  readonly dir: string;
  readonly #context: DaemonContext;
  readonly #pidFile: string;
  /** Cached content of the pid file. The content cannot change while the process runs. */
  #identity = "";

  constructor(context: DaemonContext, readonly name: string) {
    this.#context = context;
    this.dir = `${context.dir}/${name}`;
    this.#pidFile = `${this.dir}/pid-${bootId()}`;
  }

  /**
   * Whether the daemon has a pid file from the current boot. It has one from its start until it is removed,
   * even if its process has exited.
   */
  get wasStarted(): boolean {
    return existsSync(this.#pidFile);
  }

  /**
   * Starts the QEMU storage daemon, and resolves once it has applied `options`. Removes the daemon after a
   * failure.
   */
  start(options: readonly DaemonOption[], how: StartOptions): Promise<void> {
    return this.startProgram([
      this.#context.daemonProgram ?? DAEMON_PROGRAM,
      ...how.stopsOnError ? ["--trace", `enable=${ERROR_EVENTS},file=errors`] : [],
      ...options.flatMap((
        [name, value],
      ) => [`--${name}`, typeof value === "string" ? value : JSON.stringify(value)]),
      ...how.user === undefined ? [`--pidfile=${this.dir}/ready`] : GREET_WHEN_READY,
    ], how);
  }

  /**
   * Starts an arbitrary program as this daemon, and waits until it is ready. The program must signal
   * readiness by writing to the file `ready` in its working directory. To start QEMU, use {@linkcode start}.
   */
  async startProgram(command: readonly string[], { signal, ...how }: StartOptions = {}): Promise<void> {
    await Deno.mkdir(this.dir, { recursive: true, mode: 0o700 });
    let child: ChildProcess | undefined;
    let message = "";
    let hasEnded = false;
    try {
      this.#context.calls.makeFifo(`${this.dir}/errors`);
      await Deno.writeTextFile(`${this.dir}/ready`, "", { mode: 0o600 });
      if (how.user !== undefined) await this.#shareFiles(how.user);
      child = this.#spawn(command, how);
      child.stderr!.on("data", (text) => message += text);
      child.once("close", () => hasEnded = true);
      for (const beganMs = performance.now(); Deno.statSync(`${this.dir}/ready`).size === 0;) {
        if (hasEnded) throw new Error(message.trim().split("\n")[0].replace(/^.*}: /, "") || "it has exited");
        if (performance.now() - beganMs > TIMEOUT_MS) throw new Error("it did not become ready in time");
        await sleep(pollPauseMs(beganMs), signal);
      }
      await this.#protect(child.pid!);
    } catch (cause) {
      await this.remove();
      throw cannot(`start "${command[0]}"`, "failed", reasonOf(cause), { cause });
    } finally {
      // Discard the daemon's further error output. Otherwise, unauthenticated connections to the daemon could
      // make a log grow without limit.
      child?.stderr?.destroy();
      child?.unref();
    }
  }

  /**
   * Returns the daemon's process. Returns undefined only once the last thread has exited, so that the daemon
   * can write nothing more.
   */
  async process(): Promise<DaemonProcess | undefined> {
    const known = findProcess(this.#identity);
    if (known !== undefined) return known;
    this.#identity = await readIfThere(this.#pidFile);
    return findProcess(this.#identity);
  }

  /**
   * Returns the name of the error that has stopped the daemon, such as `ENOSPC`, or undefined if there was
   * none.
   */
  fault(): string | undefined {
    let fd: number | undefined;
    try {
      fd = openSync(`${this.dir}/errors`, constants.O_RDWR | constants.O_NONBLOCK);
      const buffer = new Uint8Array(512);
      const line = buffer.subarray(0, readSync(fd, buffer));
      // Write the daemon's error message back into the pipe that it was read from, so that the next call
      // finds it again. Storing it in a file could fail, because the disk may be full.
      writeSync(fd, line);
      return /\((E[A-Z]+)\)/.exec(new TextDecoder().decode(line))?.[1] ?? "EIO";
    } catch (error) {
      if (!["EAGAIN", "ENOENT"].includes((error as { code: string }).code)) throw error;
    } finally {
      if (fd !== undefined) closeSync(fd);
    }
  }

  /**
   * Connects to a Unix socket in the daemon's directory. Goes through /proc, because the directory's path may
   * be too long for a socket address.
   */
  async connect(socket: string): Promise<Deno.UnixConn> {
    const running = await this.process();
    if (running === undefined) {
      throw cannot(`reach "${this.dir}"`, "unavailable", "the storage daemon has exited");
    }
    return await Deno.connect({ transport: "unix", path: `/proc/${running.pid}/cwd/${socket}` });
  }

  /**
   * Lets an unprivileged daemon create {@linkcode NEW_SOCKET} while `create` runs, which may also start the
   * daemon. Then moves the socket to `name`, out of the daemon's reach, so that the daemon cannot redirect
   * the agent to another socket. Throws `failed` if the file is not a socket.
   */
  async receiveSocket(name: string, create: () => Promise<unknown>): Promise<void> {
    const dir = `${this.dir}/${SOCKET_DIR}`;
    const path = `${this.dir}/${name}`;
    await Deno.mkdir(dir);
    // Let other users write to the directory, so that the unprivileged daemon can create its socket there.
    // This is safe, because only the daemon's group can enter the parent directory.
    await Deno.chmod(dir, 0o703);
    await create();
    await Deno.chmod(dir, 0o700);
    if (!(await Deno.lstat(`${this.dir}/${NEW_SOCKET}`)).isSocket) {
      throw cannot(`use "${path}"`, "failed", "it is not a socket");
    }
    await Deno.rename(`${this.dir}/${NEW_SOCKET}`, path);
    await Deno.remove(dir);
  }

  /** Sends a signal to the daemon, if it is running. */
  async signal(signal: Deno.Signal): Promise<void> {
    const running = await this.process();
    if (running !== undefined) signalProcess(running.pid, signal);
  }

  /** Pauses the daemon with SIGSTOP, and waits until it has stopped. It continues when it gets SIGCONT. */
  async pause(): Promise<void> {
    await this.signal("SIGSTOP");
    await this.#until(async () => (await this.process())?.isStopped !== false);
  }

  /**
   * Kills the daemon, waits for it to exit, and deletes its directory. Throws `timeout` if the process hangs
   * in the kernel.
   */
  async remove(): Promise<void> {
    await this.signal("SIGKILL");
    await this.#until(async () => await this.process() === undefined);
    await removeAll(this.dir);
  }

  /**
   * Writes a pre-shared TLS key to the daemon's directory, and returns the properties of the QEMU object `id`
   * that uses the key.
   */
  async credentials(
    id: string,
    { key, endpoint }: { key: string; endpoint: "client" | "server" },
  ): Promise<object> {
    const dir = `${this.dir}/${id}`;
    await Deno.mkdir(dir, { recursive: true, mode: 0o700 });
    await Deno.writeTextFile(`${dir}/keys.psk`, `qemu:${key}\n`, { mode: 0o600 });
    if (endpoint === "server") await Deno.writeTextFile(`${dir}/dh-params.pem`, DH_PARAMETERS);
    return { "qom-type": "tls-creds-psk", id, endpoint, dir: id, priority: CIPHERS };
  }

  /**
   * Lets a group read the daemon's files, and write `errors` and `ready`. All files remain owned by root, so
   * the agent can still trust their paths.
   */
  async #shareFiles(group: number): Promise<void> {
    for (const name of [".", ...await readdir(this.dir, { recursive: true })]) {
      if (name === SOCKET_DIR) continue;
      const path = `${this.dir}/${name}`;
      const { isDirectory } = await Deno.stat(path);
      await Deno.chown(path, null, group);
      await Deno.chmod(path, isDirectory ? 0o710 : ["errors", "ready"].includes(name) ? 0o620 : 0o640);
    }
  }

  #spawn(
    command: readonly string[],
    { stopsOnError, user, inherited = [] }: StartOptions,
  ): ChildProcess {
    const { calls, inNetwork } = this.#context;
    const [program, ...args] = [
      ...user === undefined ? [] : ["setpriv", `--reuid=${user}`, `--regid=${user}`, ...NO_PRIVILEGES],
      ...command,
    ];
    // Open the FIFO that receives the daemon's error events. It is passed as the daemon's standard input, so
    // that it stays open for as long as the daemon runs.
    const errors = openSync(`${this.dir}/errors`, constants.O_RDONLY | constants.O_NONBLOCK);
    let child: ChildProcess | undefined;
    try {
      const settings = { detached: true, cwd: this.dir, env: { ...helperEnvironment(), ...KEEP_BUFFERS } };
      child = calls.asIoFlusher(() =>
        inNetwork(() =>
          spawn(program, args, { ...settings, stdio: [errors, "ignore", "pipe", ...inherited] })
        )
      );
      child.once("error", () => {}); // a failed spawn is detected by the missing pid
      if (child.pid === undefined) throw new Error("the program cannot be run");
      if (stopsOnError) calls.stopOnInput(errors, child.pid);
      const { startedAt } = parseStat(Deno.readTextFileSync(`/proc/${child.pid}/stat`));
      this.#identity = `${child.pid} ${startedAt}`;
      Deno.writeTextFileSync(this.#pidFile, this.#identity);
      return child;
    } catch (error) {
      child?.kill("SIGKILL");
      throw error;
    } finally {
      closeSync(errors);
    }
  }

  async #protect(pid: number): Promise<void> {
    const { cgroup, log } = this.#context;
    if (cgroup !== undefined) await moveToCgroup(pid, cgroup);
    await Deno.writeTextFile(`/proc/${pid}/oom_score_adj`, "-1000").catch((error) => {
      if (!(error instanceof Deno.errors.PermissionDenied)) throw error;
      log.info(
        "without CAP_SYS_RESOURCE, the kernel may kill a volume's storage daemon when memory runs out",
        { pid },
      );
    });
  }

  async #until(isDone: () => Promise<boolean>): Promise<void> {
    for (const beganMs = performance.now(); !await isDone(); await sleep(pollPauseMs(beganMs))) {
      if (performance.now() - beganMs > TIMEOUT_MS) {
        throw cannot(`stop "${this.dir}"`, "timeout", "its disk hangs");
      }
    }
  }
}

/** Returns the user-facing reason for a result of {@linkcode Daemon.fault}. */
export function faultReason(fault: string): string {
  return fault === "ENOSPC" ? "its disk is full" : `its disk fails (${fault})`;
}

let knownBootId: string | undefined;

/** Returns the random id of this boot of the machine. */
export function bootId(): string {
  return knownBootId ??= Deno.readTextFileSync("/proc/sys/kernel/random/boot_id").trim();
}

/**
 * Returns the process that a pid file identifies as `PID START_TIME`, or undefined if the process has exited.
 */
function findProcess(identity: string): DaemonProcess | undefined {
  const [pid, startedAt] = identity.split(" ");
  if (startedAt === undefined) return undefined;
  const stat = parseStat(readCounters(`/proc/${pid}/stat`));
  if (stat.startedAt !== startedAt || (stat.state === "Z" && stat.threads === 1)) return undefined;
  return { pid: Number(pid), isStopped: stat.state === "T" };
}

/**
 * Returns a polling interval that grows with the time waited. The agent has a higher priority than the
 * daemon, so on a slow machine frequent polls would starve the daemon.
 */
function pollPauseMs(beganMs: number): number {
  return Math.min(MAX_POLL_MS, Math.max(MIN_POLL_MS, POLL_SHARE * (performance.now() - beganMs)));
}
