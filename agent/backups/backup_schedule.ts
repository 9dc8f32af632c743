import { BACKUP_RETRY_MS, FIRST_BACKUP_MS, MAX_CONCURRENT_BACKUPS } from "./limits.ts";

/** A workload with periodic backups. */
export interface Scheduled {
  id: string;
  everyMs: number;
}

/** Decides when workloads are backed up. All times are milliseconds since the epoch. */
export class BackupSchedule {
  readonly #running = new Set<string>();
  readonly #next = new Map<string, { atMs: number; failures: number }>();

  /**
   * Returns the workloads whose backups are due, the most overdue first. Their backups count as running until {@linkcode done} is
   * called; at most {@linkcode MAX_CONCURRENT_BACKUPS} run at the same time. Workloads that are missing in `workloads` are removed
   * from the schedule.
   */
  due<W extends Scheduled>(workloads: readonly W[], nowMs: number): W[] {
    const known = new Set(workloads.map(({ id }) => id));
    for (const id of this.#next.keys()) if (!known.has(id)) this.#next.delete(id);
    const atMs = ({ id, everyMs }: W) => {
      const next = this.#next.get(id);
      if (next === undefined || this.#running.has(id)) return Infinity;
      // Later than an interval from now only if the clock was set back since the newest backup.
      return next.atMs > nowMs + everyMs ? nowMs : next.atMs;
    };
    const due = workloads.filter((each) => atMs(each) <= nowMs).sort((a, b) => atMs(a) - atMs(b))
      .slice(0, Math.max(0, MAX_CONCURRENT_BACKUPS - this.#running.size));
    for (const { id } of due) this.#running.add(id);
    return due;
  }

  has(id: string): boolean {
    return this.#next.has(id);
  }

  /** Adds a workload. `newestMs` is the time of its newest backup; absent if it has none. With `isUrgent`, the next is due now. */
  start(
    { id, everyMs }: Scheduled,
    { newestMs, isUrgent, nowMs }: { newestMs?: number; isUrgent?: boolean; nowMs: number },
  ): void {
    const atMs = Math.max(nowMs, newestMs === undefined ? nowMs + FIRST_BACKUP_MS : newestMs + everyMs);
    this.#next.set(id, { atMs: isUrgent ? nowMs : atMs, failures: 0 });
  }

  /** Removes a workload, so that it is added again. */
  forget(id: string): void {
    this.#next.delete(id);
  }

  /** Schedules the next backup of a workload after one that began elsewhere has included its volumes at `atMs`. */
  included({ id, everyMs }: Scheduled, atMs: number): void {
    if (!this.#running.has(id)) this.#next.set(id, { atMs: atMs + everyMs, failures: 0 });
  }

  /**
   * Records the end of a backup that began at `beganMs`, and schedules the next one. Failed backups are retried with exponential
   * backoff.
   */
  done(
    { id, everyMs }: Scheduled,
    { ok, beganMs, nowMs }: { ok: boolean; beganMs: number; nowMs: number },
  ): void {
    this.#running.delete(id);
    const failures = ok ? 0 : (this.#next.get(id)?.failures ?? 0) + 1;
    const retryMs = Math.min(everyMs, BACKUP_RETRY_MS * 2 ** Math.min(failures - 1, 16));
    this.#next.set(id, { atMs: ok ? Math.max(nowMs, beganMs + everyMs) : nowMs + retryMs, failures });
  }
}
