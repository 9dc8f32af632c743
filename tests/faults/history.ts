/**
 * The history of a database under faults, and its check. The database is a log to which clients append unique numbers. Times are
 * milliseconds since the epoch, on the one machine that runs all nodes.
 *
 * @module
 */

/**
 * For how long a program that never syncs may have confirmed writes that a failover loses, milliseconds. A closed file reaches the
 * mirrors within five seconds, and a node that is cut off confirms writes for five more at most.
 */
export const MAX_UNSYNCED_MS = 10_000;
/** A longer gap between two writes counts as this many milliseconds, because the program was frozen or had no clients. */
const MAX_GAP_MS = 1_000;

/** A write that a database has confirmed. */
export interface Write {
  value: number;
  sentMs: number;
  receivedMs: number;
  /** Name of the process that confirmed it; another one after each start. */
  process: string;
  /** Uptime of the machine when the process confirmed it, milliseconds. Unlike the client's times, it is not delayed by proxies. */
  uptimeMs: number;
  /** Number of values that the log had with this one. */
  length: number;
  /** Values in each of the database's volumes at that moment. At least one write of each process has them. */
  logs?: readonly (readonly number[])[];
}

/** A node's report that a database has gone back to a backup. */
export interface Announcement {
  /** Time of the backup. */
  asOfMs: number;
  /** Last time at which it was reported. */
  seenMs: number;
}

/** A command that may bring back or delete data. */
export interface Command {
  beganMs: number;
  /** Time at which it stopped with exit code 0; absent if it did not. */
  confirmedMs?: number;
  /** Time at which the cluster had converged after it; absent until then. A command that failed may take effect until then. */
  settledMs?: number;
}

/** What clients and the operator have seen of one database. */
export interface History {
  writes: Write[];
  announcements: Announcement[];
  /** Restores that the operator has asked for. */
  restores: Command[];
  /** Deletions of the volumes. */
  removals: Command[];
  /** Time of the backup that the cluster announces now that it has converged; absent if it announces none. */
  restoredAsOfMs?: number;
  /** Present if the database never syncs: the times in which nothing limits its losses, because a disk or link did not keep up. */
  unsynced?: { lags: Command[] };
}

/**
 * Returns the violations of a history:
 *
 * - two processes have confirmed writes at once
 * - a confirmed write is missing, although the volume was not removed and no restore as of an earlier time was announced
 * - a value has returned, although the operator has not asked for a restore as of a time at which it was there
 * - a volume has its data although its removal was confirmed, or although its restore is announced
 * - the volumes of the database differ, or are damaged
 *
 * A database that never syncs may lose its last {@linkcode MAX_UNSYNCED_MS} of writes, and confirm those beside its successor.
 */
export function checkHistory(history: History): string[] {
  const writes = history.writes.toSorted((a, b) => a.uptimeMs - b.uptimeMs || a.length - b.length);
  const overlap = history.unsynced ? undefined : findOverlap(writes);
  // The data of two processes has no common order.
  if (overlap !== undefined) return [overlap];
  const data = new Data(history);
  for (const write of [...Map.groupBy(writes, ({ process }) => process).values()].flat()) data.apply(write);
  data.checkAnnouncement(writes);
  return data.violations;
}

function findOverlap(writes: readonly Write[]): string | undefined {
  const lastOf = new Map<string, Write>();
  for (const [i, write] of writes.entries()) {
    const [own, other] = [lastOf.get(write.process), writes[i - 1]];
    if (own !== undefined && own !== other) {
      return `two databases confirm writes at once: ${[own, other, write].map(describe).join(", then ")}`;
    }
    lastOf.set(write.process, write);
  }
}

/** The values that a database must have, and those that it must not have. */
class Data {
  readonly violations: string[] = [];
  readonly #history: History;
  /** Values that the database has, each with its write if that was confirmed. */
  readonly #present = new Map<number, Write | undefined>();
  /** Values that it had, each with the time from which no backup has it. */
  readonly #gone = new Map<number, number>();

  constructor(history: History) {
    this.#history = history;
  }

  apply(write: Write): void {
    if (write.logs !== undefined) {
      const [log, ...others] = write.logs;
      if (!log.every((value) => value > 0)) this.violations.push(`${write.process} has a damaged log`);
      else if (others.some((other) => other.join() !== log.join())) {
        const lengths = write.logs.map(({ length }) => length).join(" and ");
        this.violations.push(`${write.process} has volumes of different moments, with ${lengths} values`);
      }
      const values = new Set(log);
      this.#checkMissing(write, values);
      this.#checkReturned(write, values);
      this.#checkRemoved(write);
    }
    this.#present.set(write.value, write);
  }

