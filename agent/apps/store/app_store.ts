import { isDeepStrictEqual } from "node:util";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type Replica,
  ReplicaSchema,
  type VmSpawnRequest,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppFolders,
  AppFoldersSchema,
  AppHostnamesSchema,
  type AppRecord,
  AppRecordSchema,
  type AppRevision,
  type AppRollout,
  AppRolloutSchema,
  type Content,
  type Dependency,
  PendingFoldersSchema,
  type ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { StoredRequests } from "../../cluster/core/contract.ts";
import { isPartial, numberOf } from "../../cluster/core/revision_key.ts";
import type { ApplicationRules, StoredRules } from "../../cluster/routes/service_rules.ts";
import {
  type Address,
  type AddressOwners,
  applicationId,
  conflicts,
} from "../../scheduling/placement/uniqueness.ts";
import type { Amount, Quota, QuotaLevel } from "../../cluster/records/core/quotas.ts";
import { sizeOf, type StoredRecord } from "../../cluster/records/core/record.ts";
import { NO_VERSION, type RecordStore } from "../../cluster/records/records.ts";
import { SEALING_BYTES } from "../../cluster/records/wire.ts";
import {
  type ServiceGroup,
  type ServiceGroups,
  type VolumeWriters,
  writerCount,
} from "../../spec/service_groups.ts";
import { otherMembers, type SetReplica, statefulSets } from "../../storage/volumes/stateful_sets.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { applicationAddresses } from "../validation/check_application.ts";
import { applicationRules } from "../core/application_rules.ts";
import type { Origin } from "../core/apps_core.ts";
import type { InheritedNames } from "../core/host_names.ts";
import { MAX_APPLICATIONS } from "../core/limits.ts";
import { allDependencies } from "../core/releases.ts";
import type { Garbage, QuotaSpace, RevisionSummary, StoredRevisions } from "../core/retention.ts";
import { decodeRevision, encodeRevision } from "./revision_encoding.ts";
import { serviceGroups } from "../core/service_groups.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";
import { applicationIdOf, desiredReplicas } from "../core/situation.ts";
import { type Author, checkAuthor, checkReleases } from "../validation/token_changes.ts";
import { PortAccessRecords } from "../../network/ports/access/records.ts";
import { VERSIONS_PREFIX } from "../versions/image_version_records.ts";
import { mountedImages } from "../../spec/mounted_images.ts";
import { requestedVolumes } from "../../spec/mounts.ts";

export const APP = "app/";
export const REVISION = "app-revision/";
const ROLLOUT = "app-rollout/";
const HOSTNAMES = "app-hostnames/";
const CONTENT = "content/";
export const DIRECTORIES = "app-folders/";

/** Maximum number of decoded revisions in the cache. A revision can be large. */
const MAX_CACHED = 64;

/** Revision of an application. `key` is the key of its record without the prefix "app-revision/NAME/". */
export interface StoredRevision {
  key: string;
  value: AppRevision;
}

/**
 * Describes a change to an application's record: who made it, and which other records must be stored before
 * it.
 */
export interface RecordChange extends Author {
  /** The revision that the change makes the desired one. Set only if that revision is new. */
  revision?: AppRevision;
  contents?: readonly Content[];
  /** If set, replaces the stored state of the latest rollout. */
  rollout?: AppRollout;
}

/** The space that a change of an application adds to the cluster's record store. */
export interface Growth {
  added: QuotaSpace & { applications: Amount };
  /**
   * Record keys of all file contents that the change refers to, including contents that are already stored.
   */
  contents: readonly string[];
}

