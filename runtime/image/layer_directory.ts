import { dirname } from "node:path";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import { RuntimeError } from "../lib/errors.ts";
import { runCommand } from "../lib/command.ts";
import { snapshotLayers } from "../oci/rootfs.ts";
import { syncDirectory, syncTree } from "../lib/files.ts";

const TIMEOUT_MS = 30 * 60_000;
/** Shell script that hashes the names of everything in the directory $1, and the sizes and times of regular files. */
const FINGERPRINT = `find "$1" -type f -printf '%P %s %T@\\0' -o -printf '%P %y\\0' | sort -z | sha256sum`;

/**
 * Returns the directory with the files of a snapshot's topmost layer. Returns undefined if the snapshotter has no such directories, or
 * if this process cannot see them.
 */
export async function layerDirectory(mounts: readonly Mount[]): Promise<string | undefined> {
  const dir = snapshotLayers(mounts)?.[0];
  return dir !== undefined && await Deno.stat(dir).then(() => true, () => false) ? dir : undefined;
}

/** Syncs a layer's files and its place among the snapshots to the disk. containerd syncs only its own records. */
export async function syncLayer(dir: string, signal?: AbortSignal): Promise<void> {
  await syncTree(dir, signal);
  await syncLayerName(dir);
}

/** Syncs the names of a layer's directory, such as `snapshots/7/fs`, to the disk. */
export async function syncLayerName(dir: string): Promise<void> {
  await Promise.all([dirname(dir), dirname(dirname(dir))].map(syncDirectory));
}

/** Returns a hash that changes if a file of a layer is lost, truncated or written to. Does not read the files' content. */
export async function fingerprintOf(dir: string, signal?: AbortSignal): Promise<string> {
  return (await run(dir, { program: "sh", args: ["-c", FINGERPRINT, "sh", dir], signal })).slice(0, 64);
}

/** Replaces the files of a damaged layer with those of an intact copy. Processes keep the files that they have open. */
export async function restoreLayer(
  dir: string,
  { from, signal }: { from: string; signal?: AbortSignal },
): Promise<void> {
  const args = ["--archive", "--link", "--remove-destination", "--no-target-directory", "--", from, dir];
  await run(dir, { program: "cp", args, signal });
}

async function run(
  dir: string,
  command: { program: string; args: readonly string[]; signal?: AbortSignal },
): Promise<string> {
  const { code, stdout, stderr } = await runCommand({ ...command, timeoutMs: TIMEOUT_MS });
  if (code !== 0) throw new RuntimeError("failed", `Cannot use layer "${dir}": ${stderr.trim()}`);
  return stdout;
}
