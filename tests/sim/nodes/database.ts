import assert from "node:assert/strict";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { sleep } from "../../../runtime/lib/async.ts";
import { mirrorsInSync } from "../../../agent/storage/volumes/core/mirroring.ts";
import { LEASE_MS } from "../../../agent/storage/volumes/leases.ts";
import { DATA_DIR, type Machine } from "./machine.ts";
import { between } from "./os/random.ts";
import { Process, scheduler } from "./os/scheduler.ts";
import { record, seconds } from "./timeline.ts";

export const VOLUME = "shop_pg";
const DIR = `${DATA_DIR}/volumes/${VOLUME}/data`, TABLE = `${DIR}/table`;
/** A file that the database writes after each commit and when it is stopped, and never syncs. */
export const STATUS_FILE = "status";
const STATUS = `${DIR}/${STATUS_FILE}`;
/** Shortest and longest pause between the client's writes, milliseconds. */
const PAUSE_MS = [200, 800] as const;
/** A wait of the client that is no interruption, milliseconds. */
export const NO_WAIT_MS = 2_000;

/** The number of rows that each run of the database has written, by the number of the run. */
type Table = Record<number, number>;
/** Key under which a restored table has the time of its backup. No run has that number. */
export const RESTORE_KEY = 0;

/** What the client has seen since {@linkcode Database.observe}. */
export interface Observations {
  longestWaitMs: number;
  starts: number;
  /** Whether a start has missed what the database had written without syncing when it was stopped. */
  hasLostUnsynced?: boolean;
  /** The machines that lacked a write when it was confirmed, or did not count as in sync then. */
  skipped: Set<Machine>;
}

/** A database on a mirrored volume, and a client that writes to it all the time. It asserts the rules of safety. */
export class Database {
  /** The machine that has confirmed the last write, and all that had it then. */
  primary: Machine | undefined;
  copies: Machine[] = [];
  /** Sum of the client's interruptions that have ended, milliseconds. */
  interruptedMs = 0;
  /** The last content of {@linkcode STATUS_FILE} from the latest run that was stopped, and not killed. */
  lastStop: { run: number; status: string } | undefined;
  /** Number of copies that each confirmed write must be on. */
  minCopies: number;
  readonly #machines: readonly Machine[];
  #confirmed: Table = {};
  readonly #runs: Process[] = [];
  /** When the latest run has started, and when its mount was made. */
  #latest = { startedMs: 0, mountedMs: 0 };
  #confirmedMs = 0;
  #changedMs = 0;
  #seen: Observations = { longestWaitMs: 0, starts: 0, skipped: new Set() };

  constructor(machines: readonly Machine[], { minCopies }: { minCopies: number }) {
    this.#machines = machines;
    this.minCopies = minCopies;
  }

  /** Time of the latest backup with which it has started; zero for none. */
  get restoredAtMs(): number {
    return this.#confirmed[RESTORE_KEY] ?? 0;
  }

  /** Time since the last confirmed write. */
  get waitMs(): number {
    return scheduler.nowMs - this.#confirmedMs;
  }

  /** Time since the last start, interruption, or change of the copies. */
  get steadyMs(): number {
    return scheduler.nowMs - this.#changedMs;
  }

  /** Returns what has happened since the previous call. */
  observe(): Observations {
    const seen = this.#seen;
    this.#seen = { longestWaitMs: 0, starts: 0, skipped: new Set() };
    return { ...seen, longestWaitMs: Math.max(seen.longestWaitMs, this.waitMs) };
  }

