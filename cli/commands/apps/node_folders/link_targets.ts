import { posix } from "node:path";
import { Code, ConnectError } from "@connectrpc/connect";
import { NodeFolderService } from "../../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import type { Reach } from "../../../compose/types.ts";
import type { Deployment } from "../deployment.ts";
import { rootAccess } from "../mounts/root.ts";

/**
 * Returns a project's reaches, with the targets of the symbolic links in the paths of nodes. A node tells only those that the
 * application may mount. Root also sees the others on its own node, and those of devices.
 */
export async function withLinkTargets(
  deployment: Pick<Deployment, "project" | "options" | "api" | "action" | "io">,
): Promise<readonly Reach[]> {
  const { project: { reaches, application }, api, action } = deployment;
  const paths = [...new Set(reaches.flatMap((reach) => nodePathOf(reach) ?? []))];
  if (paths.length === 0) return reaches;
  const request = { sources: paths.map((path) => ({ path })), application: application.name };
  // A token that may not ask cannot use these paths either.
  const { nodes } = await api.client(NodeFolderService).survey(request).catch((error) =>
    ConnectError.from(error).code === Code.PermissionDenied ? { nodes: [] } : api.failure(action)(error)
  );
  const root = rootAccess(deployment);
  return await Promise.all(reaches.map(async (reach) => {
    const path = nodePathOf(reach);
    if (path === undefined) return reach;
    const found = [
      await root?.realPath(path) ?? "",
      ...nodes.map(({ sources }) => sources[paths.indexOf(path)].realPath),
    ];
    const targets = [...new Set(found)].filter((each) => each !== "" && each !== path);
    return targets.length === 0 ? reach : { ...reach, targets };
  }));
}

function nodePathOf({ kind, name }: Reach): string | undefined {
  if (kind === "folder") return posix.resolve("/", name.replace(/:r[ow]$/, ""));
  return kind === "device" && name.startsWith("/") ? posix.resolve(name.split(":")[0]) : undefined;
}
