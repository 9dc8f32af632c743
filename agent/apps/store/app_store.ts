import { create, toBinary } from "@bufbuild/protobuf";
import {
  type Replica,
  ReplicaSchema,
  type VmSpawnRequest,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRecord,
  AppRecordSchema,
  type AppRevision,
  type AppRollout,
  type Content,
  type Dependency,
  type ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";
import type { StoredRequests } from "../../cluster/core/contract.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { ApplicationRules, StoredRules } from "../../cluster/routes/service_rules.ts";
import {
  type Address,
  type AddressOwners,
  applicationId,
  conflicts,
} from "../../scheduling/placement/uniqueness.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import {
  type ServiceGroup,
  type ServiceGroups,
  type VolumeWriters,
  writerCount,
} from "../../spec/service_groups.ts";
import { otherMembers, type SetReplica, statefulSets } from "../../storage/volumes/stateful_sets.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { applicationAddresses } from "../core/addresses.ts";
import { applicationRules } from "../core/application_rules.ts";
import { allDependencies } from "../core/releases.ts";
import { serviceGroups } from "../core/service_groups.ts";
import { applicationIdOf, desiredReplicas, isOfTenant } from "../core/situation.ts";
import { type Author, checkAuthor, checkReleases } from "../validation/token_changes.ts";
import { APP } from "./keys.ts";
import { AppRecords } from "./records.ts";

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

/**
 * Answers questions about applications that combine their records and revisions. It also stores an
 * application's record, because the checks of that change ask such questions.
 */
export class AppStore extends AppRecords
  implements AddressOwners, ServiceGroups, VolumeWriters, StoredRules, Pick<StoredRequests, "templateOf"> {
  readonly #records: RecordStore;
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
    super(records);
    this.#records = records;
    this.#log = log;
    // This is the first watcher, so no other watcher reads a stale cache.
    this.watch((name) => {
      this.#groups.delete(name);
      this.#rules.delete(name);
      this.#hasCopies.delete(name);
    });
    this.directories.watch((name) => this.#rules.delete(name));
  }

  /**
   * Returns the application that owns an address, such as a domain or port. Returns undefined if the address
   * is free or owned by `requester`. An application owns the addresses of its desired and its serving
   * revision. `isEnding` is true while the application is being removed.
   */
  owner(wanted: Address, requester: string): { name: string; isEnding: boolean } | undefined {
    for (const name of this.names) {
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
    const revision = serving === desired ? undefined : this.revisions.get(name, serving);
    if (revision === undefined) return [];
    return revision.services.flatMap(({ service }) => applicationAddresses(name, [service]))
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

  /**
   * Returns the direct and indirect dependencies of a service, or an empty list if the revision is unknown.
   * Uses the serving revision, because the dependency conditions of an unfinished update may never be met.
   * Uses the desired revision only if none is serving yet.
   */
  dependenciesOf({ application, service }: { application: string; service: string }): Dependency[] {
    const key = this.rollout(application)?.value.serving || this.record(application)?.revision;
    const revision = this.revisions.get(application, key ?? "");
    return allDependencies(revision?.services.map((release) => release.service) ?? [], service);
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

  /** Number of the schedules that belong to no service. */
  get standaloneSchedules(): number {
    return this.#records.list("schedule/").length;
  }

  /** Whether any application is being rolled out. */
  get hasRollout(): boolean {
    return this.names.values().some((name) =>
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
    for (const application of this.names) {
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
      const all = this.revisions.list(application).map(({ value }) => value);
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
    const { services = [] } = this.revisions.get(application, rollout.serving) ?? {};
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
      group.includes(service.name) || (service.name === replica.service && slot === replica.slot);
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
    return this.directories.get(application).volumes.some((each) => each.volume === volume) ||
      this.releases(application).some(({ service }) => requestedVolumes(service.template).includes(volume));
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
      ) => [copies, ...services.map(({ service }) => service.template.volumeCopies)]);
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

  /** Reports whether a token with a scope has created an application; undefined if no revision is readable. */
  isOfTenant(name: string): boolean | undefined {
    const current = this.#current(name);
    return current.length === 0 ? undefined : current.some(isOfTenant);
  }

  /**
   * Returns an application's desired revision and the revision that is serving requests, in that order.
   * Leaves out the desired revision if its rollout has failed and another revision is serving.
   */
  #current(name: string): AppRevision[] {
    const [desired, rollout] = [this.record(name)?.revision, this.rollout(name)?.value];
    const hasFailed = rollout?.phase === "failed" && rollout.revision === desired && rollout.serving !== "";
    return [...new Set([hasFailed ? "" : desired, rollout?.serving])]
      .flatMap((key) => this.revisions.get(name, key ?? "") ?? []);
  }

  /** Returns the template of a replica in the desired or the serving revision; undefined if it is in neither. */
  templateOf(name: string, id: string): VmSpawnRequest | undefined {
    return [this.record(name)?.revision, this.rollout(name)?.value.serving]
      .flatMap((key) => desiredReplicas(this.revisions.get(name, key ?? "")))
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
    const privateIds = this.directories.get(name).privateUrls.map((service) => `${name}/${service}`);
    if (record === undefined) return { revisions: [], privateIds };
    const keys = new Set([rollout?.serving || record.revision, record.revision]);
    const current = [...keys].map((key) => this.revisions.get(name, key));
    // If a revision cannot be read, do not cache the result. An encrypted revision may become readable later,
    // and nothing would then invalidate the cache.
    const isComplete = !current.includes(undefined);
    // If the serving revision's record has not reached this node yet, use the newest known revision instead.
    // The loop then adds the revisions of replicas that an interrupted rolling update has started, because
    // those replicas still serve requests.
    current[0] ??= this.revisions.get(name, this.revisions.summaries(name).at(0)?.key ?? "");
    for (const id of rollout?.phase === "done" ? [] : rollout?.addedIds ?? []) {
      const has = (revision?: AppRevision) =>
        revision?.services.some(({ replicaIds }) => replicaIds.includes(id));
      if (!current.some(has)) current.push(this.revisions.list(name).map(({ value }) => value).find(has));
    }
    const rules = applicationRules(name, {
      revisions: current.filter((revision) => revision !== undefined),
      onInvalid: (error) => {
        if (this.#reported.has(record)) return;
        this.#reported.add(record);
        this.#log?.warn("ignoring the invalid routes of an application", { name, reason: reasonOf(error) });
      },
    });
    rules.privateIds = privateIds;
    if (!isComplete) return { ...rules, isIncomplete: true };
    this.#rules.set(name, rules);
    return rules;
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
    return !rollout?.serving && this.revisions.list(name).every(({ value }) => value.isWithheld);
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
      const releases = (revision ?? this.revisions.get(name, record.revision))?.services ?? [];
      checkReleases(name, { ...author, store: this, releases });
    }
    if (revision !== undefined) {
      await this.revisions.add(name, { key: record.revision, value: revision }, contents);
    }
    if (rollout !== undefined) await this.putRollout(name, rollout, this.rollout(name)?.value);
    const { adoptedId = this.record(name)?.adoptedId } = record;
    const value = toBinary(AppRecordSchema, create(AppRecordSchema, { ...record, adoptedId }));
    await this.#records.put(`${APP}${name}`, value);
  }
}
