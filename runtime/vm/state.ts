import { existsSync } from "node:fs";
import { sleep } from "../lib/async.ts";
import { ignoreMissing } from "../lib/files.ts";

/** Number of bytes that are read of a file that the supervisor has written. The rest is ignored. */
export const MAX_REPORT_BYTES = 8_192;

/** Interval at which a start is checked, milliseconds. */
const POLL_MS = 20;

/** Resource usage of a container, as its guest reports it every two seconds. */
export interface GuestUsage {
  /** Working set. */
  memoryBytes: number;
  pids: number;
  oomKills: number;
}

/**
 * The folder through which the agent and a supervisor talk, `/state` in supervisor.sh. It is in memory, and outlives both. Only the
 * node's root can create files in it. Their content comes from the guest, so it is not trusted.
 */
export class VmState {
  constructor(readonly dir: string) {}

  /** Creates a file that only the supervisor can read and write. */
  create(name: string, text = ""): void {
    // The parent belongs to the root of the VMM's container.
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
   * Waits for the start of a process. Returns undefined if it has started, and otherwise the reason. `pid` is that of the supervisor's
   * process on the node.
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

  /** Makes the supervisor pass its next signal on as SIGKILL. Returns false if the guest has not started its process. */
  requestKill(): boolean {
    const path = `${this.dir}/kill`;
    if (this.#lines("main.start")[0] !== "started" || !existsSync(path)) return false;
    // Unlike a write, this needs no free space.
    Deno.truncateSync(path, 1);
    return true;
  }

  /** Returns the last lines of the guest's console and of the VMM. */
  console(): string[] {
    return this.#lines("console").filter((line) => line !== "");
  }

  /** Returns the guest's last report; undefined if there is none, or if it is malformed. */
  usage(): GuestUsage | undefined {
    const numbers = /^(\d{1,15}) (\d{1,7}) (\d{1,9})$/.exec(this.#lines("usage")[0] ?? "")?.slice(1).map(
      Number,
    );
    return numbers && { memoryBytes: numbers[0], pids: numbers[1], oomKills: numbers[2] };
  }

  /** Returns the last answer of suspend.sh; undefined before the first. */
  suspension(): { order: string; state: string; reason: string } | undefined {
    const [, order, state, reason] = /^(\S+) (\S+) (.*)$/.exec(this.#lines("suspension")[0] ?? "") ?? [];
    return order === undefined ? undefined : { order, state, reason: reason.trim() };
  }

  /** Returns the complete lines at the beginning of a file, without anything but printable ASCII. */
  #lines(name: string): string[] {
    try {
      using file = Deno.openSync(`${this.dir}/${name}`);
      const buffer = new Uint8Array(MAX_REPORT_BYTES);
      const text = new TextDecoder().decode(buffer.subarray(0, file.readSync(buffer) ?? 0));
      return text.replace(/[^\n -~]/g, "").split("\n").slice(0, -1);
    } catch (error) {
      return ignoreMissing(error) ?? [];
    }
  }
}
