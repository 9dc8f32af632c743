import type { ServiceImpl } from "@connectrpc/connect";
import { FileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import { Slots } from "../../runtime/lib/locks.ts";
import type { ClusterView } from "../cluster/state/cluster_view.ts";
import type { PeerNetwork } from "../cluster/peer/mod.ts";
import { takeStart, withFirst } from "../rpc/first_message.ts";
import { forwarded, slotHolder } from "../rpc/principal.ts";

/** Maximum number of concurrent file transfers from and to the workloads of a node. Further ones get `resource_exhausted`. */
export const MAX_FILE_COPIES = 16;

type Files = ServiceImpl<typeof FileService>;

export interface LocalFilesOptions {
  engine: Pick<ContainerEngine, "files">;
  /** Limits the number of concurrent file transfers on this node. Created by {@linkcode fileCopies}. */
  copies?: Slots;
}

/** Returns the limiter for the number of concurrent file transfers on a node. */
export function fileCopies(): Slots {
  return new Slots("file transfers", MAX_FILE_COPIES);
}

/** Returns the file service for calls from other nodes. It handles only this node's workloads. */
export function localFiles({ engine: { files }, copies = fileCopies() }: LocalFilesOptions): Files {
  return {
    async stat({ id, path }) {
      return { type: await files.typeOf(id, path) };
    },
    async *read({ id, path }, context) {
      using _slot = copies.take(slotHolder(context));
      const { signal } = context;
      for await (const data of files.read(id, path, { signal })) yield { data };
    },
    async write(requests, context) {
      using _slot = copies.take(slotHolder(context));
      const { signal } = context;
      const { start: { id, path }, rest } = await takeStart(requests, { action: "copy files" });
      await files.write(id, path, { archive: dataOf(rest), signal });
      return {};
    },
  };
}

export interface ClusterFilesOptions {
  local: Files;
  view: Pick<ClusterView, "locate">;
  network: Pick<PeerNetwork, "client">;
}

/** Returns the file service for clients. It forwards each call to the workload's node. */
export function clusterFiles({ local, view, network }: ClusterFilesOptions): Files {
  return {
    stat(request, context) {
      const { id, nodeId } = view.locate(request.id);
      const wanted = { ...request, id };
      if (nodeId === undefined) return local.stat(wanted, context);
      // The call can take long, because a sleeping microVM may have to boot first.
      return network.client(FileService, nodeId).stat(wanted, forwarded(context));
    },
    async *read(request, context) {
      const { id, nodeId } = view.locate(request.id);
      const wanted = { ...request, id };
      if (nodeId === undefined) yield* local.read(wanted, context);
      else yield* network.client(FileService, nodeId).read(wanted, forwarded(context));
    },
    async write(requests, context) {
      const { first, start, rest } = await takeStart(requests, { action: "copy files" });
      const { id, nodeId } = view.locate(start.id);
      start.id = id;
      const sent = withFirst(first, rest);
      if (nodeId === undefined) return await local.write(sent, context);
      return await network.client(FileService, nodeId).write(sent, forwarded(context));
    },
  };
}

/** Yields the data of an upload's remaining messages. */
export async function* dataOf(
  rest: AsyncIterator<{ request: { case: "data"; value: Uint8Array } | { case: "start" | undefined } }>,
): AsyncGenerator<Uint8Array> {
  for (let next = await rest.next(); !next.done; next = await rest.next()) {
    if (next.value.request.case === "data") yield next.value.request.value;
  }
}
