/**
 * The volumes that a workload's image declares with `VOLUME`. They are added to the mounts of the workload's
 * request, so that the whole cluster treats them as data: placement, failover, mirrors and backups.
 *
 * @module
 */
import { create } from "@bufbuild/protobuf";
import {
  MountSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerInfo, ContainerMount } from "../../runtime/engine.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import {
  anonymousName,
  declaredName,
  slotOfVolume,
  slotVolumeName,
} from "../../runtime/volumes/generated_names.ts";
import type { WorkloadSpec } from "../spec/mod.ts";
import type { WorkloadContext } from "./context.ts";
import { decodeLabels, requestLabels } from "./labels.ts";
import type { Workload } from "./workload.ts";
import { requireVolumesNotMoving } from "./workload_volumes.ts";

/**
 * Creates the volumes that the image of a replica or a standalone workload declares. Those of a replica are
 * named after its slot, so that the next replica of the slot reuses the data.
 */
export class ImageVolumes {
  readonly #context: WorkloadContext;
  readonly #workload: Workload;
  #undo: () => Promise<void> = () => Promise.resolve();

  constructor(context: WorkloadContext, workload: Workload) {
    this.#context = context;
    this.#workload = workload;
  }

  /**
   * Adds a volume mount to the workload for each path in `targets`. Returns the mounts. Throws if a volume is in use or on another
   * node.
   */
  async mount(targets: readonly string[]): Promise<ContainerMount[]> {
    const { options: { volumes }, ledger } = this.#context;
    const nameOf = await this.#naming();
    const { id, spec, record } = this.#workload;
    const mounts = targets.map((target) => ({
      type: "volume" as const,
      name: nameOf(target),
      target,
      isReadOnly: false,
    }));
    const whole = { ...spec, mounts: [...spec.mounts, ...mounts] };
    requireVolumesNotMoving(this.#context, mounts.map(({ name }) => name));
    ledger.change(id, whole);
    this.#workload.spec = whole;
    const acquired = await volumes.acquire(mounts, {
      takenFrom: record.takenFrom,
      volumeCopies: record.request.volumeCopies,
      volumeMinCopies: record.request.volumeMinCopies,
    });
    this.#undo = acquired.undo;
    this.#workload.record = { ...record, request: withVolumes(record.request, mounts) };
    return acquired.mounts;
  }

  /** Removes the volumes that {@linkcode mount} has created. */
  undo(): Promise<void> {
    return this.#undo();
  }

  /** Returns the function that names the volume for a path. */
  async #naming(): Promise<(target: string) => string> {
    const { id, spec: { replica } } = this.#workload;
    if (replica !== undefined) return (target) => slotVolumeName(replica.slotId, target);
    // A workload that moves here from a node with release 0.5.0 brings volumes that its request does not list.
    const present = await this.#context.options.volumes.of({ id, mounts: [] });
    return (target) => present.find((name) => name === anonymousName(id, target)) ?? declaredName(id, target);
  }
}

/**
 * Throws `precondition` if this node cannot give the requested copies to the volumes of a replica's image.
 * `names` may include the volumes of other replicas. Creates nothing.
 */
export async function checkImageVolumes(
  { options: { volumes } }: WorkloadContext,
  { replica, mounts, volumeCopies, volumeMinCopies }: WorkloadSpec,
  names: readonly string[],
): Promise<void> {
  const declared = names.filter((name) => replica !== undefined && slotOfVolume(name) === replica.slotId)
    .map((name) => ({ type: "volume" as const, name, target: "/", isReadOnly: false }));
  if (declared.length === 0) return;
  // A new volume takes the settings of the replica's other volumes.
  const others = mounts.filter(({ type }) => type === "volume");
  await volumes.check([...others, ...declared], { volumeCopies, volumeMinCopies });
}

/**
 * Adds the anonymous volumes of standalone workloads from releases up to 0.5.0 to their stored requests, which
 * do not list them. Such a workload then waits for its node, instead of failing over without its data. Returns
 * the containers with their new labels.
 */
export async function listAnonymousVolumes(
  { options: { engine, volumes, labelCipher, log } }: WorkloadContext,
  containers: readonly ContainerInfo[],
): Promise<ContainerInfo[]> {
  let stored: ReturnType<typeof volumes.list> | undefined;
  return await Promise.all(containers.map(async (container) => {
    const { id } = container;
    const record = decodeLabels(container.labels, labelCipher);
    if (record === undefined || record instanceof Error) return container;
    const { request } = record;
    if (request.replica !== undefined || request.job !== undefined) return container;
    try {
      const unlisted = (await (stored ??= volumes.list())).filter(({ name, target }) =>
        name === anonymousName(id, target) && !request.mounts.some((mount) => mount.target === target)
      );
      if (unlisted.length === 0) return container;
      const labels = requestLabels(withVolumes(request, unlisted), labelCipher);
      await engine.setLabels(id, labels);
      return { ...container, labels: { ...container.labels, ...labels } };
    } catch (error) {
      log.warn("cannot add the anonymous volumes of a workload to its request", {
        id,
        reason: reasonOf(error),
      });
      return container;
    }
  }));
}

function withVolumes(
  request: VmSpawnRequest,
  volumes: readonly { name: string; target: string }[],
): VmSpawnRequest {
  const added = volumes.map(({ name, target }) =>
    create(MountSchema, { type: "volume", source: name, target })
  );
  return create(VmSpawnRequestSchema, { ...request, mounts: [...request.mounts, ...added] });
}
