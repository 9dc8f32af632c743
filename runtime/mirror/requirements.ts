import { helperEnvironment, runCommand } from "../lib/command.ts";
import { findProgram } from "../lib/programs.ts";
import { reasonOf } from "../lib/errors.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import { DAEMON_PROGRAM } from "./daemon.ts";

/** The range of TCP ports that firewalls must open for mirrors. */
export const MIRROR_PORTS = { first: 7700, last: 7899 };
/**
 * Ports that mirrors leave free, because they are the default ports of popular servers: Homebox, many games,
 * Gradio, Radarr, and LiveKit (two ports).
 */
const LEFT_TO_WORKLOADS = [7745, 7777, 7860, 7878, 7880, 7881];
/** TCP ports on which mirrors listen, one per copy, in ascending order. */
export const EXPORT_PORTS: readonly number[] = Array.from(
  { length: MIRROR_PORTS.last - MIRROR_PORTS.first + 1 },
  (_, index) => MIRROR_PORTS.first + index,
).filter((port) => !LEFT_TO_WORKLOADS.includes(port));
/**
 * Programs that mirrored volumes need, with their Debian packages. The storage daemon is in
 * qemu-system-common in Debian 12, and in qemu-utils in Debian 13.
 */
const PROGRAMS = { [DAEMON_PROGRAM]: "qemu-system-common qemu-utils", mke2fs: "e2fsprogs", bash: "bash" };
/** Devices that mirrored volumes need, with their kernel modules. */
const DEVICES = { "/dev/fuse": "fuse", "/dev/loop-control": "loop" };
const TRIAL_TIMEOUT_MS = 30_000;

/**
 * Returns a message with a remedy if QEMU's storage daemon cannot export a `quorum` node through FUSE, and otherwise
 * undefined. Both features can be left out of a build, and its schema lists `quorum` regardless. Needs root.
 * Throws if the trial cannot be run.
 */
export async function tryDaemon(
  program = findProgram(DAEMON_PROGRAM, helperEnvironment().PATH.split(":")) ?? DAEMON_PROGRAM,
): Promise<string | undefined> {
  const node = {
    driver: "quorum",
    "node-name": "trial",
    "vote-threshold": 1,
    children: [{ driver: "null-co" }],
  };
  // Any regular file serves as the mount point, because the mount exists only in the trial's own namespace.
  const file = { type: "fuse", id: "trial", "node-name": "trial", mountpoint: program, "allow-other": "off" };
  const { code, stderr } = await runCommand({
    program: "unshare",
    args: [
      ...["--mount", program, "--blockdev", JSON.stringify(node), "--export", JSON.stringify(file)],
      ...["--chardev", "stdio,id=qmp", "--monitor", "chardev=qmp"],
    ],
    stdin: '{"execute":"qmp_capabilities"}\n{"execute":"quit"}\n',
    timeoutMs: TRIAL_TIMEOUT_MS,
  });
  if (code === 0) return undefined;
  const reason = stderr.trim().split("\n").at(-1)!.replace(/^.*\}: /, "") || `exit code ${code}`;
  return `${DAEMON_PROGRAM} fails a trial (${reason}); install a QEMU that has FUSE exports and the driver quorum`;
}

/**
 * Returns a message with a remedy if this machine lacks a program or device for mirrors, and otherwise
 * undefined. Needs root. `dirs` is the search path for programs.
 */
export async function missingForCopies(
  dirs = helperEnvironment().PATH.split(":"),
): Promise<string | undefined> {
  for (const [program, name] of Object.entries(PROGRAMS)) {
    if (findProgram(program, dirs) === undefined) {
      return `${program} is missing (Debian: ${commandLine`apt-get install ${name.split(" ")}`})`;
    }
  }
  for (const [device, module] of Object.entries(DEVICES)) {
    try {
      (await Deno.open(device, { read: true, write: true })).close();
    } catch (error) {
      return `${device} is unusable (${
        reasonOf(error).split(" (")[0]
      }); try \`${commandLine`modprobe ${module}`}\``;
    }
  }
}
