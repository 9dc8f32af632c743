import { create } from "@bufbuild/protobuf";
import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import { RECLAIM_MS } from "../../../runtime/kernel/disk_level.ts";
import {
  type ImportVolumeRequest,
  ListVolumesResponseSchema,
  type Volume,
  type VolumeBackup,
  VolumeBackupSchema,
  type VolumeOperation,
  VolumeOperationSchema,
  VolumeSchema,
  VolumeService,
} from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { FolderVolume } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { unpackFiles, volumeSizes } from "../../../runtime/volumes/file_tools.ts";
import { isAnonymous, isOfSlot, workloadOfVolume } from "../../../runtime/volumes/generated_names.ts";
import type { VolumeFilter } from "../../../runtime/volumes/mod.ts";
import { isVolumeName, ownerOfResource } from "../../../runtime/volumes/names.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { releasing } from "../../cluster/state/locks.ts";
import { askNodes, type KnownNode } from "../../rpc/ask_nodes.ts";
import { takeStart, withFirst } from "../../rpc/first_message.ts";
import { forwarded, principalOf, slotHolder } from "../../rpc/principal.ts";
import { MOUNT_AND_EMPTY } from "./managed_directory_volumes.ts";
import { checkNewVolumeName, checkVolumeRole } from "./managed_directory_access.ts";
import type { ListedVolume, MirrorStatus } from "../../workloads/volume_provider.ts";
import {
  capacityOf,
  growsByItself,
  hasImage,
  isMirrored,
  minCopiesOf,
  mirrorState,
  mirrorWarnings,
  wantsImage,
} from "./core/mirroring.ts";
import { hasDefaultMinimum, hasSpare } from "./core/spare.ts";
import { reachOf } from "./core/node_reach.ts";
import type { Register } from "./core/register.ts";
import type { NodeVolumes } from "./node_volumes.ts";
import { VolumeExports, type VolumeExportsOptions } from "./volume_export.ts";
import { acknowledgeLoss } from "./discarded_volumes.ts";
import type { VolumeRecords } from "./volume_records.ts";
import { adviseNodeLost } from "../../spec/advice.ts";
import { counted } from "../../../runtime/lib/progress.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";

type Volumes = ServiceImpl<typeof VolumeService>;

/** How long listing the volume operations waits for each node, in milliseconds. */
const OPERATIONS_MS = 2_000;

/**
 * Lists this node's volumes with the workloads that use them, and removes unused volumes. Implemented by
 * `WorkloadManager`.
 */
export interface UsedVolumes {
  volumes(isWanted?: VolumeFilter): Promise<(ListedVolume & { usedBy?: string })[]>;
  /** Removes a volume. Throws `precondition` if a workload uses it. */
  removeVolume(name: string): Promise<void>;
}

export interface LocalVolumesOptions {
  nodeId: string;
  nodeName: string;
  core: { nodes(): readonly KnownNode[] };
  manager: UsedVolumes & VolumeExportsOptions["manager"];
  volumes: Pick<
    NodeVolumes,
    | "create"
    | "checkRoom"
    | "requireSpace"
    | "giveUp"
    | "releaseEmpty"
    | "setAside"
    | "restores"
    | "copies"
    | "operations"
    | "store"
  >;
  volumeRecords: Pick<VolumeRecords, "get" | "holders" | "registers">;
  /** Passes on the data for a new volume, and throws once it does not fit into the scope of its owner. */
  scopeDisks: { limit(data: AsyncIterable<Uint8Array>, owner: string): AsyncGenerator<Uint8Array> };
}

