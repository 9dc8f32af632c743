import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import { PutFileRequestSchema, SingleFileService } from "../../proto/gen/hypercore/v1/files_pb.ts";
import type { FileAccess, FilePart, FileUpload } from "../../runtime/contract/file_access.ts";
import type { Slots } from "../../runtime/lib/locks.ts";
import type { PeerNetwork } from "../cluster/peer/mod.ts";
import type { ClusterView } from "../cluster/state/cluster_view.ts";
import { takeStart } from "../rpc/first_message.ts";
import { clientOfCall, holderOf, type OnBehalf, onBehalfOf } from "../rpc/principal.ts";
import { dataOf } from "./file_service.ts";

/** Identifies a file in a workload, and the client that accesses it. */
export interface FileCall extends OnBehalf {
  /** Id or name of the workload. */
  id: string;
  path: string;
  signal: AbortSignal;
}

export interface SingleFilesOptions {
  /** The files of this node's workloads. */
  files: Pick<FileAccess, "get" | "put">;
  /** Limits the number of concurrent file transfers on this node. */
  copies: Slots;
  view: Pick<ClusterView, "locate">;
  network: Pick<PeerNetwork, "client">;
}

/**
 * Reads and replaces single files in the workloads of all nodes. The methods throw the same errors as
 * `FileAccess`.
 */
export class SingleFiles {
  readonly #options: SingleFilesOptions;

  constructor(options: SingleFilesOptions) {
    this.#options = options;
  }

  /** Reads a file from a workload. Yields at least one part, even for an empty file. */
  async *get(call: FileCall): AsyncGenerator<FilePart> {
    const { view, network } = this.#options;
    const { path, signal, by } = call;
    const { id, nodeId } = view.locate(call.id);
    if (nodeId === undefined) return yield* this.#getHere({ ...call, id });
    const parts = network.client(SingleFileService, nodeId).get(
      { id, path },
      { signal, headers: onBehalfOf(by) },
    );
    for await (const { size, data } of parts) {
      yield { sizeBytes: Number(size), data: data as Uint8Array<ArrayBuffer> };
    }
  }

  async put(call: FileCall & FileUpload): Promise<void> {
    const { view, network } = this.#options;
    const { path, signal, by } = call;
    const { id, nodeId } = view.locate(call.id);
    if (nodeId === undefined) return await this.#putHere({ ...call, id });
    async function* requests() {
      const value = { id, path, size: BigInt(call.sizeBytes) };
      yield create(PutFileRequestSchema, { request: { case: "start", value } });
      for await (const value of call.data) {
        yield create(PutFileRequestSchema, { request: { case: "data", value } });
      }
    }
    await network.client(SingleFileService, nodeId).put(requests(), { signal, headers: onBehalfOf(by) });
  }

  /** Returns the service through which other nodes read and write single files in this node's workloads. */
  service(): ServiceImpl<typeof SingleFileService> {
    const getHere = (call: FileCall) => this.#getHere(call);
    return {
      async *get({ id, path }, { signal, requestHeader }) {
        for await (
          const { sizeBytes, data } of getHere({ id, path, signal, by: clientOfCall(requestHeader) })
        ) {
          yield { size: BigInt(sizeBytes), data };
        }
      },
      put: async (requests, { signal, requestHeader }) => {
        const { start: { id, path, size }, rest } = await takeStart(requests, { action: "write a file" });
        const by = clientOfCall(requestHeader);
        await this.#putHere({ id, path, sizeBytes: Number(size), data: dataOf(rest), signal, by });
        return {};
      },
    };
  }

  async *#getHere({ id, path, signal, by }: FileCall): AsyncGenerator<FilePart> {
    const { files, copies } = this.#options;
    using _slot = copies.take(holderOf(by));
    yield* files.get(id, path, { signal });
  }

  async #putHere({ id, path, by, ...upload }: FileCall & FileUpload): Promise<void> {
    const { files, copies } = this.#options;
    using _slot = copies.take(holderOf(by));
    await files.put(id, path, upload);
  }
}
