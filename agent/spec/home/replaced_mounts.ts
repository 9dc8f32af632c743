import type { Mount } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ReplacedMount } from "../../../proto/gen/hypercore/v1/workload_pb.ts";

/** Reports whether a mount's source is a path at which other files can appear: one of a node, or one inside a volume. */
export function canBeReplaced({ type, subpath }: Mount): boolean {
  return type === "bind" || subpath !== "";
}

/** Says what has happened to the source of a mount, for `check` and `up`. The sentence has no subject, such as "still has …". */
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
