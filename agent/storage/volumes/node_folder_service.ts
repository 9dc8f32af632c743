import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  NodeFolderService,
  type NodeSurvey,
  NodeSurveySchema,
  type SourcePart,
  type SourceUser,
  SourceUserSchema,
} from "../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { ImportVolumeRequestSchema, VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { isSystemPath, isWithin, targetProblem } from "../../../runtime/volumes/names.ts";
import type { NodeSources, SourceFacts } from "../../../runtime/volumes/node_sources.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import { forwarded, slotHolder } from "../../rpc/principal.ts";
import { commonFolder } from "../../spec/folders.ts";
import { MAX_FOLDERS } from "../../spec/folder_volumes.ts";
import type { Workload } from "../../workloads/workload.ts";
import { FolderCopies, type FolderCopiesOptions } from "./folder_copies.ts";
import { type ClusterVolumesOptions, MAX_ARCHIVES } from "./volume_service.ts";

type NodeFolders = ServiceImpl<typeof NodeFolderService>;

export interface NodeFoldersOptions
  extends Pick<ClusterVolumesOptions, "view" | "network">, FolderCopiesOptions {
  nodeId: string;
  nodeName: string;
  core: ClusterVolumesOptions["core"];
  manager: { list(): readonly Pick<Workload, "id" | "record">[] };
  sources: Pick<NodeSources, "inspect" | "measure" | "pack" | "copy">;
}

/** Returns the service for clients, which asks all nodes, or passes a call to the node that it names. */
export function clusterNodeFolders(
  local: NodeFolders,
  { core, view, network }: NodeFoldersOptions,
): NodeFolders {
  return {
    async survey(request, context) {
      const only = request.measuringNode === "" ? undefined : view.node(request.measuringNode);
      const nodes: NodeSurvey[] = [];
      const missing = await askNodes(core, {
        isWanted: ({ id }) => only === undefined || id === only.id,
        async ask({ id, isSelf }) {
          // Only measuring takes long.
          const call = only === undefined ? { signal: context.signal } : forwarded(context);
          const answer = isSelf
            ? await local.survey(request, context)
            : await network.client(NodeFolderService, id).survey(request, call);
          nodes.push({ ...answer.nodes![0] as NodeSurvey, isCalled: isSelf });
        },
        signal: context.signal,
      });
      for (const { id, name, life } of core.nodes()) {
        if (life !== "live" && life !== "left" && id === (only?.id ?? id)) {
          missing[name] = "it is unreachable";
        }
      }
      return { nodes: nodes.sort((a, b) => a.node < b.node ? -1 : 1), missing };
    },
    precopy(request, context) {
      const { id, isSelf } = view.node(request.node);
      return isSelf
        ? local.precopy(request, context)
        : network.client(NodeFolderService, id).precopy(request, forwarded(context));
    },
    catchUp(request, context) {
      const { id, isSelf } = view.node(request.node);
      return isSelf
        ? local.catchUp(request, context)
        : network.client(NodeFolderService, id).catchUp(request, forwarded(context));
    },
    fill(request, context) {
      const { id, isSelf } = view.node(request.node);
      return isSelf
        ? local.fill(request, context)
        : network.client(NodeFolderService, id).fill(request, forwarded(context));
    },
  };
}

