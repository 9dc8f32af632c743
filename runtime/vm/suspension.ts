import { createHash } from "node:crypto";
import { closeSync, constants, existsSync, fstatSync, openSync, writeSync } from "node:fs";
import type { RamFile } from "../container_options.ts";
import { sleep } from "../lib/async.ts";
import { reasonOf } from "../lib/errors.ts";
import { fileIdentity } from "./boot_files.ts";
import type { VmState } from "./state.ts";

/**
 * Maximum number of files in the volumes and folders of a virtual machine that is suspended. Each wake checks all for changes.
 * With more files, it is stopped instead.
 */
export const MAX_WATCHED_FILES = 100_000;

/** Interval at which the answer to an order is checked, milliseconds. */
const POLL_MS = 10;

/** What a container gets anew at each start: files in memory, and environment variables as `KEY=value`. */
export interface StartInputs {
  files?: readonly RamFile[];
  env?: readonly string[];
}

/** What a virtual machine was started with. */
export interface Origin {
  /** Why it cannot be suspended; absent if it can. */
  obstacle?: string;
  /** Size of the guest's RAM. */
  memoryBytes?: number;
  /** Identities of the files of the VMM and virtiofsd, by path. */
  programs: Record<string, string | undefined>;
  /** Hashes of its {@linkcode StartInputs}. */
  inputs: string[];
}

export interface OrderOptions {
  /** Process id of the supervisor on the node. */
  pid: number;
  timeoutMs: number;
  signal?: AbortSignal;
}

/** Returns the origin of a virtual machine that starts now. */
export function originOf(programs: readonly string[], inputs: StartInputs): Origin {
  return {
    programs: Object.fromEntries(programs.map((path) => [path, fileIdentity(path) ?? ""])),
    inputs: hashesOf(inputs),
  };
}

/** Returns why a virtual machine must boot instead of resuming, if it would now start with `inputs`; undefined if nothing has changed. */
export function changeSince(origin: Origin, inputs: StartInputs = {}): string | undefined {
  if (Object.entries(origin.programs).some(([path, identity]) => fileIdentity(path) !== identity)) {
    return "QEMU or virtiofsd has changed";
  }
  return hashesOf(inputs).every((hash) => origin.inputs.includes(hash)) ? undefined : "a secret has changed";
}

/** The agent's side of suspend.sh, for one virtual machine. It has no state of its own, so the next agent continues. */
export class Suspension {
  readonly #state: VmState;
  /** Beside the supervisor's folder, which cannot reach it. */
  readonly #originPath: string;

  constructor(state: VmState) {
    this.#state = state;
    this.#originPath = `${state.dir}/../origin.json`;
  }

  /** Creates the files for a new task. */
  prepare(origin: Origin): void {
    this.#state.create("suspension");
    Deno.writeTextFileSync(this.#originPath, JSON.stringify(origin), { mode: 0o600 });
  }

  /** Whether the guest does not run although its task does: from the beginning of a suspension until it has resumed. */
  get isSuspended(): boolean {
    return (this.#state.suspension()?.state ?? "awake") !== "awake";
  }

  /** Size of the guest's RAM; zero if it is unknown. */
  get memoryBytes(): number {
    return this.#origin().memoryBytes ?? 0;
  }

  /** Suspends the guest to a file of less than `roomBytes`. Returns undefined, or why it has not. Idempotent. */
  async suspend(
    { roomBytes, ...options }: OrderOptions & { roomBytes: number },
  ): Promise<string | undefined> {
    const origin = this.#origin();
    const freeMiB = Math.max(0, Math.floor(roomBytes / 2 ** 20));
    return origin.obstacle ?? changeSince(origin) ??
      await this.#order(["suspend", `${freeMiB}`], { ...options, wanted: "suspended" });
  }

  /** Resumes the guest. Returns undefined, or why its memory is lost. Idempotent. */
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

/** Writes a line to a supervisor's queue of events. Its container can replace that file, but not its folder, which is a mount point. */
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
