import type { AppRecord, AppRevision, AppRollout, Content } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isPartial, numberOf } from "../../cluster/core/revision_key.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import type { Amount } from "../../cluster/records/core/quotas.ts";
import { sizeOf, type StoredRecord } from "../../cluster/records/core/record.ts";
import { NO_VERSION, type RecordStore } from "../../cluster/records/records.ts";
import { SEALING_BYTES } from "../../cluster/records/wire.ts";
import { mountedImages } from "../../spec/mounted_images.ts";
import type { Garbage, QuotaSpace, RevisionSummary, StoredRevisions } from "../core/retention.ts";
import type { StoredDirectories } from "./directories.ts";
import { APP, CONTENT, ownerOf, REVISION } from "./keys.ts";
import { decodeRevision, encodeRevision } from "./revision_encoding.ts";

/** Maximum number of decoded revisions in the cache. A revision can be large. */
const MAX_CACHED = 64;

/** Revision of an application. `key` is the key of its record without the prefix "app-revision/NAME/". */
export interface StoredRevision {
  key: string;
  value: AppRevision;
}

/** The space that a change of an application adds to the cluster's record store. */
export interface Growth {
  added: QuotaSpace & { applications: Amount };
  /**
   * Record keys of all file contents that the change refers to, including contents that are already stored.
   */
  contents: readonly string[];
}

/** The other records of applications, which say which revisions and contents are in use. */
interface Applications {
  readonly names: ReadonlySet<string>;
  readonly directories: StoredDirectories;
  record(name: string): AppRecord | undefined;
  rollout(name: string): { value: AppRollout } | undefined;
}

/** The revisions of applications, and the file contents that they refer to. Both are stored encrypted. */
export class AppRevisions {
  readonly #records: RecordStore;
  readonly #apps: Applications;
  /** Decoded revisions, least recently used first. */
  readonly #revisions = new Map<StoredRecord, AppRevision | undefined>();
  readonly #summaries = new WeakMap<StoredRecord, RevisionSummary>();

  constructor(records: RecordStore, apps: Applications) {
    this.#records = records;
    this.#apps = apps;
  }

  /** Returns a revision; undefined if this node does not have it, or cannot read it. */
  get(name: string, key: string): AppRevision | undefined {
    const record = key === "" ? undefined : this.#records.get(`${REVISION}${name}/${key}`);
    return record && this.#open(record);
  }