/** Returns the volume service for calls from other nodes. It handles only this node's volumes. */
export function localVolumes(options: LocalVolumesOptions): Volumes {
  const { nodeId, nodeName, manager, volumeRecords } = options;
  const find = async (name: string) => {
    const [volume] = await manager.volumes((each) => each === name);
    if (volume === undefined) throw notFound(name);
    return volume;
  };
  const running = () =>
    Promise.all(
      options.volumes.operations.list().map(async (operation) => {
        const stored = isVolumeName(operation.volume)
          ? await options.volumes.store.get(operation.volume)
          : undefined;
        return create(VolumeOperationSchema, { ...operation, workload: stored?.workload });
      }),
    );
  return {
    ...localArchives(options),
    listOperations: async () => ({ operations: await running() }),
    async list({ name, sizes }, { signal }) {
      const wanted = await manager.volumes((each) => name === "" || each === name);
      const sizeOf = await volumeSizes(sizes ? wanted.flatMap(({ path }) => path ?? []) : [], signal);
      const volumes: Volume[] = [];
      const nodes = options.core.nodes();
      for (const { createdAtMs, path, usedBy, mirror, ...volume } of wanted) {
        volumes.push(create(VolumeSchema, {
          ...volume,
          node: nodeName,
          nodeId,
          restoredAtMs: BigInt(volumeRecords.get(volume.id)?.restoredAtMs ?? 0),
          anonymous: workloadOfVolume(volume.name) !== undefined || isOfSlot(volume.name),
          createdAtMs: BigInt(createdAtMs),
          usedBy,
          path,
          ...(path === undefined && { problem: mirror?.problem ?? "its data is missing" }),
          ...mirrorFields(volumeRecords.get(volume.id), { nodes, status: mirror }),
          ...(sizes && path !== undefined && { sizeBytes: BigInt(sizeOf.get(path)!) }),
        }));
      }
      const closedMirrors = await options.volumes.copies.mirrors?.closedMirrors();
      const operations = (await running()).filter(({ volume }) => name === "" || volume === name);
      return create(ListVolumesResponseSchema, { volumes, closedMirrors, operations });
    },
    async remove({ name, lost, isManagedDirectory }) {
      const volume = await find(name);
      const isMissing = volume.path === undefined && !volume.isMirrored;
      if (isMissing && !lost) {
        throw refusal(
          "remove",
          name,
          "its data is missing on its node; --lost discards that data, and frees the name",
        );
      }
      if (!isMissing && volume.usedBy === undefined) {
        await options.volumes.releaseEmpty(volume, { isRequired: isManagedDirectory });
      }
      if (isMissing && volume.usedBy === undefined) {
        await options.volumes.giveUp(volume);
      } else await manager.removeVolume(name);
      return {};
    },
    async setAside({ name, isRenewal }) {
      const { usedBy } = await find(name);
      if (usedBy !== undefined) throw refusal("set aside", name, `workload ${usedBy} uses it`);
      return { keptAs: await options.volumes.setAside(name, { isRenewal }) };
    },
    async checkRoom({ volumes }) {
      await options.volumes.checkRoom(
        volumes.map((each) => ({ ...each, sizeBytes: Number(each.sizeBytes) })),
      );
      return {};
    },
    async acknowledge({ name }) {
      const wasLost = await acknowledgeLoss(name, options.volumes.copies.cluster.registers);
      const registers = volumeRecords.registers(name).filter(({ holder }) => holder !== "");
      if (registers.length === 0 && !wasLost) throw notFound(name);
      for (const register of registers) await options.volumes.restores.acknowledge(register);
      return {};
    },
  };
}

export interface ClusterVolumesOptions {
  core: { nodes(): readonly KnownNode[] };
  /** `node` finds a node by its name or id, and throws `not-found`. */
  view: { node(nameOrId: string): KnownNode };
  network: Pick<PeerNetwork, "client">;
  volumeRecords: Pick<VolumeRecords, "get" | "holders" | "registers" | "homes">;
  /** Cluster-wide locks. `take` acquires the lock `key`, or reports who holds it. See `Locks`. */
  locks: {
    take(
      key: string,
      primary: string,
    ): Promise<{ kind: "held"; holder: string } | { kind: "granted"; release(): Promise<void> }>;
  };
  /** Returns the managed directories of all applications. */
  coveredFolders(): FolderVolume[];
  /** Returns the time of each volume's newest offsite backup, by volume id; undefined without an offsite target. */
  offsiteTimes(): ReadonlyMap<string, number> | undefined;
  /** `list` returns the backups of one volume or of all volumes, by volume id. */
  backups: { list(wanted: { volume?: string; signal: AbortSignal }): Promise<Map<string, ListedBackup[]>> };
}

type ListedBackup = Pick<VolumeBackup, "atMs" | "nodes">;