/** Returns the service for this node's folders. `volumes` imports an archive to any node. */
export function localNodeFolders(
  options: NodeFoldersOptions,
  volumes: Pick<ServiceImpl<typeof VolumeService>, "import">,
): NodeFolders {
  const { nodeId, nodeName, sources } = options;
  const slots = new Slots("readers of folders", MAX_ARCHIVES);
  const precopies = new Slots("watched folders", MAX_FOLDERS);
  const copies = new FolderCopies(options);
  return {
    async survey(request, context) {
      if (request.sources.length > MAX_FOLDERS) {
        throw new RuntimeError("invalid", `Cannot look at more than ${MAX_FOLDERS} folders`);
      }
      using _slot = request.measuringNode === "" ? undefined : slots.take(slotHolder(context));
      const found: SourceFacts[] = [];
      const { application } = request;
      for (const source of request.sources) {
        const facts = await sources.inspect(source.path, application);
        if (request.measuringNode !== "" && ["folder", "file"].includes(facts.kind)) {
          facts.sizeBytes = await sources.measure({ ...source, application }, context.signal);
        }
        found.push(facts);
      }
      const survey = create(NodeSurveySchema, {
        node: nodeName,
        nodeId,
        sources: found,
        users: usersOf(
          request.sources.flatMap(({ path }, at) => [path, found[at].realPath || path]),
          options,
        ),
      });
      return { nodes: [survey] };
    },
    async *precopy(request, context) {
      checkParts(request.parts);
      const { promise: prepared, resolve: onPrepared } = Promise.withResolvers<void>();
      // Not in this generator, which is not read to its end if the client dies.
      const run = async () => {
        using _watch = precopies.take(slotHolder(context));
        await copies.run(request, { onPrepared, signal: context.signal }).catch((error) => {
          throw copyError(request, error);
        });
      };
      const running = run();
      await Promise.race([prepared, running]);
      yield {};
      await running;
    },
    async catchUp({ volume }, { signal }) {
      await copies.continue(volume, { step: "catchUp", signal }).catch((error) => {
        throw copyError({ volume }, error);
      });
      return {};
    },
    async fill({ parts, application, volume, volumeNode, isPrecopied }, context) {
      checkParts(parts);
      if (isPrecopied) {
        await copies.continue(volume, { step: "finish", signal: context.signal }).catch((error) => {
          throw copyError({ parts, volume }, error);
        });
        return {};
      }
      using _slot = slots.take(slotHolder(context));
      let failure: unknown;
      async function* messages() {
        const start = { case: "start", value: { name: volume, node: volumeNode } } as const;
        yield create(ImportVolumeRequestSchema, { request: start });
        try {
          for await (
            const value of sources.pack(parts.map((part) => ({ ...part, application })), context.signal)
          ) {
            yield create(ImportVolumeRequestSchema, { request: { case: "data", value } });
          }
        } catch (error) {
          // Without its last message, the import creates nothing.
          return void (failure = error);
        }
        yield create(ImportVolumeRequestSchema, { request: { case: "end", value: true } });
      }
      const archive = messages();
      try {
        await volumes.import(archive, context);
      } catch (error) {
        throw copyError({ parts, volume }, failure ?? error);
      } finally {
        await archive.return(undefined);
      }
      return {};
    },
  };
}

function checkParts(parts: readonly SourcePart[]): void {
  const places = parts.map(({ subpath }) => subpath === "" ? "/volume" : `/volume/${subpath}`);
  const isValid = (place: string, at: number) =>
    targetProblem(place) === undefined &&
    !places.some((other, index) => index !== at && isWithin(place, other));
  if (parts.length > 0 && parts.length <= MAX_FOLDERS && places.every(isValid)) return;
  throw new RuntimeError(
    "invalid",
    `Cannot fill a volume: it takes 1 to ${MAX_FOLDERS} parts with normalized subpaths, none within another`,
  );
}

function copyError(
  { parts, volume }: { parts?: SourcePart[]; volume: string },
  cause: unknown,
): RuntimeError {
  const reason = reasonOf(cause).replace(/^Cannot (\w+ (volume )?".*?"|copy the volumes): /, "");
  const subject = parts?.map(({ path }) => `"${path}"`).join(", ").slice(0, 512) ?? "the changes";
  const message = `Cannot copy ${subject} to volume "${volume.slice(0, 128)}": ${reason}`;
  return new RuntimeError("precondition", message, { cause });
}

/** Returns the mounts of this node's workloads that overlap these paths. */
function usersOf(paths: readonly string[], { manager }: NodeFoldersOptions): SourceUser[] {
  return manager.list().flatMap(({ id, record: { request: { mounts, name, replica } } }) => {
    const user = { workload: name || id, application: replica?.application, service: replica?.service };
    return mounts.filter(({ type }) => type === "bind")
      .map(({ source, readOnly }) => ({ path: posix.resolve("/", source), readOnly }))
      .filter(({ path }) => !isSystemPath(path) && commonFolder([path], paths) !== undefined)
      .map((mount) => create(SourceUserSchema, { ...mount, ...user }));
  });
}
