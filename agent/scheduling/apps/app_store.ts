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
  AppRevisionSchema,
  type AppRollout,
  AppRolloutSchema,
  type Content,
  type Dependency,
  PendingFoldersSchema,
  type ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { StoredRequests } from "../../cluster/state/core/contract.ts";
import { isPartial, numberOf } from "../../cluster/state/core/revision_key.ts";
import type { ApplicationRules, StoredRules } from "../../cluster/state/service_rules.ts";
import { type Address, type AddressOwners, applicationId, conflicts } from "../placement/uniqueness.ts";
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
import { applicationAddresses } from "./check_application.ts";
import { applicationRules } from "./core/application_rules.ts";
import type { Origin } from "./core/apps_core.ts";
import type { InheritedNames } from "./core/host_names.ts";
import { MAX_APPLICATIONS } from "./core/limits.ts";
import { allDependencies } from "./core/releases.ts";
import type { Garbage, Holdings, RevisionSummary, Room } from "./core/retention.ts";
import { serviceGroups } from "./core/service_groups.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";
import { applicationIdOf, desiredReplicas } from "./core/situation.ts";
import { type Author, checkAuthor, checkReleases } from "./home/token_changes.ts";
import { VERSIONS_PREFIX } from "./image_version_records.ts";
import { mountedImages } from "../../spec/mounted_images.ts";
import { requestedVolumes } from "../../spec/mounts.ts";

const APP = "app/";
const REVISION = "app-revision/";
const ROLLOUT = "app-rollout/";
const HOSTNAMES = "app-hostnames/";
const CONTENT = "content/";
const FOLDERS = "app-folders/";

/** Maximum number of decoded revisions in the cache. A revision can be large. */
const MAX_CACHED = 64;

/** Revision of an application. `key` is the key of its record without the prefix "app-revision/NAME/". */
export interface StoredRevision {
  key: string;
  value: AppRevision;
}

/** The author of an application's record, and what is stored before that record. */
export interface RecordChange extends Author {
  /** The desired revision, if it is new. */
  revision?: AppRevision;
  contents?: readonly Content[];
  /** Replaces the state of the latest rollout. */
  rollout?: AppRollout;
}

/** What a change adds to the record store. */
export interface Growth {
  added: Room & { applications: Amount };
  /** Keys of all contents that it refers to, also of those that exist. */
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
  /** Groups by application, until one of its records changes. */
  readonly #groups = new Map<string, ServiceGroup[]>();
  /** Rules by application, until one of its records changes. */
  readonly #rules = new Map<string, ApplicationRules>();
  /** Results of {@linkcode hasCopies} by application, until one of its records changes. */
  readonly #hasCopies = new Map<string, boolean>();
  /** Records of the applications whose invalid routes were logged. */
  readonly #reported = new WeakSet<AppRecord>();
  readonly #log?: Log;

