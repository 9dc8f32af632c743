import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  FileChunkSchema,
  FileService,
  type PutFileRequest,
  StatFileResponseSchema,
  type WriteFilesRequest,
  WriteFilesRequestSchema,
  WriteFilesResponseSchema,
  type WriteFilesStart,
} from "../../proto/gen/hypercore/v1/files_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { Slots } from "../../runtime/lib/locks.ts";
import type { ClusterView } from "../cluster/state/cluster_view.ts";
import type { PeerNetwork } from "../cluster/peer/mod.ts";
import { withFirst } from "../rpc/first_message.ts";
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
      return create(StatFileResponseSchema, { type: await files.typeOf(id, path) });
    },
    async *read({ id, path }, context) {
      using _slot = copies.take(slotHolder(context));
      const { signal } = context;
      for await (const data of files.read(id, path, { signal })) yield create(FileChunkSchema, { data });
    },
    async write(requests, context) {
      using _slot = copies.take(slotHolder(context));
      const { signal } = context;
      const { start: { id, path }, rest } = await begin(requests);
      await files.write(id, path, { archive: dataOf(rest), signal });
      return create(WriteFilesResponseSchema);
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
      const { start, rest } = await begin(requests);
      const { id, nodeId } = view.locate(start.id);
      const sent = withFirst(
        create(WriteFilesRequestSchema, { request: { case: "start", value: { ...start, id } } }),
        rest,
      );
      if (nodeId === undefined) return await local.write(sent, context);
      return await network.client(FileService, nodeId).write(sent, forwarded(context));
    },
  };
}

/**
 * Reads the `start` message of an upload, and returns it with an iterator over the remaining messages. Throws `invalid` if the
 * first message is of another type.
 */
async function begin(
  requests: AsyncIterable<WriteFilesRequest>,
): Promise<{ start: WriteFilesStart; rest: AsyncIterator<WriteFilesRequest> }> {
  const rest = requests[Symbol.asyncIterator]();
  const first = await rest.next();
  if (first.done || first.value.request.case !== "start") {
    throw cannot("copy files", "invalid", "the first message must be a start message");
  }
  return { start: first.value.request.value, rest };
}

/** Yields the data of an upload's remaining messages. */
export async function* dataOf(
  rest: AsyncIterator<WriteFilesRequest | PutFileRequest>,
): AsyncGenerator<Uint8Array> {
  for (let next = await rest.next(); !next.done; next = await rest.next()) {
    if (next.value.request.case === "data") yield next.value.request.value;
  }
}
