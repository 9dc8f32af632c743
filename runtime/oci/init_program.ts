import { RuntimeError } from "../lib/errors.ts";

/**
 * Path at which the init program is mounted in containers. /dev is a tmpfs, so the mount point adds no file to the container's
 * layer.
 */
export const INIT_PATH = "/dev/init";

/** Paths of statically linked init programs: Debian's packages catatonit and tini, Docker, Podman. */
const PROGRAMS = [
  "/usr/bin/catatonit",
  "/usr/bin/tini-static",
  "/usr/bin/docker-init",
  "/usr/libexec/docker/docker-init",
  "/usr/libexec/podman/catatonit",
];

/** Returns the path of this machine's init program for containers. Throws `precondition` if there is none. */
export async function findInitProgram(): Promise<string> {
  for (const path of PROGRAMS) {
    const info = await Deno.stat(path).catch(() => undefined); // not installed
    if (info?.isFile) return path;
  }
  throw new RuntimeError(
    "precondition",
    "Cannot add an init process: this node has neither catatonit nor tini (apt-get install catatonit)",
  );
}
