import type { ServiceImpl } from "@connectrpc/connect";
import { FolderService, type UpdateFolderRequest } from "../../../proto/gen/hypercore/v1/folder_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { withFirst } from "../../rpc/first_message.ts";
import { forwarded, slotHolder } from "../../rpc/principal.ts";
import { type FolderUpdates, type FolderUpdatesOptions, listOwnFiles } from "./folder_updates.ts";
import { type ClusterVolumesOptions, MAX_ARCHIVES } from "./volume_service.ts";

const FILES_PER_MESSAGE = 100;

type Folders = ServiceImpl<typeof FolderService>;

export interface FoldersOptions extends Pick<ClusterVolumesOptions, "core" | "network" | "volumeRecords"> {
  manager: FolderUpdatesOptions["manager"];
  folderUpdates: FolderUpdates;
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
  const { folderUpdates, volumeRecords } = options;
  const slots = new Slots("folder transfers", MAX_ARCHIVES);
  return {
    getSummary({ volume, subpath }) {
      const [holder] = volumeRecords.holders(volume);
      return holder ? folderUpdates.history.summary({ id: holder.id, volume, subpath }) : {};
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
      const { start, rest } = await takeStart(requests);
      const { signal } = context;
      return await folderUpdates.update(start, { rest, signal });
    },
  };
}

async function takeStart(requests: AsyncIterable<UpdateFolderRequest>) {
  const rest = requests[Symbol.asyncIterator]();
  const first = await rest.next();
  if (!first.done && first.value.request.case === "start") {
    return { first: first.value, start: first.value.request.value, rest };
  }
  throw new RuntimeError("invalid", "Cannot update a volume: no name was given");
}
