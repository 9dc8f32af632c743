/** The client's part of the rule that the Compose file at home is the truth. The agent enforces it; see agent/spec/project_home.ts. */

import { existsSync } from "node:fs";
import { relative } from "node:path";
import { create } from "@bufbuild/protobuf";
import { homeProblem } from "../../../../agent/spec/project_home.ts";
import { type ProjectHome, ProjectHomeSchema } from "../../../../proto/gen/hypercore/v1/project_pb.ts";
import { realPath } from "../../../compose/reaches.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment.ts";
import { leftFilesProblem } from "./left_files.ts";
import { isRootOnNode } from "./root.ts";

/** Returns `Application.home` for a deployment or job. Throws {@linkcode CommandError} if the application has its home elsewhere. */
export function planHome(
  { project, known, services, options, action, io, isJob = false }:
    & Pick<Deployment, "project" | "known" | "services" | "options" | "action" | "io">
    & { isJob?: boolean },
): ProjectHome | undefined {
  const isRoot = isRootOnNode({ options, io });
  const home = isRoot && options.inPlace !== false ? describe(project) : undefined;
  const problem = known.folders && homeProblem(known.folders, {
    application: project.application.name,
    isRoot,
    from: home && { ...home, nodeId: known.nodeId },
    services: project.application.services,
    only: services,
    isJob,
    choices: options.mountData ?? [],
    isDeployed: known.isDeployed,
    exists: existsSync,
  });
  const reason = problem ?? (home && leftFilesProblem({ project, known, options }));
  if (reason !== undefined) throw new CommandError(printable(`${action}: ${reason}`, Infinity));
  return home;
}

function describe({ folder, ownsFolder, readPaths, localMounts }: ComposeApplication): ProjectHome {
  if (!ownsFolder) return create(ProjectHomeSchema);
  const { ino, birthtime } = Deno.statSync(folder);
  const repositories = localMounts.map(({ path }) => `${path}/.git`).filter((path) => existsSync(path));
  const paths = [...readPaths, ...repositories].flatMap((path) => [path, realPath(path)]);
  return create(ProjectHomeSchema, {
    folder,
    // A file system gives the number of a deleted folder to the next one.
    fileId: birthtime === null ? "" : `${ino}-${birthtime.getTime()}`,
    readPaths: [...new Set(paths.map((path) => relative(folder, path)))].sort(),
  });
}
