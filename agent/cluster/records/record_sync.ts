import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { Client, ServiceImpl } from "@connectrpc/connect";
import type { Random } from "../../../gossip/random.ts";
import {
  type ListVersionsResponse,
  type Record,
  RecordSchema,
  type RecordService,
  type RecordVersion,
} from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { differingParts, versionsFor, versionsIn, wantedOf } from "./core/comparison.ts";
import { isMemberKey, MEMBER_PREFIX, type SignedRecord } from "./core/record.ts";
import { SyncPlan } from "./core/sync_plan.ts";
import type { RecordStore } from "./records.ts";
import { type SealingKeys, sealMessage, unsealMessage } from "./sealing.ts";
import { toWire } from "./wire.ts";

/**
 * Timeout for fetching another member's records during a sync, in milliseconds. After a timeout, the next
 * attempt fetches only the records that are still missing.
 */
const PULL_TIMEOUT_MS = 60_000;
/** Timeout for fetching recently written records directly from a member, in milliseconds. */
const CATCH_UP_MS = 2_000;
/** Size at which a batch of received records is merged, in bytes. Batches are small because merging blocks the event loop. */
const MERGE_BYTES = 1 << 20;
/** Maximum number of received records that are merged in one batch. */
const MERGE_RECORDS = 128;
/**
 * When two nodes sync their cluster records, they compare them in hash buckets, which are split into parts.
 * This is the maximum number of parts whose record versions one call lists, so that the response fits into a
 * message.
 */
const LISTED_PARTS = 256;
/**
 * Maximum number of records that one call fetches from another member, so that their keys fit into one
 * request message.
 */
const FETCHED_KEYS = 8_192;

export interface RecordSyncOptions {
  store: RecordStore;
  /** Returns a client for another member. */
  client: (nodeId: string) => Client<typeof RecordService>;
  /** Returns the number of reachable members. */
  nodes: () => number;
  /** Broadcasts a record that this node has written, encoded by {@linkcode recordMessage}. */
  send: (message: Uint8Array) => void;
  /** Returns the time of a monotonic clock, in milliseconds. */
  steadyMs: () => number;
  random: Random;
  signal: AbortSignal;
  log: Log;
}

/**
 * Replicates records between members. Records that this node writes are broadcast by gossip, and other
 * members handle them in {@linkcode RecordSync.received}. Anti-entropy repairs what gossip fails to deliver:
 * if another member announces a different digest, this node fetches the missing records.
 */
export class RecordSync implements Disposable {
  readonly #options: RecordSyncOptions;
  readonly #plan: SyncPlan;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isStarted = false;
  /**
   * Counts how often this node has fetched records from other members, how often that failed, and how many
   * records it accepted and refused.
   */
  readonly counters = { pulls: 0, failed: 0, taken: 0, refused: 0 };
  #hasCompared = false;

  constructor(options: RecordSyncOptions) {
    this.#options = options;
    this.#plan = new SyncPlan(options.random);
    options.store.onWritten = (record) => {
      this.#remember();
      options.send(recordMessage(record, options.store.keys));
    };
    // After a revoked node's records are dropped, fetch from all members again. Those records may have
    // overwritten earlier revisions, which this node now needs back. Members that rejected the revoked node's
    // writes still have them.
    options.store.onDropped = () => {
      this.#plan.repeat(options.steadyMs());
      this.#arm();
    };
  }

  /**
   * Starts the timer that periodically syncs records by calling {@linkcode tick}. In simulations, the test
   * calls `tick` itself.
   */
  start(): void {
    this.#isStarted = true;
    this.#arm();
  }

  /**
   * Whether this node has not synchronized its cluster records since it started: other members have different
   * records, and no fetch from them has succeeded yet.
   */
  get isBehind(): boolean {
    return !this.#hasCompared && this.#plan.size > 0;
  }

  /** Number of members whose records differ from this node's. */
  get differing(): number {
    return this.#plan.size;
  }

  /**
   * Handles the record digest that another member has announced. Ignores the digest 0, which means that the member has no records.
   */
  heard(nodeId: string, digest: bigint): void {
    const { store, nodes, steadyMs } = this.#options;
    if (digest === 0n) return;
    this.#remember();
    if (digest === store.table.digest) {
      this.#plan.agrees(nodeId);
      return store.synced();
    }
    this.#plan.differs(nodeId, digest, { nowMs: steadyMs(), nodes: this.#hasCompared ? nodes() : 0 });
    this.#arm();
  }

