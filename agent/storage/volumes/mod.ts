/**
 * Volumes: decides which node's copy of a volume is current, and whether this node may mount it.
 * node_volumes.ts manages this node's copies. Each volume has a register, a small piece of state replicated
 * by Paxos, which names its primary node (registers.ts, with the rules in core/). leases.ts stops a node's
 * workloads if another node may have taken over their volume. Moves and backups have their own directories.
 */

import { NodeFolderService } from "../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { RegisterService } from "../../../proto/gen/hypercore/v1/register_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { VOLUMES_DIR, VolumeStore } from "../../../runtime/volumes/mod.ts";
import { SourceDisks } from "../../../runtime/volumes/source_disks.ts";
import type { AgentConfig } from "../../config.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { RecordFile } from "../../cluster/records/record_file.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { type AccessRule, changes, clientApi, OWN_DATA, peerApi, READ } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { LEASE_MS } from "./leases.ts";
import type { DirectoryCopiesOptions } from "./directory_copies.ts";
import { nodeDirectories } from "./node_directory_service.ts";
import { NodeVolumes, type NodeVolumesOptions } from "./node_volumes.ts";
import { Registers, type RegistersOptions } from "./registers.ts";
import { VolumeRecords } from "./volume_records.ts";
import { ownOperations, ownVolumes, VOLUME_FIELDS } from "./volume_scope.ts";
import {
  clusterVolumes,
  type ClusterVolumesOptions,
  localVolumes,
  type LocalVolumesOptions,
} from "./volume_service.ts";
import { VoteStore } from "./vote_store.ts";
import { Allowlist } from "../../../runtime/access/allowlist.ts";

const VOTES_FILE = "volume-votes";

export interface VolumesOptions
  extends Pick<NodeVolumesOptions, "nodeId" | "fence" | "users" | "interrupt" | "evict" | "reclaim" | "log"> {
  config: AgentConfig;
}

/** Opens the volumes on this node. Workloads can mount them after `NodeVolumes.join`. */
export function openVolumes(
  { config, nodeId, fence, users, interrupt, evict, reclaim, log }: VolumesOptions,
): NodeVolumes {
  return new NodeVolumes({
    sourceDisks: new SourceDisks(config.dataDir),
    store: new VolumeStore(`${config.dataDir}/${VOLUMES_DIR}`),
    nodeId,
    nodeName: config.nodeName,
    allowlist: new Allowlist(config),
    diskReserve: config.diskReserve,
    reclaim,
    fence,
    leaseMs: LEASE_MS,
    users,
    interrupt,
    evict,
    nowMs: Date.now,
    log,
  });
}

export interface VolumeRegistersOptions extends Pick<RegistersOptions, "isAlive"> {
  nodeId: string;
  /** Directory of the cluster's persistent state. */
  dir: string;
  records: RecordStore;
  network: PeerNetwork;
  hasBackups: (volumeId: string) => boolean;
  /**
   * Frees disk space. Called if the disk is too full to store this node's Paxos vote on a volume's replicated
   * state.
   */
  makeSpace: () => Promise<void>;
  log: Log;
}

/**
 * Loads this node's votes on the replicated state of volumes (their registers), and opens the service through
 * which other nodes request votes.
 */
export async function openRegisters(
  options: VolumeRegistersOptions,
): Promise<Feature & { registers: Registers }> {
  const { nodeId, dir, records, network, isAlive, hasBackups, makeSpace, log } = options;
  const votes = await VoteStore.open({
    disk: new RecordFile(`${dir}/${VOTES_FILE}`, makeSpace),
    nowMs: Date.now,
    log,
  });
  const volumeRecords = new VolumeRecords({ nodeId, records, votes });
  const registers = new Registers({
    nodeId,
    votes,
    records: volumeRecords,
    network,
    isAlive,
    hasBackups,
    log,
  });
  return {
    registers,
    peerApis: [peerApi(RegisterService, { methods: registers.service() })],
    [Symbol.asyncDispose]: () => votes[Symbol.asyncDispose](),
  };
}

/** Serves the volumes of all nodes to clients, and those of this node to the other members. */
export function serveVolumes(
  options: LocalVolumesOptions & ClusterVolumesOptions & DirectoryCopiesOptions,
): Feature {
  const local = localVolumes(options);
  const all = clusterVolumes(local, options);
  const transfer: AccessRule = { role: "operate", recorded: { fields: ["name", "node"], isSession: true } };
  return {
    clientApis: [
      clientApi(VolumeService, {
        methods: all,
        access: {
          // `checkRoom` needs the role "operate", because it can delete unused images.
          checkRoom: { role: "operate" },
          list: { ...READ, scope: "any", filter: ownVolumes },
          listOperations: { ...READ, scope: "any", filter: ownOperations },
          remove: { ...changes("operate", "name", "node"), ...OWN_DATA },
          setAside: { ...changes("operate", "name", "node"), scope: "request" },
          acknowledge: { ...changes("operate", "name"), ...OWN_DATA },
          export: { ...transfer, ...OWN_DATA },
          import: { ...transfer, scope: "request" },
        },
        fields: VOLUME_FIELDS,
      }),
      clientApi(NodeFolderService, {
        methods: nodeDirectories(options),
        access: {
          catchUp: { role: "admin" },
          precopy: { role: "admin", recorded: { fields: ["volume", "path"], isSession: true } },
        },
      }),
    ],
    peerApis: [
      peerApi(VolumeService, {
        methods: local,
        recorded: {
          remove: { fields: ["name"] },
          setAside: { fields: ["name"] },
          acknowledge: { fields: ["name"] },
          export: { fields: ["name"], isSession: true },
          import: { fields: ["name"], isSession: true },
        },
      }),
    ],
  };
}