  /** Checks that the announced restore has happened: what the process of the backup's time has written afterwards is gone. */
  checkAnnouncement(writes: readonly Write[]): void {
    const asOfMs = this.#history.restoredAsOfMs;
    if (asOfMs === undefined) return;
    const process = writes.findLast(({ receivedMs }) => receivedMs < asOfMs)?.process;
    const later = writes.find((write) =>
      write.process === process && write.sentMs > asOfMs && this.#present.has(write.value)
    );
    if (later === undefined) return;
    this.violations.push(
      `a restore as of ${time(asOfMs)} is announced, but ${describe(later)} is still there`,
    );
  }

  #checkMissing(read: Write, values: ReadonlySet<number>): void {
    const missing = [...this.#present.keys().filter((value) => !values.has(value))];
    const removal = missing.length === this.#present.size
      ? this.#history.removals.findLast((each) => mayPrecede(each, read))
      : undefined;
    // Backups outlive a removal, but none that is made after it has the values.
    const goneMs = Math.min(read.receivedMs, removal?.confirmedMs ?? Infinity);
    const lost = missing.flatMap((value) => this.#present.get(value) ?? []);
    for (const value of missing) {
      this.#present.delete(value);
      this.#gone.set(value, goneMs);
    }
    if (removal !== undefined || lost.length === 0) return;
    const first = lost.reduce((a, b) => b.receivedMs < a.receivedMs ? b : a);
    const last = lost.reduce((a, b) => b.sentMs > a.sentMs ? b : a);
    const announced = this.#history.announcements.filter(({ seenMs }) => seenMs >= last.sentMs);
    if (announced.some(({ asOfMs }) => asOfMs <= first.receivedMs)) return;
    const { unsynced } = this.#history, spanMs = servedMs(lost);
    if (unsynced && (spanMs <= MAX_UNSYNCED_MS || unsynced.lags.some((lag) => mayPrecede(lag, last)))) return;
    const reason = unsynced
      ? `they span ${spanMs} ms`
      : announced.length === 0
      ? "no restore was announced"
      : `the announced restore is as of ${announced.map(({ asOfMs }) => time(asOfMs)).join(" or ")}`;
    const range = `from ${describe(first)} to ${describe(last)}`;
    this.violations.push(`${read.process} lacks ${lost.length} confirmed writes, ${range}; ${reason}`);
  }

  #checkReturned(read: Write, values: ReadonlySet<number>): void {
    const times = this.#announcementsOf((restore) => mayPrecede(restore, read));
    const returned: number[] = [];
    for (const value of values) {
      if (this.#present.has(value)) continue;
      const goneMs = this.#gone.get(value);
      if (goneMs !== undefined && !times.some(({ asOfMs }) => asOfMs < goneMs)) returned.push(value);
      this.#gone.delete(value);
      this.#present.set(value, undefined);
    }
    if (returned.length === 0) return;
    this.violations.push(
      `${read.process} has ${returned.length} values that were gone, first ${returned[0]}`,
    );
  }

  #checkRemoved(read: Write): void {
    const removal = this.#history.removals.findLast(({ confirmedMs = Infinity }) =>
      confirmedMs < read.sentMs
    );
    if (removal === undefined) return;
    // If nobody has read the empty volume before a restore, the backup's values have never been missed.
    const restored = this.#announcementsOf(({ beganMs }) =>
      removal.beganMs < beganMs && beganMs <= read.receivedMs
    ).filter(({ asOfMs }) => asOfMs < removal.confirmedMs!);
    if (restored.length > 0) return;
    const kept = this.#present.values().find((write) => (write?.receivedMs ?? Infinity) < removal.beganMs);
    if (kept === undefined) return;
    this.violations.push(`${read.process} has ${describe(kept)}, although its volume was removed afterwards`);
  }

  /** Returns the announcements that can stem from the selected restores. */
  #announcementsOf(isSelected: (restore: Command) => boolean): Announcement[] {
    const { restores, announcements } = this.#history;
    const asked = restores.filter(isSelected);
    return announcements.filter(({ seenMs }) => asked.some(({ beganMs }) => seenMs >= beganMs));
  }
}

/** Returns for how long a database was confirming these writes, milliseconds. */
function servedMs(writes: readonly Write[]): number {
  const times = writes.map(({ uptimeMs }) => uptimeMs).sort((a, b) => a - b);
  return times.slice(1).reduce((sum, ms, i) => sum + Math.min(ms - times[i], MAX_GAP_MS), 0);
}

/** Reports whether a command can be the cause of what a write has found. */
function mayPrecede({ beganMs, settledMs = Infinity }: Command, write: Write): boolean {
  return beganMs <= write.receivedMs && write.sentMs <= settledMs;
}

function describe({ value, process, receivedMs }: Write): string {
  return `${value} (by ${process} at ${time(receivedMs)})`;
}

/** Formats a time as hours to milliseconds in UTC, as in the agents' logs. */
export function time(ms: number): string {
  return new Date(ms).toISOString().slice(11, -1);
}