/** Returns the volume service for clients. It handles the volumes of all nodes. */
export function clusterVolumes(local: Volumes, options: ClusterVolumesOptions): Volumes {
  const { core, network, volumeRecords } = options;
  /**
   * Returns the backups of all volumes that have or had this name (of all volumes if it is empty), by volume
   * id.
   */
  const backupsByName = async (name: string, signal: AbortSignal) => {
    if (name === "") return await options.backups.list({ signal });
    const ids = isAnonymous(name) ? [name] : volumeRecords.registers(name).map(({ id }) => id);
    const found = await Promise.all(ids.map((volume) => options.backups.list({ volume, signal })));
    return new Map(found.flatMap((backups) => [...backups]));
  };
  const list: Volumes["list"] = async (request, context) => {
    const response = create(ListVolumesResponseSchema);
    const answered = new Set<string>();
    const closedOn = new Map<string, string[] | undefined>();
    const primaries = () => volumeRecords.holders(request.name || undefined);
    const formerNodes = new Map(primaries().map(({ id, nodeId }) => [id, nodeId]));
    response.missing = await askNodes(core, {
      async ask({ id, name, isSelf }) {
        const { volumes, closedMirrors, operations = [] } = isSelf
          ? await local.list(request, context)
          : await network.client(VolumeService, id).list(request, {
            signal: context.signal,
            timeoutMs: request.sizes ? NO_TIMEOUT : undefined,
          });
        response.volumes.push(...volumes as Volume[]);
        response.operations.push(...operations as VolumeOperation[]);
        answered.add(id);
        closedOn.set(name, closedMirrors);
      },
      signal: context.signal,
    });
    // Do not show a mirror as in sync if it has no connection from its primary (its NBD export is closed).
    // The mirror's node may have rebooted, possibly from a disk snapshot, and the primary may not have
    // noticed yet.
    for (const { id, node, copies = [] } of response.volumes.filter(({ path }) => path !== "")) {
      for (const copy of copies.filter(({ state }) => state !== "failed")) {
        if (copy.node !== node && closedOn.get(copy.node)?.includes(id)) copy.state = "catching up";
      }
    }
    const answering = core.nodes().filter(({ id }) => answered.has(id));
    for (const primary of primaries()) {
      // Detect a volume that has failed over while this call was waiting for the failed node. The new primary
      // may have responded before it took over, so its response would lack the volume.
      const hasMoved = (formerNodes.get(primary.id) ?? primary.nodeId) !== primary.nodeId;
      if (answered.has(primary.nodeId) && !hasMoved) continue;
      // Skip a volume that is already in the response. During a move, a node other than its primary may have
      // reported it.
      if (response.volumes.some(({ id }) => id === primary.id)) continue;
      const { id, name, nodeId, nodeName: node } = primary;
      const times = { createdAtMs: BigInt(primary.createdAtMs), restoredAtMs: BigInt(primary.restoredAtMs) };
      const problem = answered.has(nodeId)
        ? "it has just moved to another node; list it again"
        : "its node is unreachable";
      const mirrored = mirrorFields(volumeRecords.get(id), { nodes: answering });
      response.volumes.push(create(VolumeSchema, { id, name, node, nodeId, ...times, ...mirrored, problem }));
    }
    const backups = await backupsByName(request.name, context.signal);
    for (const volume of response.volumes) volume.backups = messagesOf(backups.get(volume.id));
    for (const [id, left] of backups) {
      if (response.volumes.some((volume) => volume.id === id)) continue;
      const name = volumeRecords.get(id)?.name ?? id;
      response.volumes.push(
        create(VolumeSchema, { id, name, backups: messagesOf(left), problem: "only backups exist" }),
      );
    }
    const directories = new Map(options.coveredFolders().map(({ volume, path }) => [volume, path]));
    const offsiteTimes = options.offsiteTimes();
    for (const volume of response.volumes) {
      volume.folder = directories.get(volume.name) ?? "";
      volume.offsiteAtMs = BigInt(offsiteTimes?.get(volume.id) ?? 0);
    }
    response.volumes.sort((a, b) => compareTexts(a.name, b.name) || compareTexts(a.node, b.node));
    return response;
  };
  const find: FindVolume = async (action, request, context) => {
    const { name } = request;
    const found = (await list({ $typeName: "hypercore.v1.ListVolumesRequest", name, sizes: false }, context))
      .volumes as Volume[];
    const volumes = found.filter(({ node, nodeId }) =>
      node !== "" && ["", node, nodeId].includes(request.node)
    );
    if (volumes.length === 0) throw notFound(name);
    if (volumes.length > 1) {
      const nodes = volumes.map(({ node }) => node).join(" and ");
      throw refusal(action, name, `${nodes} each have a volume with this name; choose with --node`);
    }
    checkVolumeRole(volumes[0].name, { verb: action, client: principalOf(context) });
    const [{ node, nodeId, usedBy }] = volumes;
    return {
      node,
      isUsed: usedBy !== "",
      live: core.nodes().find((each) => each.id === nodeId && each.life === "live"),
    };
  };
  return {
    ...clusterArchives(options, { local, find }),
    list,
    async listOperations(request, context) {
      const { signal } = context;
      const operations: VolumeOperation[] = [];
      await askNodes(core, {
        async ask({ id, isSelf }) {
          const answer = isSelf
            ? await local.listOperations(request, context)
            : await network.client(VolumeService, id).listOperations(request, {
              signal,
              timeoutMs: OPERATIONS_MS,
            });
          operations.push(...answer.operations as VolumeOperation[]);
        },
        signal,
      });
      return { operations };
    },
    acknowledge: local.acknowledge,
    checkRoom(request, context) {
      const node = request.node === "" ? undefined : options.view.node(request.node);
      return node === undefined || node.isSelf
        ? local.checkRoom(request, context)
        : network.client(VolumeService, node.id).checkRoom(request, {
          signal: context.signal,
          timeoutMs: RECLAIM_MS,
        });
    },
    async remove(request, context) {
      const { node, live } = await find("remove", request, context);
      const directory = options.coveredFolders().find(({ volume }) => volume === request.name);
      // Refuse to remove the volume of a managed directory if no node has that directory set up, as after a
      // disaster recovery. If a node has it set up, the check is left to the volume's primary.
      if (
        directory !== undefined && !request.lost &&
        volumeRecords.homes.ofVolumes([request.name]) === undefined
      ) {
        throw refusal(
          "remove",
          request.name,
          `it is the managed directory ${directory.path}; ${MOUNT_AND_EMPTY}`,
        );
      }
      const checked = { ...request, isManagedDirectory: directory !== undefined && !request.lost };
      if (live?.isSelf) return await local.remove(checked, context);
      // Forward the request to the volume's node without a timeout, because the removal there waits for other
      // operations on the volume.
      if (live !== undefined) {
        return await network.client(VolumeService, live.id).remove(checked, forwarded(context));
      }
      const reason = `node "${node}" is unreachable; if it is gone for good, ${adviseNodeLost(node)}`;
      throw refusal("remove", request.name, reason);
    },
    async setAside(request, context) {
      const { node, live } = await find("set aside", request, context);
      if (live === undefined) throw refusal("set aside", request.name, `node "${node}" is unreachable`);
      if (live.isSelf) return await local.setAside(request, context);
      return await network.client(VolumeService, live.id).setAside(request, forwarded(context));
    },
  };
}

