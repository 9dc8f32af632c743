/**
 * `hypercore node lost`: declares nodes permanently lost, and recovers their workloads and volumes. core/ derives
 * the plan from a snapshot of ../check/ without I/O, and node_loss.ts carries the plan out. Automatic
 * rescheduling after a failure is in agent/cluster/core/failover/failover.ts.
 */

import { LossPeerService, LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { Revocation } from "../admin/revocation.ts";
import type { AppInventory } from "../../apps/inventory/mod.ts";
import type { NodeBackups } from "../../storage/backups/mod.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { RequestRecords } from "../../cluster/state/request_records.ts";
import type { AgentConfig } from "../../config.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { Offsite } from "../offsite/offsite.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { Placement } from "../../scheduling/placement/mod.ts";
import { clientApi, peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { Registers } from "../../storage/volumes/registers.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { DefaultMinimums } from "./default_minimums.ts";
import { NodeLoss } from "./node_loss.ts";
import type { CopyFiles } from "../../storage/mirrors/copy_files.ts";
import type { Check } from "../check/mod.ts";
import { lossMethods, lossPeerMethods } from "./loss_service.ts";

export interface NodeLostOptions {
  check: Pick<Check, "snapshots" | "api" | "probe">;
  config: AgentConfig;
  nodeId: string;
  cluster: Cluster;
  network: PeerNetwork;
  enrolled: EnrolledNodes;
  requestRecords: RequestRecords;
  inventory: AppInventory;
  manager: WorkloadManager;
  volumes: NodeVolumes;
  copyFiles: CopyFiles;
  registers: Registers;
  backups: NodeBackups;
  offsite: Offsite;
  placement: Placement;
  revocation: Revocation;
  minimums: DefaultMinimums;
}

/** Serves `node lost`, and the calls of `check`, which belong to the same two RPC services. */
export function openNodeLost(options: NodeLostOptions): Feature {
  const { snapshots, api, probe } = options.check;
  const { membership, core, driver, states, events, recordSync } = options.cluster;
  const { backupRecords, restorer } = options.backups;
  const { placer, locks } = options.placement;
  const loss = new NodeLoss({
    ...options,
    nodeName: options.config.nodeName,
    snapshots,
    core,
    driver,
    membership,
    backupRecords,
    recordSync,
    states,
    locks,
    placer,
    events,
    restorer,
  });
  return {
    clientApis: [clientApi(LossService, {
      methods: { ...api.methods, ...lossMethods(loss) },
      access: {
        ...api.access,
        planLoss: { role: "admin" },
        declareLost: { role: "admin", recorded: { fields: ["nodes"], isSession: true } },
      },
      fields: api.fields,
    })],
    peerApis: [peerApi(LossPeerService, {
      methods: { probe, ...lossPeerMethods({ ...options, restorer, recordSync }) },
      recorded: {
        restoreAbandoned: { fields: [] },
        fitDefaults: { fields: [] },
        endMove: { fields: ["id", "isKept"] },
      },
    })],
  };
}
