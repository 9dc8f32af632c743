import { allDone } from "../lib/async.ts";
import { cannot } from "../lib/errors.ts";
import { type LayerAccess, readLayeredFile } from "./layered_fs.ts";
import type { UserFiles } from "./user.ts";

/** A mount returned by containerd's snapshotters. */
export interface SnapshotMount {
  type: string;
  source: string;
  options: readonly string[];
}

/**
 * Returns the directories of a snapshot's layers, topmost first. Returns undefined if the snapshot does not consist of directories,
 * but for example of a block device.
 */
export function snapshotLayers(mounts: readonly SnapshotMount[]): string[] | undefined {
  if (mounts.length !== 1) return undefined;
  const [{ type, source, options }] = mounts;
  if (type === "bind" || options.includes("bind") || options.includes("rbind")) return [source];
  if (type !== "overlay") return undefined;
  const option = (name: string) =>
    options.find((option) => option.startsWith(`${name}=`))?.slice(name.length + 1);
  const upper = option("upperdir");
  const lower = option("lowerdir");
  if (lower === undefined) return undefined;
  return [...upper ? [upper] : [], ...lower.split(":")];
}

/**
 * Returns the contents of /etc/passwd and /etc/group in a snapshot; empty for missing files.
 *
 * If the snapshot does not consist of directories, its files cannot be read. In this case, throws `precondition` if `isNeeded` is
 * set, and otherwise returns empty contents.
 */
export async function readUserFiles(
  mounts: readonly SnapshotMount[],
  options: { isNeeded: boolean; layerFiles: LayerAccess },
): Promise<UserFiles> {
  const layers = snapshotLayers(mounts);
  if (layers === undefined) {
    if (!options.isNeeded) return { passwd: "", group: "" };
    const reason = `snapshots of type "${mounts[0]?.type ?? "none"}" cannot be inspected; ` +
      "give the user by number";
    throw cannot("read users of the image", "precondition", reason);
  }
  const read = (path: string) => readLayeredFile(layers, path, options.layerFiles);
  const [passwd, group] = await allDone([read("/etc/passwd"), read("/etc/group")]);
  return { passwd: passwd ?? "", group: group ?? "" };
}

/** Reports whether a user or group is given by name, and thus can be resolved only with /etc/passwd or /etc/group. */
export function needsUserFiles(user: string): boolean {
  return !/^(\d*)(:\d+)?$/.test(user);
}
