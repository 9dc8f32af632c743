import { create } from "@bufbuild/protobuf";
import { MountSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceDraft } from "./service_draft.ts";
import type { Value } from "../value.ts";

/** An entry of `volumes` in its long form. */
export interface VolumeEntry {
  /** Item of the Compose file that defines the mount. */
  item: Value;
  type: string;
  /** Name of the volume, or path of the mounted file or folder. Absent for an anonymous volume. */
  source?: string;
  target: string;
  isReadOnly: boolean;
  /** Maximum size of a tmpfs, in bytes. Zero means half of the workload's memory. */
  sizeBytes: number;
}

/** Adds a mount to the spawn request. */
export function addMount(
  { template }: ServiceDraft,
  { target, isReadOnly: readOnly, sizeBytes }: VolumeEntry,
  mount: { type: string; source: string },
): void {
  template.mounts.push(
    create(MountSchema, { ...mount, target, readOnly, sizeBytes: BigInt(sizeBytes) }),
  );
}
