/** The limits that are lower in release 0.5.0. A request beyond one of them needs all members upgraded. */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { workloadOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { requestedVolumes } from "../../spec/mounts.ts";

/** The feature level from which a node accepts what these limits of release 0.5.0 reject. */
export const RAISED_LIMITS_LEVEL = 2;
const EARLIER_MAX_DOMAINS = 10;
const EARLIER_MAX_BACKUP_VOLUMES = 8;

/** Returns what release 0.5.0 would reject in a request, as the subject of a sentence; undefined if nothing. */
export function raisedLimitIn(
  request: VmSpawnRequest,
  { isService = request.replica !== undefined }: { isService?: boolean } = {},
): string | undefined {
  if (request.domains.length > EARLIER_MAX_DOMAINS) {
    return `a ${isService ? "service" : "workload"} with more than ${EARLIER_MAX_DOMAINS} domains`;
  }
  if (isService || request.backup === undefined) return undefined;
  const volumes = requestedVolumes(request).filter((name) => workloadOfVolume(name) === undefined);
  if (volumes.length <= EARLIER_MAX_BACKUP_VOLUMES) return undefined;
  return `a workload that backs up more than ${EARLIER_MAX_BACKUP_VOLUMES} volumes`;
}