/**
 * Returns the fields about mirrors for a volume's entry in the volume list. `status` is available only on the
 * volume's primary node.
 */
function mirrorFields(
  register: Register | undefined,
  { nodes, status }: { nodes: readonly KnownNode[]; status?: MirrorStatus },
) {
  if (register?.mirroring === undefined || !(wantsImage(register.mirroring) || hasImage(register))) {
    return {};
  }
  const { wanted, copies } = register.mirroring;
  const reach = reachOf(nodes);
  return {
    ...(wanted > 1 || isMirrored(register)) && {
      wantedCopies: wanted,
      minCopies: minCopiesOf(register),
      hasSpare: hasSpare(register.mirroring),
      hasDefaultMinimum: hasDefaultMinimum(register.mirroring),
    },
    snapshots: hasImage(register),
    capacityBytes: BigInt(capacityOf(register.mirroring)),
    grows: growsByItself(register),
    copies: (isMirrored(register) ? copies : []).map((copy) => ({
      node: copy.nodeName,
      state: status?.faults?.has(copy.id) && reach(copy.nodeId) !== "away"
        ? "failed"
        : mirrorState(copy, { register, reach }),
      progress: status?.progress.get(copy.id),
      nodeId: copy.nodeId,
    })),
    warnings: [...mirrorWarnings(register), ...status?.warnings ?? []],
    dataPath: status?.dataPath?.kind,
    dataPathReason: status?.dataPath?.reason,
  };
}

function messagesOf(backups: readonly ListedBackup[] = []): VolumeBackup[] {
  return backups.map((backup) => create(VolumeBackupSchema, backup));
}

export function notFound(name: string): RuntimeError {
  return cannot(`find volume "${name.slice(0, 128)}"`, "not-found", "no reachable node has it");
}

/** Maximum number of volumes that a node exports or imports concurrently. Further ones get `resource_exhausted`. */
export const MAX_ARCHIVES = 8;

/** Number of bytes received between two checks of the free disk space. */
const CHECK_BYTES = 32 << 20;

type Archives = Pick<ServiceImpl<typeof VolumeService>, "export" | "import">;

