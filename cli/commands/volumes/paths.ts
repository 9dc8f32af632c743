import { resolve } from "node:path";
import type { DirectoryPaths } from "../../../runtime/lib/wording/directory_names.ts";
import { type Volume, VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { enteredDirectory, managedDirectories } from "../../compose/managed_directories.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";

/** Matches arguments that are paths. A volume name never begins with a dot or a slash. */
const PATH = /^[./]/;

/** A path at or below a managed directory. */
export interface ManagedPath {
  volume: string;
  /** Absolute path of the managed directory. */
  directory: string;
  /** The path relative to the managed directory. Empty if the path is the managed directory itself. */
  rest: string;
}

/**
 * Resolves an argument that is a volume name, or the path of a managed directory, to a volume name. Throws
 * {@linkcode CommandError} for any other path, even one inside a managed directory, because commands act on
 * whole volumes.
 */
export async function findVolume(
  text: string,
  { options, io }: { options: ClientOptions; io: Io },
): Promise<string> {
  if (!PATH.test(text)) return text;
  const action = `Cannot find the volume of "${printable(text)}"`;
  const { volume, directory, rest } = await findManagedPath(text, { action, options, io });
  if (rest === "") return volume;
  const reason = `it is inside the managed directory ${directory}. Name that directory to act on all of it`;
  throw new CommandError(printable(`${action}: ${reason}`, Infinity));
}

/**
 * Finds the managed directory that contains a host path. The path need not exist, and the directory may be unavailable or on another
 * node. Throws {@linkcode CommandError}, whose message begins with `action`.
 */
export async function findManagedPath(
  text: string,
  { action, options, io }: { action: string; options: ClientOptions; io: Io },
): Promise<ManagedPath> {
  const api = connectApi(options, io);
  const reject = (reason: string) => new CommandError(printable(`${action}: ${reason}`, Infinity));
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const directories = Object.entries(directoryPaths(volumes)).map(([volume, path]) => ({ volume, path }));
  const absolute = resolve(io.cwd(), text);
  const entered = enteredDirectory(absolute, directories);
  if (entered === undefined) {
    throw reject(`${absolute} is not in a managed directory. "hypercore volume list" shows all volumes`);
  }
  const { path: directory, rest } = entered;
  // Applications with different home nodes can use the same path. Prefer the volume that is mounted on this
  // machine.
  const candidates = directories.filter(({ path }) => path === directory).map(({ volume }) => volume);
  const mounted = managedDirectories().find(({ path }) => path === directory);
  const local = candidates.filter((volume) => volume.split(".")[0] === mounted?.application);
  const names = local.length > 0 ? local : candidates;
  if (names.length > 1) {
    throw reject(`several nodes have ${directory}. Name one of the volumes ${names.join(" and ")}`);
  }
  return { volume: names[0], directory, rest };
}

/** Returns the managed directory path of each volume that has one, by volume name. */
export function directoryPaths(volumes: readonly Pick<Volume, "name" | "folder">[]): DirectoryPaths {
  return Object.fromEntries(
    volumes.filter(({ folder }) => folder !== "").map(({ name, folder }) => [name, folder]),
  );
}
