import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";

/**
 * Returns the name under which the user knows a volume. Hypercore generates the names of managed directories,
 * of copies of project files, and of volumes that an image declares. These are shown by their paths.
 */
export function volumeTitle({ name, folder, anonymous, workload, target }: Volume): string {
  if (folder !== "") return folder;
  const [application, replica] = workload.split("/");
  const isGenerated = anonymous || (replica !== undefined && name.startsWith(`${application}.`));
  if (!isGenerated || target === "") return name;
  return `${target} of ${replica === undefined ? workload : workload.replace(/\.\d+$/, "")}`;
}

/** Like {@linkcode volumeTitle}, for a volume's name. Returns the name if `volumes` lacks the volume. */
export function volumeTitleIn(volumes: readonly Volume[], name: string): string {
  const volume = volumes.find((each) => each.name === name);
  return volume === undefined ? name : volumeTitle(volume);
}
