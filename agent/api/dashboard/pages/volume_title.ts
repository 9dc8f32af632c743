import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";

/**
 * Returns the name under which the user knows a volume. Hypercore generates the names of managed directories,
 * of copies of project files, and of volumes that an image declares. These are shown by their paths.
 */
export function volumeTitle({ name, folder, anonymous, workload, target }: Volume): string {
  if (folder !== "") return folder;
  const [application, replica] = workload.split("/");
  const isGenerated = anonymous || (replica !== undefined && name.startsWith(`${application}.`));
  const path = target || pathIn(name);
  if (!isGenerated || workload === "" || path === undefined) return name;
  return `${path} of ${replica === undefined ? workload : workload.replace(/\.\d+$/, "")}`;
}

/** Like {@linkcode volumeTitle}, for a volume's name. Returns the name if `volumes` lacks the volume. */
export function volumeTitleIn(volumes: readonly Volume[], name: string): string {
  const volume = volumes.find((each) => each.name === name);
  return volume === undefined ? name : volumeTitle(volume);
}

/**
 * Returns the mount path in the name of a replica's volume, for when no node has reported the path. Returns
 * undefined for other names, and for paths with escaped characters. See runtime/volumes/generated_names.ts.
 */
function pathIn(name: string): string | undefined {
  const parts = /\.\.([a-z0-9]+(?:[.-][a-z0-9]+)*)--[a-z0-9]{1,8}$/.exec(name)?.[1];
  return parts && `/${parts.replaceAll(".", "/")}`;
}
