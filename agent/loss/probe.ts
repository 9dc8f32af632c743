import { statfs } from "node:fs/promises";
import { create } from "@bufbuild/protobuf";
import { type NodeProbe, NodeProbeSchema, type ProbeRequest } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Restic } from "../backups/restic.ts";
import { TAG } from "../cluster/core/tags.ts";
import type { SerfMember } from "../cluster/serf_member.ts";
import type { ClusterConfig } from "../config.ts";
import type { Images } from "../images/images.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import type { WorkloadManager } from "../workloads/manager.ts";

/** Maximum number of members whose ports one node tries. */
export const MAX_TRIED_PEERS = 4;
/** Timeout of a connection to a member's port, milliseconds. */
const CONNECT_MS = 5_000;

/** Dependencies of {@linkcode probeNode}. */
export interface ProbeParts {
  config: Pick<ClusterConfig, "quorum">;
  dataDir: string;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  engine: Pick<ContainerEngine, "diskSpace">;
  images: Pick<Images, "names">;
  manager: Pick<WorkloadManager, "checkNode">;
  restic: Pick<Restic, "require">;
  membership: Pick<SerfMember, "members">;
  network: Pick<PeerNetwork, "peer">;
  log: Log;
}

/** Returns the facts about this node that gossip does not carry. */
export async function probeNode(
  parts: ProbeParts,
  { imageDigests, peerIds }: Pick<ProbeRequest, "imageDigests" | "peerIds">,
): Promise<NodeProbe> {
  const { config, diskReserve, images, manager, restic } = parts;
  const nowMs = BigInt(Date.now());
  const [disk, stored, refusal, hasRestic, closed] = await Promise.all([
    fullestDisk(parts),
    imageDigests.length === 0 ? [] : images.names().catch(fallBack(parts, "images", [])),
    manager.checkNode().then(() => "", reasonOf),
    restic.require().then(() => true, fallBack(parts, "restic", false)),
    Promise.all(peerIds.slice(0, MAX_TRIED_PEERS).map((nodeId) => closedPorts(parts, nodeId))),
  ]);
  const present = new Set(stored.map(({ digest }) => digest));
  return create(NodeProbeSchema, {
    nowMs,
    diskFreeBytes: BigInt(disk.freeBytes),
    diskTotalBytes: BigInt(disk.totalBytes),
    diskReserve,
    needsNoMajority: config.quorum === "any",
    hasRestic,
    refusal,
    imageDigests: imageDigests.filter((digest) => present.has(digest)),
    closedPorts: closed.flat(),
  });
}

async function fullestDisk(
  parts: ProbeParts,
): Promise<{ freeBytes: number; totalBytes: number }> {
  const { dataDir, engine } = parts;
  const { bavail, blocks, bsize } = await statfs(dataDir);
  const data = { freeBytes: bavail * bsize, totalBytes: blocks * bsize };
  const containers = await engine.diskSpace().catch(fallBack(parts, "disk of containers", data));
  return containers.freeBytes / containers.totalBytes < data.freeBytes / data.totalBytes ? containers : data;
}

/** Tries a member's port for calls, and the one for requests to its workloads. */
async function closedPorts(
  { membership, network, log }: ProbeParts,
  nodeId: string,
): Promise<{ nodeId: string; port: number }[]> {
  const member = membership.members().get(nodeId);
  if (member === undefined) return [];
  const { address: { host: hostname, port: callPort }, tags } = member;
  const tries = new Map<number, Promise<unknown>>();
  tries.set(callPort, network.peer(nodeId).checkNodes({}, { timeoutMs: CONNECT_MS }));
  const port = Number(tags[TAG.hopPort]);
  if (port > 0) {
    const connected = Deno.connect({ hostname, port, signal: AbortSignal.timeout(CONNECT_MS) });
    tries.set(port, connected.then((conn) => conn.close()));
  }
  const closed = Array.from(tries, ([port, tried]) =>
    tried.then(() => [], (error) => {
      log.info("cannot reach a port of a member", { nodeId, port, reason: reasonOf(error) });
      return [{ nodeId, port }];
    }));
  return (await Promise.all(closed)).flat();
}

/** Returns a handler that logs why a fact is unknown, and continues with `value`. */
function fallBack<T>({ log }: ProbeParts, fact: string, value: T): (error: unknown) => T {
  return (error) => {
    log.warn("a check of this node is incomplete", { fact, reason: reasonOf(error) });
    return value;
  };
}
