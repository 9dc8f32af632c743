import { dirname } from "node:path";
import type { Deadline } from "../../runtime/container/fence.ts";
import { writeAtomically } from "../../runtime/lib/files.ts";
import { DUE_RECORD, uptimeMs } from "../../runtime/mirror/heartbeat.ts";

const HOUR_MS = 3_600_000;

/** Writes the files from which the watchdog learns whether the copies of a volume answer. */
export class FakeHeartbeat {
  /** A deadline that does not pass during a test. */
  readonly deadline: Deadline;
  readonly #dir: string;

  constructor(stateDir: string, copyId: string) {
    this.#dir = `${stateDir}/mirrors/${copyId}`;
    this.deadline = { atMs: uptimeMs() + HOUR_MS, heartbeat: { copyId, leaseMs: 25_000 } };
  }

  answer(): Promise<void> {
    return this.#setDue(uptimeMs() + HOUR_MS);
  }

  /** Makes the heartbeat long overdue. */
  hang(): Promise<void> {
    return this.#setDue(uptimeMs() - 10_000);
  }

  /** Sets the number of sectors that the loop device has written. */
  setWritten(sectors: number): Promise<void> {
    return this.#write("stat", `0 0 0 0 0 0 ${sectors} 0 0\n`);
  }

  unmount(): Promise<void> {
    return Deno.remove(this.#dir, { recursive: true });
  }

  #setDue(atMs: number): Promise<void> {
    // The name of the loop device leads from /sys/block to the copy's directory.
    return this.#write(DUE_RECORD, `${Math.round(atMs / 10)} ../..${this.#dir}\n`);
  }

  async #write(name: string, text: string): Promise<void> {
    await Deno.mkdir(dirname(`${this.#dir}/${name}`), { recursive: true });
    await writeAtomically(`${this.#dir}/${name}`, text, { isVolatile: true });
  }
}
