import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  type FileMode,
  FolderService,
  type FolderSummary,
  FolderSummarySchema,
  type UpdateFolderRequest,
  type UpdateFolderStart,
} from "../../../proto/gen/hypercore/v1/folder_pb.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { syncFileSystem } from "../../../runtime/lib/files.ts";
import { KeyedLock, Slots } from "../../../runtime/lib/locks.ts";
import {
  applyReceived,
  changeModes,
  copyFiles,
  discardReceived,
  hashFiles,
  listFiles,
  receiveFiles,
  type VolumeFolder,
} from "../../../runtime/volumes/file_edits.ts";
import { replacedName } from "../../../runtime/volumes/names.ts";
import type { Records } from "../../cluster/records/records.ts";
import { withFirst } from "../../rpc/first_message.ts";
import { forwarded, slotHolder } from "../../rpc/principal.ts";
import { digestOfFiles, type FolderFile } from "./core/folder_files.ts";
import type { NodeVolumes } from "./node_volumes.ts";
import {
  type ClusterVolumesOptions,
  MAX_ARCHIVES,
  notFound,
  refusal,
  type UsedVolumes,
  withRoom,
} from "./volume_service.ts";
import { isPartFolder, isSharedVolume, partName, type VolumePart } from "../../spec/volume_parts.ts";

const SUMMARY_PREFIX = "sent-folder/";
/** Age from which the summary of a volume that no longer exists is removed, milliseconds. */
const ORPHAN_MS = 24 * 3_600_000;
const FILES_PER_MESSAGE = 100;

type Folders = ServiceImpl<typeof FolderService>;
type Messages = AsyncIterator<UpdateFolderRequest>;

export interface FoldersOptions extends Pick<ClusterVolumesOptions, "core" | "network" | "volumeRecords"> {
  records: Records;
  volumes: Pick<NodeVolumes, "confirm" | "requireRoom" | "create" | "remove">;
  manager: Pick<UsedVolumes, "volumes"> & {
    whilePaused(id: string, work: (signal: AbortSignal) => Promise<unknown>): Promise<void>;
  };
}

/** Returns the service for clients, which passes each call to the node with the volume. */
export function clusterFolders(local: Folders, { core, network, volumeRecords }: FoldersOptions): Folders {
  const holderOf = (name: string, nodeName = "") => {
    const [holder] = volumeRecords.holders(name);
    const node = core.nodes().find(({ id, name, life }) =>
      life === "live" && (nodeName === "" ? id === holder?.nodeId : name === nodeName)
    );
    return node && !node.isSelf ? network.client(FolderService, node.id) : undefined;
  };
  return {
    getSummary: (request, context) =>
      holderOf(request.volume)?.getSummary(request, forwarded(context)) ?? local.getSummary(request, context),
    listFiles: (request, context) =>
      holderOf(request.volume)?.listFiles(request, forwarded(context)) ?? local.listFiles(request, context),
    async update(requests, context) {
      const { first, start, rest } = await takeStart(requests);
      const all = withFirst(first, rest);
      return await (holderOf(start.volume, start.node)?.update(all, forwarded(context)) ??
        local.update(all, context));
    },
  };
}

/** Returns the service for this node's volumes. */
export function localFolders(options: FoldersOptions): Folders {
  const { records, volumeRecords } = options;
  const slots = new Slots("folder transfers", MAX_ARCHIVES), updates = new KeyedLock();
  return {
    getSummary({ volume, subpath }) {
      const [holder] = volumeRecords.holders(volume);
      const record = holder && records.get(summaryKey(holder.id, subpath));
      return record === undefined ? {} : fromBinary(FolderSummarySchema, records.open(record));
    },
    async *listFiles(request, context) {
      using _slot = slots.take(slotHolder(context));
      const files = await listOwnFiles(request, { ...options, signal: context.signal });
      for (let at = 0; at < files.length; at += FILES_PER_MESSAGE) {
        yield { files: files.slice(at, at + FILES_PER_MESSAGE) };
      }
    },
    async update(requests, context) {
      using _slot = slots.take(slotHolder(context));
      const { start, rest } = await takeStart(requests), { signal } = context;
      const { volume, subpath, paths, summary = create(FolderSummarySchema) } = start;
      paths.forEach(checkPath);
      return await updates.run(volume, async () => {
        const { id, dir } = await ownPart(start, options);
        const keptVolume = paths.length > 0
          ? await replaceFiles({ start, rest, dir, signal }, options)
          : undefined;
        await storeSummary({ key: summaryKey(id, subpath), summary }, options);
        return { keptVolume };
      }, { signal });
    },
  };
}

/** Returns what a volume of this node has at and below some paths, with the digests of the contents. Throws `not-found`. */
export async function listOwnFiles(
  { paths, ...part }: VolumePart & { paths: readonly string[] },
  { manager, signal }: Pick<FoldersOptions, "manager"> & { signal: AbortSignal },
): Promise<FolderFile[]> {
  const { dir } = await ownPart(part, { manager });
  const selection = { paths: paths.map(checkPath), signal };
  // In this order, so that a write in between fails the comparison of the stamps.
  const files = await listFiles(dir, selection), hashes = await hashFiles(dir, selection);
  for (const file of files) file.content = hashes.get(file.path) ?? file.content;
  return files;
}

