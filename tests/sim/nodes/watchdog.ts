import { type Deadlines, type Fence, WAIT_SECONDS } from "../../../runtime/container/fence.ts";
import type { DataPath } from "./data_path.ts";
import { scheduler } from "./os/scheduler.ts";

/** Stands in for the shell script of `WatchdogFence`. */
export class Watchdog implements Fence {
  readonly #dataPath: DataPath;
  readonly #kill: (containerId: string) => void;
  #deadlines: Deadlines = new Map();

  constructor(dataPath: DataPath, kill: (containerId: string) => void) {
    this.#dataPath = dataPath;
    this.#kill = kill;
  }

  nowMs(): number {
    return scheduler.nowMs;
  }

  heartbeatSentMs(copyId: string): Promise<number | undefined> {
    return Promise.resolve(this.#dataPath.flowOf(copyId)?.heartbeatMs);
  }

  read(): Promise<Map<string, number>> {
    const earliest = this.#deadlines.entries().map(([id, all]) =>
      [id, Math.min(...all.map(({ atMs }) => atMs))] as const
    );
    return Promise.resolve(new Map(earliest));
  }

  set(deadlines: Deadlines): Promise<void> {
    this.#deadlines = new Map(deadlines);
    return Promise.resolve();
  }

  /** Enforces the deadlines whenever a second begins, until the calling process ends. */
  start(): void {
    setTimeout(() => {
      this.#enforce();
      this.start();
    }, Math.ceil(1_000 - this.nowMs() % 1_000));
  }

  /** Kills the containers whose leases have ended, and ends their mounts if those keep waiting. */
  #enforce(): void {
    for (const [id, deadlines] of this.#deadlines) {
      for (const { atMs, heartbeat: { copyId = "", leaseMs = 0 } = {} } of deadlines) {
        const flow = this.#dataPath.flowOf(copyId);
        const endMs = Math.max(atMs, (flow?.heartbeatMs ?? -Infinity) + leaseMs);
        const overdueMs = this.nowMs() - 1_000 * Math.floor(endMs / 1_000);
        if (overdueMs >= 0) this.#kill(id);
        if (flow !== undefined && overdueMs >= 1_000 * WAIT_SECONDS) void this.#dataPath.abort(copyId);
      }
    }
  }
}
