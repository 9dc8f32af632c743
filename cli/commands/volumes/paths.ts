/** Lets the user name a volume by the path whose place it has taken: `./data` or `/srv/uploads`. */

import { dirname, resolve } from "node:path";
import { locationText } from "../../../agent/scheduling/apps/origins/mount_rules.ts";
import { isFolderVolume } from "../../../agent/spec/mount_sources.ts";
import type { VolumePart } from "../../../agent/spec/volume_parts.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { foldersInPlace } from "../../compose/in_place.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";
import { locationOf } from "../apps/mount_sources.ts";
import { outlineOfFiles } from "../project.ts";

/** No name of a volume has this form. */
const PATH = /^[./]/;

interface Lookup {
  options: ClientOptions;
  io: Io;
}

/**
 * Returns where the data of a path is, with the `others` in its volume. Any other text is the name of a whole volume. Throws
 * {@linkcode CommandError} for a path that is in no volume, or in several.
 */
export async function findPart(text: string, lookup: Lookup): Promise<VolumePart & { others: string[] }> {
  if (!PATH.test(text)) return { volume: text, subpath: "", others: [] };
  const api = connectApi(lookup.options, lookup.io);
  const action = `Cannot find the volume of "${printable(text)}"`;
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  // A name is listed again for the backups of a former volume.
  const all = [...new Map(volumes.map(({ name, paths }) => [name, paths])).values()].flat();
  const path = resolve(lookup.io.cwd(), text);
  let found = all.filter((each) => each.path === path);
  for (const folder of [lookup.io.cwd(), dirname(path)]) {
    if (found.length > 0) break;
    const known = await inProject(path, { ...lookup, folder });
    if (known === undefined) continue;
    found = all.filter((each) => isFolderVolume(each.volume, known.application) && each.path === known.path);
  }
  if (found.length !== 1) {
    const reason = found.length === 0
      ? 'no volume has taken the place of exactly this path; "hypercore volume list" shows the names'
      : `it is in ${found.map(({ volume }) => volume).join(" and ")}; name one of these`;
    throw new CommandError(`${action}: ${reason}`);
  }
  const [{ volume, subpath }] = found;
  const others = all.filter((each) => each.volume === volume && each.subpath !== subpath);
  return { volume, subpath, others: others.map(({ path, subpath }) => path || subpath) };
}

/** Like {@linkcode findPart}, for a command that changes a whole volume. Returns its name, and refuses a path that shares it. */
export async function wholeVolume(
  text: string,
  { verb, ...lookup }: Lookup & { verb: string },
): Promise<string> {
  const { volume, others } = await findPart(text, lookup);
  if (others.length === 0) return volume;
  throw new CommandError(printable(
    `Cannot ${verb} "${text}" alone: it shares a volume with ${
      others.join(", ")
    }; to ${verb} all of them, name ${volume}`,
    Infinity,
  ));
}

/** Returns the project at or around `folder`, and an absolute path as that knows it; undefined without a project. */
async function inProject(
  path: string,
  { folder, options, io }: Lookup & { folder: string },
): Promise<{ application: string; path: string } | undefined> {
  const project = await outlineOfFiles({ options, io: { ...io, cwd: () => folder } });
  if (project?.folder === undefined) return undefined;
  const location = locationOf(path, { folder: project.folder, inPlace: foldersInPlace() });
  return { application: project.name, path: locationText(location) };
}