  /** The program of the database's container. Returns after an I/O error. */
  async serve(machine: Machine, terminated: AbortSignal): Promise<void> {
    const mount = machine.disk.find(DIR), mountedMs = machine.dataPath.mountedMs.get(DIR);
    if (mount && mountedMs && mountedMs < this.#latest.mountedMs) return await this.#serveReplaced(machine);
    const process = Process.current, run = this.#begin(process);
    if (mount === undefined) return;
    this.#latest = { startedMs: scheduler.nowMs, mountedMs: mountedMs ?? 0 };
    const table: Table = existsSync(TABLE) ? JSON.parse(readFileSync(TABLE, "utf8")) : {};
    // From now on, the replaced data counts as a loss.
    if (table[RESTORE_KEY] > this.restoredAtMs) this.#confirmed = { ...table };
    else if (this.lastStop?.run === run - 1) this.#checkStatus(this.lastStop.status);
    for (const [earlier, rows] of Object.entries(this.#confirmed)) {
      const lost = rows - (table[Number(earlier)] ?? 0);
      assert(lost <= 0, `${lost} confirmed writes are missing on ${machine.name}`);
    }
    const isWritable = () => machine.disk.find(DIR) === mount && machine.disk.failure === undefined;
    terminated.addEventListener("abort", () => {
      this.lastStop = { run, status: `run ${run} has stopped` };
      if (isWritable()) writeFileSync(STATUS, this.lastStop.status);
    });
    for (table[run] = 1; machine.disk.find(DIR) === mount; table[run]++) {
      writeFileSync(TABLE, JSON.stringify(table));
      const copies = await process.receive(machine.kernel!.run(() => this.#sync(machine)));
      if (copies === undefined) return;
      assert(
        run === this.#runs.length,
        `two writers: ${machine.name} confirms a write after the start of its successor`,
      );
      this.#confirmed[run] = table[run];
      this.#confirm(machine, copies);
      if (isWritable()) writeFileSync(STATUS, `run ${run} has ${table[run]} rows`);
      await sleep(between(...PAUSE_MS));
    }
  }

  #checkStatus(written: string): void {
    if (existsSync(STATUS) && readFileSync(STATUS, "utf8") === written) return;
    record("database", "misses what it had not synced at its stop");
    this.#seen.hasLostUnsynced = true;
  }

  /** An agent can stall between the check of its lease and the start. The rules for a replaced database apply if another has begun meanwhile. */
  async #serveReplaced(machine: Machine): Promise<void> {
    const process = Process.current;
    record("database", `starts on ${machine.name}, where it is replaced already`);
    this.#seen.starts++;
    requireEnd(process, Math.max(0, this.#latest.startedMs + LEASE_MS - scheduler.nowMs));
    writeFileSync(TABLE, "{}");
    const copies = await process.receive(machine.kernel!.run(() => this.#sync(machine)));
    assert(copies === undefined, `two writers: ${machine.name} confirms a write on a replaced mount`);
  }

  /** Returns the number of a new run. */
  #begin(process: Process): number {
    record("database", `starts on ${process.host.name}`);
    process.resources.add(() => record("database", `ends on ${process.host.name}`));
    this.#seen.starts++;
    this.#changedMs = scheduler.nowMs;
    for (const former of this.#runs) requireEnd(former, LEASE_MS);
    return this.#runs.push(process);
  }

  /** Like `fsync`. Returns the machines on whose disks the table is then; undefined after an I/O error. */
  async #sync(machine: Machine): Promise<Machine[] | undefined> {
    const content = readFileSync(TABLE, "base64"), found = new Set<Machine>();
    if (!await machine.dataPath.sync().then(() => true, () => false)) return undefined;
    for (const each of this.#machines) {
      for (const image of each.images.values()) {
        // Deno searches a string much faster than a buffer.
        if ((await image.read([0])).toString().includes(content)) found.add(each);
      }
    }
    return [...found];
  }

  #confirm(primary: Machine, copies: Machine[]): void {
    const names = (machines: Machine[]) => machines.map(({ name }) => name).join(", ");
    if (this.waitMs > NO_WAIT_MS) {
      record("client", `has waited for ${seconds(this.waitMs)}`);
      this.interruptedMs += this.waitMs;
    }
    if (names(copies) !== names(this.copies)) record("client", `its writes are stored on ${names(copies)}`);
    if (this.waitMs > NO_WAIT_MS || names(copies) !== names(this.copies)) this.#changedMs = scheduler.nowMs;
    assert(copies.length >= this.minCopies, "a write is confirmed on fewer copies than min_copies");
    // Empty while the agent is away.
    const registers = primary.registers.filter(({ name }) => name === VOLUME);
    const inSync = registers.flatMap(mirrorsInSync).map(({ nodeName }) => nodeName);
    for (const nodeName of inSync) {
      assert(
        copies.some(({ name }) => name === nodeName),
        `${nodeName} may take over, but lacks a confirmed write`,
      );
    }
    for (const each of this.#machines) {
      const isVotedOut = each !== primary && registers.length > 0 && !inSync.includes(each.name);
      if (isVotedOut || !copies.includes(each)) this.#seen.skipped.add(each);
    }
    this.#seen.longestWaitMs = Math.max(this.#seen.longestWaitMs, this.waitMs);
    [this.primary, this.copies, this.#confirmedMs] = [primary, copies, scheduler.nowMs];
  }
}

/** A replaced database confirms nothing, but its clients could read old data for as long as it runs. */
function requireEnd(replaced: Process, withinMs: number): void {
  replaced.after(
    withinMs,
    () => assert.fail(`the replaced database on ${replaced.host.name} outlives its lease`),
  );
}
