import { create } from "@bufbuild/protobuf";
import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ConvertVolumesRequestSchema } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import type { AppRevision, Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { overlap } from "../../../runtime/lib/paths.ts";
import { EXPORT_PORTS } from "../../../runtime/mirror/requirements.ts";
import { isOfManagedDirectory, slotId } from "../../../runtime/volumes/generated_names.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { writtenPaths } from "../../spec/home/written_paths.ts";
import { writerCount } from "../../spec/service_groups.ts";
import { dataModeFor, suffices } from "../../storage/mirrors/core/data_mode.ts";
import { hasImage, minCopiesOf, overriddenCopies, PLAIN } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import { awaitsDefaultMinimum, chosenCopiesOf, copiesFor } from "../../storage/volumes/core/spare.ts";
import type { CopiesChoice } from "../../storage/mirrors/core/mirror_settings.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppsView } from "../core/apps_core.ts";
import {
  copiesOfVolumes,
  declaredCopies,
  minCopiesOfVolumes,
  type Undeclared,
  withCopies,
} from "../core/copies.ts";
import { lackOfMirrorPorts } from "../core/mirror_ports.ts";
import { desiredReplicas, slotIdOf } from "../core/situation.ts";
import { storageNotes } from "../core/storage_notes.ts";
import type { EarlyConversion } from "./early_conversions.ts";

const STARTED: readonly WorkloadState["status"][] = ["running", "sleeping", "stopped", "completed"];

export interface AppCopiesOptions {
  core: Pick<ClusterCore, "replicas">;
  volumeRecords: Pick<VolumeRecords, "declaredBy" | "registers">;
  view: Pick<AppsView, "liveNodes">;
  /** Returns the number of copies that a new volume gets if its workload does not specify a number. */
  defaultCopies: () => number;
  /** Returns the `min_copies` of such a volume. Zero or absent if the cluster has set none. */
  defaultMinCopies?: () => number;
}

/**
 * Determines how many copies an application's volumes should have, by applying the rules of core/copies.ts to
 * its current volumes and replicas.
 */
export class AppCopies {
  readonly #application: string;
  readonly #options: AppCopiesOptions;

  constructor(application: string, options: AppCopiesOptions) {
    this.#application = application;
    this.#options = options;
  }

  /**
   * Returns the settings that a deployment without `--copies` and `--min-copies` inherits from the revision
   * `before`, or else from the existing volumes. A number is 0 if there is nothing to inherit.
   */
  remembered(before: AppRevision | undefined, { services, volumes }: Undeclared): CopiesChoice {
    const application = this.#application;
    const { volumeRecords } = this.#options;
    if (before?.copies !== undefined) return { copies: before.copies, minCopies: before.minCopies ?? 0 };
    const settings = this.#registers([
      ...volumes.filter((name) => ownerByName(name) === application),
      ...services.flatMap((service) => volumeRecords.declaredBy(slotId({ application, service, slot: 1 }))),
    ]).map(({ mirroring }) => mirroring ?? PLAIN);
    return {
      copies: copiesOfVolumes(settings),
      minCopies: before?.minCopies ?? minCopiesOfVolumes(settings),
    };
  }

  /**
   * Returns the services, with the number of copies to keep of their volumes filled in. `copies` is the
   * number that the deployment requests. See {@linkcode withCopies}.
   */
  apply(
    services: readonly Service[],
    options: { copies: number; minCopies?: number; earlier: readonly ServiceRelease[] },
  ): Service[] {
    const instances = this.#options.core.replicas(this.#application);
    const volumesOf = ({ replicaIds }: ServiceRelease) => {
      // Use the spawn requests of the replicas that have started. Unlike the service's template, they include
      // the volumes that the image declares.
      const requests = instances.filter(({ workload }) =>
        replicaIds.includes(workload.id) && STARTED.includes(workload.status)
      )
        .map(({ workload }) => workload.sourceRequest!);
      if (requests.length === 0) return undefined;
      return requests.flatMap(requestedVolumes).map((name) =>
        this.#registers([name]).at(0)?.mirroring ?? PLAIN
      );
    };
    return withCopies(services, { ...options, volumesOf });
  }

  /**
   * Returns the messages about volume copies for a deployment's plan. They explain the effect of a new
   * `--copies` value (`given`), and warn of volumes that will not get the requested number, including volumes
   * of unchanged services.
   */
  explain(
    revision: AppRevision,
    { before, given }: { before: AppRevision | undefined; given: number | undefined },
  ): { details: string[]; warnings: string[]; lastingWarnings: string[] } {
    const { copies = 0, minCopies } = revision;
    const application = this.#application;
    const overridden = new Set<string>();
    const reduced = new Set<string>();
    for (const replica of desiredReplicas(revision)) {
      const service = replica.release.service;
      const template = service.template;
      const declared = this.#options.volumeRecords.declaredBy(slotIdOf(application, replica));
      const registers = this.#registers([...requestedVolumes(template), ...declared]);
      const volumeCopies = declaredCopies(service) || given || copies;
      const warning = overriddenCopies(registers, { ...template, volumeCopies });
      if (warning !== undefined) overridden.add(warning);
      else if (given === 1 && volumeCopies === 1) {
        for (const { name, mirroring = PLAIN } of registers) if (mirroring.wanted > 1) reduced.add(name);
      }
    }
    const isChanged = copies !== (before?.copies ?? 0) || (copies > 0 && minCopies !== before?.minCopies);
    const minimum = minCopies === undefined ? "" : ` with min_copies ${minCopies}`;
    const kept =
      `${application} keeps ${copies} copies of its volumes${minimum}, also in later deployments, until --copies 1`;
    const dropped = `${application} no longer has --copies, so its new volumes get the cluster's default`;
    const names = [...reduced].join(", ");
    const loss = reduced.size === 1
      ? `volume ${names} keeps its data only on the node of its service; its other copies are deleted`
      : `the volumes ${names} keep their data only on the nodes of their services; their other copies are deleted`;
    return {
      details: isChanged && copies > 0 ? [kept] : [],
      lastingWarnings: [...overridden],
      warnings: [
        ...overridden,
        ...reduced.size > 0 ? [loss] : [],
        ...isChanged && copies === 0 ? [dropped] : [],
        ...this.#lackOfPorts(revision),
        ...this.#newlyShared(revision, before),
      ],
    };
  }

  /** Returns the sentences of a deployment's plan that say which nodes will store newly mirrored volumes. */
  locate({ services }: AppRevision, before: AppRevision | undefined): string[] {
    const active = services.filter(({ replicaIds }) => replicaIds.length > 0);
    return storageNotes(active.map(({ service }) => service.template), {
      registerOf: (name) => this.#registers([name]).at(0),
      live: this.#options.view.liveNodes(),
      byDefault: this.#byDefault,
      before: before?.services.map(({ service }) => service.template) ?? [],
    });
  }

  get #byDefault(): CopiesChoice {
    const { defaultCopies, defaultMinCopies } = this.#options;
    return { copies: defaultCopies(), minCopies: defaultMinCopies?.() ?? 0 };
  }

  /**
   * Returns the volume conversions that the revision's new replicas require. A volume in use needs one if its
   * data must be copied into a disk image or to a required mirror.
   */
  conversions(revision: AppRevision): EarlyConversion[] {
    const { core, volumeRecords } = this.#options;
    const instances = core.replicas(this.#application);
    const used = instances.filter(({ isLive }) => isLive).flatMap(({ workload }) =>
      requestedVolumes(workload.sourceRequest!)
    );
    const added = desiredReplicas(revision).filter(({ id }) =>
      !instances.some(({ workload }) => workload.id === id)
    );
    return added.flatMap((replica) => {
      const template = replica.release.service.template;
      const { volumeCopies: copies, volumeMinCopies: minCopies } = template;
      const snapshots = template.mounts.some((mount) => mount.snapshots);
      const names = [
        ...requestedVolumes(template),
        ...volumeRecords.declaredBy(slotIdOf(this.#application, replica)),
      ];
      const registers = this.#registers(names.filter((name) => used.includes(name)));
      const due = registers.find((register) => {
        const { requested, requestedMin } = register.mirroring ?? PLAIN;
        // Do not reduce a volume's number of copies before the rollout, because the deployment may still
        // fail.
        if (copies > 0 && copies < chosenCopiesOf(register.mirroring)) return false;
        if (minCopies === 0 && register.restoredAtMs === 0 && awaitsDefaultMinimum(register.mirroring)) {
          return true;
        }
        return (!hasImage(register) && (snapshots || (copies > 1 && copies !== requested))) ||
          (minCopies > minCopiesOf(register) && minCopies !== requestedMin);
      });
      if (due === undefined) return [];
      const mounts = registers.map(({ name }, index) => {
        const sizeBytes = template.mounts.find(({ source }) => source === name)?.sizeBytes;
        return { type: "volume" as const, source: name, target: `/${index}`, sizeBytes, snapshots };
      });
      return {
        nodeId: due.holder,
        request: create(ConvertVolumesRequestSchema, { mounts, copies, minCopies }),
      };
    });
  }

  /**
   * Returns a warning for each volume or database's directory that gets a second writing container in this
   * revision. The disk image must then be remounted with data journaling, which may restart its services. See
   * `Conversions.remountIfShared`.
   */
  #newlyShared(revision: AppRevision, before: AppRevision | undefined): string[] {
    const servicesOf = (each?: AppRevision) => each?.services.map(({ service }) => service) ?? [];
    const modeIn = (each: AppRevision | undefined, name: string) =>
      dataModeFor(name, writerCount(servicesOf(each), name));
    const names = new Set(servicesOf(before).flatMap(({ template }) => requestedVolumes(template)));
    const changeOf = (volume: string) => {
      if (!isOfManagedDirectory(volume)) {
        if (suffices(modeIn(before, volume), modeIn(revision, volume))) return undefined;
        return `volume ${volume} gets a second writer, so it will journal its data`;
      }
      const { others } = writtenPaths(servicesOf(revision), { volume });
      const shared = writtenPaths(servicesOf(before), { volume }).databases
        .find((path) => others.some((other) => overlap(path, other)));
      return shared &&
        `the database's directory .${shared} gets another writer, so volume ${volume} will journal all its data`;
    };
    return this.#registers([...names]).filter(hasImage).flatMap(({ name }) => changeOf(name) ?? [])
      .map((change) =>
        `${change}, which slows commits down; for that, its services may restart once after the deployment`
      );
  }

  /** Returns a warning if the nodes have too few ports to mirror all volumes of a revision. */
  #lackOfPorts({ services }: AppRevision): string[] {
    const { volumeRecords, view } = this.#options;
    const mounted = services.filter(({ replicaIds }) => replicaIds.length > 0).flatMap(({ service }) =>
      requestedVolumes(service.template).map((name) => ({ name, template: service.template }))
    );
    if (mounted.length === 0) return [];
    const registers = volumeRecords.registers();
    const existing = new Set(registers.filter(({ holder }) => holder !== "").map(({ name }) => name));
    const wanted = new Map<string, number>();
    for (const { name, template: { volumeCopies, volumeMinCopies } } of mounted) {
      const byDefault = volumeCopies > 0 || existing.has(name)
        ? { copies: 1, minCopies: 0 }
        : this.#byDefault;
      const choice = {
        copies: volumeCopies || byDefault.copies,
        minCopies: volumeMinCopies || byDefault.minCopies,
      };
      // A volume that is mirrored already gets a spare only where one fits.
      const isMirrored = (this.#registers([name]).at(0)?.mirroring?.wanted ?? 1) > 1;
      wanted.set(
        name,
        Math.max(wanted.get(name) ?? 1, isMirrored ? choice.copies : copiesFor(choice).wanted),
      );
    }
    const facts = { registers, live: view.liveNodes(), portsPerNode: EXPORT_PORTS.length };
    return [lackOfMirrorPorts(wanted, facts) ?? []].flat();
  }

  #registers(names: readonly string[]): Register[] {
    return names.flatMap((name) => this.#options.volumeRecords.registers(name)).filter(({ holder }) =>
      holder !== ""
    );
  }
}