/** Typed access to the records of applications, which all members store. */
export class AppStore
  implements AddressOwners, ServiceGroups, VolumeWriters, StoredRules, Pick<StoredRequests, "templateOf"> {
  readonly #records: RecordStore;
  readonly #watchers: ((name: string) => void)[] = [];
  readonly #names = new Set<string>();
  readonly #decoded = new WeakMap<StoredRecord, AppRecord | AppRollout>();
  /** Decoded revisions, least recently used first. */
  readonly #revisions = new Map<StoredRecord, AppRevision | undefined>();
  readonly #summaries = new WeakMap<StoredRecord, RevisionSummary>();
  /**
   * Cache of each application's groups of services that share volumes. An entry is dropped when a record of
   * the application changes.
   */
  readonly #groups = new Map<string, ServiceGroup[]>();
  /**
   * Cache of each application's routing rules. An entry is dropped when a record of the application changes.
   */
  readonly #rules = new Map<string, ApplicationRules>();
  /**
   * Cached results of {@linkcode hasCopies}, by application. An entry is dropped when a record of the
   * application changes.
   */
  readonly #hasCopies = new Map<string, boolean>();
  /** Application records whose invalid routes have already been logged, so that each is logged only once. */
  readonly #reported = new WeakSet<AppRecord>();
  readonly #log?: Log;

  constructor(records: RecordStore, log?: Log) {
    this.#log = log;
    this.#records = records;
    for (const { key } of records.list(APP)) this.#names.add(key.slice(APP.length));
    for (const prefix of [APP, REVISION, ROLLOUT]) records.listen(prefix, (record) => this.#stored(record));
  }

  /** Calls `changed` with an application's name whenever any node writes a record of that application. */
  watch(changed: (name: string) => void): void {
    this.#watchers.push(changed);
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

  /**
   * Handles a record that has just been saved to this node's disk, whether this node or another member wrote
   * it.
   */
  #stored({ key, value }: StoredRecord): void {
    const name = ownerOf(key);
    if (key.startsWith(APP) && value === undefined) this.#names.delete(name);
    else if (key.startsWith(APP)) this.#names.add(name);
    this.#groups.delete(name);
    this.#rules.delete(name);
    this.#hasCopies.delete(name);
    for (const changed of this.#watchers) changed(name);
  }

  /** Names of all applications, unordered. */
  get names(): ReadonlySet<string> {
    return this.#names;
  }

  record(name: string): AppRecord | undefined {
    return this.#decode(`${APP}${name}`, (value) => fromBinary(AppRecordSchema, value));
  }

  /**
   * Returns the application that owns an address, such as a domain or port. Returns undefined if the address
   * is free or owned by `requester`. An application owns the addresses of its desired and its serving
   * revision. `isEnding` is true while the application is being removed.
   */
  owner(wanted: Address, requester: string): { name: string; isEnding: boolean } | undefined {
    for (const name of this.#names) {
      const record = applicationId(name) === requester ? undefined : this.record(name);
      if (record === undefined) continue;
      const held = [...record.addresses, ...this.#stillServed(name, record)];
      if (held.some((address) => conflicts(wanted, address))) return { name, isEnding: record.isRemoving };
    }
  }

  /**
   * Returns the names, domains, ports and other addresses that an application's earlier revision still uses,
   * each as `KIND/VALUE`. An earlier revision keeps serving during a rollout, and after a failed one.
   */
  #stillServed(name: string, { revision: desired }: AppRecord): string[] {
    const serving = this.rollout(name)?.value.serving ?? desired;
    const revision = serving === desired ? undefined : this.revision(name, serving);
    if (revision === undefined) return [];
    return revision.services.flatMap(({ service }) => applicationAddresses(name, [service!]))
      .map(({ kind, value }) => `${kind}/${value}`);
  }

  /**
   * Returns the application, service and slot of a workload that was started with `spawn` and later converted to an application;
   * undefined for any other workload.
   */
  adopted({ id, name }: { id: string; name?: string }): Replica | undefined {
    if (name === undefined || this.record(name)?.adoptedId !== id) return undefined;
    const place = { application: name, service: name, slot: 1 };
    return create(ReplicaSchema, { ...place, slotId: slotId(place) });
  }

  /** Returns when an application's record was last changed, and by which node. */
  origin(name: string): Origin | undefined {
    return originOf(this.#records.get(`${APP}${name}`));
  }

  /** Returns the state of the latest rollout, and when and by which node it was stored. */
  rollout(name: string): { value: AppRollout } & Origin | undefined {
    const key = `${ROLLOUT}${name}`;
    const value = this.#decode(key, (bytes) => fromBinary(AppRolloutSchema, bytes));
    return value && { value, ...originOf(this.#records.get(key))! };
  }

  /** Returns a revision; undefined if this node does not have it, or cannot read it. */
  revision(name: string, key: string): AppRevision | undefined {
    const record = key === "" ? undefined : this.#records.get(`${REVISION}${name}/${key}`);
    return record && this.#open(record);
  }

  /**
   * Returns the direct and indirect dependencies of a service, or an empty list if the revision is unknown.
   * Uses the serving revision, because the dependency conditions of an unfinished update may never be met.
   * Uses the desired revision only if none is serving yet.
   */
  dependenciesOf({ application, service }: { application: string; service: string }): Dependency[] {
    const key = this.rollout(application)?.value.serving || this.record(application)?.revision;
    const revision = this.revision(application, key ?? "");
    return allDependencies(revision?.services.map((release) => release.service!) ?? [], service);
  }

  /**
   * Returns whether the rollout that started a replica is still waiting for that replica. Also true if this
   * node has learned of the replica before receiving the rollout's record.
   */
  isRollingOut(id: string, { application, revision }: { application: string; revision: string }): boolean {
    const rollout = this.rollout(application)?.value;
    if (rollout === undefined) return true;
    if (rollout.servingIds.includes(id) || rollout.addedIds.includes(id)) return false;
    return rollout.phase === "rolling" || numberOf(rollout.revision) < numberOf(revision);
  }

  /** Whether any application is being rolled out. */
  get hasRollout(): boolean {
    return this.#names.values().some((name) =>
      this.rollout(name)?.value.phase === "rolling" && !this.record(name)?.isRemoving
    );
  }

  /**
   * Returns the group of services that share volumes with a replica. During a rollout, the group has the
   * services of both revisions, the desired revision first.
   */
  groupOf({ application, service, slotId }: Parameters<ServiceGroups["groupOf"]>[0]): ServiceGroup {
    const group = this.#groupsOf(application).find(({ services }) =>
      services.some(({ name }) => name === service)
    );
    return group ?? { services: [], volumes: [], slotIds: [slotId] };
  }

  /**
   * Returns the group of an application's services that uses a volume, or undefined if no service uses it.
   */
  groupWith(application: string, volume: string): ServiceGroup | undefined {
    return this.#groupsOf(application).find(({ volumes }) => volumes.includes(volume));
  }

  /**
   * Counts the services that write to a volume; see {@linkcode VolumeWriters.writersOf}. During a rollout,
   * the services of both revisions count.
   */
  writersOf(volume: string): ReturnType<VolumeWriters["writersOf"]> {
    const writers: ReturnType<VolumeWriters["writersOf"]> = { count: 0, isRollingOut: false, services: [] };
    for (const application of this.#names) {
      const group = this.groupWith(application, volume);
      if (group === undefined) continue;
      const rollout = this.rollout(application)?.value;
      writers.services.push(...group.services);
      writers.count += writerCount(group.services, volume);
      writers.isRollingOut ||= rollout?.phase === "rolling" ||
        rollout?.revision !== this.record(application)?.revision;
    }
    return writers;
  }

  #groupsOf(application: string): readonly ServiceGroup[] {
    if (!this.#groups.has(application)) {
      const current = this.#current(application);
      // Do not cache an empty result. It can mean that the revisions cannot be decrypted yet, and nothing
      // would invalidate the cache once they can.
      if (current.length === 0) return [];
      const all = this.revisions(application).map(({ value }) => value);
      this.#groups.set(application, serviceGroups(application, { current, all }));
    }
    return this.#groups.get(application)!;
  }

  /**
   * Returns whether the replica with this id is supposed to be running. Always false while a rollout or a
   * removal is in progress.
   */
  shouldServe(application: string, id: string): boolean {
    const rollout = this.rollout(application)?.value;
    if (rollout === undefined || rollout.phase === "rolling" || this.record(application)?.isRemoving) {
      return false;
    }
    const { services = [] } = this.revision(application, rollout.serving) ?? {};
    return !rollout.suspendedIds.includes(id) && services.some(({ replicaIds }) => replicaIds.includes(id));
  }

  /**
   * Returns the peers of a replica in its stateful sets (services with the same image, each with its own
   * data, such as the members of etcd). Leaves out replicas that should not be running, and those that share
   * volumes with this replica.
   */
  otherMembers(replica: Replica, volumes: Pick<VolumeRecords, "declaredBy">): SetReplica[] {
    const { application } = replica;
    const sets = statefulSets(
      this.releases(application),
      (service) => volumes.declaredBy(slotId({ application, service, slot: 1 })).length > 0,
    );
    const group = this.groupOf(replica).services.map(({ name }) => name);
    const isOwn = ({ slot, release: { service } }: SetReplica) =>
      group.includes(service!.name) || (service!.name === replica.service && slot === replica.slot);
    const desired = this.#current(application).at(0)?.services.flatMap(({ replicaIds }) => replicaIds);
    const wanted = new Set(desired).difference(new Set(this.rollout(application)?.value.completedIds));
    return otherMembers(sets, isOwn).filter(({ id }) => wanted.has(id));
  }

  /**
   * Returns whether a volume has become the permanent location of the application's data. Returns false while
   * the application is being migrated from Docker, because that can be undone until its rollout has
   * succeeded.
   */
  servesWith(application: string, { volume }: { volume: string }): boolean {
    if (this.record(application)?.isRemoving !== false) return false;
    if (!this.rollout(application)?.value.serving && this.isWithheld(application)) return false;
    return this.folders(application).volumes.some((each) => each.volume === volume) ||
      this.releases(application).some(({ service }) => requestedVolumes(service!.template!).includes(volume));
  }

  /**
   * Returns the services of the desired and the serving revision. A desired revision whose rollout has failed
   * is left out if another revision is serving.
   */
  releases(name: string): ServiceRelease[] {
    return this.#current(name).flatMap(({ services }) => services);
  }

  /** Returns the services of the desired revision or, if its rollout has failed, of the serving revision. */
  desiredReleases(name: string): ServiceRelease[] {
    return this.#current(name).at(0)?.services ?? [];
  }

  /**
   * Returns whether an application, or one of its services, has requested more than one copy of its volumes.
   */
  hasCopies(name: string): boolean {
    if (!this.#hasCopies.has(name)) {
      const counts = this.#current(name).flatMap((
        { copies = 0, services },
      ) => [copies, ...services.map(({ service }) => service!.template!.volumeCopies)]);
      // No revision of the application is readable. Do not cache that, because an encrypted revision may
      // become readable without any change to its record, which would leave the cache stale.
      if (counts.length === 0) return false;
      this.#hasCopies.set(name, counts.some((count) => count > 1));
    }
    return this.#hasCopies.get(name)!;
  }

  /**
   * Returns the application's ids (`Replica.application_id`) in the desired and the serving revision. The two
   * differ only if the application was created on both sides of a network partition.
   */
  idsOf(name: string): string[] {
    return this.#current(name).map(applicationIdOf).filter((id) => id !== "");
  }

  /**
   * Returns an application's desired revision and the revision that is serving requests, in that order.
   * Leaves out the desired revision if its rollout has failed and another revision is serving.
   */
  #current(name: string): AppRevision[] {
    const [desired, rollout] = [this.record(name)?.revision, this.rollout(name)?.value];
    const hasFailed = rollout?.phase === "failed" && rollout.revision === desired && rollout.serving !== "";
    return [...new Set([hasFailed ? "" : desired, rollout?.serving])]
      .flatMap((key) => this.revision(name, key ?? "") ?? []);
  }

  /** Returns the template of a replica in the desired or the serving revision; undefined if it is in neither. */
  templateOf(name: string, id: string): VmSpawnRequest | undefined {
    return [this.record(name)?.revision, this.rollout(name)?.value.serving]
      .flatMap((key) => desiredReplicas(this.revision(name, key ?? "")))
      .find((replica) => replica.id === id)?.release.service?.template;
  }

  /**
   * Returns the routing rules of an application's services, from the revisions that this node has received.
   */
  rulesOf(name: string): ApplicationRules {
    const known = this.#rules.get(name);
    if (known !== undefined) return known;
    const record = this.record(name);
    const rollout = this.rollout(name)?.value;
    if (record === undefined) return { revisions: [] };
    const keys = new Set([rollout?.serving || record.revision, record.revision]);
    const current = [...keys].map((key) => this.revision(name, key));
    // If a revision cannot be read, do not cache the result. An encrypted revision may become readable later,
    // and nothing would then invalidate the cache.
    const isComplete = !current.includes(undefined);
    // If the serving revision's record has not reached this node yet, use the newest known revision instead.
    // The loop then adds the revisions of replicas that an interrupted rolling update has started, because
    // those replicas still serve requests.
    current[0] ??= this.revision(name, this.summaries(name).at(0)?.key ?? "");
    for (const id of rollout?.phase === "done" ? [] : rollout?.addedIds ?? []) {
      const has = (revision?: AppRevision) =>
        revision?.services.some(({ replicaIds }) => replicaIds.includes(id));
      if (!current.some(has)) current.push(this.revisions(name).map(({ value }) => value).find(has));
    }
    const rules = applicationRules(name, {
      revisions: current.filter((revision) => revision !== undefined),
      onInvalid: (error) => {
        if (this.#reported.has(record)) return;
        this.#reported.add(record);
        this.#log?.warn("ignoring the invalid routes of an application", { name, reason: reasonOf(error) });
      },
    });
    if (!isComplete) return { ...rules, isIncomplete: true };
    this.#rules.set(name, rules);
    return rules;
  }

  /** Returns the revisions of an application, newest first. */
  revisions(name: string): StoredRevision[] {
    const prefix = `${REVISION}${name}/`;
    return this.#records.list(prefix).flatMap((record) => {
      const value = this.#open(record);
      return value === undefined ? [] : { key: record.key.slice(prefix.length), value };
    }).sort(newestFirst);
  }

  /**
   * Returns whether an application is being migrated from Docker and has not yet been exposed on any port or
   * URL.
   */
  isWithheld(name: string): boolean {
    const rollout = this.rollout(name)?.value;
    if (rollout?.opensWith) return !this.rollout(rollout.opensWith)?.value.serving;
    // An application that has no revisions also keeps its routes hidden, because `every` is true for an empty
    // list. This matters during the application's removal, which deletes the revisions first.
    return !rollout?.serving && this.revisions(name).every(({ value }) => value.isWithheld);
  }

  /**
   * Returns the records and bytes that {@linkcode addRevision} and {@linkcode putRecord} would add to the
   * record store.
   */
  growthOf(name: string, { key, value }: StoredRevision, contents: readonly Content[]): Growth {
    const sealed = (key: string, { length }: Uint8Array) => key.length + length + SEALING_BYTES;
    const sizes = new Map(contents.map(({ digest, data }) => [`${CONTENT}${name}/${digest}`, data]));
    const missing = [...sizes].filter(([key]) => this.#records.get(key) === undefined);
    const isNew = !this.#names.has(name);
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

  /** Reports whether this node has all file contents of a revision. */
  hasContents(revision: AppRevision): boolean {
    return contentsOf(revision).every((key) => this.#records.get(key) !== undefined);
  }

  /** Returns the decrypted content with this record key; undefined if this node does not have it. */
  content(key: string): Uint8Array | undefined {
    const record = this.#records.get(key);
    return record && this.#records.open(record);
  }

  /**
   * Replaces the Compose files of a stored revision. Deletes the old files unless another revision uses them.
   */
  async replaceProject(name: string, key: string, project: Content): Promise<void> {
    await this.addContents(name, [project]);
    const revision = this.revision(name, key)!;
    await this.replaceRevision(name, {
      key,
      value: { ...revision, project: `${CONTENT}${name}/${project.digest}` },
    });
    const isUsed = this.summaries(name).some(({ contents }) => contents.includes(revision.project));
    if (revision.project !== "" && !isUsed) await this.#records.remove(revision.project);
  }

  /** Overwrites a revision that is not rolling out. Callers hold the application's lock. */
  async replaceRevision(name: string, { key, value }: StoredRevision): Promise<void> {
    await this.#records.put(`${REVISION}${name}/${key}`, encodeRevision(value), {
      isSecret: true,
    });
  }

  /** Stores the file contents that a new revision refers to, then the revision. */
  async addRevision(
    name: string,
    { key, value }: StoredRevision,
    contents: readonly Content[],
  ): Promise<void> {
    await this.addContents(name, contents);
    // The revision is encrypted, because environment variables can contain secrets.
    const options = { isSecret: true, replaces: NO_VERSION };
    await this.#records.put(`${REVISION}${name}/${key}`, encodeRevision(value), options);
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

  /** Stores file contents. They are deleted after the next rollout unless a revision refers to them. */
  async addContents(name: string, contents: readonly Content[]): Promise<void> {
    // For a new application, store every file content again, even if its record already exists. That record
    // may belong to a just removed application of the same name, and its deletion may reach this node later.
    const isNew = !this.#names.has(name);
    for (const { digest, data } of contents) {
      const content = `${CONTENT}${name}/${digest}`;
      if (isNew || this.#records.get(content) === undefined) {
        await this.#records.put(content, data, { isSecret: true });
      }
    }
  }

  /**
   * Pins the images of a revision to the digests with which its replicas run, so that a rollback uses the same images. The keys of
   * `digests` are service names.
   */
  async pinImages(name: string, key: string, digests: ReadonlyMap<string, string>): Promise<void> {
    const revision = this.revision(name, key);
    if (revision === undefined) return;
    let isChanged = false;
    const services = revision.services.map((release) => {
      const { template, name: service } = release.service!;
      const imageDigest = digests.get(service);
      if (template!.imageDigest !== "" || template!.imageRef.includes("@") || !imageDigest) return release;
      isChanged = true;
      return { ...release, service: { ...release.service!, template: { ...template!, imageDigest } } };
    });
    if (!isChanged) return;
    const value = encodeRevision({ ...revision, services });
    await this.#records.put(`${REVISION}${name}/${key}`, value, { isSecret: true });
  }

  /**
   * Stores the record of an application, which names its desired revision. This begins the rollout: the write wakes the controllers of
   * all members through {@linkcode AppStore.watch}. If `adoptedId` is absent, the stored one is kept.
   *
   * If the author may not make this change, throws like {@linkcode checkAuthor} and {@linkcode checkReleases}, and stores nothing.
   */
  async putRecord(
    name: string,
    record: Omit<AppRecord, "$typeName" | "adoptedId"> & { adoptedId?: string },
    { revision, contents = [], rollout, ...author }: RecordChange,
  ): Promise<void> {
    if (!record.isRemoving) {
      checkAuthor(name, { ...author, store: this });
      const releases = (revision ?? this.revision(name, record.revision))?.services ?? [];
      checkReleases(name, { ...author, store: this, releases });
    }
    if (revision !== undefined) {
      await this.addRevision(name, { key: record.revision, value: revision }, contents);
    }
    if (rollout !== undefined) await this.putRollout(name, rollout, this.rollout(name)?.value);
    const { adoptedId = this.record(name)?.adoptedId } = record;
    const value = toBinary(AppRecordSchema, create(AppRecordSchema, { ...record, adoptedId }));
    await this.#records.put(`${APP}${name}`, value);
  }

  /**
   * Stores the state of a rollout with compare-and-swap. `replaced` is the state that the caller expects to
   * overwrite; throws `precondition` if a different state is stored. All members are notified through
   * {@linkcode AppStore.watch}, and then route requests to the rollout's `servingIds`.
   */
  async putRollout(name: string, rollout: AppRollout, replaced: AppRollout | undefined): Promise<void> {
    const key = `${ROLLOUT}${name}`;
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
    for (const prefix of [`${REVISION}${name}/`, `${CONTENT}${name}/`]) {
      for (const { key } of this.#records.list(prefix)) {
        if (!this.#isClaimed(key)) await this.#records.remove(key);
      }
    }
    await this.#records.remove(`${ROLLOUT}${name}`);
    await this.#records.remove(`${APP}${name}`);
  }

  /**
   * Whether the record `key` holds the mount options of a network share that the application uses as an
   * external volume. Such a record is kept until a purge, because later deployments need it.
   */
  #isClaimed(key: string): boolean {
    const shares = this.folders(ownerOf(key)).claims?.externalShares ?? [];
    return shares.some(({ optionsRecord }) => optionsRecord === key);
  }

  /**
   * Deletes the host names, image versions and closed ports that were kept for the next deployment of a removed
   * application.
   */
  async forgetRemoved(name: string): Promise<void> {
    for (const prefix of [HOSTNAMES, VERSIONS_PREFIX]) await this.#records.remove(prefix + name);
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

  /**
   * Returns the stored record of an application's host directories, even if the application was removed. The
   * result may contain obsolete entries, which app_directories.ts filters out.
   */
  folders(name: string): AppFolders {
    const value = this.#records.get(`${DIRECTORIES}${name}`)?.value ?? new Uint8Array();
    return this.#committed(name, fromBinary(AppFoldersSchema, value));
  }

  /** Returns whether root has given an application a cluster-wide grant; see agent/spec/grants.ts. */
  isGranted(name: string, grant: string): boolean {
    return this.folders(name).grants.includes(grant);
  }

  /** Returns the stored directory records of all applications, by application name. */
  allDirectories(): Map<string, AppFolders> {
    return new Map(
      this.#records.list(DIRECTORIES).flatMap((record) => {
        const name = ownerOf(record.key);
        const directories = this.#records.read(record, (value) => fromBinary(AppFoldersSchema, value));
        return directories === undefined ? [] : [[name, this.#committed(name, directories)]];
      }),
    );
  }

  /**
   * Returns the version of an application's directory settings that is in force. A deployment first stores
   * its new settings as `pending`. They apply once the deployment's revision has become the application's
   * desired revision; until then, the previous settings apply.
   */
  #committed(name: string, { pending, ...before }: AppFolders): AppFolders {
    return pending !== undefined && pending.revision === this.record(name)?.revision
      ? pending.folders!
      : before;
  }

  /**
   * Returns the managed directories of all applications, as recorded by each application's last change.
   * Directories that are no longer managed are left out.
   */
  coveredFolders(): AppFolders["volumes"] {
    return [...this.allDirectories().values()].flatMap(({ volumes, outdated }) =>
      volumes.filter(({ volume }) => !Object.hasOwn(outdated, volume))
    );
  }

  /** Stores an application's record of host directories, if it has changed. */
  async putDirectories(name: string, directories: AppFolders): Promise<void> {
    const key = `${DIRECTORIES}${name}`;
    const value = toBinary(AppFoldersSchema, directories);
    if (value.toHex() === (this.#records.get(key)?.value?.toHex() ?? "")) return;
    await (value.length === 0 ? this.#records.remove(key) : this.#records.put(key, value));
  }

  /**
   * Stores a pending value in an application's record of host directories. The value takes effect only once
   * {@linkcode putRecord} has made `revision` the desired revision. Afterwards, call {@linkcode
   * putDirectories} with the same value, because nodes that run version 0.4.0 ignore pending values.
   */
  async putPendingDirectories(
    name: string,
    pending: { revision: string; folders: AppFolders },
  ): Promise<void> {
    await this.putDirectories(name, {
      ...this.folders(name),
      pending: create(PendingFoldersSchema, pending),
    });
  }

  level(quota: Quota): QuotaLevel {
    return this.#records.level(quota);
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
   * Returns a summary of each revision of an application, newest first. Cheaper than {@linkcode revisions},
   * because each revision is decoded only once.
   */
  summaries(name: string): RevisionSummary[] {
    return this.#records.list(`${REVISION}${name}/`).flatMap((record) => this.#summary(record) ?? []).sort(
      newestFirst,
    );
  }

  /** Returns the applications with a revision that this node cannot read now, such as one that a revoked node wrote. */
  unreadable(): Set<string> {
    const hidden = this.#records.table.withPrefix(REVISION).filter((record) =>
      record.value !== undefined && (this.#records.get(record.key) === undefined || !this.#summary(record))
    );
    return new Set(hidden.map(({ key }) => key.slice(REVISION.length).split("/")[0]));
  }

  revisionCount(name: string): number {
    return this.#records.list(`${REVISION}${name}/`).length;
  }

  /**
   * Returns the stored revisions and file contents of an application, for garbage collection. Returns
   * undefined while this node cannot read the desired or the serving revision.
   */
  holdings(name: string): StoredRevisions | undefined {
    const revisions = this.summaries(name);
    const desired = this.record(name)?.revision ?? "";
    const { serving = "", failures = [] } = (desired === "" ? undefined : this.rollout(name)?.value) ?? {};
    if ([desired, serving].some((key) => key !== "" && !revisions.some((each) => each.key === key))) {
      return undefined;
    }
    const claimed = this.folders(name).claims?.externalShares.map(({ optionsRecord }) => optionsRecord) ?? [];
    const contents = this.#records.list(`${CONTENT}${name}/`).filter(({ key }) => !claimed.includes(key))
      .map((record) => [record.key, { bytes: record.value!.length, atMs: record.atMs }] as const);
    return {
      revisions,
      contents: new Map(contents),
      desired,
      serving,
      complete: isPartial(serving) ? this.revision(name, serving)?.previous : undefined,
      failed: failures.map((each) => each.revision),
    };
  }

  /** Deletes the given revisions of an application, and then the given file contents. */
  async removeParts(name: string, { revisions, contents }: Garbage): Promise<void> {
    for (const keys of [revisions.map((key) => `${REVISION}${name}/${key}`), contents]) {
      await Promise.all(keys.map((key) => this.#records.remove(key)));
    }
  }

  /**
   * Returns whether the record with this key is the application's desired or serving revision, or a file
   * content of either.
   */
  needs(name: string, key: string): boolean {
    const record = this.record(name);
    if (record === undefined || record.isRemoving) return false;
    return [record.revision, this.rollout(name)?.value.serving].some((revision) => {
      const own = `${REVISION}${name}/${revision}`;
      const stored = this.#records.get(own);
      return own === key || (stored !== undefined && this.#summary(stored)?.contents.includes(key) === true);
    });
  }

  /** Stores a deleted revision or file content again, unless it has already been restored. */
  async restore(removed: StoredRecord): Promise<void> {
    if (this.#records.get(removed.key) !== undefined) return;
    await this.#records.put(removed.key, this.#records.open(removed), { isSecret: true, isRestored: true });
  }

  /**
   * Deletes revisions and file contents that are older than `beforeMs` and whose application does not exist. A member that rejoins
   * after a partition can bring such records back.
   */
  async removeOrphans(beforeMs: number): Promise<void> {
    for (const { key, atMs } of [...this.#records.list(REVISION), ...this.#records.list(CONTENT)]) {
      if (atMs < beforeMs && !this.#names.has(ownerOf(key)) && !this.#isClaimed(key)) {
        await this.#records.remove(key);
      }
    }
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

  /** Returns the record keys of the desired and the serving revision, without those that this node has already received. */
  missingOf(name: string): string[] {
    const revisions = new Set([this.record(name)?.revision, this.rollout(name)?.value.serving]);
    return [...revisions].flatMap((key) => key ? `${REVISION}${name}/${key}` : [])
      .filter((key) => this.#records.get(key) === undefined);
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
        const { imageRef, imageDigest } = service!.template!;
        const mounted = mountedImages(service!.template!).map((each) => ({
          service: each.imageRef,
          ...each,
        }));
        return [{ service: service!.name, imageRef, imageDigest }, ...mounted];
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
    return this.#records.read(record, (bytes) => {
      const revision = decodeRevision(bytes);
      if (revision.services.every(({ service }) => service?.template !== undefined)) return revision;
      throw new Error("a service has no template");
    });
  }
}

/** Returns the name of the application to which a record belongs. */
function ownerOf(key: string): string {
  return key.split("/", 2)[1];
}

function newestFirst(a: { key: string }, b: { key: string }): number {
  return numberOf(b.key) - numberOf(a.key) || (a.key < b.key ? 1 : -1);
}

/**
 * Returns the record keys of a revision's file contents, without duplicates. Cluster secrets are not
 * included.
 */
function contentsOf({ services, project }: AppRevision): string[] {
  const records = services.flatMap(({ service, outdated }) => [service!, ...Object.values(outdated)]).flatMap(
    ({ template }) => template!.files.map(({ record }) => record),
  );
  return [...new Set(records), project].filter((key) => key.startsWith(CONTENT));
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
