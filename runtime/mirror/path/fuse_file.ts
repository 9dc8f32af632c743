import { existsSync } from "node:fs";
import { basename } from "node:path";
import { removeAll } from "../../lib/files.ts";
import { readMounts } from "../../lib/mounts.ts";
import { run } from "../context.ts";

/** Mount point of the file system fusectl. */
const CONNECTIONS = "/sys/fs/fuse/connections";

/**
 * Returns the path of the second FUSE file with a volume's blocks, which is used for I/O that bypasses the
 * loop device. `dir` is the volume copy's directory.
 */
export function sideFile(dir: string): string {
  return `${dir}/side`;
}

/**
 * Creates a mount point, and returns the daemon option that exports a block node there through FUSE. With
 * `writethrough`, each write has the flag FUA (force unit access).
 */
export async function createFuseFile(
  path: string,
  { node, writethrough = false }: { node: string; writethrough?: boolean },
): Promise<[name: string, properties: object]> {
  await Deno.writeFile(path, new Uint8Array(), { mode: 0o600 });
  return ["export", {
    type: "fuse",
    id: basename(path),
    "node-name": node,
    mountpoint: path,
    writable: true,
    writethrough,
    "allow-other": "off",
  }];
}

/**
 * Limits the number of direct reads and writes that the kernel sends at a time to the daemon behind the FUSE
 * file `path`. Throws if the fusectl file system is unusable.
 */
export async function limitRequests(
  path: string,
  { count, signal }: { count: number; signal: AbortSignal },
): Promise<void> {
  const [, minor] = readMounts().findLast((mount) => mount.path === path)!.device.split(":");
  const setting = `${CONNECTIONS}/${minor}/max_background`;
  // Call statfs before setting `max_background`. It waits until the FUSE handshake has finished, in which the
  // daemon could otherwise overwrite the setting. Unlike other calls, statfs cannot block on a mirror.
  const script =
    'stat --file-system -- "$0" && echo "$2" >"$1" && read -r found <"$1" && [ "$found" = "$2" ]';
  const command = existsSync(setting)
    ? ["sh", "-c", script]
    : ["unshare", "--mount", "sh", "-c", `mount -t fusectl none ${CONNECTIONS} && ${script}`];
  await run([...command, path, setting, String(count)], { signal });
}

/** Unmounts and deletes a FUSE file, if it exists. */
export async function removeFuseFile(path: string): Promise<void> {
  if (readMounts().some((mount) => mount.path === path)) await detach(path);
  await removeAll(path);
}

/** Unmounts a path without accessing it, even if it is in use. */
export function detach(path: string, signal?: AbortSignal): Promise<void> {
  return run(["umount", "--lazy", "--no-canonicalize", "--internal-only", "--", path], { signal });
}
