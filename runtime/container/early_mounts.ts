import { posix } from "node:path";
import type { ContainerSpec } from "../engine.ts";
import type { SpecMount } from "../oci/spec.ts";
import { isDirectoryMount, mountsOf } from "../volumes/container_mounts.ts";
import type { UnpackedImage } from "./context.ts";

/** One of the files that each container mounts in /etc. */
const HOSTS = "/etc/hosts";

/**
 * Mounts of a standby's task. They are made while another container or rsync still changes the volumes, and they refer to
 * directories, not to paths. The task may therefore only be started if the paths still lead to the same directories.
 */
export class EarlyMounts {
  readonly #directories: string;
  #task: { pid: number; paths: string } | undefined;

  private constructor(readonly mounts: readonly SpecMount[], directories: string) {
    this.#directories = directories;
  }

  /**
   * Records the directories of a container's mounts. Returns undefined if its working directory or a mount point is inside one of
   * them: the runtime would create it there, and the current writer could replace it before the start.
   */
  static async of(
    mounts: readonly SpecMount[],
    { spec, image }: { spec: ContainerSpec; image: UnpackedImage["config"] },
  ): Promise<EarlyMounts | undefined> {
    const paths = [
      ...mounts.map(({ destination }) => destination),
      ...(spec.files ?? []).map(({ target }) => target),
      HOSTS,
      spec.process?.workingDir || image.WorkingDir || "/",
    ].map((path) => posix.resolve("/", path));
    const isNested = mounts.filter(isDirectoryMount)
      .some(({ destination }) =>
        paths.some((path) => path.startsWith(`${posix.resolve("/", destination)}/`))
      );
    return isNested ? undefined : new EarlyMounts(mounts, await directoriesOf(mounts));
  }

  /** Records the mount points and the working directory of the created task, whose init process is `pid`. */
  async watch(pid: number): Promise<void> {
    this.#task = { pid, paths: await pathsOf(pid) };
  }

  /**
   * Checks that the task still exists and has the directories of `current`, the mounts that a new task would get. Returns the OCI
   * spec with their paths, which differ after a move. Throws the reason otherwise.
   */
  async confirm(
    spec: Record<string, unknown>,
    current: readonly SpecMount[],
  ): Promise<Record<string, unknown>> {
    const { pid, paths } = this.#task!;
    if (await directoriesOf(current) !== this.#directories) throw new Error("a directory was replaced");
    // Symbolic links of the image can lead into a volume, which `of` does not see.
    if (await pathsOf(pid) !== paths) throw new Error("a mount point was moved or removed");
    const sources = new Map(this.mounts.map(({ source }, at) => [source, current[at].source]));
    const mounts = mountsOf(spec).map((mount) => ({
      ...mount,
      source: sources.get(mount.source) ?? mount.source,
    }));
    return { ...spec, mounts };
  }
}

/** Returns a text with the target, device and inode of each mounted directory. */
async function directoriesOf(mounts: readonly SpecMount[]): Promise<string> {
  const directories = mounts.filter(isDirectoryMount).map(async ({ source, destination }) => {
    const { dev, ino } = await Deno.stat(source);
    return [destination, dev, ino];
  });
  return JSON.stringify(await Promise.all(directories));
}

/** Returns a text with the mount points and the working directory of a process. Throws if it has ended. */
async function pathsOf(pid: number): Promise<string> {
  const lines = (await Deno.readTextFile(`/proc/${pid}/mountinfo`)).split("\n");
  return JSON.stringify([
    await Deno.readLink(`/proc/${pid}/cwd`),
    ...lines.map((line) => line.split(" ")[4]),
  ]);
}
