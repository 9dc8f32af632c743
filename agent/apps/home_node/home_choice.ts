/** Decides which node is the home node of an application. See docs/explanations/failover.md. */

import { create } from "@bufbuild/protobuf";
import type { AppFolders, Application, Service, TakeOver } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type HomeNode, HomeNodeSchema } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { replicaCount } from "../core/releases.ts";
import { stayingServices } from "./staying_services.ts";

/**
 * A change of an application, as input for choosing the node on which it normally runs (its home node).
 * `nodeId` and `node` are the id and name of the node on which the change is made.
 */
export interface HomeNodeChange extends Pick<HomeNode, "node" | "nodeId"> {
  /** The application as the client sent it. Set only if the change is a deployment. */
  deployed?: Pick<Application, "home">;
  takeOver?: Pick<TakeOver, "isLocal">;
  /** Whether the application does not exist yet. */
  isNew: boolean;
  /**
   * Whether this change is a deployment by root with `--no-in-place`, which switches the application from
   * bind mounts of its project directory to copies of the files.
   */
  leavesPlace: boolean;
  /** The application's record of host directories after the change. */
  folders: Pick<AppFolders, "home" | "volumes" | "rootMounts">;
  services: readonly Service[];
  /** Returns whether another node has a replica or a volume of a service. */
  isElsewhere(service: Service): boolean;
  /** The current time, in milliseconds since the epoch. */
  nowMs: number;
}

/**
 * Returns the node on which an application normally runs (its home node) after a change of the application.
 * Returns undefined if it has no home node.
 */
export function homeNodeAfter(before: HomeNode | undefined, change: HomeNodeChange): HomeNode | undefined {
  const kept = change.leavesPlace ? undefined : before;
  const chosen = becomesHomeNode(kept, change) ? homeNodeAt(kept, change) : kept;
  if (chosen === undefined) return undefined;
  const home = { ...chosen, isMovedIn: chosen.isMovedIn || change.takeOver?.isLocal === true };
  const counts = stayingServices(change.services, home).map((each) => [each.name, replicaCount(each)]);
  if (counts.length === 0 && !home.isMovedIn) return undefined;
  return { ...home, replicas: Object.fromEntries(counts) };
}

/**
 * Returns `before`, the record of the node to which an application's services fail back (its home node),
 * updated to name the given node.
 */
export function homeNodeAt(
  before: HomeNode | undefined,
  { node, nodeId, nowMs }: Pick<HomeNodeChange, "node" | "nodeId" | "nowMs">,
): HomeNode {
  const askedAtMs = before?.nodeId === nodeId ? before.askedAtMs : nowMs;
  return { ...before ?? create(HomeNodeSchema), node, nodeId, askedAtMs };
}

/**
 * Returns whether a deployment makes this node the application's home node, to which its services fail back.
 * Running `up` on a different node does not by itself change the home node, unless the services mount paths
 * of that node.
 */
function becomesHomeNode(before: HomeNode | undefined, change: HomeNodeChange): boolean {
  const { node, deployed, takeOver, isNew, folders, services } = change;
  if (takeOver?.isLocal) return true;
  if (deployed?.home === undefined) return false;
  const hasPathsHere = folders.home !== undefined || folders.volumes.some((each) => each.node === node) ||
    folders.rootMounts.some(({ mount }) => mount!.home === node);
  if (hasPathsHere) return true;
  if (before !== undefined && !isNew) return false;
  return !stayingServices(services, { node, isMovedIn: before?.isMovedIn ?? false }).some(change.isElsewhere);
}
