/**
 * Moves workloads, with their volumes, to other nodes: for `move` and `drain`, at a shutdown, and for a
 * failback to the home node. mover.ts leads a move. volume_receiver.ts on the new node fetches the volumes
 * from transfer_service.ts on the old node.
 *
 * Transfers are opened before placement, which uses them to start workloads. Moves are opened after
 * placement.
 */

import { DrainService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { HomeService } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { TransferService } from "../../../proto/gen/hypercore/v1/transfer_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";
import type { SignedCalls } from "../../trust/beacon/signed_calls.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { Adopters } from "../placement/local_node.ts";
import type { Placement } from "../placement/mod.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { ServiceDependencies } from "../../spec/service_groups.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { ClusterMoves } from "./cluster_moves.ts";
import { type Drain, drainAnyNode, drainService } from "./drains.ts";
import { explicitMove, type ExplicitMovesOptions } from "./explicit_moves.ts";
import { Failback, type FailbackOptions } from "./failback.ts";
import { FailingVolumeMoves } from "./failing_volumes.ts";
import { handOver } from "./hand_over.ts";
import { homeService, type HomeServiceOptions } from "./home_service.ts";
import { Mover } from "./mover.ts";
import { NodeDrain, type NodeDrainOptions } from "./node_drain.ts";
import { SetMoves, type SetMovesOptions } from "./set_moves.ts";
import { StrandedWorkloads, type StrandedWorkloadsOptions } from "./stranded_workloads.ts";
import { transferService } from "./transfer_service.ts";
import { UnusedMirrors, type UnusedMirrorsOptions } from "./unused_mirrors.ts";
import { TransferCalls, VolumeReceiver, type VolumeReceiverOptions } from "./volume_receiver.ts";

export interface TransfersOptions extends VolumeReceiverOptions {
  core: ClusterCore;
  states: Cluster["states"];
  network: PeerNetwork;
  manager: WorkloadManager;
  volumes: NodeVolumes;
  signedCalls: SignedCalls;
}

/** The sending and the receiving side of volume transfers between nodes. */
export interface Transfers extends Feature {
  receiver: VolumeReceiver;
  /** The client through which the two nodes of a move agree on which of them owns the workload. */
  calls: TransferCalls;
}

/** Opens the services with which this node sends and receives the volumes of moving workloads. */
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

export interface MovesOptions extends Pick<UnusedMirrorsOptions, "volumes" | "groups" | "schedules"> {
  identity: NodeIdentity;
  cluster: Cluster & Pick<NodeDrainOptions, "durable">;
  network: PeerNetwork;
  manager: WorkloadManager;
  placement: Placement;
  apps: ExplicitMovesOptions["apps"] & UnusedMirrorsOptions["apps"] & Adopters & ServiceDependencies;
  volumeRecords: ExplicitMovesOptions["volumeRecords"];
  otherMembers: SetMovesOptions["otherMembers"];
  takeovers: StrandedWorkloadsOptions["takeovers"];
  log: Log;
}

/** Moves the workloads of any node. */
export interface Moves extends Feature {
  operations: ClusterMoves;
  mover: Mover;
  drain: Drain;
  failingVolumes: Pick<FailingVolumeMoves, "move">;
  /**
   * Moves a workload at an operator's request (`hypercore move`). The workload then does not move back to its
   * home node automatically. See {@linkcode explicitMove}.
   */
  explicitMove: Mover["move"];
  /** Moves this node's workloads to other nodes before the machine shuts down; see {@linkcode handOver}. */
  handOver(): Promise<void>;
}

/** Opens the components for moves, drains, and moving workloads away at a shutdown. */
export function openMoves(options: MovesOptions): Moves {
  const {
    identity,
    cluster,
    network,
    manager,
    placement,
    apps,
    volumeRecords,
    otherMembers,
    takeovers,
    log,
  } = options;
  const { nodeId } = identity;
  const { membership, core, view, states } = cluster;
  const { local, placer, locks, evictions } = placement;
  const operations = new ClusterMoves({
    currentRequest: placement.currentRequest,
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
    takeovers,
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
  const unusedMirrors = new UnusedMirrors({ ...options, nodeId, core, recordSync: cluster.recordSync });
  const nodeDrain = new NodeDrain({
    nodeId,
    durable: cluster.durable,
    local,
    cluster: operations,
    mover,
    moveUnused: (names, moving) => unusedMirrors.move(names, moving),
    log,
  });
  const failingVolumes = new FailingVolumeMoves(mover, local.pendingMoves);
  return {
    start() {
      stranded.start();
      nodeDrain.start();
    },
    async [Symbol.asyncDispose]() {
      failingVolumes[Symbol.dispose]();
      await Promise.all([nodeDrain[Symbol.asyncDispose](), stranded[Symbol.asyncDispose]()]);
    },
    peerApis: [peerApi(DrainService, {
      methods: drainService(nodeDrain),
      recorded: { drain: { fields: [], isSession: true } },
    })],
    operations,
    mover,
    drain: drainAnyNode({ nodeId, nodeDrain, network, states, cluster: operations }),
    failingVolumes,
    explicitMove: explicitMove(mover, { view, apps, volumeRecords }),
    handOver: () => handOver({ nodeId, core, membership, manager, apps, local, mover, log }),
  };
}

/**
 * Opens the failback feature, which fetches the volumes and replicas whose home node is this node, and sends
 * others to their home nodes.
 */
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