/** Returns the methods that export and import volumes of this node. */
function localArchives({ nodeName, manager, volumes, scopeDisks }: LocalVolumesOptions): Archives {
  const slots = new Slots("volume archives", MAX_ARCHIVES);
  const exports = new VolumeExports({ manager, volumes });
  return {
    async *export({ name, fromSnapshot }, context) {
      using _slot = slots.take(slotHolder(context));
      for await (const data of exports.archive(name, { fromSnapshot, signal: context.signal })) {
        yield { data: data as Uint8Array<ArrayBuffer> };
      }
    },
    async import(requests, context) {
      using _slot = slots.take(slotHolder(context));
      const { signal } = context;
      const { start: { name }, rest } = await takeStart(requests, UNNAMED);
      const fill = async (dir: string) => {
        const path = `${dir}/data`;
        await Deno.mkdir(path, { mode: 0o755 });
        using operation = volumes.operations.begin(name, { kind: "import" });
        const archive = scopeDisks.limit(dataOf(rest), ownerOfResource(name));
        const data = withFreeSpace(counted(archive, operation.report), () => volumes.requireSpace([]));
        await unpackFiles(path, data, signal).catch((cause) => {
          throw refusal("import", name, reasonOf(cause));
        });
      };
      await volumes.create(name, { workload: "", target: "", fill });
      return { node: nodeName };
    },
  };
}

/**
 * Locates a volume. Returns the name of its node and, if the node is reachable, also the node itself as `live`. `action` is the verb
 * for error messages, such as `export`.
 */
type FindVolume = (
  action: string,
  volume: { name: string; node: string },
  context: HandlerContext,
) => Promise<{ node: string; isUsed: boolean; live?: KnownNode }>;

/**
 * Returns the methods that export and import volumes of any node. During a transfer, a distributed lock prevents workloads
 * from starting with the volume. The export of a volume in use reads a snapshot instead, so that it holds up no update or failover.
 */
function clusterArchives(
  { view, network, locks }: ClusterVolumesOptions,
  { local, find }: { local: Archives; find: FindVolume },
): Archives {
  const lock = async (action: string, name: string) => {
    const lock = await locks.take(`volume/${name}`, `an ${action}`);
    if (lock.kind === "granted") return lock;
    throw refusal(action, name, `${lock.holder} uses it now`);
  };
  return {
    async *export(request, context) {
      const { node, isUsed, live } = await find("export", request, context);
      if (live === undefined) throw refusal("export", request.name, `node "${node}" is unreachable`);
      const sent = { ...request, fromSnapshot: isUsed };
      const locked = isUsed ? undefined : await lock("export", request.name);
      await using _lock = locked && releasing(locked);
      if (live.isSelf) yield* local.export(sent, context);
      else yield* network.client(VolumeService, live.id).export(sent, forwarded(context));
    },
    async import(requests, context) {
      const { first, start, rest } = await takeStart(requests, UNNAMED);
      checkNewVolumeName(start.name, principalOf(context));
      const node = start.node === "" ? undefined : view.node(start.node);
      const sent = withFirst(first, rest);
      await using _lock = releasing(await lock("import", start.name));
      if (node === undefined || node.isSelf) return await local.import(sent, context);
      return await network.client(VolumeService, node.id).import(sent, forwarded(context));
    },
  };
}

/** The parts of the error for an import that does not begin with the volume's name. */
const UNNAMED = { action: "import a volume", reason: "no name was given" };

async function* dataOf(messages: AsyncIterator<ImportVolumeRequest>): AsyncGenerator<Uint8Array> {
  for (let next = await messages.next(); !next.done; next = await messages.next()) {
    if (next.value.request.case === "data") yield next.value.request.value;
    if (next.value.request.case === "end") return;
  }
  throw new RuntimeError("canceled", "the archive is incomplete");
}

/**
 * Yields the data of an import. Calls `check` before the first chunk and then about every {@linkcode CHECK_BYTES}. `check` throws
 * if too little disk space is left for the workloads.
 */
async function* withFreeSpace(
  data: AsyncIterable<Uint8Array>,
  check: () => Promise<void>,
): AsyncGenerator<Uint8Array> {
  let bytes = CHECK_BYTES;
  for await (const part of data) {
    bytes += part.length;
    if (bytes > CHECK_BYTES) {
      await check();
      bytes = 0;
    }
    yield part;
  }
}

export function refusal(action: string, name: string, reason: string): RuntimeError {
  return cannot(`${action} volume "${name.slice(0, 128)}"`, "precondition", reason);
}
