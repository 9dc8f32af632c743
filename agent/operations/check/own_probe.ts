import { create } from "@bufbuild/protobuf";
import { machineAddresses, usableAddresses } from "../../../gossip/mod.ts";
import {
  type NodeProbe,
  NodeProbeSchema,
  type ProbeRequest,
} from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { Allowlist, splitEntry } from "../../../runtime/access/allowlist.ts";
import { type DiskLevel, diskLevelOf, RESOURCES } from "../../../runtime/kernel/disk_level.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import { removablePackages } from "../../../runtime/machine/host_packages.ts";
import { bareReason, reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { findSources } from "../../../runtime/volumes/node_paths.ts";
import type { Restic } from "../../storage/backups/restic.ts";
import { OldResticError } from "../../storage/backups/restic_version.ts";
import type { ContainerTrial } from "../trial/mod.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { ClusterConfig } from "../../config.ts";
import type { CopyFiles } from "../../storage/mirrors/copy_files.ts";
import type { Images } from "../../storage/images/images.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import type { NodeTunnel } from "../../network/tunnel/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { PortProber, PortTarget } from "../../../runtime/network/probe/port_prober.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import { isNearlyUsedUp, type LimitUse } from "../../spec/limits.ts";
import { canBeReplaced } from "../../spec/home/replaced_mounts.ts";
import type { PublishedPorts } from "../../network/ports/mod.ts";

/**
 * How long the probe of a node waits for the test container that shows whether the node can run containers,
 * in milliseconds. If the container takes longer, a later check gets the result.
 */
const TRIAL_WAIT_MS = 5_000;
/** Maximum number of members whose ports one node probes. */
export const MAX_TRIED_PEERS = 4;
/** Maximum number of addresses that a node reports. */
const MAX_OWN_ADDRESSES = 64;

export interface ProbeOptions {
  config: Pick<ClusterConfig, "quorum">;
  dataDir: string;
  /** Fraction of the disk that must stay free. */
  diskReserve: number;
  engine: Pick<ContainerEngine, "diskLevels" | "replacedMounts">;
  images: Pick<Images, "names">;
  copyFiles: Pick<CopyFiles, "refusal" | "defect" | "deletedSpace">;
  manager: Pick<
    WorkloadManager,
    "checkNode" | "list" | "portFailures" | "room" | "usedMemoryMib" | "volumes"
  >;
  ports: Pick<PublishedPorts, "ipv4OnlyPorts">;
  restic: Pick<Restic, "require">;
  trial: Pick<ContainerTrial, "failure">;
  membership: Pick<SerfMember, "members" | "self" | "serf">;
  prober: Pick<PortProber, "probe">;
  subnets?: Pick<Subnets, "clashes">;
  /** Returns the current usage of each resource that has a limit, so that `hypercore check` can report it. */
  limits?: () => Promise<LimitUse[]>;
  tunnel?: Pick<NodeTunnel, "check" | "failure">;
  log: Log;
}

/** Collects the facts about this node that are not published through gossip. */
export async function probeNode(
  options: ProbeOptions,
  { imageDigests, peerIds, paths, triesContainer }: Omit<ProbeRequest, "$typeName">,
): Promise<NodeProbe> {
  const { config, diskReserve, images, manager } = options;
  const nowMs = BigInt(Date.now());
  const removable = removablePackages({ dataDir: options.dataDir }).catch(
    fallBack<string[]>(options, "packages", []),
  );
  const [disk, stored, refusal, restic, copyRefusal, closed, tunnelPaths, trialFailure] = await Promise.all([
    fullestDisk(options),
    imageDigests.length === 0 ? [] : images.names().catch(fallBack(options, "images", [])),
    manager.checkNode().then(
      () => ({}),
      (error) => ({ refusal: reasonOf(error), refusalReason: bareReason(error) }),
    ),
    probeRestic(options),
    options.copyFiles.refusal(0).catch(reasonOf),
    Promise.all(peerIds.slice(0, MAX_TRIED_PEERS).map((nodeId) => closedPorts(options, nodeId))),
    peerIds.length === 0 ? [] : options.tunnel?.check(peerIds),
    triesContainer ? options.trial.failure({ waitMs: TRIAL_WAIT_MS }) : undefined,
  ]);
  const present = new Set(stored.map(({ digest }) => digest));
  return create(NodeProbeSchema, {
    nowMs,
    diskFreeBytes: BigInt(disk.free.bytes),
    diskTotalBytes: BigInt(disk.total.bytes),
    freeInodes: disk.free.inodes,
    totalInodes: disk.total.inodes,
    deletedSpace: await options.copyFiles.deletedSpace().catch(fallBack(options, "deleted files", {})),
    diskReserve,
    needsNoMajority: config.quorum === "any",
    ...restic,
    removablePackages: await removable,
    trialFailure,
    freeMemoryMib: Math.floor(manager.room().memoryBytes / 2 ** 20),
    usedMemoryMib: manager.usedMemoryMib(),
    emptyPaths: await emptyPaths(paths.slice(0, MAX_DIRECTORIES), options.dataDir),
    replacedMounts: await replacedMounts(options),
    missingVolumeIds: (await manager.volumes().catch(fallBack(options, "volumes", [])))
      .filter(({ path, mirror }) => path === undefined && mirror === undefined).map(({ id }) => id),
    refusesCopies: copyRefusal !== undefined,
    copyDefect: await options.copyFiles.defect().catch(reasonOf),
    ...refusal,
    imageDigests: imageDigests.filter((digest) => present.has(digest)),
    closedPorts: closed.flat().filter(({ isUdp }) => !isUdp),
    closedUdpPorts: closed.flat().filter(({ isUdp }) => isUdp),
    portFailures: manager.portFailures.map(({ hostPort, protocol = "tcp", reason }) =>
      `${hostPort}/${protocol}: ${reason}`
    ),
    failedPorts: manager.portFailures.map(({ hostPort, protocol = "tcp" }) => `${hostPort}/${protocol}`),
    ipv4OnlyPorts: options.ports.ipv4OnlyPorts,
    tunnelPaths,
    addressClashes: [...options.subnets?.clashes ?? []],
    limits: (await options.limits?.().catch(fallBack<LimitUse[]>(options, "limits", [])))?.filter(
      isNearlyUsedUp,
    ),
    tunnelFailure: options.tunnel?.failure,
    addresses: ownAddresses(options),
  });
}

/**
 * Returns the mounts of this node's running workloads whose source files or directories have been replaced on
 * the host.
 */
async function replacedMounts(options: ProbeOptions) {
  const running = options.manager.list().filter(({ phase, record }) =>
    phase === "running" && record.request.mounts.some(canBeReplaced)
  );
  const found = await Promise.all(running.map(async ({ id }) => {
    const mounts = await options.engine.replacedMounts(id).catch(fallBack(options, "mounts", []));
    return mounts.map((mount) => ({ workloadId: id, mount }));
  }));
  return found.flat();
}

function probeRestic(options: ProbeOptions): Promise<{ hasRestic?: boolean; oldRestic?: string }> {
  return options.restic.require().then(
    () => ({ hasRestic: true }),
    (error) =>
      error instanceof OldResticError ? { oldRestic: error.version } : fallBack(options, "restic", {})(error),
  );
}

function ownAddresses({ membership }: ProbeOptions): string[] {
  const addresses = usableAddresses(machineAddresses()).map(({ address }) => address);
  return [membership.self.address.host, ...addresses].slice(0, MAX_OWN_ADDRESSES);
}

/** Returns the given host paths at which this node has no files that the application is allowed to mount. */
async function emptyPaths(paths: readonly string[], dataDir: string): Promise<string[]> {
  const empty = [];
  for (const path of paths) {
    const { application, what: source } = splitEntry(path);
    const allowed = new Allowlist({ dataDir }).recordedPaths(application);
    if ((await findSources([source], allowed)).length === 0) empty.push(path);
  }
  return empty;
}

/**
 * Returns the disk usage of the fullest file system among the ones that hold the data directory, the
 * containers and the volumes. Bytes and inodes are evaluated separately.
 */
async function fullestDisk(options: ProbeOptions): Promise<DiskLevel> {
  const data = await diskLevelOf(options.dataDir);
  const levels = await options.engine.diskLevels().catch(fallBack(options, "disks of containers", { data }));
  const [bytes, inodes] = RESOURCES.map((resource) => {
    const share = ({ free, total }: DiskLevel) =>
      total[resource] === 0 ? 1 : free[resource] / total[resource];
    return Object.values(levels).reduce((a, b) => share(b) < share(a) ? b : a, data);
  });
  return {
    free: { ...bytes.free, inodes: inodes.free.inodes },
    total: { ...bytes.total, inodes: inodes.total.inodes },
  };
}

/** Probes a member's gossip ports and its proxy's forwarding port. Returns the ports that do not respond. */
async function closedPorts({ membership, prober }: ProbeOptions, nodeId: string) {
  const member = membership.members().get(nodeId);
  if (member === undefined) return [];
  const { name, address: { host, port }, tags } = member;
  const hopPort = Number(tags[TAG.hopPort]);
  const targets: PortTarget[] = [{ host, port }, { host, port, datagram: membership.serf.pingPacket(name) }];
  if (hopPort > 0) targets.push({ host, port: hopPort });
  const states = await Promise.all(targets.map((target) => prober.probe(target)));
  return targets.filter((_, at) => states[at] !== "open")
    .map(({ port, datagram }) => ({ nodeId, port, isUdp: datagram !== undefined }));
}

/** Returns an error handler that logs why a fact could not be determined, and returns `value` instead. */
function fallBack<T>({ log }: ProbeOptions, fact: string, value: T): (error: unknown) => T {
  return (error) => {
    log.warn("a check of this node is incomplete", { fact, reason: reasonOf(error) });
    return value;
  };
}
