import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import {
  type ImportVolumeRequest,
  type ImportVolumeStart,
  VolumeService,
} from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { packFiles, unpackFiles } from "../../runtime/volumes/file_tools.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import type { NodeSummary } from "../cluster/core/reads.ts";
import { Slots } from "../../runtime/lib/locks.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import { onBehalfOf } from "../peer/on_behalf.ts";
import type { Locks } from "../placement/locks.ts";
import type { NodeVolumes } from "./node_volumes.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { clientName, slotHolder } from "../rpc/principal.ts";

/** Maximum number of volumes that a node exports or imports concurrently. */
export const MAX_ARCHIVES = 8;

/** Number of bytes received between two checks of the free disk space. */
const CHECK_BYTES = 32 << 20;

type Archives = Pick<ServiceImpl<typeof VolumeService>, "export" | "import">;

/** Dependencies of {@linkcode localArchives}. */
export interface LocalArchivesParts {
  nodeName: string;
  manager: Pick<WorkloadManager, "volumes">;
  volumes: Pick<NodeVolumes, "create" | "requireRoom">;
}

/** Returns the methods that export and import volumes of this node. */
export function localArchives({ nodeName, manager, volumes }: LocalArchivesParts): Archives {
  const slots = new Slots("volume archives", MAX_ARCHIVES);
  return {
    async *export({ name }, context) {
      using _slot = slots.take(slotHolder(context));
      const { signal } = context;
      const volume = (await manager.volumes()).find((each) => each.name === name);
      if (volume?.path === undefined) throw refusal("export", name, "its data is missing");
      if (volume.usedBy !== undefined) {
        throw refusal("export", name, `workload ${volume.usedBy} has it; stop it first`);
      }
      try {
        for await (const data of packFiles(volume.path, signal)) {
          yield { data: data as Uint8Array<ArrayBuffer> };
        }
      } catch (cause) {
        throw refusal("export", name, reasonOf(cause));
      }
    },
    async import(requests, context) {
      using _slot = slots.take(slotHolder(context));
      const { signal } = context;
      const { start: { name }, rest } = await takeStart(requests);
      const fill = async (dir: string) => {
        const path = `${dir}/data`;
        await Deno.mkdir(path, { mode: 0o755 });
        const data = withRoom(dataOf(rest), () => volumes.requireRoom([]));
        await unpackFiles(path, data, signal).catch((cause) => {
          throw refusal("import", name, reasonOf(cause));
        });
      };
      await volumes.create(name, { workload: "", target: "", fill });
      return { node: nodeName };
    },
  };
}

/** Dependencies of {@linkcode clusterArchives}. */
export interface ClusterArchivesParts {
  local: Archives;
  view: Pick<ClusterView, "node">;
  network: Pick<PeerNetwork, "client">;
  locks: Pick<Locks, "take">;
  /**
   * Locates a volume. Returns the name of its node and, if the node is reachable, also the node itself as `live`. `action` is the
   * verb for error messages, such as `export`.
   */
  find(
    action: string,
    volume: { name: string; node: string },
    context: HandlerContext,
  ): Promise<{ node: string; live?: NodeSummary }>;
}

/**
 * Returns the methods that export and import volumes of any node. During a transfer, a distributed lock prevents workloads
 * from starting with the volume.
 */
export function clusterArchives({ local, view, network, locks, find }: ClusterArchivesParts): Archives {
  const lock = async (action: string, name: string) => {
    const lock = await locks.take(`volume/${name}`, `an ${action}`);
    if (lock.kind === "granted") return lock;
    throw refusal(action, name, `${lock.holder} uses it now`);
  };
  const options = (context: HandlerContext) => ({
    signal: context.signal,
    timeoutMs: 0,
    headers: onBehalfOf(clientName(context)),
  });
  return {
    async *export(request, context) {
      const { node, live } = await find("export", request, context);
      if (live === undefined) throw refusal("export", request.name, `node "${node}" is unreachable`);
      const locked = await lock("export", request.name);
      try {
        if (live.isSelf) yield* local.export(request, context);
        else yield* network.client(VolumeService, live.id).export(request, options(context));
      } finally {
        await locked.release();
      }
    },
    async import(requests, context) {
      const { start, rest } = await takeStart(requests);
      const node = start.node === "" ? undefined : view.node(start.node);
      const sent = chain(start, rest);
      const locked = await lock("import", start.name);
      try {
        if (node === undefined || node.isSelf) return await local.import(sent, context);
        return await network.client(VolumeService, node.id).import(sent, options(context));
      } finally {
        await locked.release();
      }
    },
  };
}

type Messages = AsyncIterator<ImportVolumeRequest>;

async function takeStart(
  requests: AsyncIterable<ImportVolumeRequest>,
): Promise<{ start: ImportVolumeStart; rest: Messages }> {
  const rest = requests[Symbol.asyncIterator]();
  const first = await rest.next();
  const start = first.done ? undefined : first.value.request;
  if (start?.case === "start") return { start: start.value, rest };
  throw new RuntimeError("invalid", "Cannot import a volume: no name was given");
}

async function* chain(start: ImportVolumeStart, rest: Messages): AsyncGenerator<ImportVolumeRequest> {
  yield { $typeName: "hypercore.v1.ImportVolumeRequest", request: { case: "start", value: start } };
  for (let next = await rest.next(); !next.done; next = await rest.next()) yield next.value;
}

async function* dataOf(messages: Messages): AsyncGenerator<Uint8Array> {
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
async function* withRoom(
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

function refusal(action: string, name: string, reason: string): RuntimeError {
  return new RuntimeError("precondition", `Cannot ${action} volume "${name.slice(0, 128)}": ${reason}`);
}