  /** Returns the revisions of an application, newest first. */
  list(name: string): StoredRevision[] {
    const prefix = `${REVISION}${name}/`;
    return this.#records.list(prefix).flatMap((record) => {
      const value = this.#open(record);
      return value === undefined ? [] : { key: record.key.slice(prefix.length), value };
    }).sort(newestFirst);
  }

  /**
   * Returns a summary of each revision of an application, newest first. Cheaper than {@linkcode list},
   * because each revision is decoded only once.
   */
  summaries(name: string): RevisionSummary[] {
    return this.#records.list(`${REVISION}${name}/`).flatMap((record) => this.#summary(record) ?? []).sort(
      newestFirst,
    );
  }

  count(name: string): number {
    return this.#records.list(`${REVISION}${name}/`).length;
  }

  /** Returns the applications with a revision that this node cannot read now, such as one that a revoked node wrote. */
  unreadable(): Set<string> {
    const hidden = this.#records.table.withPrefix(REVISION).filter((record) =>
      record.value !== undefined && (this.#records.get(record.key) === undefined || !this.#summary(record))
    );
    return new Set(hidden.map(({ key }) => key.slice(REVISION.length).split("/")[0]));
  }

  /** Returns the record keys of the desired and the serving revision, without those that this node has already received. */
  missingOf(name: string): string[] {
    const revisions = new Set([this.#apps.record(name)?.revision, this.#apps.rollout(name)?.value.serving]);
    return [...revisions].flatMap((key) => key ? `${REVISION}${name}/${key}` : [])
      .filter((key) => this.#records.get(key) === undefined);
  }

  /** Returns the decrypted content with this record key; undefined if this node does not have it. */
  content(key: string): Uint8Array | undefined {
    const record = this.#records.get(key);
    return record && this.#records.open(record);
  }

  /** Reports whether this node has all file contents of a revision. */
  hasContents(revision: AppRevision): boolean {
    return contentsOf(revision).every((key) => this.#records.get(key) !== undefined);
  }

  /** Stores the file contents that a new revision refers to, then the revision. */
  async add(
    name: string,
    { key, value }: StoredRevision,
    contents: readonly Content[],
  ): Promise<void> {
    await this.addContents(name, contents);
    // The revision is encrypted, because environment variables can contain secrets.
    const options = { isSecret: true, replaces: NO_VERSION };
    await this.#records.put(`${REVISION}${name}/${key}`, encodeRevision(value), options);
  }

  /** Stores file contents. They are deleted after the next rollout unless a revision refers to them. */
  async addContents(name: string, contents: readonly Content[]): Promise<void> {
    // For a new application, store every file content again, even if its record already exists. That record
    // may belong to a just removed application of the same name, and its deletion may reach this node later.
    const isNew = !this.#apps.names.has(name);
    for (const { digest, data } of contents) {
      const content: RecordKey = `${CONTENT}${name}/${digest}`;
      if (isNew || this.#records.get(content) === undefined) {
        await this.#records.put(content, data, { isSecret: true });
      }
    }
  }

  /**
   * Stores the partial revision that remains after a failed rollout, in which some services keep their new
   * version and the others return to the old one. Quotas do not apply, because the rollout could not finish
   * if this write were rejected.
   */
  async putPartial(name: string, { key, value }: StoredRevision): Promise<void> {
    const options = { isSecret: true, isRestored: true };
    await this.#records.put(`${REVISION}${name}/${key}`, encodeRevision(value), options);
  }

  /** Overwrites a revision that is not rolling out. Callers hold the application's lock. */
  async replace(name: string, { key, value }: StoredRevision): Promise<void> {
    await this.#records.put(`${REVISION}${name}/${key}`, encodeRevision(value), {
      isSecret: true,
    });
  }

  /**
   * Replaces the Compose files of a stored revision. Deletes the old files unless another revision uses them.
   */
  async replaceProject(name: string, key: string, project: Content): Promise<void> {
    await this.addContents(name, [project]);
    const revision = this.get(name, key)!;
    await this.replace(name, {
      key,
      value: { ...revision, project: `${CONTENT}${name}/${project.digest}` },
    });
    const isUsed = this.summaries(name).some(({ contents }) => contents.includes(revision.project));
    if (revision.project !== "" && !isUsed) await this.#records.remove(revision.project);
  }

  /**
   * Pins the images of a revision to the digests with which its replicas run, so that a rollback uses the same images. The keys of
   * `digests` are service names.
   */
  async pinImages(name: string, key: string, digests: ReadonlyMap<string, string>): Promise<void> {
    const revision = this.get(name, key);
    if (revision === undefined) return;
    let isChanged = false;
    const services = revision.services.map((release) => {
      const { template, name: service } = release.service;
      const imageDigest = digests.get(service);
      if (template.imageDigest !== "" || template.imageRef.includes("@") || !imageDigest) return release;
      isChanged = true;
      return { ...release, service: { ...release.service, template: { ...template, imageDigest } } };
    });
    if (!isChanged) return;
    const value = encodeRevision({ ...revision, services });
    await this.#records.put(`${REVISION}${name}/${key}`, value, { isSecret: true });
  }

  /**
   * Returns the records and bytes that {@linkcode add} and `AppStore.putRecord` would add to the
   * record store.
   */
  growthOf(name: string, { key, value }: StoredRevision, contents: readonly Content[]): Growth {
    const sealed = (key: string, { length }: Uint8Array) => key.length + length + SEALING_BYTES;
    const sizes = new Map(contents.map(({ digest, data }) => [`${CONTENT}${name}/${digest}`, data]));
    const missing = [...sizes].filter(([key]) => this.#records.get(key) === undefined);
    const isNew = !this.#apps.names.has(name);
    return {
      added: {
        applications: { size: isNew ? 1 : 0, bytes: isNew ? APP.length + name.length + key.length : 0 },
        revisions: {
          size: 1,
          bytes: sealed(`${REVISION}${name}/${key}`, encodeRevision(value)),
        },
        contents: { size: missing.length, bytes: missing.reduce((sum, each) => sum + sealed(...each), 0) },
      },
      contents: contentsOf(value),
    };
  }

  /**
   * Returns the names of the applications, including removed ones, that have records in these quotas. The
   * application that uses the most bytes comes first.
   */
  largestHolders(quotas: readonly (keyof QuotaSpace)[]): string[] {
    const sums = new Map<string, number>();
    for (
      const record of quotas.flatMap((quota) => this.#records.list(quota === "contents" ? CONTENT : REVISION))
    ) {
      const name = ownerOf(record.key);
      sums.set(name, (sums.get(name) ?? 0) + sizeOf(record));
    }
    return [...sums].sort((a, b) => b[1] - a[1]).map(([name]) => name);
  }

  /**
   * Returns the stored revisions and file contents of an application, for garbage collection. Returns
   * undefined while this node cannot read the desired or the serving revision.
   */
  holdings(name: string): StoredRevisions | undefined {
    const revisions = this.summaries(name);
    const desired = this.#apps.record(name)?.revision ?? "";
    const { serving = "", failures = [] } = (desired === "" ? undefined : this.#apps.rollout(name)?.value) ??
      {};
    if ([desired, serving].some((key) => key !== "" && !revisions.some((each) => each.key === key))) {
      return undefined;
    }
    const claimed =
      this.#apps.directories.get(name).claims?.externalShares.map(({ optionsRecord }) => optionsRecord) ?? [];
    const contents = this.#records.list(`${CONTENT}${name}/`).filter(({ key }) => !claimed.includes(key))
      .map((record) => [record.key, { bytes: record.value!.length, atMs: record.atMs }] as const);
    return {
      revisions,
      contents: new Map(contents),
      desired,
      serving,
      complete: isPartial(serving) ? this.get(name, serving)?.previous : undefined,
      failed: failures.map((each) => each.revision),
    };
  }

  /**
   * Returns whether the record with this key is the application's desired or serving revision, or a file
   * content of either.
   */
  needs(name: string, key: string): boolean {
    const record = this.#apps.record(name);
    if (record === undefined || record.isRemoving) return false;
    return [record.revision, this.#apps.rollout(name)?.value.serving].some((revision) => {
      const own = `${REVISION}${name}/${revision}`;
      const stored = this.#records.get(own);
      return own === key || (stored !== undefined && this.#summary(stored)?.contents.includes(key) === true);
    });
  }

  /**
   * Calls `removed` whenever any node deletes a revision or a file content. The arguments are the
   * application's name and the deleted record.
   */
  watchRemovals(removed: (name: string, record: StoredRecord) => void): void {
    for (const prefix of [REVISION, CONTENT]) {
      this.#records.listen(prefix, ({ key, value }, before) => {
        if (value === undefined && before !== undefined) removed(ownerOf(key), before);
      });
    }
  }

  /** Deletes the given revisions of an application, and then the given file contents. */
  async removeParts(name: string, { revisions, contents }: Garbage): Promise<void> {
    for (const keys of [revisions.map((key) => `${REVISION}${name}/${key}`), contents]) {
      await Promise.all(keys.map((key) => this.#records.remove(key)));
    }
  }

  /** Stores a deleted revision or file content again, unless it has already been restored. */
  async restore(removed: StoredRecord): Promise<void> {
    if (this.#records.get(removed.key) !== undefined) return;
    await this.#records.put(removed.key as RecordKey, this.#records.open(removed), {
      isSecret: true,
      isRestored: true,
    });
  }

  /**
   * Deletes revisions and file contents that are older than `beforeMs` and whose application does not exist. A member that rejoins
   * after a partition can bring such records back.
   */
  async removeOrphans(beforeMs: number): Promise<void> {
    for (const { key, atMs } of [...this.#records.list(REVISION), ...this.#records.list(CONTENT)]) {
      if (atMs < beforeMs && !this.#apps.names.has(ownerOf(key)) && !this.#isClaimed(key)) {
        await this.#records.remove(key);
      }
    }
  }

  /** Deletes all revisions and file contents of an application. */
  async removeAll(name: string): Promise<void> {
    for (const prefix of [`${REVISION}${name}/`, `${CONTENT}${name}/`]) {
      for (const { key } of this.#records.list(prefix)) {
        if (!this.#isClaimed(key)) await this.#records.remove(key);
      }
    }
  }

  /**
   * Whether the record `key` holds the mount options of a network share that the application uses as an
   * external volume. Such a record is kept until a purge, because later deployments need it.
   */
  #isClaimed(key: string): boolean {
    const shares = this.#apps.directories.get(ownerOf(key)).claims?.externalShares ?? [];
    return shares.some(({ optionsRecord }) => optionsRecord === key);
  }

  /**
   * Returns the summary of a revision, or undefined if the revision cannot be read. Summaries are small, so
   * all of them stay cached.
   */
  #summary(record: StoredRecord): RevisionSummary | undefined {
    const known = this.#summaries.get(record);
    if (known !== undefined) return known;
    const revision = this.#revisions.get(record) ?? this.#read(record);
    if (revision === undefined) return undefined;
    const { contentKey, followsNodes, isRepetition } = revision;
    const summary = {
      key: record.key.slice(record.key.lastIndexOf("/") + 1),
      bytes: record.value!.length,
      atMs: record.atMs,
      contents: contentsOf(revision),
      images: revision.services.flatMap(({ service }) => {
        const { imageRef, imageDigest } = service.template;
        const mounted = mountedImages(service.template).map((each) => ({
          service: each.imageRef,
          ...each,
        }));
        return [{ service: service.name, imageRef, imageDigest }, ...mounted];
      }),
      isIncidental: followsNodes || isRepetition,
      lineage: contentKey.toHex(),
    };
    this.#summaries.set(record, summary);
    return summary;
  }

  #open(record: StoredRecord): AppRevision | undefined {
    const isKnown = this.#revisions.has(record);
    const revision = isKnown ? this.#revisions.get(record) : this.#read(record);
    this.#revisions.delete(record);
    this.#revisions.set(record, revision);
    if (this.#revisions.size > MAX_CACHED) this.#revisions.delete(this.#revisions.keys().next().value!);
    return revision;
  }

  #read(record: StoredRecord): AppRevision | undefined {
    return this.#records.read(record, decodeRevision);
  }
}

function newestFirst(a: { key: string }, b: { key: string }): number {
  return numberOf(b.key) - numberOf(a.key) || (a.key < b.key ? 1 : -1);
}

/**
 * Returns the record keys of a revision's file contents, without duplicates. Cluster secrets are not
 * included.
 */
function contentsOf({ services, project }: AppRevision): string[] {
  const records = services.flatMap(({ service, outdated }) => [service, ...Object.values(outdated)]).flatMap(
    ({ template }) => template.files.map(({ record }) => record),
  );
  return [...new Set(records), project].filter((key) => key.startsWith(CONTENT));
}
