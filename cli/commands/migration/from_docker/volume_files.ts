/** The sizes of Docker's volumes, and the owners of their files. */

import type { IdMaps } from "../../../../agent/node/root_access.ts";
import { CommandError } from "../../../exit.ts";
import { diskUsage } from "../../apps/mounts/disks.ts";
import type { DockerVolume } from "../../apps/docker_engine/engine.ts";

/**
 * Returns the ID mappings of a Docker engine with `userns-remap`, or undefined if the ranges are unknown.
 * Such an engine's `rootDir` ends with the first mapped uid and gid. `subuid` and `subgid` are the contents
 * of /etc/subuid and /etc/subgid.
 */
export function idMapsOf(
  rootDir: string,
  { subuid, subgid }: { subuid: string; subgid: string },
): IdMaps | undefined {
  const [, firstUid, firstGid] = /\/(\d+)\.(\d+)$/.exec(rootDir) ?? [];
  const [uid, gid] = [mapOf(subuid, firstUid), mapOf(subgid, firstGid)];
  return uid.length === 0 || gid.length === 0 ? undefined : { uid, gid };
}

function mapOf(text: string, first: string | undefined): IdMaps["uid"] {
  const ranges = text.split("\n").map((line) => line.trim().split(":"));
  const owner = ranges.find(([, start]) => start !== undefined && start === first)?.[0];
  let inside = 0;
  return ranges.filter(([name]) => name === owner).map(([, start, count]) => {
    inside += Number(count);
    return { inside: inside - Number(count), outside: Number(start), size: Number(count) };
  });
}

/**
 * Returns the disk usage of a Docker volume, in bytes. Throws {@linkcode CommandError} if this user cannot
 * read the volume.
 */
export async function sizeOf({ Name, Mountpoint }: DockerVolume): Promise<number> {
  try {
    await Array.fromAsync(Deno.readDir(Mountpoint));
  } catch (error) {
    throw new CommandError(
      error instanceof Deno.errors.NotFound
        ? `this machine has no directory ${Mountpoint} of the volume ${Name}; run this command on the machine of Docker's engine`
        : `the directory ${Mountpoint} of the volume ${Name} cannot be read; run this command as root`,
    );
  }
  return await diskUsage(Mountpoint);
}
