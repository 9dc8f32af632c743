import { create } from "@bufbuild/protobuf";
import { UsageDaySchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { canonicalJson } from "../../../runtime/lib/json.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import type { LinkTraffic } from "../../../runtime/contract/link_traffic.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { identityFields } from "../proof/export.ts";
import type { ProofLogs } from "../proof/log.ts";
import { type Clocks, type ClockState, UsageClock } from "./clock.ts";
import { type Account, Ledger, type LedgerState, type Reading } from "./ledger.ts";
import type { NameOwners } from "./owners.ts";
import { type LogCursor, readNewProofs } from "./proof_cursor.ts";
import {
  DAY_MS,
  HOUR_MS,
  joinUsage,
  peekUsage,
  RETENTION_MS,
  signUsage,
  splitUsage,
  startOf,
  type UsageBody,
  type UsageParts,
} from "./record.ts";
import type { UsageStore } from "./store.ts";

/** How long a day stays open after its end, for the proofs that span midnight, in milliseconds. */
const GRACE_MS = HOUR_MS;
/** Number of records that are signed before yielding to the event loop. */
const SIGNED_PER_TURN = 32;
/** Traffic beyond which the meter's state is stored at once, because a power cut erases the counters; in bytes. */
const MAX_UNSTORED_BYTES = 1 << 20;
/** The counter of a link for each figure. */
const COUNTERS = {
  network_in_bytes: "networkInBytes",
  network_out_bytes: "networkOutBytes",
  external_in_bytes: "externalInBytes",
  external_out_bytes: "externalOutBytes",
} as const;

export interface MeterOptions extends Clocks {
  /** Path of the file with the meter's state. */
  path: string;
  identity: NodeIdentity;
  nodeName: string;
  logs: ProofLogs;
  store: UsageStore;
  owners: Pick<NameOwners, "ownedSinceMs" | "patternOf">;
  /** Returns the name for which a workload's usage is counted; undefined if the workload is not on this node. */
  nameOf(workloadId: string): string | undefined;
  proofIntervalMs: number;
  /** When this agent started. A node's first meter counts nothing from before. */
  startedMs: number;
  log: Log;
}

/** How far the meter has counted. It is stored together with the sums, so a crash counts nothing twice. */
interface Progress {
  firstMs: number;
  wasUpgraded: boolean;
  /** Proofs from before this time are not counted. */
  floorMs: number;
  /** When the proofs were last counted. Like `clock`, it is absent in the state of release 0.6.0. */
  countedMs?: number;
  clock?: ClockState;
  /** By workload id. */
  logs: Record<string, LogCursor>;
  traffic: Record<string, Partial<LinkTraffic>>;
  /** The newest measurement of each volume, by id. */
  volumes: Record<string, { hourMs: number; kib: number }>;
}

type MeterState = { progress: Progress; ledger: LedgerState };

/** The supplements of the open sums are stored apart, so that release 0.6.0 can continue the sums. */
interface StoredState {
  progress: Progress;
  ledger: Omit<LedgerState, "open"> & { open: UsageParts["body"][] };
  supplements?: UsageParts["supplement"][];
}

/**
 * Adds up this node's proofs, network counters and sizes of files, and writes the signed sums to the store. It
 * follows the proof logs on disk, so it also counts the proofs that an earlier agent wrote before a crash.
 */
export class Meter {
  readonly #options: MeterOptions;
  readonly #progress: Progress;
  readonly #lock = new Semaphore(1);
  readonly #clock: UsageClock;
  #ledger: Ledger;
  /** The previous sizes of the workloads' files by workload id, and their monotonic time. */
  #files = { bytes: new Map<string, number>(), steadyMs: 0 };
  /** The owner at the start of each workload that has no cursor yet, by workload id. */
  readonly #starts = new Map<string, number>();
  #unstoredBytes = 0;
  /** The signed lines of the open days, by the JSON of their bodies. */
  #signed = new Map<string, string>();
  #signedWith = "";
  #hasChanged = true;
  #isLast = false;

  private constructor(options: MeterOptions, state: MeterState) {
    this.#options = options;
    this.#progress = state.progress;
    const nowMs = options.nowMs();
    this.#clock = new UsageClock(state.progress.clock ??= { nowMs, trustedMs: nowMs }, options);
    this.#ledger = new Ledger(options.identity.nodeId, state.ledger, options.owners);
  }

  /** Loads the meter's state. If it is damaged, continues from the signed sums. */
  static async open(options: MeterOptions): Promise<Meter> {
    const { store, identity, startedMs } = options;
    const stored = await Meter.#file(options).read();
    if (stored !== undefined) return stored;
    const newest = store.days().filter(({ nodeId }) => nodeId === identity.nodeId)
      .sort((a, b) => b.writtenMs - a.writtenMs).at(0);
    const { firstMs = startedMs, wasUpgraded = false } = newest ?? {};
    const floorMs = newest === undefined ? startedMs : newest.countedMs + options.proofIntervalMs;
    const meter = new Meter(options, {
      progress: { firstMs, wasUpgraded, floorMs, logs: {}, traffic: {}, volumes: {} },
      ledger: { openFromMs: Infinity, open: [], lastDays: [] },
    });
    await meter.#reopen(startOf(floorMs, DAY_MS));
    return meter;
  }

  static #file(options: MeterOptions): JsonFile<Meter, StoredState> {
    const { path, log } = options;
    return new JsonFile(path, {
      decode({ progress, ledger, supplements }) {
        const open = ledger.open.map((body, index) => joinUsage({ body, supplement: supplements?.[index] }));
        return new Meter(options, { progress, ledger: { ...ledger, open } });
      },
      onDamage: (error) => void log.warn("cannot read how far usage was counted", { path, error }),
      draft: `${path}.new`,
    });
  }

  /**
   * Counts the new proofs, and writes the signed sums. With `ifChanged`, writes nothing if the stored sums are
   * current. `isLast` says that the node has no workloads any more, and is about to be removed.
   */
  async save({ ifChanged = false, isLast = false } = {}): Promise<void> {
    using _permit = await this.#lock.acquire();
    const { store, logs, identity: { nodeId } } = this.#options;
    const atMs = await this.#now();
    const dayMs = startOf(atMs, DAY_MS);
    for (const id of new Set([...await logs.ids(), ...Object.keys(this.#progress.logs)])) {
      await this.#countProofs(id, atMs);
    }
    this.#progress.countedMs = atMs;
    this.#isLast ||= isLast;
    if (ifChanged && !this.#hasChanged && store.find({ nodeId, dayMs }) !== undefined) return;
    await this.#storeState();
    await this.#writeDays(atMs);
    this.#ledger.closeBefore(startOf(atMs - GRACE_MS, DAY_MS));
    this.#hasChanged = false;
  }

  /** Until when the saved sums are complete, by the meter's own clock. */
  get countedMs(): number {
    return (this.#progress.countedMs ?? 0) - this.#options.proofIntervalMs;
  }

  /** Notes whose a new workload is. It may be gone, and its scope purged, before its proofs are counted. */
  noteSpawn(id: string, name: string): void {
    this.#starts.set(id, this.#options.owners.ownedSinceMs(name));
  }

  /**
   * Counts the traffic since the previous call, except that of the `unclaimed` members of pools. The links of one
   * workload must be in the order of their use.
   */
  async countTraffic(
    links: readonly LinkTraffic[],
    unclaimed: ReadonlySet<string> = new Set(),
  ): Promise<void> {
    using _permit = await this.#lock.acquire();
    const fromMs = await this.#now();
    const counters: Progress["traffic"] = {};
    for (const traffic of links) {
      if (unclaimed.has(traffic.id)) counters[traffic.id] = traffic;
      const run = unclaimed.has(traffic.id) ? undefined : await this.#runOf(traffic.id, fromMs);
      if (run === undefined) continue;
      const known: Partial<LinkTraffic> | undefined = counters[traffic.id] ??
        this.#progress.traffic[traffic.id];
      const before = { ...traffic, ...known };
      const isContinued = known ? before.link === traffic.link : run.startedMs < this.#progress.floorMs;
      const used = Object.entries(COUNTERS).map(([figure, counter]) =>
        [figure, Math.max(0, traffic[counter] - (isContinued ? before[counter] : 0))] as const
      );
      counters[traffic.id] = traffic;
      const bytes = used.reduce((sum, [, bytes]) => sum + bytes, 0);
      if (bytes > 0) this.#change().add(run.account, { fromMs, ...Object.fromEntries(used) });
      this.#unstoredBytes += bytes;
    }
    this.#progress.traffic = counters;
    if (this.#unstoredBytes > MAX_UNSTORED_BYTES) await this.#storeState();
  }

  /** Counts the workloads' files outside volumes since the previous call, with the smaller of the two sizes. */
  async countFiles(bytes: Map<string, number>): Promise<void> {
    using _permit = await this.#lock.acquire();
    const toMs = await this.#now();
    const before = this.#files;
    this.#files = { bytes, steadyMs: this.#options.steadyMs() };
    const elapsedMs = this.#files.steadyMs - before.steadyMs;
    for (const [id, size] of bytes) {
      const file_kib_s = Math.round(Math.min(size, before.bytes.get(id) ?? 0) / 1_024 * elapsedMs / 1_000);
      const run = file_kib_s > 0 && await this.#runOf(id, toMs);
      if (run) this.#change().add(run.account, { fromMs: toMs - elapsedMs, toMs, file_kib_s });
    }
  }

  /**
   * Measures the volumes that have not been measured in this hour. `measure` returns their sizes in bytes. A
   * volume whose size is undefined keeps its previous size.
   */
  async countVolumes<Volume extends { id: string; name: string }>(
    volumes: readonly Volume[],
    measure: (due: readonly Volume[]) => Promise<(number | undefined)[]>,
  ): Promise<void> {
    const ids = new Set(volumes.map(({ id }) => id));
    const known = this.#progress.volumes;
    for (const id of Object.keys(known)) if (!ids.has(id)) delete known[id];
    const atMs = await this.#lock.run(() => this.#now());
    const hourMs = startOf(atMs, HOUR_MS);
    const due = volumes.filter(({ id }) => known[id]?.hourMs !== hourMs);
    if (due.length === 0) return;
    const accounts = due.map(({ name }) => ({ name, ownedSinceMs: this.#options.owners.ownedSinceMs(name) }));
    const sizes = await measure(due);
    for (const [index, { id }] of due.entries()) {
      const before = Object.hasOwn(known, id) ? known[id] : undefined;
      const bytes = sizes[index];
      const kib = bytes === undefined ? before?.kib : Math.ceil(bytes / 1_024);
      if (kib === undefined) continue;
      using _permit = await this.#lock.acquire();
      this.#change().setVolume(accounts[index], { id, kib, atMs });
      known[id] = { hourMs, kib };
    }
  }

  /** Returns the time at which to count, and corrects the sums if the clock has gone back. Needs the lock. */
  async #now(): Promise<number> {
    const { nowMs, undoneMs } = this.#clock.read();
    if (nowMs < this.#ledger.openFromMs) await this.#reopen(startOf(nowMs, DAY_MS));
    if (undoneMs > 0) this.#change().moveBack({ nowMs, byMs: undoneMs });
    const progress = this.#progress;
    progress.firstMs = Math.min(progress.firstMs, nowMs);
    progress.floorMs = Math.min(progress.floorMs, nowMs);
    progress.countedMs &&= progress.countedMs - undoneMs;
    return nowMs;
  }

  /** Counts the new proofs of a workload. */
  async #countProofs(id: string, untilMs: number): Promise<void> {
    const { logs, nameOf, owners } = this.#options;
    const progress = this.#progress;
    const cursor: LogCursor | undefined = progress.logs[id];
    const read = await readNewProofs(logs.path(id), { cursor, id, name: nameOf(id) });
    if (read === undefined) return void delete progress.logs[id];
    const { name } = read.cursor;
    // A purge leaves no workload of the former owner. Clocks can be wrong, so times decide only as a last resort.
    let ownedSinceMs = cursor?.ownedSinceMs ??
      (nameOf(id) ? owners.ownedSinceMs(name) : this.#starts.get(id));
    let previous = placedReading(cursor);
    const { seq: unbilledSeq = 0, wall_ms: waitedMs = 0 } = read.unbilled ?? {};
    for (const proof of read.readings) {
      // Whatever its clock has shown, the proof was written, and a new log's run began, since the previous count.
      const earliestMs = (progress.countedMs ?? 0) + (cursor === undefined ? proof.wall_ms - waitedMs : 0);
      const next = { ...proof, at_ms: Math.min(Math.max(proof.at_ms, earliestMs), untilMs) };
      ownedSinceMs ??= owners.ownedSinceMs(name, startOfRun(next));
      if (cursor?.reading !== undefined || next.at_ms >= progress.floorMs) {
        if (next.seq > unbilledSeq) this.#change().addProof({ name, ownedSinceMs }, { previous, next });
      } else if (next.at_ms < progress.firstMs) progress.wasUpgraded = true;
      previous = next;
    }
    progress.logs[id] = { ...read.cursor, placedMs: previous?.at_ms, ownedSinceMs };
    this.#starts.delete(id);
  }

  /** Looks a workload up in its proofs, which outlast it. Returns undefined before its first proof. */
  async #runOf(id: string, nowMs: number): Promise<{ account: Account; startedMs: number } | undefined> {
    const { logs } = this.#progress;
    if (logs[id]?.reading === undefined) await this.#countProofs(id, nowMs);
    const reading = placedReading(logs[id]);
    if (reading === undefined) return undefined;
    const startedMs = startOfRun(reading);
    const { name, ownedSinceMs = this.#options.owners.ownedSinceMs(name, startedMs) } = logs[id];
    return { account: { name, ownedSinceMs }, startedMs };
  }

  async #storeState(): Promise<void> {
    const { open, ...ledger } = this.#ledger.state;
    const parts = open.map(splitUsage);
    await Meter.#file(this.#options).write({
      progress: this.#progress,
      ledger: { ...ledger, open: parts.map(({ body }) => body) },
      supplements: parts.map(({ supplement }) => supplement),
    });
    this.#unstoredBytes = 0;
  }

  async #writeDays(atMs: number): Promise<void> {
    const { store, identity, identity: { nodeId }, nodeName } = this.#options;
    const { firstMs, wasUpgraded } = this.#progress;
    const signer = canonicalJson(identityFields(identity));
    const known = signer === this.#signedWith ? this.#signed : undefined;
    const signed = new Map<string, string>();
    const oldestMs = Math.max(this.#ledger.openFromMs, startOf(atMs - RETENTION_MS, DAY_MS));
    const writtenMs = store.nextVersion(nodeId, atMs);
    // After a step of the clock, other days can be outdated too: open ones long ago, and stored ones in the future.
    const days = new Set([
      ...this.#ledger.state.open.map(({ day_ms }) => day_ms).filter((dayMs) => dayMs < oldestMs),
      ...store.days().filter((day) => day.nodeId === nodeId && Math.min(day.dayMs, day.countedMs) > atMs)
        .map(({ dayMs }) => dayMs),
    ]);
    for (let dayMs = oldestMs; dayMs <= atMs; dayMs += DAY_MS) days.add(dayMs);
    for (const dayMs of days) {
      const records: { name: string; line: string }[] = [];
      for (const body of this.#ledger.bodiesOf(dayMs).sort((a, b) => compareTexts(a.name, b.name))) {
        const key = JSON.stringify(body);
        signed.set(key, known?.get(key) ?? signUsage(body, identity));
        records.push({ name: body.name, line: signed.get(key)! });
        if (signed.size % SIGNED_PER_TURN === 0) await nextTurn();
      }
      const times = { dayMs, firstMs, writtenMs, countedMs: this.countedMs };
      const day = create(UsageDaySchema, {
        nodeId,
        nodeName,
        ...times,
        sumsByScope: true,
        hasSupplements: true,
        wasUpgraded,
        isLast: this.#isLast,
      });
      // The key may have been rotated meanwhile, and the newest identity covers all earlier keys.
      await store.write(day, { identity: canonicalJson(identityFields(identity)), records });
    }
    this.#signed = signed;
    this.#signedWith = signer;
  }

  /** Lets the sums of the closed days since `fromMs` grow again. */
  async #reopen(fromMs: number): Promise<void> {
    const { store, owners, identity: { nodeId } } = this.#options;
    const { openFromMs, open, lastDays } = this.#ledger.state;
    const bodies: UsageBody[] = [];
    for (const day of store.days()) {
      if (day.nodeId !== nodeId || day.dayMs < fromMs || day.dayMs >= openFromMs) continue;
      for await (const { records } of store.read(day)) {
        bodies.push(...records.flatMap((line) => peekUsage(line) ?? []));
      }
    }
    this.#ledger = new Ledger(nodeId, { openFromMs: fromMs, open: [...bodies, ...open], lastDays }, owners);
  }

  /** Returns the ledger for a change. */
  #change(): Ledger {
    this.#hasChanged = true;
    this.#isLast = false;
    return this.#ledger;
  }
}

function placedReading(cursor: LogCursor | undefined): Reading | undefined {
  return cursor?.reading && { ...cursor.reading, at_ms: cursor.placedMs ?? cursor.reading.at_ms };
}

/** Unlike `started_at_ms`, this does not depend on what the clock has shown at the start. */
function startOfRun({ at_ms, wall_ms }: Reading): number {
  return at_ms - wall_ms;
}
