import { helperEnvironment } from "../lib/command.ts";
import { findProgram } from "../lib/programs.ts";
import { reasonOf } from "../lib/errors.ts";
import { DAEMON_PROGRAM } from "./daemon.ts";

/** The range of TCP ports that firewalls must open for mirrors. */
export const MIRROR_PORTS = { first: 7700, last: 7899 };
/** Default ports of widespread servers, which mirrors leave to them: Homebox, many games, Gradio, Radarr, and two of LiveKit. */
const LEFT_TO_WORKLOADS = [7745, 7777, 7860, 7878, 7880, 7881];
/** TCP ports on which mirrors listen, one per copy, in ascending order. */
export const EXPORT_PORTS: readonly number[] = Array.from(
  { length: MIRROR_PORTS.last - MIRROR_PORTS.first + 1 },
  (_, index) => MIRROR_PORTS.first + index,
).filter((port) => !LEFT_TO_WORKLOADS.includes(port));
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
