import type { Deployment } from "../apps/deployment/deployment.ts";

/**
 * Returns the paths that Docker Compose may have recorded as the project directory. There can be two, because
 * Compose does not resolve symbolic links.
 */
export function projectDirectories(
  { project: { folder }, io }: Pick<Deployment, "io"> & { project: { folder: string } },
): string[] {
  const shell = io.env("PWD");
  return shell !== undefined && io.cwd() === folder ? [folder, shell] : [folder];
}
