/**
 * Safety checks for `up` without `--from-docker` on a machine that has Docker. The application must not start
 * empty while Docker has its data (notice.ts), write to the same files as a container of Docker (writers.ts),
 * or convert a directory that Docker's other projects use (../other_projects.ts).
 */

import type { Deployment } from "../../apps/deployment/deployment.ts";
import type { DockerPlanner } from "../../apps/steps/plan.ts";
import { hasDockerBlock, removeUnneededDockerBlock } from "../../apps/docker_engine/docker_block.ts";
import { DockerEngine } from "../../apps/docker_engine/engine.ts";
import { confirmFormerVersions } from "../../apps/docker_engine/versions.ts";
import { noticeDockerData } from "./notice.ts";
import { pathsInDocker } from "../other_projects.ts";
import { blockDocker, planDockerBlock } from "./writers.ts";

export { dockerShares } from "../../apps/docker_engine/shares.ts";
export { refuseDockerWriters } from "./writers.ts";

/** This machine's Docker, as a deployment without `--from-docker` sees it. */
interface LocalDocker extends DockerPlanner<undefined> {
  /**
   * Keeps Docker from starting the project, if its services write to host paths. If the application was never
   * created, disposing of the result lets Docker start the project again, unless Docker would then open
   * outdated data.
   */
  blockProject(): Promise<AsyncDisposable | undefined>;
}

/**
 * Throws `CommandError` if a container of Docker writes to the project's host paths. Must be called before
 * planning, which replaces bind mounts with volumes.
 */
export async function inspectDocker(deployment: Deployment): Promise<LocalDocker> {
  const { project: { application: { name } }, known, options, isInPlace, io } = deployment;
  const written = isInPlace ? await planDockerBlock(deployment) : [];
  let hasWarned = false;
  return {
    pathsInUse: () => pathsInDocker(deployment),
    hasWarnedOfData: () => hasWarned,
    async planData() {
      // With --no-from-docker, the user has chosen to start without Docker's data.
      const engine = options.fromDocker === undefined ? DockerEngine.find(io) : undefined;
      hasWarned = engine !== undefined && await noticeDockerData(deployment, engine);
      return undefined;
    },
    async blockProject() {
      if (written.length === 0) return undefined;
      // If the deployment is rejected, let Docker start the project again only if this deployment is the one
      // that has blocked it. If an earlier deployment has blocked it, it stays blocked.
      const hasRun = known.isDeployed || await hasDockerBlock(name, io);
      if (!hasRun) await confirmFormerVersions(deployment);
      await blockDocker(written, deployment);
      return { [Symbol.asyncDispose]: () => removeUnneededDockerBlock(name, { ...deployment, hasRun }) };
    },
  };
}
