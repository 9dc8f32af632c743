import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { isDeepStrictEqual } from "node:util";
import {
  AppHostnamesSchema,
  type AppRecord,
  AppRecordSchema,
  type AppRollout,
  AppRolloutSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { applicationInKey, prefixesWhere, type RecordKey } from "../../cluster/records/core/kinds.ts";
import type { Quota, QuotaLevel } from "../../cluster/records/core/quotas.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import { NO_VERSION, type RecordStore } from "../../cluster/records/records.ts";
import { PortAccessRecords } from "../../network/ports/access/records.ts";
import type { Origin } from "../core/apps_core.ts";
import type { InheritedNames } from "../core/host_names.ts";
import { MAX_APPLICATIONS } from "../core/limits.ts";
import { StoredDirectories } from "./directories.ts";
import { APP, DIRECTORIES, HOSTNAMES, ownerOf, REVISION, ROLLOUT, VERSIONS_PREFIX } from "./keys.ts";
import { AppRevisions } from "./revisions.ts";
import { ScopeShares } from "./scope_shares.ts";

/** Typed access to the records of applications, which all members store. */
export class AppRecords {
  readonly revisions: AppRevisions;
  readonly directories: StoredDirectories;
  readonly shares: ScopeShares;
  readonly #records: RecordStore;
  readonly #watchers: ((name: string) => void)[] = [];
  readonly #names = new Set<string>();
  readonly #decoded = new WeakMap<StoredRecord, AppRecord | AppRollout>();

  constructor(records: RecordStore) {
    this.#records = records;
    this.revisions = new AppRevisions(records, this);
    this.directories = new StoredDirectories(records, this);
    this.shares = new ScopeShares(records);
    for (const { key } of records.list(APP)) this.#names.add(key.slice(APP.length));
    for (const prefix of [APP, REVISION, ROLLOUT]) records.listen(prefix, (record) => this.#stored(record));
  }

  /** Calls `changed` with an application's name whenever any node writes a record of that application. */
  watch(changed: (name: string) => void): void {
    this.#watchers.push(changed);
  }

  /**
   * Handles a record that has just been saved to this node's disk, whether this node or another member wrote
   * it.
   */
  #stored({ key, value }: StoredRecord): void {
    const name = ownerOf(key);
    if (key.startsWith(APP) && value === undefined) this.#names.delete(name);
    else if (key.startsWith(APP)) this.#names.add(name);
    for (const changed of this.#watchers) changed(name);
  }

  /** Names of all applications, unordered. */
  get names(): ReadonlySet<string> {
    return this.#names;
  }

  record(name: string): AppRecord | undefined {
    return this.#decode(`${APP}${name}`, (value) => fromBinary(AppRecordSchema, value));
  }

  /** Returns when an application's record was last changed, and by which node. */
  origin(name: string): Origin | undefined {
    return originOf(this.#records.get(`${APP}${name}`));
  }

  /** Returns the state of the latest rollout, and when and by which node it was stored. */
  rollout(name: string): { value: AppRollout } & Origin | undefined {
    const key: RecordKey = `${ROLLOUT}${name}`;
    const value = this.#decode(key, (bytes) => fromBinary(AppRolloutSchema, bytes));
    return value && { value, ...originOf(this.#records.get(key))! };
  }

  /**
   * Stores the state of a rollout with compare-and-swap. `replaced` is the state that the caller expects to
   * overwrite; throws `precondition` if a different state is stored. All members are notified through
   * {@linkcode watch}, and then route requests to the rollout's `servingIds`.
   */
  async putRollout(name: string, rollout: AppRollout, replaced: AppRollout | undefined): Promise<void> {
    const key: RecordKey = `${ROLLOUT}${name}`;
    const current = this.#records.get(key);
    const isReplaced = current === undefined
      ? replaced === undefined
      : this.#decoded.get(current) === replaced;
    const replaces = isReplaced ? current?.version ?? NO_VERSION : { counter: -1, writer: "" };
    await this.#records.put(key, toBinary(AppRolloutSchema, rollout), { replaces });
  }

  /**
   * Deletes all records of an application. The record "app/NAME" is deleted last, so that an interrupted removal can be resumed.
   */
  async forget(name: string): Promise<void> {
    await this.revisions.removeAll(name);
    await this.#records.remove(`${ROLLOUT}${name}`);
    await this.#records.remove(`${APP}${name}`);
  }

  /**
   * Deletes the records that outlive the removal of an application, such as the host names, image versions and
   * closed ports for its next deployment.
   */
  async forgetRemoved(name: string): Promise<void> {
    for (const prefix of prefixesWhere(({ atPurge }) => atPurge === "deleted")) {
      for (const { key } of this.#records.list(prefix + name)) {
        if (applicationInKey(key) === name) await this.#records.remove(key);
      }
    }
    await new PortAccessRecords(this.#records).removeWhere(({ owner, workloadId }) =>
      owner === name && workloadId === ""
    );
  }

  /** Reports whether an application has host names or image versions for its next deployment. They survive `down`, but not a purge. */
  hasRecordsForRedeploy(name: string): boolean {
    return [HOSTNAMES, VERSIONS_PREFIX].some((prefix) => this.#records.get(prefix + name) !== undefined);
  }

  /**
   * Returns the host names that an application's replicas have inherited, for example from Docker. They are
   * kept after the application is removed.
   */
  hostnames(name: string): InheritedNames {
    const value = this.#records.get(`${HOSTNAMES}${name}`)?.value;
    return value === undefined ? {} : { ...fromBinary(AppHostnamesSchema, value).names };
  }

  /**
   * Stores the host names that an application's replicas have inherited, for example from Docker, if they
   * have changed. Names are kept for at most {@linkcode MAX_APPLICATIONS} removed applications.
   */
  async putHostnames(name: string, names: InheritedNames): Promise<void> {
    if (isDeepStrictEqual(names, this.hostnames(name))) return;
    await this.#records.put(
      `${HOSTNAMES}${name}`,
      toBinary(AppHostnamesSchema, create(AppHostnamesSchema, { names })),
    );
    const unused = this.#records.list(HOSTNAMES).filter(({ key }) =>
      !this.#names.has(key.slice(HOSTNAMES.length))
    );
    // If host names are stored for too many removed applications, delete the newest of those records.
    // Deleting the oldest would let a client push out other applications' host names by creating and removing
    // applications of its own.
    for (const { key } of unused.sort((a, b) => a.atMs - b.atMs).slice(MAX_APPLICATIONS)) {
      await this.#records.remove(key);
    }
  }

  level(quota: Quota): QuotaLevel {
    return this.#records.level(quota);
  }

  /** Returns the keys of an application's mutable records. */
  keysOf(name: string): string[] {
    return [APP, ROLLOUT, VERSIONS_PREFIX, HOSTNAMES, DIRECTORIES].map((prefix) => prefix + name);
  }

  /**
   * Returns the names of the removed applications that still have a record, followed by the names of the
   * deployed applications.
   */
  knownNames(): string[] {
    const left = [VERSIONS_PREFIX, HOSTNAMES, DIRECTORIES].flatMap((prefix) => this.#records.list(prefix))
      .map((
        { key },
      ) => ownerOf(key));
    return [...new Set(left).difference(this.#names), ...this.#names];
  }

  /** Returns whether an application is deployed, or was removed and still has a record. */
  isKnown(name: string): boolean {
    return this.keysOf(name).some((key) => this.#records.get(key) !== undefined);
  }

  #decode<T extends AppRecord | AppRollout>(key: string, decode: (value: Uint8Array) => T): T | undefined {
    const record = this.#records.get(key);
    if (record === undefined) return undefined;
    const known = this.#decoded.get(record);
    if (known !== undefined) return known as T;
    const value = this.#records.read(record, decode);
    if (value !== undefined) this.#decoded.set(record, value);
    return value;
  }
}

function originOf(record: StoredRecord | undefined): Origin | undefined {
  return record && { ...record.version, atMs: record.atMs };
}

/**
 * Returns the event text for a lost update of an application: node `writer` stored a change during a network partition, and a
 * concurrent change has overwritten it. Returns an empty text for rollouts, which need no event, and undefined for records of other
 * types.
 */
export function lostRevision(
  { key, value }: Pick<StoredRecord, "key" | "value">,
  writer: string,
): string | undefined {
  const [kind, name] = key.split("/");
  if (kind === "app-rollout") return "";
  if (kind !== "app" || value === undefined) return undefined;
  const { revision, isRemoving } = fromBinary(AppRecordSchema, value);
  const what = isRemoving ? "the removal" : `revision ${numberOf(revision)}`;
  return `${what} of application "${name}" by node "${writer}" was lost: it was changed elsewhere at the same time`;
}
