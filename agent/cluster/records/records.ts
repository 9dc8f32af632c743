import type { Record } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { cannot, reasonOf, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { Batch } from "./core/batch.ts";
import { RANGE_TOMBSTONE_PREFIX, RangeTombstone, tombstonesToCompact } from "./core/range_tombstone.ts";
import { journalBytes, readJournal } from "./core/journal.ts";
import { kindOf, quotaOf, type RecordKey } from "./core/kinds.ts";
import { MAX_VALUE_BYTES, TOMBSTONE_SHARE } from "./core/limits.ts";
import { levelOf, type Quota, type QuotaLevel } from "./core/quotas.ts";
import {
  compareRecords,
  DENIED_PREFIX,
  descend,
  isMemberKey,
  isSameVersion,
  MEMBER_PREFIX,
  type RecordVersion,
  type SignedRecord,
  type StoredRecord,
} from "./core/record.ts";
import { type LostRecord, RecordTable, type TableEntry } from "./core/table.ts";
import { Writers } from "./core/writers.ts";
import type { RecordDisk } from "./record_file.ts";
import { reseal, seal, type SealingKeys, unseal } from "./sealing.ts";
import { checkSignature, type RecordAuthor, signedBytes, type VerifyRecord } from "./signing.ts";
import { decodeEntry, encodeEntry, fromWire, keyProblem, SEALING_BYTES } from "./wire.ts";

/**
 * Minimum growth of the record file before it is compacted, in bytes. If the file is larger than this after a compaction, its size
 * must double before the next one.
 */
const REWRITE_BYTES = 1 << 20;
/**
 * Maximum number of changes to cluster records in one batch. The limit is needed because preparing a batch
 * blocks the event loop.
 */
const BATCH_CHANGES = 128;
/**
 * Size of the pieces in which the record file is written during compaction, in bytes. Encoding a piece blocks
 * the event loop.
 */
const PIECE_BYTES = 1 << 18;

export interface PutOptions {
  /** Encrypts the value with a key that only members have. */
  isSecret?: boolean;
  /**
   * Expected current version (compare-and-set); {@linkcode NO_VERSION} if the record must not exist. Only this node's copy
   * is checked, so another member can still change the record concurrently.
   */
  replaces?: RecordVersion;
  /**
   * Id of a revoked node, if the value being written is derived from a record that this revoked node wrote
   * and that no operator has confirmed. An operator must then confirm the new record too.
   */
  revokedWriter?: string;
  /**
   * Set if the record was removed by mistake, or describes something that is already running. The write may
   * then exceed the quota, up to the higher limit for records from other members.
   */
  isRestored?: boolean;
}

/** Listener for changes of a record. `before` is the record that was in force until then, if any. */
export type RecordListener = (record: StoredRecord, before?: StoredRecord) => void;

/** Value of {@linkcode PutOptions.replaces} for a record that must not exist yet. */
export const NO_VERSION: RecordVersion = { counter: 0, writer: "" };

/**
 * Key-value records that are replicated to all members of the cluster, such as `member/ID` or `api-token/ID`.
 * Their kinds are declared in core/kinds.ts.
 * A quarantined record (see {@linkcode Writers}) is hidden from reads, but can be replaced or removed.
 */
export interface Records {
  /** Returns a record; undefined if there is none. */
  get(key: string): StoredRecord | undefined;
  /** Returns the records whose key starts with `prefix`, ordered by key. */
  list(prefix: string): StoredRecord[];
  /**
   * Writes a record. Resolves when it is on this node's disk; replication to the other members is asynchronous. Throws `invalid`
   * (also if the value is too large), `exhausted` if its quota is full, or `precondition` if `replaces` is not the current version.
   */
  put(key: RecordKey, value: Uint8Array, options?: PutOptions): Promise<StoredRecord>;
  /**
   * Removes a record, if it exists. With `basis`, keeps a record whose version on this node has become another one. Throws
   * `invalid` for keys below `denied/`, which revoke nodes permanently.
   */
  remove(key: string, options?: { basis?: RecordVersion }): Promise<void>;
  /** Returns how full a quota is. */
  level(quota: Quota): QuotaLevel;
  /** Returns the value of a record, decrypted if it is sealed. Throws `unavailable` without the sealing key. */
  open(record: StoredRecord): Uint8Array;
  /**
   * Decrypts and decodes a record. If either step throws, logs the error once and returns undefined, so that
   * one bad record does not hide the others.
   */
  read<T>(record: StoredRecord, decode: (value: Uint8Array) => T): T | undefined;
  /**
   * Calls `changed` whenever any member changes a record whose key starts with `prefix`. A removed record has no value. Returns a
   * function that removes the listener.
   */
  listen(prefix: string, changed: RecordListener): () => void;
}

export interface RecordStoreOptions {
  disk: RecordDisk;
  author: RecordAuthor;
  verify: VerifyRecord;
  keys: SealingKeys;
  /**
   * Reports whether nodes must be enrolled to join the cluster. If so, only enrolled members may write
   * records.
   */
  isEnforced: () => boolean;
  /** Returns the current time, in milliseconds since the Unix epoch. */
  nowMs: () => number;
  /** Overrides the number of tombstones that each quota keeps. Used by simulations. */
  maxTombstones?: number;
  log: Log;
}

/** A change to the record store that waits to be written to disk with the next batch of changes. */
interface Change {
  decide(batch: Batch): void;
  resolve(): void;
  reject(reason: unknown): void;
}

/** Numbers of accepted and of refused records. Records that were already known are not counted. */
export interface MergeResult {
  taken: number;
  refused: number;
}

/** This node's copy of the records, in memory and on disk. Changes take effect once they are on disk. */
export class RecordStore implements Records, AsyncDisposable {
  readonly table: RecordTable;
  readonly writers: Writers;
  readonly #options: RecordStoreOptions;
  readonly #listeners: RecordListeners;
  readonly #changes: Change[] = [];
  readonly #unreadable = new WeakSet<StoredRecord>();
  readonly #changeCounts = new Map<string, number>();
  #isWriting = false;
  #writing: Promise<void> | undefined;
  /** Size of the record file after its last compaction, in bytes. */
  #rewritten = 0;
  /** Total size of the entries appended to the record file since its last compaction, in bytes. */
  #appended = 0;
  #isCompacting = false;
  /** Called after this node has written or removed a record. `agent/cluster/records/record_sync.ts` sets it, and broadcasts the record. */
  onWritten: (record: SignedRecord) => void = () => {};
  /** Called after {@linkcode dropOf} has deleted records from this node's store. */
  onDropped: () => void = () => {};
  /**
   * Called with each revision that is moved to the history of lost revisions, for example because a
   * concurrent one has won.
   */
  onLost: (lost: LostRecord) => void = () => {};

  private constructor(options: RecordStoreOptions, table: RecordTable) {
    this.#options = options;
    this.table = table;
    this.writers = new Writers(table, { selfId: options.author.nodeId, isEnforced: options.isEnforced });
    this.#listeners = new RecordListeners(options.log);
  }

  /**
   * Opens the store and loads its records from disk. Damaged entries are skipped and fetched again from other members; a copy of
   * the damaged file is kept. Throws an Error if the file cannot be read or written.
   */
  static async open(options: RecordStoreOptions): Promise<RecordStore> {
    const { table, fileBytes, outdatedBytes, isDamaged } = await loadTable(options);
    const store = new RecordStore(options, table);
    if (fileBytes === undefined) await store.#rewrite();
    else [store.#rewritten, store.#appended] = [fileBytes - outdatedBytes, outdatedBytes];
    await store.#rewriteIf(isDamaged);
    return store;
  }

  /** Keys that encrypt secret values. */
  get keys(): SealingKeys {
    return this.#options.keys;
  }

  get(key: string): StoredRecord | undefined {
    const record = this.table.get(key);
    return this.#isInForce(record) ? record : undefined;
  }

  list(prefix: string): StoredRecord[] {
    return this.table.withPrefix(prefix).filter((record) => this.#isInForce(record));
  }

  /** Returns a number that grows whenever a record of these kinds changes, before the listeners are called. */
  changeCount(...prefixes: string[]): number {
    return prefixes.reduce((sum, prefix) => sum + (this.#changeCounts.get(kindOf(prefix)) ?? 0), 0);
  }

  level(quota: Quota): QuotaLevel {
    return levelOf(quota, this.table.usage);
  }

  async put(key: RecordKey, value: Uint8Array, options: PutOptions = {}): Promise<StoredRecord> {
    const problem = keyProblem(key) ??
      (value.length > MAX_VALUE_BYTES
        ? `it has ${value.length} bytes, the limit is ${MAX_VALUE_BYTES}`
        : undefined);
    if (problem !== undefined) throw refusal("invalid", { key, reason: problem });
    return (await this.#write(key, { value: value.slice(), ...options }))!;
  }

  async remove(key: string, { basis }: { basis?: RecordVersion } = {}): Promise<void> {
    if (key.startsWith(DENIED_PREFIX)) {
      throw cannot(`remove record "${key}"`, "invalid", "a revocation is permanent");
    }
    if (this.table.get(key)?.value === undefined) return;
    await this.#write(key, { basis });
    if (this.#isCompacting) return;
    this.#isCompacting = true;
    await this.#compactTombstones(quotaOf(key)).catch(
      onFailure(this.#options.log).error("cannot compact the tombstones of deleted cluster records"),
    );
    this.#isCompacting = false;
  }

  /**
   * If the records under a quota include too many tombstones, replaces the old ones with a single range
   * tombstone. Other members drop the same tombstones when they receive it.
   */
  async #compactTombstones(quota: Quota): Promise<void> {
    const { used, limit } = this.level(quota);
    const { author, maxTombstones = TOMBSTONE_SHARE * limit.size } = this.#options;
    if (used.tombstones <= maxTombstones) return;
    const records = [...this.table.records].filter(({ key }) => quotaOf(key) === quota);
    const tombstones = tombstonesToCompact(records, maxTombstones);
    if (tombstones.length === 0) return;
    const kind = kindOf(tombstones[0].key);
    const evicted = new Set(tombstones);
    const others = records.filter((record) => kindOf(record.key) === kind && !evicted.has(record));
    const rangeTombstone = RangeTombstone.of(tombstones, {
      others,
      former: this.table.rangeTombstonesOf(kind),
    });
    const prefix = `${RANGE_TOMBSTONE_PREFIX}${kind}/` as const;
    const included = this.table.withPrefix(prefix);
    await this.put(`${prefix}${author.nodeId}-${this.table.counter}`, rangeTombstone.encode());
    for (const { key, version: basis } of included) await this.#write(key, { basis });
  }

  open(record: StoredRecord): Uint8Array {
    if (record.isSealed) return unseal(record as SignedRecord, this.#options.keys);
    if (record.value !== undefined) return record.value;
    throw cannot(`decrypt record "${record.key}"`, "not-found", "it was removed");
  }

  read<T>(record: StoredRecord, decode: (value: Uint8Array) => T): T | undefined {
    try {
      return decode(this.open(record));
    } catch (error) {
      if (this.#unreadable.has(record)) return undefined;
      this.#unreadable.add(record);
      this.#options.log.warn("ignoring a cluster record that cannot be read", {
        key: record.key,
        reason: reasonOf(error),
      });
    }
  }

  listen(prefix: string, changed: RecordListener): () => void {
    return this.#listeners.add(prefix, changed);
  }

  /**
   * Merges records that were received from another member. The latest revision of each record wins. A record
   * is rejected and logged if it is invalid, exceeds the limits, or was written by a node that is not a
   * member.
   *
   * `isVouched` means that an authenticated member sent the records. Member and revocation records are then
   * accepted even from unknown writers. That is needed after a revocation: a member that the local node has
   * never seen may have re-signed its own member record, so no known writer vouches for it.
   */
  async merge(records: readonly Record[], { isVouched = false } = {}): Promise<MergeResult> {
    const result: MergeResult = { taken: 0, refused: 0 };
    // First merge the records that revoke nodes or admit members, because they decide which nodes' other
    // records are accepted.
    const members = [DENIED_PREFIX, MEMBER_PREFIX].flatMap((prefix) =>
      records.filter(({ key }) => key.startsWith(prefix))
    );
    if (members.length > 0) await this.#merge(members, { isVouched, result });
    await this.#merge(records.filter(({ key }) => !isMemberKey(key)), { isVouched: false, result });
    return result;
  }

  async #merge(
    records: readonly Record[],
    { isVouched, result }: { isVouched: boolean; result: MergeResult },
  ): Promise<void> {
    const { keys, log } = this.#options;
    const refuse = (key: string, reason: string) => {
      result.refused++;
      log.warn("rejected a cluster record from another member", { key: key.slice(0, 256), reason });
    };
    const valid = records.flatMap((received) => {
      try {
        const record = fromWire(received);
        const known = this.table.get(record.key);
        if (known !== undefined && compareRecords(record, known) <= 0) return [];
        if (this.writers.isRevoked(received.writer)) throw new Error("the node that wrote it was revoked");
        if (!isVouched && !this.writers.mayWrite(received.writer)) {
          throw new Error("the node that wrote it is not a member");
        }
        checkSignature(record, this.#options.verify);
        RangeTombstone.in(record); // Parse the record now if it is a range tombstone. This throws for an invalid one, which is then refused before anything is merged.
        // If this node has the key with which the record claims to be encrypted, test that it decrypts, and
        // reject the record otherwise. No member could read such a record, or re-encrypt it after a key
        // rotation.
        if (record.isSealed && keys.find(record.sealedWith) !== undefined) unseal(record, keys);
        return reseal(record, keys);
      } catch (error) {
        refuse(received.key, reasonOf(error));
        return [];
      }
    });
    if (valid.length === 0) return;
    await this.#submit((batch) => {
      for (const record of valid) {
        const outcome = batch.merge(record);
        if (outcome.kind === "taken") result.taken++;
        if (outcome.kind === "refused") refuse(record.key, outcome.reason);
      }
    });
  }

  /**
   * Re-signs a cluster record with this node as the writer, unless the record has changed in the meantime. If
   * `revokedWriter` is given, the record still awaits an operator's review; otherwise it counts as confirmed.
   * Throws `unavailable` if this node lacks the key to decrypt the record.
   */
  async signAgain(record: SignedRecord, { revokedWriter = "" } = {}): Promise<void> {
    const value = record.value && this.open(record);
    await this.#write(record.key, { value, isSecret: record.isSealed, revokedWriter, basis: record.version });
  }

  /**
   * Removes a revoked member's records from the table, and keeps them in the history of dropped versions.
   * With `isAffected`, removes only the records whose keys it accepts. Records that another member has
   * re-signed remain.
   */
  async dropOf(writer: string, isAffected: (key: string) => boolean = () => true): Promise<void> {
    const left = [...this.table.records].filter(({ key, version }) =>
      version.writer === writer && isAffected(key)
    );
    if (left.length === 0) return;
    await this.#submit((batch) => {
      for (const record of left) {
        if (batch.get(record.key) === record) batch.demote(record, "the node that wrote it was revoked");
      }
    });
    this.onDropped();
  }

  /**
   * Notes, in memory and on disk, that this node has completed a sync of the cluster's records with another
   * member at least once.
   */
  synced(): void {
    const { table } = this;
    if (table.hasSynced) return;
    const entry = { kind: "progress", hasSynced: true, counter: table.counter } as const;
    table.apply(entry);
    this.#submit((batch) => void batch.entries.push(entry)).catch(
      onFailure(this.#options.log).error("cannot save to disk that this node has synced the cluster records"),
    );
  }

  /** Re-encrypts all secret records with the current key, and removes copies encrypted with older keys from the disk. */
  async reseal(): Promise<void> {
    const { keys, log } = this.#options;
    const resealed = (record: SignedRecord) => {
      try {
        return reseal(record, keys);
      } catch (error) {
        log.error("cannot encrypt a cluster record with the new key", {
          key: record.key,
          reason: reasonOf(error),
        });
        return record;
      }
    };
    let isChanged = false;
    await this.#submit((batch) => {
      for (const { key } of this.table.records) {
        const record = batch.get(key);
        const next = record && resealed(record);
        if (next === undefined || next === record) continue;
        isChanged = true;
        batch.entries.push({ kind: "record", record: next });
      }
      if (this.table.resealHistory(resealed)) isChanged = true;
    });
    if (!isChanged) return;
    await this.#submit(() => this.#appended = Infinity);
    await this.#writing;
  }

  /** Resolves when all changes are on disk. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#writing;
  }

  /**
   * Writes a record, or a tombstone if `value` is absent. If `basis` is given, writes only if the stored
   * record still has that version.
   */
  async #write(
    key: string,
    options: PutOptions & { value?: Uint8Array; basis?: RecordVersion },
  ): Promise<StoredRecord | undefined> {
    const { value, isSecret = false, replaces, revokedWriter = "", basis, isRestored } = options;
    const { author, keys, nowMs } = this.#options;
    let written: SignedRecord | undefined;
    await this.#submit((batch) => {
      const before = batch.get(key);
      if (basis !== undefined && !isSameVersion(basis, before?.version ?? NO_VERSION)) return;
      const current = this.#isInForce(before) ? before.version : NO_VERSION;
      if (replaces !== undefined && !isSameVersion(replaces, current)) {
        throw refusal("precondition", { key, reason: "it was changed in the meantime" });
      }
      const bytes = key.length + (value?.length ?? 0) + (isSecret ? SEALING_BYTES : 0);
      const overflow = value &&
        batch.refusal(key, bytes, { isRestored });
      if (overflow !== undefined) throw refusal("exhausted", { key, reason: overflow });
      const version = { counter: batch.nextCounter, writer: author.nodeId };
      const content = value !== undefined && isSecret
        ? seal(value, { key, version, keys, before })
        : { value, sealedWith: "", contentHash: new Uint8Array() };
      const record = {
        key,
        version,
        atMs: nowMs(),
        isSealed: content.sealedWith !== "",
        ...content,
        ancestors: descend(before),
        revokedWriter,
        publicKey: author.publicKey,
        rotations: author.rotations,
      };
      written = { ...record, signature: author.sign(signedBytes(record)) };
      batch.write(written);
    });
    if (written !== undefined) this.onWritten(written);
    return written;
  }

  /** Queues a change for the next batch. Resolves when the batch is on disk. */
  #submit(decide: (batch: Batch) => void): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#changes.push({ decide, resolve, reject });
      if (!this.#isWriting) this.#writing = this.#writeAll();
    });
  }

  async #writeAll(): Promise<void> {
    this.#isWriting = true;
    while (this.#changes.length > 0) await this.#writeBatch();
    this.#isWriting = false;
  }

  async #writeBatch(): Promise<void> {
    const batch = new Batch(this.table);
    const decided = this.#changes.splice(0, BATCH_CHANGES).filter(({ decide, reject }) => {
      try {
        decide(batch);
        return true;
      } catch (error) {
        reject(error);
        return false;
      }
    });
    try {
      await this.#append(batch.entries);
    } catch (cause) {
      const error = cannot("store records", "failed", reasonOf(cause), { cause });
      for (const { reject } of decided) reject(error);
      return;
    }
    const changed = this.#apply(batch);
    for (const { resolve } of decided) resolve();
    for (const lost of batch.lost) this.#listeners.call(lost.record.key, () => this.onLost(lost));
    for (const [key, before] of changed) {
      const record = this.table.get(key) ?? before;
      if (record !== undefined) {
        this.#listeners.notify(this.get(key) ?? { ...record, value: undefined }, before);
      }
    }
    await this.#rewriteIf(this.#appended > Math.max(REWRITE_BYTES, this.#rewritten));
  }

  async #append(entries: readonly TableEntry[]): Promise<void> {
    if (entries.length === 0) return;
    const bytes = journalBytes(entries.map(encodeEntry));
    await this.#options.disk.append(bytes);
    this.#appended += bytes.length;
  }

  async #rewrite(): Promise<void> {
    this.#rewritten = await this.#options.disk.replace(piecesOf(this.table.entries()));
  }

  async #rewriteIf(isNeeded: boolean): Promise<void> {
    if (!isNeeded) return;
    // Reset the counter of appended data even if compacting the file fails, so that the compaction is not
    // retried after every write. The existing file remains valid after a failure.
    this.#appended = 0;
    try {
      await this.#rewrite();
    } catch (error) {
      this.#options.log.error("cannot rewrite the file that stores the cluster records", {
        reason: reasonOf(error),
      });
    }
  }

  /**
   * Applies a batch that has been written to disk. Returns the keys of all records that the batch has
   * changed, quarantined or released from quarantine. Each key maps to the revision that the batch replaced,
   * if any.
   */
  #apply(batch: Batch): Map<string, StoredRecord | undefined> {
    const changesWriters = batch.keys.some((key) => this.writers.decidesAboutOthers(key));
    const quarantined = () => changesWriters ? this.writers.quarantinedKeys() : new Set<string>();
    const before = quarantined();
    const changed = new Map([...batch.records, ...batch.evicted].map(({ key }) => [key, this.get(key)]));
    for (const entry of batch.entries) this.table.apply(entry);
    for (const key of before.symmetricDifference(quarantined())) changed.set(key, changed.get(key));
    for (const key of changed.keys()) this.#changeCounts.set(kindOf(key), this.changeCount(key) + 1);
    return changed;
  }

  #isInForce(record: SignedRecord | undefined): record is SignedRecord {
    return record?.value !== undefined && !this.writers.isQuarantined(record);
  }
}