  /** Handles a gossip message with a record that another member has written. */
  async received(message: Uint8Array): Promise<void> {
    const { store, log } = this.#options;
    try {
      const record = readRecordMessage(message, store.keys);
      if (record !== undefined) await this.#take([record]);
    } catch (error) {
      this.counters.refused++;
      log.warn("cannot read a cluster record that arrived by gossip", { reason: reasonOf(error) });
    }
  }

  /** Ensures that this node has the given versions of records, or newer ones. Fetches missing records from the member `nodeId`. */
  async require(nodeId: string, versions: readonly RecordVersion[], signal?: AbortSignal): Promise<void> {
    const { store } = this.#options;
    const missing = versions.filter(({ key, counter, writer }) => {
      const { version } = store.table.get(key) ?? {};
      if (version === undefined) return true;
      return version.counter < counter || (version.counter === Number(counter) && version.writer < writer);
    });
    if (missing.length === 0) return;
    await this.#transfer(nodeId, missing.map(({ key }) => key), signal);
  }

  /**
   * Fetches records that another member has just written, without waiting for gossip. Errors and timeouts are ignored, because
   * gossip delivers the records later.
   */
  async catchUp(nodeId: string, keys: readonly string[]): Promise<void> {
    const { signal } = this.#options;
    if (keys.length === 0) return;
    try {
      using deadline = new AbortScope([signal], { timeoutMs: CATCH_UP_MS });
      await this.#transfer(nodeId, keys, deadline.signal);
    } catch {
      this.counters.failed++;
    }
  }

  /**
   * Fetches all cluster records of which the member `nodeId` has a newer version, without waiting for gossip.
   * Use this if the keys of the needed records are unknown. Errors and timeouts are ignored.
   */
  async catchUpAll(nodeId: string): Promise<void> {
    try {
      using deadline = new AbortScope([this.#options.signal], { timeoutMs: CATCH_UP_MS });
      await this.fetch(nodeId, deadline.signal);
    } catch {
      this.counters.failed++;
    }
  }

  /**
   * Fetches the missing cluster records now, if this node has never completed a sync and another member has
   * different records (see {@linkcode isBehind}).
   *
   * This can happen long after startup, because a node that has received every record by gossip has never
   * needed a sync.
   */
  async catchUpIfBehind(): Promise<void> {
    if (this.isBehind) await this.catchUpAll(this.#plan.latest!);
  }

  /** Fetches records from each member for which a sync is due. Resolves when these fetches have ended. */
  async tick(): Promise<void> {
    const { store, steadyMs } = this.#options;
    await Promise.all(this.#plan.due(steadyMs(), store.table.digest).map((nodeId) => this.#pull(nodeId)));
  }

  [Symbol.dispose](): void {
    clearTimeout(this.#timer);
  }

  /**
   * Remembers the digest of this node's records. A member that later announces the same digest has only
   * records that this node has already seen, so there is nothing to fetch from it.
   *
   * Does nothing until the first sync, because a node that has just started must compare records even with a
   * member that is behind.
   */
  #remember(): void {
    if (this.#hasCompared) this.#plan.had(this.#options.store.table.digest);
  }

  #arm(): void {
    const { steadyMs, signal, log } = this.#options;
    clearTimeout(this.#timer);
    if (!this.#isStarted || signal.aborted) return;
    const nowMs = steadyMs();
    const nextMs = this.#plan.nextMs(nowMs);
    if (nextMs === Infinity) return;
    this.#timer = setTimeout(() => {
      this.tick().catch(onFailure(log).error("cannot compare the cluster records with another member"));
      this.#arm();
    }, Math.max(0, nextMs - nowMs));
  }

  async #pull(nodeId: string): Promise<void> {
    const { steadyMs, signal, log } = this.#options;
    this.counters.pulls++;
    let digest: bigint | undefined;
    try {
      using deadline = new AbortScope([signal], { timeoutMs: PULL_TIMEOUT_MS });
      digest = await this.fetch(nodeId, deadline.signal);
    } catch (error) {
      this.counters.failed++;
      if (!signal.aborted) {
        log.warn("cannot fetch cluster records from another member", {
          node: nodeId,
          reason: reasonOf(error),
        });
      }
    }
    this.#plan.done(nodeId, { digest, nowMs: steadyMs() });
    this.#arm();
  }

  /**
   * Fetches the records that this node lacks from another member. Returns the digest of that member's
   * records.
   */
  async fetch(nodeId: string, signal: AbortSignal): Promise<bigint> {
    const { store } = this.#options;
    const answer = await this.#list(nodeId, signal);
    const versions = answer.entries.map(({ key, counter, writer, digest }) => ({
      key,
      version: { counter: Number(counter), writer },
      digest,
    }));
    const wanted = wantedOf(store.table, versions);
    for (const keys of pagesOf(membersFirst(wanted), FETCHED_KEYS)) {
      await this.#transfer(nodeId, keys, signal);
    }
    store.synced();
    this.#hasCompared = true;
    return answer.digest;
  }

  /**
   * Returns a member's record versions in the hash buckets that differ from this node's. For large buckets,
   * returns only the versions in the parts that differ.
   */
  async #list(nodeId: string, signal: AbortSignal): Promise<ListVersionsResponse> {
    const { store: { table }, client } = this.#options;
    const answer = await client(nodeId).listVersions(
      { buckets: [...table.buckets], maySplit: true },
      { signal },
    );
    const differing = differingParts(table, answer.split);
    const entries = [answer.entries];
    for (const parts of pagesOf(differing, LISTED_PARTS)) {
      entries.push((await client(nodeId).listVersions({ parts }, { signal })).entries);
    }
    return { ...answer, entries: entries.flat() };
  }

  async #take(records: readonly Record[], options?: { isVouched: boolean }): Promise<void> {
    const { taken, refused } = await this.#options.store.merge(records, options);
    this.#remember();
    this.counters.taken += taken;
    this.counters.refused += refused;
  }

  /**
   * Fetches the given records from a member. Also fetches the member records of any writers that this node
   * does not know yet.
   */
  async #transfer(nodeId: string, keys: readonly string[], signal: AbortSignal | undefined): Promise<void> {
    const { store: { writers }, client } = this.#options;
    const fetch = (keys: Iterable<string>) => client(nodeId).fetchRecords({ keys: [...keys] }, { signal });
    let received: Record[] = [];
    let bytes = 0;
    const flush = async () => {
      const unknown = received.filter(({ key, writer }) =>
        !isMemberKey(key) && !writers.mayWrite(writer) && !writers.isRevoked(writer)
      );
      const missing = new Set(unknown.map(({ writer }) => MEMBER_PREFIX + writer));
      if (missing.size > 0) {
        for await (const record of fetch(missing)) if (missing.delete(record.key)) received.push(record);
      }
      await this.#take(received, { isVouched: true });
      [received, bytes] = [[], 0];
    };
    for await (const record of fetch(keys)) {
      received.push(record);
      bytes += record.value?.length ?? 0;
      if (bytes >= MERGE_BYTES || received.length >= MERGE_RECORDS) await flush();
    }
    await flush();
  }
}

