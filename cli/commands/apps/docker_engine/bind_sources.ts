import { realPath } from "../../../compose/external_access.ts";
import type { Io } from "../../../io.ts";
import type { ProjectKey } from "../../../current_project/stored_consent.ts";
import { DockerEngine } from "./engine.ts";
import { projectsNamed, projectsOf } from "./project.ts";

/**
 * Returns the host paths that a project mounts in Docker. They show what `~` meant there, which depends on
 * whether `sudo` was used.
 */
export async function bindSourcesInDocker({ application, folder }: ProjectKey, io: Io): Promise<string[]> {
  // If Docker does not respond, the migration reports the reason later.
  const docker = await DockerEngine.find(io)?.state().catch(() => undefined);
  if (docker === undefined) return [];
  const containers = projectsNamed(application.name, { projects: projectsOf(docker), folders: [folder] })
    .flatMap(({ containers }) => containers);
  return containers.flatMap(({ Mounts }) => Mounts).filter(({ Type }) => Type === "bind")
    .map(({ Source }) => realPath(Source));
}
