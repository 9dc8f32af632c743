import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  type RepositoryFile,
  RepositoryFileSchema,
  RepositoryService,
  type WriteFileRequest,
} from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { type FileName, parseFileName, type RepositoryFiles } from "./repository.ts";
import { mirrorRepository, type RepositoryStore } from "./repository_store.ts";
import type { Operation } from "../volumes/operations.ts";

/** Maximum number of files per response message of `listFiles`. */
const LISTED_AT_ONCE = 1_000;

/** What a node needs in order to fetch backup repositories from other nodes. */
export interface FetchContext {
  network: Pick<PeerNetwork, "client">;
  /** Registers a volume operation that reports the progress of copying a repository. */
  beginCopy: (repository: string) => Operation;
}

/** Returns the RPC service through which other nodes read and write the backup repositories on this node. */
export function repositoryService(
  store: RepositoryStore,
  context: FetchContext,
): ServiceImpl<typeof RepositoryService> {
  return {
    listCatalogs: async ({ volume }) => ({
      catalogs: await store.catalogs(volume),
      clockMs: BigInt(Date.now()),
    }),
    async changeCatalog({ repository, added, context, removed, prunedAtMs, lost, healed, isSuspect }) {
      const change = {
        added,
        context,
        removed,
        lost,
        healed,
        isSuspect,
        ...(prunedAtMs !== 0n && { prunedAtMs: Number(prunedAtMs) }),
      };
      return { catalog: await store.change(repository, change) };
    },
    async readBack({ repository, isFull }, { signal }) {
      return { catalog: await store.readBack(repository, { isFull, nowMs: Date.now(), signal }) };
    },
    async *listFiles({ repository, type }, { signal }) {
      let files: RepositoryFile[] = [];
      for await (
        const file of store.files(repository).list(parseFileName({ type, name: anyName(type) }).type)
      ) {
        signal.throwIfAborted();
        files.push(fileMessage(file));
        if (files.length < LISTED_AT_ONCE) continue;
        yield { files };
        files = [];
      }
      yield { files };
    },
    async *readFile({ repository, file, offset, length }, { signal }) {
      const range = { offset: Number(offset), ...(length !== 0n && { length: Number(length) }) };
      for await (const data of store.files(repository).read(fileOf(file), range, signal)) {
        signal.throwIfAborted();
        yield { data: data as Uint8Array<ArrayBuffer> };
      }
    },
    async writeFile(requests, { signal }) {
      const messages = requests[Symbol.asyncIterator]();
      const first = await messages.next();
      if (first.done) throw cannot("store a file", "invalid", "no name was given");
      const { repository, file } = first.value;
      const size = Number(file?.size ?? 0);
      await store.files(repository).write({ ...fileOf(file), size }, dataOf(first.value, messages), signal);
      return {};
    },
    async removeFile({ repository, file }) {
      await store.files(repository).remove(fileOf(file));
      return {};
    },
    async mirror({ repository, fromNodeId }, { signal }) {
      await fetchRepository(store, { ...context, repository, from: fromNodeId, signal });
      return {};
    },
    async removeRepository({ repository }) {
      await store.remove(repository);
      return {};
    },
  };
}

/**
 * Makes this node's copy of a repository identical to the one on the node `from`. Throws `not-found` if that
 * node does not have the repository.
 */
export async function fetchRepository(
  store: RepositoryStore,
  { network, beginCopy, repository, from, signal }: FetchContext & {
    repository: string;
    from: string;
    signal: AbortSignal;
  },
): Promise<void> {
  const { catalogs } = await network.client(RepositoryService, from).listCatalogs({}, { signal });
  const catalog = catalogs.find((each) => each.repository === repository);
  if (catalog === undefined) {
    throw cannot(`mirror repository "${repository}"`, "not-found", "the node does not have it");
  }
  using operation = beginCopy(repository);
  const files = remoteFiles(network, from, repository);
  await mirrorRepository(store, { catalog, files, onProgress: operation.report }, signal).catch(
    async (error) => {
      // The code `invalid` means that a copied file does not match its hash. Ask the source node to check its
      // backup repository for damage.
      if (error instanceof RuntimeError && error.code === "invalid") {
        await network.client(RepositoryService, from).changeCatalog(
          { repository, isSuspect: true },
          { signal },
        );
      }
      throw error;
    },
  );
}

/** Returns access to the files of a repository on another node. */
export function remoteFiles(
  network: Pick<PeerNetwork, "client">,
  nodeId: string,
  repository: string,
): RepositoryFiles {
  const client = network.client(RepositoryService, nodeId);
  return {
    async *list(type, signal) {
      for await (const { files } of client.listFiles({ repository, type }, { signal })) {
        for (const { name, size } of files) yield { type, name, size: Number(size) };
      }
    },
    async *read(file, { offset, length = 0 }, signal) {
      const request = { repository, file, offset: BigInt(offset), length: BigInt(length) };
      for await (const { data } of client.readFile(request, { signal })) yield data;
    },
    async write(file, content, signal) {
      await client.writeFile(writeRequests(repository, file, content), { signal, timeoutMs: 0 });
    },
    async remove(file, signal) {
      await client.removeFile({ repository, file }, { signal });
    },
  };
}

async function* writeRequests(
  repository: string,
  file: FileName & { size: number },
  content: AsyncIterable<Uint8Array>,
) {
  yield { repository, file: fileMessage(file) };
  for await (const data of content) yield { data: data as Uint8Array<ArrayBuffer> };
}

async function* dataOf(
  first: WriteFileRequest,
  messages: AsyncIterator<WriteFileRequest>,
): AsyncGenerator<Uint8Array> {
  yield first.data;
  for (let next = await messages.next(); !next.done; next = await messages.next()) yield next.value.data;
}

function fileMessage({ type, name, size }: FileName & { size: number }): RepositoryFile {
  return create(RepositoryFileSchema, { type, name, size: BigInt(size) });
}

function fileOf(file: RepositoryFile | undefined): FileName {
  return parseFileName({ type: file?.type ?? "", name: file?.name ?? "" });
}

/** Returns a placeholder name for a file of this type. With it, `parseFileName` validates only the type. */
function anyName(type: string): string {
  return type === "config" ? "" : "0".repeat(64);
}
