import { createHash } from "node:crypto";
import { closeSync, constants, existsSync, fstatSync, openSync, writeSync } from "node:fs";
import type { RamFile } from "../contract/container_options.ts";
import { sleep } from "../lib/async.ts";
import { reasonOf } from "../lib/errors.ts";
import { fileIdentity } from "./boot_files.ts";
import type { VmState } from "./state.ts";

/**
 * Maximum number of files in the volumes and bind mounts of a virtual machine that can be suspended. Each
 * wake-up checks all files for changes. A virtual machine with more files is stopped instead.
 */
export const MAX_WATCHED_FILES = 100_000;

/**
 * How often to check for the supervisor script's answer to a request to suspend or resume a guest, in
 * milliseconds.
 */
const POLL_MS = 10;

/**
 * The inputs that a container gets again at each start: in-memory files, and environment variables as
 * `KEY=value`.
 */
export interface StartInputs {
  files?: readonly RamFile[];
  env?: readonly string[];
}

/**
 * The programs and settings with which a virtual machine was started. After a suspension, it can resume only
 * if they are unchanged.
 */
export interface Origin {
  /** Why the virtual machine cannot be suspended; absent if it can. */
  obstacle?: string;
  /** Size of the guest's RAM, in bytes. */
  memoryBytes?: number;
  /** Fingerprints of the executables of the VMM and virtiofsd, by path. */
  programs: Record<string, string | undefined>;
  /**
   * Hashes of the inputs with which the virtual machine was started, such as its environment variables. See
   * {@linkcode StartInputs}.
   */
  inputs: string[];
}

export interface OrderOptions {
  /** Host pid of the supervisor script. */
  pid: number;
  timeoutMs: number;
  signal?: AbortSignal;
}

/**
 * Returns a fingerprint of the programs and inputs with which a virtual machine is starting. It is used later
 * to check whether the machine can resume after a suspension.
 */
export function originOf(programs: readonly string[], inputs: StartInputs): Origin {
  return {
    programs: Object.fromEntries(programs.map((path) => [path, fileIdentity(path) ?? ""])),
    inputs: hashesOf(inputs),
  };
}

/**
 * Returns the reason why a virtual machine must boot instead of resuming, given the current `inputs`. Returns
 * undefined if nothing has changed since it started.
 */
export function changeSince(origin: Origin, inputs: StartInputs = {}): string | undefined {
  if (Object.entries(origin.programs).some(([path, identity]) => fileIdentity(path) !== identity)) {
    return "QEMU or virtiofsd has changed";
  }
  return hashesOf(inputs).every((hash) => origin.inputs.includes(hash)) ? undefined : "a secret has changed";
}

/**
 * The agent's side of suspend.sh, for one virtual machine. All state is in files, so the next agent can
 * continue.
 */
export class Suspension {
  readonly #state: VmState;
  /**
   * File with the record of how the virtual machine was started. It is outside the supervisor's directory, so
   * that the supervisor cannot modify it.
   */
  readonly #originPath: string;

  constructor(state: VmState) {
    this.#state = state;
    this.#originPath = `${state.dir}/../origin.json`;
  }

  /**
   * Creates the files that are needed to suspend a newly started virtual machine later: its suspension state,
   * and a record of how it was started.
   */
  prepare(origin: Origin): void {
    this.#state.create("suspension");
    Deno.writeTextFileSync(this.#originPath, JSON.stringify(origin), { mode: 0o600 });
  }

  /**
   * Whether the guest is not running although its task is. True from the start of a suspension until the
   * guest has resumed.
   */
  get isSuspended(): boolean {
    return (this.#state.suspension()?.state ?? "awake") !== "awake";
  }

  /** Size of the guest's RAM in bytes, or zero if it is unknown. */
  get memoryBytes(): number {
    return this.#origin().memoryBytes ?? 0;
  }

  /**
   * Suspends the guest to a file within the given size limit. Returns undefined on success, and otherwise the
   * reason why the guest was not suspended. Idempotent.
   */
  async suspend(
    { roomBytes, ...options }: OrderOptions & { roomBytes: number },
  ): Promise<string | undefined> {
    const origin = this.#origin();
    const freeMiB = Math.max(0, Math.floor(roomBytes / 2 ** 20));
    return origin.obstacle ?? changeSince(origin) ??
      await this.#order(["suspend", `${freeMiB}`], { ...options, wanted: "suspended" });
  }

  /**
   * Resumes the guest. Returns undefined on success, and otherwise the reason why the saved memory is lost.
   * Idempotent.
   */
  async resume(options: OrderOptions & StartInputs): Promise<string | undefined> {
    return changeSince(this.#origin(), options) ??
      await this.#order(["resume"], { ...options, wanted: "awake" });
  }

  #origin(): Origin {
    if (existsSync(this.#originPath)) return JSON.parse(Deno.readTextFileSync(this.#originPath));
    return { obstacle: "there is no record of how it was started", programs: {}, inputs: [] };
  }

  async #order(
    [verb, ...args]: string[],
    { pid, timeoutMs, signal, wanted }: OrderOptions & { wanted: string },
  ): Promise<string | undefined> {
    const order = crypto.randomUUID();
    try {
      sendEvent(pid, [verb, order, ...args].join(" "));
    } catch (error) {
      return `its supervisor cannot be reached (${reasonOf(error)})`;
    }
    for (const endMs = performance.now() + timeoutMs; performance.now() < endMs;) {
      await sleep(POLL_MS, signal);
      const answer = this.#state.suspension();
      if (answer?.order === order && answer.state !== "busy") {
        return answer.state === wanted ? undefined : answer.reason;
      }
      if (!existsSync(`/proc/${pid}`)) return "its virtual machine has exited";
    }
    return `it did not ${verb} within ${Math.round(timeoutMs / 1000)} s`;
  }
}

/**
 * Writes a line to a supervisor's event FIFO. The VMM's container could replace that file, so its type is
 * checked. The directory is a mount point and cannot be replaced.
 */
function sendEvent(pid: number, line: string): void {
  const { O_WRONLY, O_NONBLOCK, O_NOFOLLOW } = constants;
  const fd = openSync(`/proc/${pid}/root/run/events`, O_WRONLY | O_NONBLOCK | O_NOFOLLOW);
  try {
    if (!fstatSync(fd).isFIFO()) throw new Error("its command queue is not a FIFO");
    writeSync(fd, `${line}\n`);
  } finally {
    closeSync(fd);
  }
}

function hashesOf({ files = [], env = [] }: StartInputs): string[] {
  const hash = (name: string, data: Uint8Array | string) =>
    createHash("sha256").update(`${name}\0`).update(data).digest("hex");
  return [...files.map(({ target, data }) => hash(target, data)), ...env.map((entry) => hash("", entry))];
}