  constructor(records: RecordStore, log?: Log) {
    this.#log = log;
    this.#records = records;
    for (const { key } of records.list(APP)) this.#names.add(key.slice(APP.length));
    for (const prefix of [APP, REVISION, ROLLOUT]) records.listen(prefix, (record) => this.#stored(record));
  }

  /** Calls `changed` with the name of an application after each write of one of its records, by this node or another one. */
  watch(changed: (name: string) => void): void {
    this.#watchers.push(changed);
  }

  /** Calls `removed` with each revision or content that this node or another one removes, and the name of its application. */
  watchRemovals(removed: (name: string, record: StoredRecord) => void): void {
    for (const prefix of [REVISION, CONTENT]) {
      this.#records.listen(prefix, ({ key, value }, before) => {
        if (value === undefined && before !== undefined) removed(ownerOf(key), before);
      });
    }
  }

  /** Handles a record that is on this node's disk now, whichever member has written it. */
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
   * Returns the application that owns an address, such as a domain or port; undefined if it is free or owned by `requester`.
   * `isEnding` is set while the application is being removed. It owns those of its desired and of its serving revision.
   */
  owner(wanted: Address, requester: string): { name: string; isEnding: boolean } | undefined {
    for (const name of this.#names) {
      const record = applicationId(name) === requester ? undefined : this.record(name);
      if (record === undefined) continue;
      const held = [...record.addresses, ...this.#stillServed(name, record)];
      if (held.some((address) => conflicts(wanted, address))) return { name, isEnding: record.isRemoving };
    }
  }

  /** Returns the addresses of an earlier revision that serves during a rollout or after its failure, as `KIND/VALUE`. */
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
   * Returns the direct and indirect dependencies of a service in the serving revision, or in the desired one before any serves. The
   * conditions of an update that has not succeeded may never be met. Returns none if the revision is unknown.
   */
  dependenciesOf({ application, service }: { application: string; service: string }): Dependency[] {
    const key = this.rollout(application)?.value.serving || this.record(application)?.revision;
    const revision = this.revision(application, key ?? "");
    return allDependencies(revision?.services.map((release) => release.service!) ?? [], service);
  }

  /** Reports whether the rollout that has started a replica still waits for it. The replica can arrive before the rollout's record. */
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

  /** Returns the group of a replica. During a rollout it has the services of both revisions, those of the desired one first. */
  groupOf({ application, service, slotId }: Parameters<ServiceGroups["groupOf"]>[0]): ServiceGroup {
    const group = this.#groupsOf(application).find(({ services }) =>
      services.some(({ name }) => name === service)
    );
    return group ?? { services: [], volumes: [], slotIds: [slotId] };
  }

  /** Returns the group of an application's services that has a volume; undefined if none has. */
  groupWith(application: string, volume: string): ServiceGroup | undefined {
    return this.#groupsOf(application).find(({ volumes }) => volumes.includes(volume));
  }

  /** See {@linkcode VolumeWriters.writersOf}. During a rollout it counts the services of both revisions. */
  writersOf(volume: string): { count: number; isRollingOut: boolean } {
    const writers = { count: 0, isRollingOut: false };
    for (const application of this.#names) {
      const group = this.groupWith(application, volume);
      if (group === undefined) continue;
      const rollout = this.rollout(application)?.value;
      writers.count += writerCount(group.services, volume);
      writers.isRollingOut ||= rollout?.phase === "rolling" ||
        rollout?.revision !== this.record(application)?.revision;
    }
    return writers;
  }

  #groupsOf(application: string): readonly ServiceGroup[] {
    if (!this.#groups.has(application)) {
      const current = this.#current(application);
      // A sealed revision may become readable without a change of its record.
      if (current.length === 0) return [];
      const all = this.revisions(application).map(({ value }) => value);
      this.#groups.set(application, serviceGroups(application, { current, all }));
    }
    return this.#groups.get(application)!;
  }

  /** Reports whether the replica with this id should run, and no rollout decides about it. */
  shouldServe(application: string, id: string): boolean {
    const rollout = this.rollout(application)?.value;
    if (rollout === undefined || rollout.phase === "rolling" || this.record(application)?.isRemoving) {
      return false;
    }
    const { services = [] } = this.revision(application, rollout.serving) ?? {};
    return !rollout.suspendedIds.includes(id) && services.some(({ replicaIds }) => replicaIds.includes(id));
  }

  /** Returns the replicas that should run in the other members of the stateful sets that a replica's group is in. */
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

  /** Reports whether a volume has the application's data for good. A move from Docker can be undone until its rollout has succeeded. */
  servesWith(application: string, { volume }: { volume: string }): boolean {
    if (this.record(application)?.isRemoving !== false) return false;
    if (!this.rollout(application)?.value.serving && this.isWithheld(application)) return false;
    return this.folders(application).volumes.some((each) => each.volume === volume) ||
      this.releases(application).some(({ service }) => requestedVolumes(service!.template!).includes(volume));
  }

  /** Returns the services of the revisions that count now. */
  releases(name: string): ServiceRelease[] {
    return this.#current(name).flatMap(({ services }) => services);
  }

  /** Returns the services of the desired revision or, if its rollout has failed, of the serving revision. */
  desiredReleases(name: string): ServiceRelease[] {
    return this.#current(name).at(0)?.services ?? [];
  }

  /** Reports whether an application, or one of its services, has asked for more than one copy. */
  hasCopies(name: string): boolean {
    if (!this.#hasCopies.has(name)) {
      const counts = this.#current(name).flatMap((
        { copies = 0, services },
      ) => [copies, ...services.map(({ service }) => service!.template!.volumeCopies)]);
      // A sealed revision may become readable without a change of its record.
      if (counts.length === 0) return false;
      this.#hasCopies.set(name, counts.some((count) => count > 1));
    }
    return this.#hasCopies.get(name)!;
  }

  /** Returns the values of `Replica.application_id` in the revisions that count now. They differ only after a partition. */
  idsOf(name: string): string[] {
    return this.#current(name).map(applicationIdOf).filter((id) => id !== "");
  }

  /** Returns the desired revision, unless another serves after its failure, then the serving one. */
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

  /** Returns the rules of an application's services, as far as this node has its revisions. */
  rulesOf(name: string): ApplicationRules {
    const known = this.#rules.get(name);
    if (known !== undefined) return known;
    const record = this.record(name);
    const rollout = this.rollout(name)?.value;
    if (record === undefined) return { revisions: [] };
    const keys = new Set([rollout?.serving || record.revision, record.revision]);
    const current = [...keys].map((key) => this.revision(name, key));
    // A sealed revision may become readable without a change of its record.
    const isComplete = !current.includes(undefined);
    // Records arrive in any order, and a rolling update that another deploy has interrupted leaves replicas that serve.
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

  /** Reports whether an application is a `TakeOver` to which no port or URL has led yet. */
  isWithheld(name: string): boolean {
    const rollout = this.rollout(name)?.value;
    if (rollout?.opensWith) return !this.rollout(rollout.opensWith)?.value.serving;
    // A removal deletes the revisions before the record.
    return !rollout?.serving && this.revisions(name).every(({ value }) => value.isWithheld);
  }

  /** Returns what {@linkcode addRevision} and {@linkcode putRecord} would add. */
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
          bytes: sealed(`${REVISION}${name}/${key}`, toBinary(AppRevisionSchema, value)),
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

  /** Gives a stored revision another project, and deletes its earlier one unless another revision has that. */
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
    await this.#records.put(`${REVISION}${name}/${key}`, toBinary(AppRevisionSchema, value), {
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
    // Environment variables can be secrets.
    const options = { isSecret: true, replaces: NO_VERSION };
    await this.#records.put(`${REVISION}${name}/${key}`, toBinary(AppRevisionSchema, value), options);
  }

  /** Stores what stays of a failed revision. No quota refuses it, because the rollout could not end then. */
  async putPartial(name: string, { key, value }: StoredRevision): Promise<void> {
    const options = { isSecret: true, isRestored: true };
    await this.#records.put(`${REVISION}${name}/${key}`, toBinary(AppRevisionSchema, value), options);
  }

  /** Stores file contents. They are deleted after the next rollout unless a revision refers to them. */
  async addContents(name: string, contents: readonly Content[]): Promise<void> {
    // If the application was just removed, the removal of its contents may arrive here later. They are then stored again.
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
    const value = toBinary(AppRevisionSchema, { ...revision, services });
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
   * Stores the state of a rollout (compare-and-swap). `replaced` is the expected current state; throws `precondition` if another
   * one is stored. Through {@linkcode AppStore.watch}, all members then route requests to its `servingIds`.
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
      for (const { key } of this.#records.list(prefix)) await this.#records.remove(key);
    }
    await this.#records.remove(`${ROLLOUT}${name}`);
    await this.#records.remove(`${APP}${name}`);
  }

  /** Deletes the host names and the versions of images that a removed application has left for its next deployment. */
  async forgetRemoved(name: string): Promise<void> {
    for (const prefix of [HOSTNAMES, VERSIONS_PREFIX]) await this.#records.remove(prefix + name);
  }

  /** Returns the host names that the slots of an application have inherited, also after its removal. */
  hostnames(name: string): InheritedNames {
    const value = this.#records.get(`${HOSTNAMES}${name}`)?.value;
    return value === undefined ? {} : { ...fromBinary(AppHostnamesSchema, value).names };
  }

  /** Stores them if they have changed. Keeps those of at most {@linkcode MAX_APPLICATIONS} removed applications. */
  async putHostnames(name: string, names: InheritedNames): Promise<void> {
    if (isDeepStrictEqual(names, this.hostnames(name))) return;
    await this.#records.put(
      `${HOSTNAMES}${name}`,
      toBinary(AppHostnamesSchema, create(AppHostnamesSchema, { names })),
    );
    const unused = this.#records.list(HOSTNAMES).filter(({ key }) =>
      !this.#names.has(key.slice(HOSTNAMES.length))
    );
    // The newest go, so that no client can displace the names of others.
    for (const { key } of unused.sort((a, b) => a.atMs - b.atMs).slice(MAX_APPLICATIONS)) {
      await this.#records.remove(key);
    }
  }

  /** Returns an application's folders of nodes as they were stored, also after its removal. app_folders.ts tells which still count. */
  folders(name: string): AppFolders {
    const value = this.#records.get(`${FOLDERS}${name}`)?.value ?? new Uint8Array();
    return this.#committed(name, fromBinary(AppFoldersSchema, value));
  }

  /** Returns the stored folders of all applications, by their names. */
  allFolders(): Map<string, AppFolders> {
    return new Map(
      this.#records.list(FOLDERS).flatMap((record) => {
        const name = ownerOf(record.key);
        const folders = this.#records.read(record, (value) => fromBinary(AppFoldersSchema, value));
        return folders === undefined ? [] : [[name, this.#committed(name, folders)]];
      }),
    );
  }

  /** Returns the pending folders if their revision has become the desired one, and otherwise the folders from before it. */
  #committed(name: string, { pending, ...before }: AppFolders): AppFolders {
    return pending !== undefined && pending.revision === this.record(name)?.revision
      ? pending.folders!
      : before;
  }

  /** Returns the covered folders of all applications, as of their last changes, without those that were released. */
  coveredFolders(): AppFolders["volumes"] {
    return [...this.allFolders().values()].flatMap(({ volumes, outdated }) =>
      volumes.filter(({ volume }) => !Object.hasOwn(outdated, volume))
    );
  }

  /** Stores an application's folders if they have changed. */
  async putFolders(name: string, folders: AppFolders): Promise<void> {
    const key = `${FOLDERS}${name}`;
    const value = toBinary(AppFoldersSchema, folders);
    if (value.toHex() === (this.#records.get(key)?.value?.toHex() ?? "")) return;
    await (value.length === 0 ? this.#records.remove(key) : this.#records.put(key, value));
  }

  /**
   * Stores folders that count only once {@linkcode putRecord} has made `revision` the desired one. Call {@linkcode putFolders} with
   * them after that, for nodes that run version 0.4.0.
   */
  async putPendingFolders(name: string, pending: { revision: string; folders: AppFolders }): Promise<void> {
    await this.putFolders(name, { ...this.folders(name), pending: create(PendingFoldersSchema, pending) });
  }

  level(quota: Quota): QuotaLevel {
    return this.#records.level(quota);
  }

  /** Returns the names of the applications with records in these quotas, also of removed ones: first those with the most bytes. */
  largestHolders(quotas: readonly (keyof Room)[]): string[] {
    const sums = new Map<string, number>();
    for (
      const record of quotas.flatMap((quota) => this.#records.list(quota === "contents" ? CONTENT : REVISION))
    ) {
      const name = ownerOf(record.key);
      sums.set(name, (sums.get(name) ?? 0) + sizeOf(record));
    }
    return [...sums].sort((a, b) => b[1] - a[1]).map(([name]) => name);
  }

  /** Like {@linkcode revisions}, but decodes each revision only once. */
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

  /** Returns the revisions and contents of an application; undefined while this node cannot read its desired or serving revision. */
  holdings(name: string): Holdings | undefined {
    const revisions = this.summaries(name);
    const desired = this.record(name)?.revision ?? "";
    const { serving = "", failures = [] } = (desired === "" ? undefined : this.rollout(name)?.value) ?? {};
    if ([desired, serving].some((key) => key !== "" && !revisions.some((each) => each.key === key))) {
      return undefined;
    }
    const contents = this.#records.list(`${CONTENT}${name}/`)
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

  /** Deletes revisions, and then contents. */
  async removeParts(name: string, { revisions, contents }: Garbage): Promise<void> {
    for (const keys of [revisions.map((key) => `${REVISION}${name}/${key}`), contents]) {
      await Promise.all(keys.map((key) => this.#records.remove(key)));
    }
  }

  /** Reports whether the record with this key is the desired or the serving revision of an application, or a content of one. */
  needs(name: string, key: string): boolean {
    const record = this.record(name);
    if (record === undefined || record.isRemoving) return false;
    return [record.revision, this.rollout(name)?.value.serving].some((revision) => {
      const own = `${REVISION}${name}/${revision}`;
      const stored = this.#records.get(own);
      return own === key || (stored !== undefined && this.#summary(stored)?.contents.includes(key) === true);
    });
  }

  /** Stores a removed revision or content again, unless it is back already. */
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
      if (atMs < beforeMs && !this.#names.has(ownerOf(key))) await this.#records.remove(key);
    }
  }

  /** Returns the keys of an application's mutable records. */
  keysOf(name: string): string[] {
    return [APP, ROLLOUT, VERSIONS_PREFIX, HOSTNAMES, FOLDERS].map((prefix) => prefix + name);
  }

  /** Returns the names of the applications that are down and have left a record, and then of the deployed ones. */
  knownNames(): string[] {
    const left = [VERSIONS_PREFIX, HOSTNAMES, FOLDERS].flatMap((prefix) => this.#records.list(prefix)).map((
      { key },
    ) => ownerOf(key));
    return [...new Set(left).difference(this.#names), ...this.#names];
  }

  /** Reports whether an application is deployed, or has left a record when it was removed. */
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

  /** Returns undefined for a revision that cannot be read. Summaries are small, so all stay cached. */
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
      const revision = fromBinary(AppRevisionSchema, bytes);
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

/** Returns the keys of the records with the files of a revision, each once, without those of the cluster's secrets. */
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
