import { RootAccess } from "../../../../agent/node/root_access.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import type { Deployment } from "./deployment.ts";

/** A command that changes an application, and that root may be running on a node. */
export interface RootCommand extends Pick<Deployment, "io"> {
  options: ClientOptions;
  project: { application: { name: string } };
}

/**
 * Returns an object through which the command directly accesses the agent's data directory on behalf of the
 * application. Returns undefined unless the command runs as root on the node; see {@linkcode isRootOnNode}.
 */
export function rootAccess(
  { project, options, io }: RootCommand,
): RootAccess | undefined {
  return isRootOnNode({ options, io })
    ? new RootAccess(options.dataDir, project.application.name)
    : undefined;
}
