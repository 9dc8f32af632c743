import { helperEnvironment } from "../lib/command.ts";
import { findProgram } from "../lib/programs.ts";
import { reasonOf } from "../lib/errors.ts";
import { DAEMON_PROGRAM } from "./daemon.ts";

/** TCP ports on which mirrors listen, one per copy. */
export const MIRROR_PORTS = { first: 7700, last: 7899 };
/** Programs that copies need, with their packages. The daemon is in the first in Debian 12, and in the second in 13. */
const PROGRAMS = { [DAEMON_PROGRAM]: "qemu-system-common qemu-utils", mke2fs: "e2fsprogs", bash: "bash" };
/** Devices that copies need, with their kernel modules. */
const DEVICES = { "/dev/fuse": "fuse", "/dev/loop-control": "loop" };

/** Returns which program or device this machine lacks for mirrors, with a remedy; undefined if none. Needs root. `dirs` is the search path. */
export async function missingForCopies(
  dirs = helperEnvironment().PATH.split(":"),
): Promise<string | undefined> {
  for (const [program, name] of Object.entries(PROGRAMS)) {
    if (findProgram(program, dirs) === undefined) {
      return `${program} is missing (Debian: apt-get install ${name})`;
    }
  }
  for (const [device, module] of Object.entries(DEVICES)) {
    try {
      (await Deno.open(device, { read: true, write: true })).close();
    } catch (error) {
      return `${device} is unusable (${reasonOf(error).split(" (")[0]}); try \`modprobe ${module}\``;
    }
  }
}
