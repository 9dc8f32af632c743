import { SHARE_TYPES } from "../../../../runtime/volumes/share_address.ts";
import type { DriverOptions } from "../../../compose/service/shares.ts";
import type { Io } from "../../../io.ts";
import { dataRoot, DockerEngine } from "./engine.ts";

/**
 * Returns the volumes with these names that are NFS or CIFS shares in this machine's Docker. If Docker does not
 * respond, reads the definitions from Docker's data directory, which only root can do.
 */
export async function dockerShares(
  names: readonly string[],
  io: Io,
): Promise<{ name: string; options: DriverOptions }[]> {
  const inspected = await DockerEngine.find(io)?.inspect("volume", names).catch(() => undefined);
  const volumes = inspected?.filter(({ Driver }) => Driver === "local")
    .map(({ Name, Options }) => ({ name: Name, options: Options ?? {} as DriverOptions })) ??
    names.map((name) => ({ name, options: storedOptions(name, io) }));
  return volumes.filter(({ options }) => SHARE_TYPES.includes(options.type ?? ""));
}

function storedOptions(name: string, io: Io): DriverOptions {
  try {
    const stored = JSON.parse(io.readTextFile(`${dataRoot(io)}/volumes/${name}/opts.json`));
    return { type: stored.MountType, device: stored.MountDevice, o: stored.MountOpts };
  } catch {
    return {}; // opts.json exists only for a volume that has driver options
  }
}
