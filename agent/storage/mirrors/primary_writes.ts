import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { MirrorReport } from "../../cluster/core/contract.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { isMirrored, mirrorsInSync } from "../volumes/core/mirroring.ts";
import { hasLiveMajority, type MirrorCopy, type Register } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";

/** Timeout of the call to a mirror's node, in milliseconds. */
const ASK_MS = 2_000;

type IdleTime = MirrorReport["idleMs"];

/**
 * Asks the mirrors of these workloads' volumes when their unreachable primary last wrote to them. Makes one
 * call per node. Never throws.
 */
export async function askMirrors(
  context: MirrorContext,
  { holder, workloads }: { holder: string; workloads: readonly WorkloadState[] },
): Promise<MirrorReport[]> {
  const { groups, nodes } = context;
  const isLive = (nodeId: string) => nodes.isLive(nodeId);
  const volumes = workloads.map(({ sourceRequest: request }) =>
    request === undefined
      ? []
      : groups.ofWorkload(requestedVolumes(request), request.replica).filter(isMirrored)
  );
  const isEvicted = (value: Register) =>
    value.holder !== holder || value.mirroring!.isClean || nodes.isRevoked(holder);
  const mirrors = [...new Set(volumes.flat())].filter((value) => !isEvicted(value)).flatMap(mirrorsInSync);
  const times = new Map<string, IdleTime>();
  await Promise.all(Array.from(Map.groupBy(mirrors, ({ nodeId }) => nodeId), async ([nodeId, copies]) => {
    if (!isLive(nodeId)) return;
    const ids = copies.map(({ id }) => id);
    const answers = await askNode(context, { nodeId, ids });
    ids.forEach((id, index) => times.set(id, answers[index]));
  }));
  const idleTimesOf = (value: Register): IdleTime[] => {
    if (isEvicted(value)) return [Infinity];
    // Skip a volume that is not mounted. Its primary writes nothing to the mirrors, not even heartbeats, so
    // the mirrors cannot tell whether the primary is still running.
    if (!value.mirroring!.lineage?.mountId) return [];
    return mirrorsInSync(value).flatMap(({ id }) => times.get(id) ?? []);
  };
  return workloads.map(({ id }, index) => ({
    id,
    idleMs: longest(volumes[index].flatMap(idleTimesOf)),
    hasMajority: volumes[index].every((value) => hasLiveMajority(value, isLive)),
  }));
}

/**
 * Returns the time since the primary last wrote to each of these local copies, in milliseconds. Returns
 * Infinity for a copy that this node does not have.
 */
export function idleTimes(
  { files }: Pick<MirrorContext, "files">,
  ids: readonly string[],
): Promise<number[]> {
  return Promise.all(
    ids.map(async (id) => await files.has(id) ? await files.get(id).mirror.idleMs() : Infinity),
  );
}

/**
 * Looks for a mirror that can take over a volume faster than this node. A mirror whose NBD export is still
 * open can take over at once, whereas any other must first be compared with the other copies. Returns such a
 * mirror if this node's own export has closed, and otherwise undefined.
 */
export async function findReadierMirror(
  context: MirrorContext,
  value: Register,
): Promise<MirrorCopy | undefined> {
  const mirrors = mirrorsInSync(value).filter(({ nodeId }) => context.nodes.canStore(nodeId));
  const own = mirrors.find(({ nodeId }) => nodeId === context.nodeId);
  const isOpen = async ({ id, nodeId }: MirrorCopy) =>
    (await askNode(context, { nodeId, ids: [id] })).some(Number.isFinite);
  if (own === undefined || mirrors.length === 1 || value.mirroring!.isClean || await isOpen(own)) {
    return undefined;
  }
  for (const mirror of mirrors) if (await isOpen(mirror)) return mirror;
}

async function askNode(
  context: MirrorContext,
  { nodeId, ids }: { nodeId: string; ids: string[] },
): Promise<IdleTime[]> {
  const { nodes, signal, log } = context;
  try {
    if (nodeId === context.nodeId) return await idleTimes(context, ids);
    return (await nodes.client(nodeId).getIdleTimes({ ids }, { signal, timeoutMs: ASK_MS })).idleMs;
  } catch (error) {
    log.debug("cannot ask a mirror when it was last written to", { node: nodeId, reason: reasonOf(error) });
    return ids.map(() => "unanswered");
  }
}

/**
 * Returns the longest time for which any mirror has received no write. One idle mirror proves that the
 * primary has stopped serving, because every write waits for all mirrors.
 */
function longest(times: readonly IdleTime[]): IdleTime {
  const known = times.filter((time) => typeof time === "number");
  if (known.length > 0) return Math.max(...known);
  return times.includes("unanswered") ? "unanswered" : "unknown";
}
