import type { Mount } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ReplacedMount } from "../../../proto/gen/hypercore/v1/workload_pb.ts";

/**
 * Whether a mount's source can be replaced while the workload runs. That applies to host paths and to
 * subpaths of volumes.
 */
export function canBeReplaced({ type, subpath }: Mount): boolean {
  return type === "bind" || subpath !== "";
}

/**
 * Describes what happened to the source of a workload's mount, for `check` and `up`. The text is a sentence
 * without its subject, such as "still has the old /srv/x at /data, which was moved".
 */
export function replacedText({ source, target, cause, location }: ReplacedMount): string {
  const mount = `still has the old ${source} at ${target}`;
  switch (cause) {
    case "deleted":
      return `${mount}, which was deleted or replaced`;
    case "hidden":
      return `${mount}, which is now hidden beneath the file system that was mounted at ${location}`;
    case "unmounted":
      return `${mount}, whose file system (${location}) was unmounted`;
    default:
      return `${mount}, which was moved${location && ` to ${location}`}`;
  }
}
