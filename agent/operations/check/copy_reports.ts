import { type ListCopiesResponse, LossPeerService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { decodeStamp, encodeStamp } from "../../../runtime/mirror/stamp.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { CopyFiles } from "../../storage/mirrors/copy_files.ts";
import { copiesOf, minCopiesOf } from "../../storage/volumes/core/mirroring.ts";
import { liveMirrors, type Snapshot } from "./core/snapshot.ts";

/** Number of nodes that are asked concurrently for their copies of mirrored volumes. */
const CONCURRENCY = 32;

export interface CopyReportsOptions {
  nodeId: string;
  copyFiles: CopyFiles;
  network: Pick<PeerNetwork, "client">;
}

/** Describes this node's copies of mirrored volumes. */
export async function listCopies(files: CopyFiles): Promise<Omit<ListCopiesResponse, "$typeName">> {
  const stamps: Record<string, string> = {};
  for (const { id } of files.list()) {
    const stamp = await files.has(id) ? (await files.get(id).mirror.inspect()).stamp : undefined;
    if (stamp !== undefined) stamps[id] = encodeStamp(stamp);
  }
  return { stamps, refusesCopies: !files.isDeparting && await files.refusal(0) !== undefined };
}

/**
 * Asks the live nodes about their volume copies, and adds their reports to a snapshot of the cluster state.
 * Asks only the nodes whose reports can affect the plan for recovering from a lost node. Throws if the node
 * of an outdated copy does not respond, because the plan could otherwise miss the newest data.
 */
export async function addCopyReports(
  snapshot: Snapshot,
  { nodeId, copyFiles, network, signal }: CopyReportsOptions & { signal: AbortSignal },
): Promise<void> {
  const { nodes } = snapshot;
  const registers = snapshot.volumes.map(({ register }) => register);
  const outdated = registers
    .filter((each) => nodes.get(each.holder)?.life !== "live" && liveMirrors(snapshot, each).length === 0)
    .flatMap(copiesOf);
  const hasMinimum = registers.some((each) => minCopiesOf(each) > 1);
  const hasOutdated = (id: string) => outdated.some((copy) => copy.nodeId === id);
  const asked = [...nodes.values()].filter(({ id, life }) =>
    life === "live" && (hasMinimum || hasOutdated(id))
  );
  const calls = new Semaphore(CONCURRENCY);
  await Promise.all(asked.map(async (node) => {
    const { stamps, refusesCopies } = node.id === nodeId
      ? await listCopies(copyFiles)
      : await calls.run(() => network.client(LossPeerService, node.id).listCopies({}, { signal }), signal)
        .catch((error) => {
          if (signal.aborted || hasOutdated(node.id)) throw error;
          return { stamps: {} as Record<string, string>, refusesCopies: false };
        });
    node.stamps = new Map(Object.entries(stamps).map(([id, text]) => [id, decodeStamp(text)]));
    node.refusesCopies = refusesCopies;
  }));
}
