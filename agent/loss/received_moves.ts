/**
 * The receiver's side of moves whose sender is declared lost before it has decided.
 *
 * @module
 */
import type { EndMoveRequest } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { NodeVolumes } from "../volumes/node_volumes.ts";
import type { Registers } from "../volumes/registers.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { ReceivedMove } from "./core/snapshot.ts";

/** Dependencies of {@linkcode listMoves} and {@linkcode endMove}. */
export interface ReceivedMovesParts {
  nodeId: string;
  manager: Pick<WorkloadManager, "undecidedMoves" | "decideMove">;
  volumes: Pick<NodeVolumes, "handover">;
  registers: Pick<Registers, "records">;
}

/** Returns the undecided moves from these nodes to this one that have brought named volumes. */
export async function listMoves(
  { manager, volumes: { handover } }: ReceivedMovesParts,
  nodeIds: readonly string[],
  signal: AbortSignal,
): Promise<ReceivedMove[]> {
  const moves = [];
  for (const { id, from, volumes } of await manager.undecidedMoves(nodeIds, signal)) {
    const copies = await handover.received(volumes, from);
    if (copies.length === 0) continue;
    const atMs = Math.min(...copies.map(({ atMs }) => atMs));
    moves.push({ id, from, volumeIds: copies.map(({ id }) => id), atMs });
  }
  return moves;
}

/**
 * Ends a move whose volumes are abandoned. With `isKept`, they and the workload continue on this node; throws `precondition` if they
 * cannot. Otherwise the workload is removed, and the copies are set aside.
 */
export async function endMove(
  { nodeId, manager, volumes: { handover }, registers: { records } }: ReceivedMovesParts,
  { id, from, volumeIds, isKept }: Omit<EndMoveRequest, "$typeName">,
): Promise<void> {
  const known = () => volumeIds.flatMap((each) => records.get(each) ?? []);
  await handover.acceptAbandoned(known().map(({ name }) => name), { from, isKept });
  const missed = isKept ? known().find(({ holder }) => holder !== nodeId) : undefined;
  if (missed !== undefined) {
    const message =
      `Cannot continue volume "${missed.name}" with the copy of its move: it has changed meanwhile`;
    throw new RuntimeError("precondition", message);
  }
  await manager.decideMove(id);
}