/** Sorts keys so that revocations arrive first, then member records, then all other records. */
function membersFirst(keys: readonly string[]): string[] {
  return [...keys.filter(isMemberKey).sort(), ...keys.filter((key) => !isMemberKey(key))];
}

function pagesOf<T>(items: readonly T[], length: number): T[][] {
  return Array.from(
    { length: Math.ceil(items.length / length) },
    (_, i) => items.slice(i * length, (i + 1) * length),
  );
}

/** Returns the service from which other members fetch records. */
export function recordService({ table }: Pick<RecordStore, "table">): ServiceImpl<typeof RecordService> {
  return {
    listVersions({ parts, ...request }) {
      const { entries, split } = parts.length > 0
        ? { entries: versionsIn(table, parts), split: [] }
        : versionsFor(table, request);
      return {
        entries: entries.map(({ key, version: { counter, writer }, digest }) => ({
          key,
          counter: BigInt(counter),
          writer,
          digest,
        })),
        split,
        digest: table.digest,
      };
    },
    async *fetchRecords({ keys }) {
      for (const key of keys) {
        const record = table.get(key);
        if (record !== undefined) yield await Promise.resolve(toWire(record));
      }
    },
  };
}

const CONTEXT = "hypercore gossip record 1";

/** Encodes and encrypts a record for gossip, so that only members can read it. */
export function recordMessage(record: SignedRecord, keys: SealingKeys): Uint8Array {
  return sealMessage(toBinary(RecordSchema, create(RecordSchema, toWire(record))), {
    keys,
    context: CONTEXT,
  });
}

/**
 * Decodes the result of {@linkcode recordMessage}. Returns undefined if this node does not have the key. Throws an Error if the
 * message is invalid.
 */
export function readRecordMessage(message: Uint8Array, keys: SealingKeys): Record | undefined {
  const content = unsealMessage(message, { keys, context: CONTEXT });
  return content && fromBinary(RecordSchema, content);
}
