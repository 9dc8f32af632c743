import { resolve } from "node:path";
import { isWithin } from "../../../agent/spec/mounts.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { realPath } from "../../compose/reaches.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";

/** No name of a volume has this form. */
const PATH = /^[./]/;

/**
 * Returns the name of a volume that the user has given by that name, or by the path of its covered folder. Throws
 * {@linkcode CommandError} for any other path, also for one within such a folder, since commands act on whole volumes.
 */
export async function findVolume(
  text: string,
  { options, io }: { options: ClientOptions; io: Io },
): Promise<string> {
  if (!PATH.test(text)) return text;
  const api = connectApi(options, io);
  const action = `Cannot find the volume of "${printable(text)}"`;
  const refuse = (reason: string) => new CommandError(printable(`${action}: ${reason}`, Infinity));
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const path = realPath(resolve(io.cwd(), text));
  const found = volumes.filter(({ folder }) => folder !== "" && isWithin(path, folder));
  // A name is listed again for the backups of a former volume.
  const names = [...new Set(found.map(({ name }) => name))];
  if (names.length === 0) throw refuse('it is no covered folder; "hypercore volume list" shows the names');
  if (names.length > 1) throw refuse(`it is in ${names.join(" and ")}; name one of these`);
  const [{ name, folder }] = found;
  if (folder === path) return name;
  throw refuse(
    `it is an ordinary path in the covered folder ${folder}; name that folder to act on all of it`,
  );
}
