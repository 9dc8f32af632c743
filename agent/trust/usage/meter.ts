import { create } from "@bufbuild/protobuf";
import { UsageDaySchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import type { ContainerUsage } from "../../../runtime/engine.ts";
import { nextTurn } from "../../../runtime/lib/async.ts";
import { canonicalJson } from "../../../runtime/lib/json.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import type { NodeIdentity } from "../beacon/identity.ts";
import { identityFields } from "../proof/export.ts";
import type { ProofLogs } from "../proof/log.ts";
import { type Account, Ledger, type LedgerState, type Reading } from "./ledger.ts";
import type { NameOwners } from "./owners.ts";
import { type LogCursor, readNewProofs } from "./proof_cursor.ts";
import { DAY_MS, HOUR_MS, peekUsage, RETENTION_MS, signUsage, startOf, type UsageBody } from "./record.ts";
import type { UsageStore } from "./store.ts";

/** How long a day stays open after its end, for the proofs that span midnight, in milliseconds. */
const GRACE_MS = HOUR_MS;
/** Number of records that are signed before yielding to the event loop. */
const SIGNED_PER_TURN = 32;

export interface MeterOptions {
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
  nowMs: () => number;
  log: Log;
}

type Traffic = Pick<ContainerUsage, "networkInBytes" | "networkOutBytes">;

/** How far the meter has counted. It is stored together with the sums, so a crash counts nothing twice. */
interface Progress {
  firstMs: number;
  wasUpgraded: boolean;
  /** Proofs from before this time are not counted. */
  floorMs: number;
  /** By workload id. */
  logs: Record<string, LogCursor>;
  traffic: Record<string, Traffic>;
  /** The newest measurement of each volume, by id. */
  volumes: Record<string, { hourMs: number; kib: number }>;
}

type MeterState = { progress: Progress; ledger: LedgerState };

/**
 * Adds up this node's proofs, network counters and volume sizes, and writes the signed sums to the store. It
 * follows the proof logs on disk, so it also counts the proofs that an earlier agent wrote before a crash.
 */
export class Meter {
  readonly #options: MeterOptions;
  readonly #progress: Progress;
  readonly #lock = new Semaphore(1);
  #ledger: Ledger;
  /** The signed lines of the open days, by the JSON of their bodies. */
  #signed = new Map<string, string>();
  #signedWith = "";
  #hasChanged = true;
  #isLast = false;

  private constructor(options: MeterOptions, state: MeterState) {
    this.#options = options;
    this.#progress = state.progress;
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

  static #file(options: MeterOptions): JsonFile<Meter, MeterState> {
    const { path, log } = options;
    return new JsonFile(path, {
      decode: (state) => new Meter(options, state),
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
    const { store, identity: { nodeId }, nowMs } = this.#options;
    const atMs = nowMs();
    const dayMs = startOf(atMs, DAY_MS);
    if (dayMs < this.#ledger.openFromMs) await this.#reopen(dayMs); // The clock was set back.
    await this.#countProofs();
    this.#isLast ||= isLast;
    if (ifChanged && !this.#hasChanged && store.find({ nodeId, dayMs }) !== undefined) return;
    await Meter.#file(this.#options).write({ progress: this.#progress, ledger: this.#ledger.state });
    await this.#writeDays(atMs);
    this.#ledger.closeBefore(startOf(atMs - GRACE_MS, DAY_MS));
    this.#hasChanged = false;
  }

  /** Counts the traffic since the previous call. `traffic` is absent for a workload that is not running. */
  async countTraffic(
    workloads: readonly { id: string; startedAtMs: number; traffic?: Traffic }[],
  ): Promise<void> {
    using _permit = await this.#lock.acquire();
    const { traffic: known, floorMs } = this.#progress;
    const counters: Progress["traffic"] = {};
    for (const { id, startedAtMs, traffic = known[id] } of workloads) {
      const name = this.#options.nameOf(id);
      if (traffic === undefined || name === undefined) continue;
      const { networkInBytes, networkOutBytes } = traffic;
      counters[id] = { networkInBytes, networkOutBytes };
      const before: Traffic | undefined = known[id] ?? (startedAtMs < floorMs ? traffic : undefined);
      // The counters restart at zero when a workload gets a new network.
      const isContinued = before !== undefined && before.networkInBytes <= networkInBytes &&
        before.networkOutBytes <= networkOutBytes;
      const network_in_bytes = networkInBytes - (isContinued ? before.networkInBytes : 0);
      const network_out_bytes = networkOutBytes - (isContinued ? before.networkOutBytes : 0);
      if (network_in_bytes + network_out_bytes === 0) continue;
      const used = { fromMs: this.#options.nowMs(), network_in_bytes, network_out_bytes };
      this.#change().add(this.#account(name, startedAtMs), used);
    }
    this.#progress.traffic = counters;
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
    const atMs = this.#options.nowMs();
    const hourMs = startOf(atMs, HOUR_MS);
    const due = volumes.filter(({ id }) => known[id]?.hourMs !== hourMs);
    if (due.length === 0) return;
    const sizes = await measure(due);
    for (const [index, { id, name }] of due.entries()) {
      const before = Object.hasOwn(known, id) ? known[id] : undefined;
      const bytes = sizes[index];
      const kib = bytes === undefined ? before?.kib : Math.ceil(bytes / 1_024);
      if (kib === undefined) continue;
      using _permit = await this.#lock.acquire();
      const account = this.#account(name, atMs);
      if (before !== undefined) {
        // The hours in which the agent was down get the smaller of the two sizes.
        const missed = { fromMs: before.hourMs + HOUR_MS, toMs: hourMs - HOUR_MS };
        this.#change().setVolume(this.#account(name, before.hourMs + HOUR_MS), {
          id,
          kib: Math.min(kib, before.kib),
          ...missed,
        });
      }
      this.#change().setVolume(account, { id, kib, fromMs: hourMs, toMs: hourMs });
      known[id] = { hourMs, kib };
    }
  }

  async #countProofs(): Promise<void> {
    const { logs, nameOf } = this.#options;
    const progress = this.#progress;
    for (const id of new Set([...await logs.ids(), ...Object.keys(progress.logs)])) {
      const cursor: LogCursor | undefined = progress.logs[id];
      const read = await readNewProofs(logs.path(id), { cursor, id, name: nameOf(id) });
      if (read === undefined) {
        delete progress.logs[id];
        continue;
      }
      let previous: Reading | undefined = cursor?.reading;
      for (const next of read.readings) {
        if (cursor?.reading !== undefined || next.at_ms >= progress.floorMs) {
          this.#change().addProof(this.#account(read.cursor.name, next.started_at_ms), { previous, next });
        } else if (next.at_ms < progress.firstMs) progress.wasUpgraded = true;
        previous = next;
      }
      progress.logs[id] = read.cursor;
    }
  }

  async #writeDays(atMs: number): Promise<void> {
    const { store, identity, identity: { nodeId }, nodeName, proofIntervalMs } = this.#options;
    const { firstMs, wasUpgraded } = this.#progress;
    const signer = canonicalJson(identityFields(identity));
    const known = signer === this.#signedWith ? this.#signed : undefined;
    const signed = new Map<string, string>();
    const oldestMs = Math.max(this.#ledger.openFromMs, startOf(atMs - RETENTION_MS, DAY_MS));
    const writtenMs = store.nextVersion(nodeId, atMs);
    for (let dayMs = oldestMs; dayMs <= atMs; dayMs += DAY_MS) {
      const records: { name: string; line: string }[] = [];
      for (const body of this.#ledger.bodiesOf(dayMs).sort((a, b) => compareTexts(a.name, b.name))) {
        const key = JSON.stringify(body);
        signed.set(key, known?.get(key) ?? signUsage(body, identity));
        records.push({ name: body.name, line: signed.get(key)! });
        if (signed.size % SIGNED_PER_TURN === 0) await nextTurn();
      }
      const times = { dayMs, firstMs, writtenMs, countedMs: atMs - proofIntervalMs };
      const day = create(UsageDaySchema, {
        nodeId,
        nodeName,
        ...times,
        sumsByScope: true,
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

  /** Returns the account of whoever had a name at a time. */
  #account(name: string, atMs: number): Account {
    return { name, ownedSinceMs: this.#options.owners.ownedSinceMs(name, atMs) };
  }
}