/**
 * Receives the files while the workloads run. Pauses them to verify that they have not written to these paths, and to replace them.
 * Returns the name of the volume with the old files that the client has asked to keep.
 */
async function replaceFiles(
  { start: { volume, subpath, paths, stamp }, rest, dir, signal }: {
    start: UpdateFolderStart;
    rest: Messages;
    dir: VolumeFolder;
    signal: AbortSignal;
  },
  options: FoldersOptions,
): Promise<string | undefined> {
  const { manager, volumes } = options;
  const removed: string[] = [], kept = new Set<string>(), modes: FileMode[] = [];
  let isComplete = false, hasBegun = false, keptVolume: string | undefined;
  async function* data() {
    for (let next = await rest.next(); !next.done; next = await rest.next()) {
      const { request } = next.value;
      if (request.case === "removed") removed.push(checkPath(request.value));
      if (request.case === "kept") kept.add(checkPath(request.value));
      if (request.case === "newMode") modes.push({ ...request.value, path: checkPath(request.value.path) });
      if (request.case === "data") yield request.value;
      isComplete = request.case === "end";
    }
  }
  const apply = async (signal: AbortSignal) => {
    if (digestOfFiles(await listFiles(dir, { paths, signal }), "stamp") !== stamp) {
      throw new Error("a service has just written to the edited files; deploy again");
    }
    hasBegun = true;
    await applyReceived(dir, { paths: removed, signal });
    await changeModes(dir, { modes, signal });
  };
  try {
    await receiveFiles(dir, { archive: withRoom(data(), () => volumes.requireRoom([])), signal });
    if (!isComplete) throw new Error("the archive is incomplete");
    // Before the pause, which must be short. The stamps then show that the copies are current.
    if (kept.size > 0) keptVolume = await keepFiles({ volume, dir, paths: [...kept], signal }, options);
    await syncFileSystem(dir.root);
    const { usedBy } = await ownPart({ volume, subpath }, options);
    await (usedBy === undefined ? apply(signal) : manager.whilePaused(usedBy, apply));
    await syncFileSystem(dir.root);
    await volumes.confirm(volume, signal);
    return keptVolume;
  } catch (error) {
    // If this fails, the volume expires.
    if (keptVolume && !hasBegun) await volumes.remove(keptVolume).catch(() => {});
    const rescue = keptVolume && hasBegun ? `; its old files are in the volume ${keptVolume}` : "";
    throw refusal("update", volume, reasonOf(error) + rescue);
  } finally {
    await discardReceived(dir);
  }
}

/** Copies files of the volume from `dir` to a new volume, and returns its name. Throws `exhausted` if the disk has no room for them. */
async function keepFiles(
  { volume, dir, paths, signal }: { volume: string; dir: VolumeFolder; paths: string[]; signal: AbortSignal },
  { volumes, volumeRecords }: FoldersOptions,
): Promise<string> {
  let atMs = Date.now();
  while (volumeRecords.holders(replacedName(volume, atMs)).length > 0) atMs += 1_000;
  const name = replacedName(volume, atMs), files = await listFiles(dir, { paths, signal });
  await volumes.create(name, {
    workload: "",
    target: "",
    sizeBytes: files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0),
    fill: (target) => copyFiles(dir, { paths, target: `${target}/data`, signal }),
  });
  return name;
}

async function storeSummary(
  { key, summary }: { key: string; summary: FolderSummary },
  { records, volumeRecords }: FoldersOptions,
): Promise<void> {
  // Sealed, because a digest lets anyone test guesses of a password.
  const { atMs: nowMs } = await records.put(key, toBinary(FolderSummarySchema, summary), {
    isSecret: true,
  });
  for (const { key, atMs } of records.list(SUMMARY_PREFIX)) {
    const exists = Boolean(volumeRecords.get(key.split("/")[1])?.holder);
    if (!exists && nowMs - atMs > ORPHAN_MS) await records.remove(key);
  }
}

function summaryKey(volumeId: string, subpath: string): string {
  return SUMMARY_PREFIX + partName({ volume: volumeId, subpath });
}

async function ownPart({ volume: name, subpath }: VolumePart, { manager }: Pick<FoldersOptions, "manager">) {
  if (subpath !== "" && !(isSharedVolume(name) && isPartFolder(subpath))) {
    throw refusal("open", name, `"${subpath.slice(0, 128)}" is not the folder of a path in it`);
  }
  const volume = (await manager.volumes()).find((each) => each.name === name);
  if (volume?.path === undefined) throw notFound(name);
  return { ...volume, dir: { root: volume.path, subpath } };
}

async function takeStart(requests: AsyncIterable<UpdateFolderRequest>) {
  const rest = requests[Symbol.asyncIterator](), first = await rest.next();
  if (!first.done && first.value.request.case === "start") {
    return { first: first.value, start: first.value.request.value, rest };
  }
  throw new RuntimeError("invalid", "Cannot update a volume: no name was given");
}

function checkPath(path: string): string {
  if (path === "." || !/\0|(^|\/)\.{0,2}(\/|$)/.test(path)) return path;
  throw new RuntimeError(
    "invalid",
    `Cannot accept path "${path.slice(0, 128)}": it must lie within the volume`,
  );
}
