import type { Ballast } from "../../../runtime/machine/ballast.ts";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot, type RuntimeError, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { VolumeStore } from "../../../runtime/volumes/mod.ts";
import type { ServiceDependencies, VolumeWriters } from "../../spec/service_groups.ts";
import type { VolumeOperations } from "../volumes/operations.ts";
import type { Registers } from "../volumes/registers.ts";
import type { VolumeCopies } from "../volumes/volume_copies.ts";
import type { WriteLossLog } from "../volumes/write_loss_log.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { TakeoverQueue } from "./core/takeover_queue.ts";
import type { CopyFiles } from "./copy_files.ts";
import type { CopyNodes } from "./copy_nodes.ts";
import type { ResyncOrder } from "./core/resync_order.ts";
import type { EligibleNodes } from "./eligible_nodes.ts";
import type { MirrorSpread } from "./mirror_spread.ts";
import type { Spares } from "./spares.ts";
import type { VolumeGroups } from "./volume_groups.ts";

/** The dependencies that the components for mirrored volumes share. */
export interface MirrorContext {
  nodeId: string;
  store: VolumeStore;
  /** The directories of the volumes for which this node is the primary. */
  directories: VolumeCopies;
  operations: VolumeOperations;
  registers: Registers;
  files: CopyFiles;
  writeLosses: Pick<WriteLossLog, "noteFailure" | "noteForcedUnmount">;
  ballast: Pick<Ballast, "isFull">;
  nodes: CopyNodes;
  eligible: EligibleNodes;
  spread: MirrorSpread;
  groups: VolumeGroups;
  spares: Spares;
  resyncs: ResyncOrder;
  manager: Pick<
    WorkloadManager,
    "list" | "usersOf" | "interrupt" | "fail" | "stopVolumeUsers" | "resumeUsers" | "awaitUsers"
  >;
  apps: ServiceDependencies & VolumeWriters;
  takeoverQueue: TakeoverQueue;
  /** Moves a workload to another node, together with the workloads that share its volumes. */
  moveAway: (id: string) => Promise<void>;
  /** Reschedules those workloads of the node `from` whose requests pass `isWanted`, without that node's help. */
  evacuate: (from: string, isWanted: (request: VmSpawnRequest) => boolean) => void;
  /**
   * Returns whether a node has evicted one of the workloads that `isUser` selects by spawn request. Also
   * returns true if the node runs none of those workloads and has failed to start one.
   */
  hasEvicted: (nodeId: string, isUser: (request: VmSpawnRequest) => boolean) => boolean;
  /** Emits a message to `hypercore events`. */
  note: (text: string, volume: string | undefined) => void;
  /** Aborts when the agent stops. */
  signal: AbortSignal;
  log: Log;
}

/** Returns the error `Cannot ACTION volume "NAME": REASON`. */
export function refusal(
  name: string,
  { action, reason, code = "precondition" }: { action: string; reason: string; code?: RuntimeErrorCode },
): RuntimeError {
  return cannot(`${action} volume "${name.slice(0, 128)}"`, code, reason);
}
