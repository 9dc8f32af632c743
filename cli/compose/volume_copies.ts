import { requestedVolumes } from "../../agent/spec/mounts.ts";
import { groupsOf } from "../../agent/spec/service_groups.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseCopies, parseVolumeSize } from "../parse/mounts.ts";
import { booleanOf, entriesOf, entryOf, invalid, parsedBy, type Value } from "./value.ts";

/**
 * Reads the `x-hypercore` settings of a volume definition into `template`. The volume must be the template's
 * last mount.
 */
export function readVolumeCopies(definition: Value, template: VmSpawnRequest): void {
  for (const [key, value] of entriesOf(entryOf(definition, "x-hypercore"))) {
    if (key === "copies") {
      template.volumeCopies = Math.max(template.volumeCopies, parsedBy(value, parseCopies));
    } else if (key === "min_copies") {
      template.volumeMinCopies = Math.max(template.volumeMinCopies, parsedBy(value, parseCopies));
    } else if (key === "size") template.mounts.at(-1)!.sizeBytes = parsedBy(value, parseVolumeSize);
    else if (key === "snapshots") template.mounts.at(-1)!.snapshots = booleanOf(value);
    else throw invalid(value, "a volume has only the settings copies, min_copies, size and snapshots");
  }
}

/**
 * Gives all services that share volumes the highest `copies` and `min_copies` that any of them requests,
 * because these services fail over together.
 */
export function shareCopies(templates: readonly VmSpawnRequest[]): void {
  for (const { members } of groupsOf(templates, requestedVolumes)) {
    for (const key of ["volumeCopies", "volumeMinCopies"] as const) {
      const most = Math.max(...members.map((template) => template[key]));
      for (const template of members) template[key] = most;
    }
  }
}
