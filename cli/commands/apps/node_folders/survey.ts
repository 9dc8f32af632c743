import { Code, ConnectError } from "@connectrpc/connect";
import type { RootAccess } from "../../../../agent/node/root_access.ts";
import { NodeFolderService } from "../../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { CommandError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Deployment } from "../deployment.ts";
import { type Conversion, hasSource, type NodeView, type Situation } from "./conversions.ts";

/** A deployment, with what its user can do on the called node. */
export type Surveyor = Deployment & { root: RootAccess | undefined };

/** Asks all nodes what they have at these paths. Root sees what its own node does not allow yet. */
export async function survey(
  paths: readonly string[],
  { project, api, action, root }: Surveyor,
): Promise<Pick<Situation, "nodes" | "missing"> & { called: NodeView }> {
  const sources = paths.map((path) => ({ path }));
  const answer = await api.client(NodeFolderService).survey({
    sources,
    application: project.application.name,
  }).catch((error) => {
    if (ConnectError.from(error).code !== Code.PermissionDenied) return api.failure(action)(error);
    throw new CommandError(
      `${action}: this token cannot copy ${
        paths[0]
      } from a node; deploy once as root on the node that has it`,
    );
  });
  const nodes = answer.nodes.map((node): NodeView => ({
    ...node,
    facts: new Map(paths.map((path, at) => [path, { ...node.sources[at] }])),
  }));
  const called = nodes.find(({ isCalled }) => isCalled);
  if (called === undefined) throw new CommandError(`${action}: ${Object.values(answer.missing).join("; ")}`);
  if (root !== undefined) {
    const refused = paths.filter((path) => called.facts.get(path)!.kind === "refused");
    const local = root.sources(await entriesToRead(refused, root));
    for (const path of refused) called.facts.set(path, await local.inspect(path));
  }
  return { nodes, called, missing: answer.missing };
}

/** Sets the sizes of the conversions' sources. */
export async function measure(
  conversions: readonly Conversion[],
  { project, api, action, root, io }: Surveyor,
): Promise<void> {
  using interrupt = untilInterrupted(io);
  const fail = api.failure(action, interrupt);
  for (const each of conversions.filter(hasSource)) {
    const entries = root && each.source.isCalled ? await entriesToRead([each.path], root) : [];
    if (entries.length > 0) {
      const local = root!.sources(entries);
      each.facts.sizeBytes = await local.measure(each, interrupt.signal).catch(fail);
      continue;
    }
    const request = {
      sources: [{ path: each.path, excluded: each.excluded }],
      application: project.application.name,
      measuringNode: each.source.nodeId,
    };
    const { nodes, missing } = await api.client(NodeFolderService).survey(request, interrupt.callOptions)
      .catch(fail);
    if (nodes.length === 0) {
      throw new CommandError(`${action}: ${each.source.node}: ${missing[each.source.node]}`);
    }
    each.facts.sizeBytes = nodes[0].sources[0].sizeBytes;
  }
}

/** Returns the entries that this node's allowlist lacks for its agent to read these paths. */
export async function entriesToRead(paths: readonly string[], root: RootAccess): Promise<string[]> {
  const entries = await Promise.all(paths.map((source) => root.missingEntry({ source, readOnly: true })));
  return [...new Set(entries.filter((entry) => entry !== undefined))];
}
