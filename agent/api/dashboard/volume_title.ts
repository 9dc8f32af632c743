import type { Volume } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { withDirectoryPaths } from "../../../runtime/lib/wording/directory_names.ts";

/** Matches a word with a dot, as in each generated name of a volume. Excludes parts of paths, and numbers. */
const DOTTED = /(?<![\w./-])(?![\d.]+(?![\w.-]))[a-z0-9-]+\.[\w.-]*\w/g;
/** Matches a command in a text, and captures it. */
const COMMAND = /(hypercore [^";\n]*)/;
/** Matches the time in the name of a volume that preserves old data. */
const TIMESTAMP = /\d{8}-\d{6}/;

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
  // Further replicas with volumes of their own keep their numbers, so that the titles differ.
  const isNumbered = replica === undefined || /--(?!1$)\d+$/.test(name);
  return `${path} of ${isNumbered ? workload : workload.replace(/\.\d+$/, "")}`;
}

/** Returns the words in a text that may be generated names of volumes. */
export function possibleVolumesIn(text: string): string[] {
  return text.match(DOTTED) ?? [];
}

/**
 * Replaces the generated names of volumes in a text by their titles. A name stays where the user needs it: in a
 * command, before the path of a file, and for old data. Commands accept the path of a managed directory.
 */
export function withVolumeTitles(text: string, volumes: ReadonlyMap<string, Volume>): string {
  const named = possibleVolumesIn(text).flatMap((name) => volumes.get(name) ?? []);
  const paths = Object.fromEntries(
    named.flatMap(({ name, folder }) => folder === "" ? [] : [[name, folder]]),
  );
  const inProse = (prose: string) =>
    prose.replace(DOTTED, (name, at: number) => {
      const volume = volumes.get(name);
      const isNeeded = TIMESTAMP.test(name) || prose.startsWith(":/", at + name.length);
      return volume === undefined || isNeeded ? name : volumeTitle(volume);
    });
  return withDirectoryPaths(text, paths).split(COMMAND)
    .map((part, index) => index % 2 === 0 ? inProse(part) : part).join("");
}

/** Like {@linkcode volumeTitle}, for a volume's name. Returns the name if `volumes` lacks the volume. */
export function volumeTitleIn(volumes: readonly Volume[], name: string): string {
  const volume = volumes.find((each) => each.name === name);
  return volume === undefined ? name : volumeTitle(volume);
}

/**
 * Returns the mount path in the name of a service's volume, for when no node has reported the path. Returns
 * undefined for other names, and for paths with escaped characters. See runtime/volumes/generated_names.ts.
 */
function pathIn(name: string): string | undefined {
  const parts = /\.\.([a-z0-9]+(?:[.-][a-z0-9]+)*)(?:--[a-z0-9]{1,8})?$/.exec(name)?.[1];
  return parts && `/${parts.replaceAll(".", "/")}`;
}
