import type { Plan, Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { slotId, slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { isNamedAfter } from "../../../runtime/volumes/names.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { applicationId } from "../../scheduling/placement/uniqueness.ts";
import { type BackupPlan, parseBackup } from "../../spec/backup_plan.ts";
import { isDirectoryVolume } from "../../spec/home/mount_sources.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { VolumePrimary, VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppStore } from "../store/app_store.ts";
import { onNode } from "../core/global_services.ts";
import { desiredReplicas, slotIdOf } from "../core/situation.ts";

export interface AppVolumesOptions {
  store: Pick<AppStore, "record" | "rollout" | "revisions" | "releases" | "owner">;
  volumeRecords: Pick<VolumeRecords, "holders" | "homes">;
  view: Pick<ClusterView, "withVolume">;
}

/** A volume of an application. */
export interface AppVolume extends VolumePrimary {
  /** Why `remove --volumes` keeps this volume. Undefined if the command deletes it. */
  keptFor: string | undefined;
  /** Path of the managed directory on the home node that this volume backs, if any. */
  coveredFolder: string | undefined;
}

/** A volume that an application uses now. */
export interface UsedVolume extends VolumePrimary {
  /** The schedule of the volume's periodic backups. Absent if the volume has none. */
  plan?: BackupPlan;
}

/** An application removal that is in progress. */
export interface Removal {
  plan: Plan;
  removesVolumes: boolean;
  /** Returns the volumes of the application that exist now. */
  volumes: () => AppVolume[];
}

const UNUSED = "no service uses it any more";

/**
 * Finds the volumes of applications, and decides which of them `remove --volumes` deletes: like `docker compose down -v`, the named
 * and anonymous volumes of the current services, and no others.
 */
export class AppVolumes {
  readonly #options: AppVolumesOptions;

  constructor(options: AppVolumesOptions) {
    this.#options = options;
  }

  /**
   * Returns a function that lists the application's existing volumes, ordered by name. The function still
   * works after the application's records are deleted.
   */
  of(application: string): () => AppVolume[] {
    const { store, volumeRecords } = this.#options;
    const keys = [store.record(application)?.revision, store.rollout(application)?.value.serving];
    const current = keys.flatMap((key) => store.revisions.get(application, key ?? "")?.services ?? [])
      .flatMap(variantsOf);
    const releases = store.revisions.list(application).flatMap(({ value }) => value.services);
    const all = releases.flatMap(variantsOf);
    const [used, known] = [current, all].map(volumesOf);
    const external = new Set(all.flatMap(({ externalVolumes }) => externalVolumes));
    const slots = slotsOf(application, releases);
    const isUsed = (name: string) => {
      const service = slots.get(slotOfVolume(name) ?? "");
      return used.has(name) || current.some((each) => each.name === service);
    };
    const reasonOf = (name: string) => {
      if (external.has(name)) return "it is external";
      return reasonByName(application, name) ??
        (isUsed(name) ? this.#otherUser(application, name) : UNUSED);
    };
    const managed = volumeRecords.homes.all().flatMap(({ folders }) => folders);
    return () =>
      volumeRecords.holders().filter(({ name }) => known.has(name) || isNamedAfter(application, name))
        .map((primary) => ({
          ...primary,
          keptFor: reasonOf(primary.name),
          coveredFolder: managed.find(({ volume }) => volume === primary.name)?.path,
        }));
  }

  /**
   * Returns the volumes that an application's services use, including volumes declared by their images,
   * ordered by name.
   */
  used(application: string): UsedVolume[] {
    const { store, volumeRecords } = this.#options;
    const primaries = volumeRecords.holders();
    const slots = [
      ...slotsOf(application, store.revisions.list(application).flatMap(({ value }) => value.services)),
    ];
    const used = new Map<string, UsedVolume>();
    for (const release of store.releases(application)) {
      const { service, replicaIds, nodes } = release;
      const named = [...volumesOf(variantsOf(release))];
      // Volumes that an image declares are named after the replica's slot (its position in the service), so
      // decide which slots count. If the service has named volumes, all its replicas have run on one node,
      // and former slots count too. Otherwise only the current slots count, because the volumes of former
      // slots could be on any node.
      const own = slots.filter(([, name]) => name === service.name).map(([id]) => id);
      const current = Array.from(
        { length: replicaIds.length || 1 },
        (_, i) => slotId({ application, service: service.name, slot: nodes.at(i)?.id ?? i + 1 }),
      );
      const slotIds = named.length > 0 && !service.isGlobal ? own : current;
      const plan = parseBackup(service.template.backup);
      for (const primary of primaries) {
        const { id, name } = primary;
        const isOwn = named.includes(name) || slotIds.some((each) => each === slotOfVolume(name));
        if (isOwn && !used.has(id)) used.set(id, { ...primary, plan });
      }
    }
    return [...used.values()].sort((a, b) => compareTexts(a.name, b.name));
  }

  #otherUser(application: string, volume: string): string | undefined {
    const { store, view, volumeRecords } = this.#options;
    if (volumeRecords.homes.ofVolumes([volume])) return "other applications can mount it";
    const owner = store.owner({ kind: "volume", value: volume }, applicationId(application));
    if (owner !== undefined) return `${applicationId(owner.name)} uses it`;
    const user = view.withVolume(volume)?.workload;
    if (user === undefined || user.sourceRequest?.replica?.application === application) return undefined;
    return `workload ${user.id} uses it`;
  }
}

/**
 * Returns why a volume must be kept, judging only by its name, or undefined if it may be deleted. The name is
 * `APP_NAME` for a named volume, `APP.SERVICE..PATH` for an anonymous volume, and `APP.FOLDER` for a
 * directory of the project or of a node. Application names contain neither `.` nor `_`.
 */
function reasonByName(application: string, volume: string): string | undefined {
  if (!isNamedAfter(application, volume)) return `its name does not begin with ${application}_`;
  if (isDirectoryVolume(volume, application)) return "it holds the data of one of the project's directories";
}

/** Returns the per-node variants of a global service, or a list with just the service if it is not global. */
export function variantsOf({ service, nodes }: ServiceRelease): Service[] {
  return service.isGlobal ? nodes.map((node) => onNode(service, node)) : [service];
}

function volumesOf(services: readonly Service[]): Set<string> {
  return new Set(services.flatMap(({ template }) => requestedVolumes(template)));
}

/** Maps the id of every replica slot in these releases to the name of the slot's service. */
function slotsOf(application: string, releases: readonly ServiceRelease[]): Map<string, string> {
  return new Map(
    desiredReplicas({ services: releases }).map((
      replica,
    ) => [slotIdOf(application, replica), replica.release.service.name]),
  );
}
