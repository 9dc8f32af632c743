import { create } from "@bufbuild/protobuf";
import { MountSchema, VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ContainerMount } from "../../runtime/engine.ts";
import { slotVolumeName } from "../../runtime/volumes/names.ts";
import type { WorkloadContext } from "./context.ts";
import { requireStaying } from "./workload_volumes.ts";
import type { Workload } from "./workload.ts";

/** Returns the mounts of a slot's volumes for the paths that an image declares as volumes. */
export function slotMounts(
  slotId: string,
  targets: readonly string[],
): (ContainerMount & { type: "volume" })[] {
  return targets.map((target) => ({
    type: "volume",
    name: slotVolumeName(slotId, target),
    target,
    isReadOnly: false,
  }));
}

/**
 * Creates the volumes that a replica's image declares. The volumes are named after the replica's slot, so that the next replica of
 * the slot reuses the data. They are added to the mounts of the request, so that the workload stays on the node with the data.
 */
export class SlotVolumes {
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
    const { id, spec, record } = this.#workload;
    const mounts = slotMounts(spec.replica!.slotId, targets);
    const whole = { ...spec, mounts: [...spec.mounts, ...mounts] };
    requireStaying(this.#context, mounts.map(({ name }) => name));
    ledger.change(id, whole);
    this.#workload.spec = whole;
    const acquired = await volumes?.acquire(mounts, { takenFrom: record.takenFrom });
    this.#undo = acquired?.undo ?? this.#undo;
    const added = mounts.map(({ type, name, target }) => create(MountSchema, { type, source: name, target }));
    const request = create(VmSpawnRequestSchema, {
      ...record.request,
      mounts: [...record.request.mounts, ...added],
    });
    this.#workload.record = { ...record, request };
    return acquired?.mounts ?? mounts;
  }

  /** Removes the volumes that {@linkcode mount} has created. */
  undo(): Promise<void> {
    return this.#undo();
  }
}
