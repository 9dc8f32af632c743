import type { Plan, Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { slotId, slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { isNamedAfter } from "../../../runtime/volumes/names.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import { applicationId } from "../placement/uniqueness.ts";
import { type BackupPlan, parseBackup } from "../../spec/backup_plan.ts";
import { isFolderVolume } from "../../spec/home/mount_sources.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { VolumeHolder, VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppStore } from "./app_store.ts";
import { onNode } from "./core/global_services.ts";
import { desiredReplicas, slotIdOf } from "./core/situation.ts";

export interface AppVolumesOptions {
  store: Pick<AppStore, "record" | "rollout" | "revision" | "revisions" | "releases" | "owner">;
  volumeRecords: Pick<VolumeRecords, "holders" | "homes">;
  view: Pick<ClusterView, "withVolume">;
}

/** A volume of an application. */
export interface AppVolume extends VolumeHolder {
  /** Why `remove --volumes` keeps it; undefined if it is deleted. */
  keptFor: string | undefined;
  /** The path that it covers at its home, if any. */
  coveredFolder: string | undefined;
}

/** A volume that an application uses now. */
export interface UsedVolume extends VolumeHolder {
  /** Absent if it has no periodic backups. */
  plan?: BackupPlan;
}

/** A removal that has begun. */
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

  /** Returns a function that lists the existing volumes of an application by name, also after its records are deleted. */
  of(application: string): () => AppVolume[] {
    const { store, volumeRecords } = this.#options;
    const keys = [store.record(application)?.revision, store.rollout(application)?.value.serving];
    const current = keys.flatMap((key) => store.revision(application, key ?? "")?.services ?? [])
      .flatMap(variantsOf);
    const releases = store.revisions(application).flatMap(({ value }) => value.services);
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
    const covered = volumeRecords.homes.all().flatMap(({ folders }) => folders);
    return () =>
      volumeRecords.holders().filter(({ name }) => known.has(name) || isNamedAfter(application, name))
        .map((holder) => ({
          ...holder,
          keptFor: reasonOf(holder.name),
          coveredFolder: covered.find(({ volume }) => volume === holder.name)?.path,
        }));
  }

  /** Returns the volumes of an application's services, with those that their images declare, ordered by name. */
  used(application: string): UsedVolume[] {
    const { store, volumeRecords } = this.#options;
    const holders = volumeRecords.holders();
    const slots = [
      ...slotsOf(application, store.revisions(application).flatMap(({ value }) => value.services)),
    ];
    const used = new Map<string, UsedVolume>();
    for (const release of store.releases(application)) {
      const { service, replicaIds, nodes } = release;
      const named = [...volumesOf(variantsOf(release))];
      // The former slots of a service with named volumes stay with these. Others may be on any node.
      const own = slots.filter(([, name]) => name === service!.name).map(([id]) => id);
      const current = Array.from(
        { length: replicaIds.length || 1 },
        (_, i) => slotId({ application, service: service!.name, slot: nodes.at(i)?.id ?? i + 1 }),
      );
      const slotIds = named.length > 0 && !service!.isGlobal ? own : current;
      const plan = parseBackup(service!.template!.backup);
      for (const holder of holders) {
        const { id, name } = holder;
        const isOwn = named.includes(name) || slotIds.some((each) => each === slotOfVolume(name));
        if (isOwn && !used.has(id)) used.set(id, { ...holder, plan });
      }
    }
    return [...used.values()].sort((a, b) => a.name < b.name ? -1 : 1);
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
 * Returns why a volume is kept, by its name from the Compose file: `APP_NAME` for a named volume, `APP.SERVICE..PATH` for an
 * anonymous one, and `APP.FOLDER` for a folder of the project or a node. Application names contain neither `.` nor `_`.
 */
function reasonByName(application: string, volume: string): string | undefined {
  if (!isNamedAfter(application, volume)) return `its name does not begin with ${application}_`;
  if (isFolderVolume(volume, application)) return "it holds the data of one of the project's directories";
}

/** Returns a service or, if it is global, its form on each of its nodes. */
export function variantsOf({ service, nodes }: ServiceRelease): Service[] {
  return service!.isGlobal ? nodes.map((node) => onNode(service!, node)) : [service!];
}

function volumesOf(services: readonly Service[]): Set<string> {
  return new Set(services.flatMap(({ template }) => requestedVolumes(template!)));
}

/** Returns the services of all slots that an application has had, by slot id. */
function slotsOf(application: string, releases: readonly ServiceRelease[]): Map<string, string> {
  return new Map(
    desiredReplicas({ services: releases }).map((
      replica,
    ) => [slotIdOf(application, replica), replica.release.service!.name]),
  );
}
