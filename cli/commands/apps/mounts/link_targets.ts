import { posix } from "node:path";
import type { Reach } from "../../../compose/types.ts";
import type { Deployment } from "../deployment.ts";
import { rootAccess } from "./root.ts";

/** Returns a project's reaches. Root also gets the targets of the symbolic links in the paths and devices of its node. */
export async function withLinkTargets(
  deployment: Pick<Deployment, "project" | "options" | "api" | "action" | "io">,
): Promise<readonly Reach[]> {
  const { reaches } = deployment.project;
  const root = rootAccess(deployment);
  return await Promise.all(reaches.map(async (reach) => {
    const path = nodePathOf(reach);
    if (path === undefined) return reach;
    const target = await root?.realPath(path) ?? path;
    return target === path ? reach : { ...reach, targets: [target] };
  }));
}

function nodePathOf({ kind, name }: Reach): string | undefined {
  if (kind === "folder") return posix.resolve("/", name.replace(/:r[ow]$/, ""));
  return kind === "device" && name.startsWith("/") ? posix.resolve(name.split(":")[0]) : undefined;
}
