/**
 * Moves of workloads to other nodes, with their volumes: move, drain, the hand-over at a shutdown, and the return to a home.
 * mover.ts leads a move; volume_receiver.ts on the new node fetches the volumes from transfer_service.ts on the old one.
 * Transfers open before placement, which starts workloads with them, and moves after it.
 */

import { HomeService } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { TransferService } from "../../../proto/gen/hypercore/v1/transfer_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";
import type { SignedCalls } from "../../trust/beacon/signed_calls.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { Adopters } from "../placement/local_node.ts";
import type { Placement } from "../placement/mod.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { ClusterMoves } from "./cluster_moves.ts";
import { explicitMove, type ExplicitMovesOptions } from "./explicit_moves.ts";
import { Failback, type FailbackOptions } from "./failback.ts";
import { handOver } from "./hand_over.ts";
import { homeService, type HomeServiceOptions } from "./home_service.ts";
import { Mover } from "./mover.ts";
import { SetMoves, type SetMovesOptions } from "./set_moves.ts";
import { StrandedWorkloads, type StrandedWorkloadsOptions } from "./stranded_workloads.ts";
import { transferService } from "./transfer_service.ts";
import { TransferCalls, VolumeReceiver, type VolumeReceiverOptions } from "./volume_receiver.ts";

export interface TransfersOptions extends VolumeReceiverOptions {
  core: ClusterCore;
  states: Cluster["states"];
  network: PeerNetwork;
  manager: WorkloadManager;
  volumes: NodeVolumes;
  signedCalls: SignedCalls;
}

/** Both ends of the transfer of volumes. */
export interface Transfers extends Feature {
  receiver: VolumeReceiver;
  /** Client with which the two nodes of a move settle which of them has the workload. */
  calls: TransferCalls;
}

/** Lets this node send and receive the volumes of workloads that move. */
export function openTransfers(options: TransfersOptions): Transfers {
  const {
    core,
    states,
    network,
    identity,
    manager,
    images,
    volumes,
    restic,
    custody,
    takeovers,
    apps,
    signedCalls,
  } = options;
  const receiver = new VolumeReceiver({
    network,
    identity,
    manager,
    images,
    volumes,
    restic,
    custody,
    takeovers,
    apps,
    volumeRecords: options.volumeRecords,
  });
  return {
    receiver,
    calls: new TransferCalls({ core, network, identity }),
    peerApis: [peerApi(TransferService, {
      methods: transferService({ core, states, manager, receiver, volumes, apps, network, signedCalls }),
      recorded: {
        read: { fields: ["id", "volume"], isSession: true },
        hold: { fields: ["id"] },
        take: { fields: [], isSession: true },
        give: { fields: ["id"] },
      },
    })],
  };
}

export interface MovesOptions {
  identity: NodeIdentity;
  cluster: Cluster;
  network: PeerNetwork;
  manager: WorkloadManager;
  placement: Placement;
  apps: ExplicitMovesOptions["apps"] & Adopters;
  volumeRecords: ExplicitMovesOptions["volumeRecords"];
  otherMembers: SetMovesOptions["otherMembers"];
  takeovers: StrandedWorkloadsOptions["takeovers"];
  log: Log;
}

/** Moves the workloads of any node. */
export interface Moves extends Feature {
  operations: ClusterMoves;
  mover: Mover;
  /** See {@linkcode explicitMove}. */
  explicitMove: Mover["move"];
  /** Moves workloads to other nodes because this machine shuts down; see {@linkcode handOver}. */
  handOver(): Promise<void>;
}

/** Opens moves, drains and the hand-over. */
export function openMoves(
  { identity, cluster, network, manager, placement, apps, volumeRecords, otherMembers, takeovers, log }:
    MovesOptions,
): Moves {
  const { nodeId } = identity;
  const { membership, core, view, states } = cluster;
  const { local, placer, locks, evictions } = placement;
  const operations = new ClusterMoves({
    nodeId,
    manager,
    core,
    view,
    placer,
    network,
    locks,
    apps,
    local,
    states,
    evictions,
    identity,
  });
  const mover = new Mover(operations, new SetMoves({ core, locks, otherMembers }));
  const stranded = new StrandedWorkloads({
    nodeId,
    core,
    states,
    manager,
    takeovers,
    placer,
    local,
    apps,
    log,
  });
  return {
    start: () => stranded.start(),
    [Symbol.asyncDispose]: () => stranded[Symbol.asyncDispose](),
    operations,
    mover,
    explicitMove: explicitMove(mover, { view, apps, volumeRecords }),
    handOver: () => handOver({ nodeId, core, membership, manager, apps, local, mover, log }),
  };
}

/** Brings volumes and replicas back whose home this node is, and sends others to theirs. */
export function openFailback(
  options: FailbackOptions & HomeServiceOptions,
): Feature & Pick<Failback, "noteShutdown"> {
  const failback = new Failback(options);
  return {
    noteShutdown: () => failback.noteShutdown(),
    start: () => failback.start(),
    [Symbol.asyncDispose]: () => failback[Symbol.asyncDispose](),
    peerApis: [peerApi(HomeService, { methods: homeService(options) })],
  };
}