/** Encodes the entries of a journal in pieces of about {@linkcode PIECE_BYTES}. */
function* piecesOf(entries: Iterable<TableEntry>): Generator<Uint8Array> {
  let piece: Uint8Array[] = [];
  let bytes = 0;
  for (const entry of entries) {
    piece.push(encodeEntry(entry));
    bytes += piece.at(-1)!.length;
    if (bytes < PIECE_BYTES) continue;
    yield journalBytes(piece);
    [piece, bytes] = [[], 0];
  }
  yield journalBytes(piece);
}

function refusal(
  code: "invalid" | "precondition" | "exhausted",
  { key, reason }: { key: string; reason: string },
): RuntimeError {
  return cannot(`store record "${key.slice(0, 256)}"`, code, reason);
}

/** Listeners for changes of records. Each listener is registered for a key prefix. */
export class RecordListeners {
  readonly #listeners = new Set<{ prefix: string; changed: RecordListener }>();

  constructor(private readonly log: Log) {}

  /** Adds a listener for the keys that start with `prefix`. Returns a function that removes the listener. */
  add(prefix: string, changed: RecordListener): () => void {
    const listener = { prefix, changed };
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  notify(record: StoredRecord, before?: StoredRecord): void {
    for (const { prefix, changed } of this.#listeners) {
      if (record.key.startsWith(prefix)) this.call(record.key, () => changed(record, before));
    }
  }

  /** Runs a listener for a change of the record `key`, and logs any exception. */
  call(key: string, listener: () => void): void {
    try {
      listener();
    } catch (error) {
      this.log.error("cannot apply a change of the cluster records", { key, reason: reasonOf(error) });
    }
  }
}

export interface LoadedTable {
  table: RecordTable;
  /** Size of the record file in bytes; undefined if the file does not exist. */
  fileBytes: number | undefined;
  /** Total size of the entries in the record file that later entries have superseded, in bytes. */
  outdatedBytes: number;
  /** Whether the file that stores the cluster's records has damaged or incomplete entries. */
  isDamaged: boolean;
}

/**
 * Reads the records from disk. If entries are damaged, skips them and keeps a copy of the file. Throws an
 * Error if the file cannot be read.
 */
export async function loadTable(
  { disk, verify, log }: { disk: RecordDisk; verify: VerifyRecord; log: Log },
): Promise<LoadedTable> {
  const table = new RecordTable();
  const bytes = await disk.read();
  const { entries, damaged, tornBytes } = readJournal(bytes ?? new Uint8Array());
  let invalid = damaged;
  let outdatedBytes = 0;
  const entryBytes = new Map<string, number>();
  for (const entry of entries) {
    try {
      const decoded = decodeEntry(entry);
      // In a damaged file, bytes within a value can be mistaken for a record. Verify the signatures then,
      // which rejects such false records.
      if (damaged > 0 && decoded?.kind === "record") checkSignature(decoded.record, verify);
      if (decoded !== undefined) table.apply(decoded);
      if (decoded?.kind !== "record") continue;
      outdatedBytes += entryBytes.get(decoded.record.key) ?? 0;
      entryBytes.set(decoded.record.key, entry.length);
    } catch {
      invalid++;
    }
  }
  if (invalid > 0 || (tornBytes > 0 && entries.length === 0)) {
    log.error(
      "the file that stores the cluster records is damaged; keeping a copy, and fetching the missing records from other members",
      { damaged: invalid, readable: entries.length },
    );
    await disk.setAside();
  }
  return { table, fileBytes: bytes?.length, outdatedBytes, isDamaged: invalid > 0 || tornBytes > 0 };
}
