import { existsSync } from "node:fs";
import { sleep } from "../lib/async.ts";
import { ignoreMissing, unlessMissing } from "../lib/files.ts";

/**
 * Maximum number of bytes that are read from a file that the supervisor script has written. The rest is
 * ignored.
 */
export const MAX_REPORT_BYTES = 8_192;

/** How often to check whether a process has started in the guest, in milliseconds. */
const POLL_MS = 20;

/** Resource usage of a container, as its guest reports it every two seconds. */
export interface GuestUsage {
  /** Memory usage without cached files, in bytes. */
  memoryBytes: number;
  pids: number;
  oomKills: number;
}

/**
 * The directory through which the agent and supervisor.sh communicate; the script sees it as `/state`. It is
 * in memory, and outlives both. Only the host's root can create files in it. The files' content comes from
 * the guest, so it is not trusted.
 */
export class VmState {
  constructor(readonly dir: string) {}

  /** Creates a file that only the supervisor can read and write. */
  create(name: string, text = ""): void {
    // Give the file the same owner as the parent directory: the host user that is root in the container of
    // the virtual machine monitor.
    const { uid, gid } = Deno.statSync(`${this.dir}/..`);
    Deno.writeTextFileSync(`${this.dir}/${name}`, text, { mode: 0o600, createNew: true });
    Deno.chownSync(`${this.dir}/${name}`, uid, gid);
  }

  /** Removes the files of a process. Idempotent. */
  async removeProcess(name: string): Promise<void> {
    for (const kind of ["json", "start"]) {
      await Deno.remove(`${this.dir}/${name}.${kind}`).catch(ignoreMissing);
    }
  }

  /**
   * Waits for the start of a process in the guest. Returns undefined if the process has started, and
   * otherwise the reason why it has not. `pid` is the host pid of the supervisor script that stands in for
   * the process.
   */
  async startFailure(
    name: string,
    { pid, timeoutMs, signal }: { pid: number; timeoutMs: number; signal?: AbortSignal },
  ): Promise<string | undefined> {
    for (const endMs = performance.now() + timeoutMs; performance.now() < endMs;) {
      const hasEnded = !existsSync(`/proc/${pid}`);
      const [line] = this.#lines(`${name}.start`);
      if (line !== undefined) return line === "started" ? undefined : line.replace(/^failed /, "");
      if (hasEnded) return "the connection to the guest was closed";
      await sleep(POLL_MS, signal);
    }
    return `the guest did not respond within ${Math.round(timeoutMs / 1000)} s`;
  }

  /**
   * Makes the supervisor script, which stands in for the guest's main process, forward the next signal that
   * it receives as SIGKILL. Returns false if the guest has not started its main process.
   */
  requestKill(): boolean {
    const path = `${this.dir}/kill`;
    if (this.#lines("main.start")[0] !== "started" || !existsSync(path)) return false;
    // Extend the file with a truncate, which unlike a write needs no free space.
    Deno.truncateSync(path, 1);
    return true;
  }

  /** Returns the last lines of output from the guest's console and the VMM. */
  console(): string[] {
    return this.#lines("console").filter((line) => line !== "");
  }

  /** Returns the guest's last usage report, or undefined if there is none or it is malformed. */
  usage(): GuestUsage | undefined {
    const numbers = /^(\d{1,15}) (\d{1,7}) (\d{1,9})$/.exec(this.#lines("usage")[0] ?? "")?.slice(1).map(
      Number,
    );
    return numbers && { memoryBytes: numbers[0], pids: numbers[1], oomKills: numbers[2] };
  }

  /**
   * Returns the status of the virtual machine's latest suspend or resume order, as suspend.sh has written it.
   * Returns undefined if there is none yet.
   */
  suspension(): { order: string; state: string; reason: string } | undefined {
    const [, order, state, reason] = /^(\S+) (\S+) (.*)$/.exec(this.#lines("suspension")[0] ?? "") ?? [];
    return order === undefined ? undefined : { order, state, reason: reason.trim() };
  }

  /** Returns the complete lines at the beginning of a file, with everything but printable ASCII removed. */
  #lines(name: string): string[] {
    using file = unlessMissing(() => Deno.openSync(`${this.dir}/${name}`));
    if (file === undefined) return [];
    const buffer = new Uint8Array(MAX_REPORT_BYTES);
    const text = new TextDecoder().decode(buffer.subarray(0, file.readSync(buffer) ?? 0));
    return text.replace(/[^\n -~]/g, "").split("\n").slice(0, -1);
  }
}
