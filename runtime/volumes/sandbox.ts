import { resolve } from "node:path";
import type { ForeignFile } from "../files/foreign_trees.ts";
import { helperEnvironment, signalProcess } from "../lib/command.ts";
import { WITHOUT_GROUPS, WITHOUT_SETUID } from "./set_id_guard.ts";

/** Size of the sandbox's own root directory, in which restic keeps its temporary files. It is memory, taken only when it is used. */
const ROOT_SIZE = "512m";

/** Path at which a program finds {@linkcode Access.opened}. */
export const OPENED_DIRECTORY = "/opened";

/**
 * Capabilities with which a program can read and create all kinds of files. Not CAP_DAC_READ_SEARCH, with which it could open any
 * file of the same disk by a handle.
 */
const CAPABILITIES = "-all,+chown,+dac_override,+fowner,+mknod";

/**
 * Shell script that builds a root directory, enters it, and runs a command. $0 is the working directory. Its arguments are `.` and mount options if it starts in
 * {@linkcode Access.opened}, pairs of mount options and a path, then `--`, options of setpriv, and the command. It needs a new mount namespace, in which it covers /sys, since no data is there. The node's mounts are
 * detached, so that a long backup keeps none of them busy. /proc, which umount needs, stays only in a new pid namespace.
 * A failure has the exit code 125, which none of the programs uses.
 */
const ENTER = /* sh */ `trap 'exit 125' EXIT; set -e
mount -nci -t tmpfs -o nosuid,nodev,noexec,mode=755,size=${ROOT_SIZE} sandbox /sys
if [ "$1" = . ]; then mkdir /sys${OPENED_DIRECTORY}; mount -nci -o "$2,nosuid,nodev,noexec" . /sys${OPENED_DIRECTORY}; shift 2; fi
cd /sys
mkdir -p dev old proc tmp usr "./$0"; ln -s usr/bin usr/lib usr/lib64 usr/sbin .; : >dev/null
mount -nci -o bind,ro,nosuid,nodev /usr usr
mount -nci -o bind,ro /dev/null dev/null
mount -nci -t proc -o ro,nosuid,nodev,noexec,subset=pid proc proc
while [ "$1" != -- ]; do
  if [ -e "./$2" ]; then :; elif [ -d "$2" ]; then mkdir -p "./$2"; else mkdir -p "./\${2%/*}"; : >"./$2"; fi
  mount -nci -o "bind,nosuid,nodev,$1" "$2" "./$2"; shift 2
done; shift
pivot_root . old; if [ $$ = 1 ]; then umount -ncil /old; else umount -ncil /old /proc; fi; cd "$0"
exec setpriv --no-new-privs --inh-caps=-all "$@"`;

/** What a program in a {@linkcode sandboxed} command can reach, besides /usr. Paths are absolute, and must exist. */
export interface Access {
  /** Files and directories that it can only read. */
  readable?: readonly string[];
  writable?: readonly string[];
  /** A directory inside a foreign tree, which it can write at {@linkcode OPENED_DIRECTORY}. */
  opened?: ForeignFile;
  /** Whether it reads `opened` instead, with the file systems that are mounted in it. */
  isOpenedReadOnly?: boolean;
  /** Working directory; `/` by default. It is empty except for the paths above. */
  cwd?: string;
  /**
   * Whether it uses the node's network and process ids. restic needs both: it tells by a process id whether a lock is stale. The
   * program then has no /proc, which would lead to the files of other processes.
   */
  isOnNetwork?: boolean;
  /** Whether it sets no setuid bits, setgid bits or file capabilities. It should then set the group of what it creates. */
  dropsSetId?: boolean;
}

/** A program and its arguments. */
export interface Command {
  program: string;
  args: readonly string[];
}

/**
 * Returns a command that runs another one with only the files of `access`, at their usual paths, and with only the capabilities for
 * files. Whatever a workload, an archive or another node makes of symbolic links, they lead to no other file of the node. End the
 * command with SIGKILL; all its processes have ended once its error output is closed.
 *
 * Returns the command itself if the program is not installed, so that the caller gets the usual error, and in a process that is not
 * root and cannot mount, which an agent never is.
 */
export function sandboxed(
  command: Command,
  {
    readable = [],
    writable = [],
    opened,
    isOpenedReadOnly,
    cwd = "/",
    isOnNetwork,
    dropsSetId,
  }: Access,
): Command {
  const path = findProgram(command.program);
  if (path === undefined || Deno.uid() !== 0) return command;
  const isInUsr = path.startsWith("/usr/");
  // Run it by name if possible, so that its error messages do not begin with a path.
  const program = path === `/usr/bin/${command.program}` ? command.program : path;
  const mounts = [
    ...opened === undefined ? [] : [".", isOpenedReadOnly ? "rbind,ro" : "bind"],
    ...isInUsr ? [] : ["ro", path],
    ...readable.flatMap((each) => ["ro,noexec", resolve(each)]),
    ...writable.flatMap((each) => ["rw,noexec", resolve(each)]),
  ];
  const capabilities = [CAPABILITIES, ...dropsSetId ? [] : ["+fsetid", "+setfcap"]];
  const namespaces = ["--mount", "--ipc", ...isOnNetwork ? [] : ["--net", "--pid", "--kill-child"]];
  const args = [
    ...namespaces,
    "--",
    "sh",
    "-c",
    ENTER,
    cwd,
    ...mounts,
    "--",
    `--bounding-set=${capabilities.join(",")}`,
    ...dropsSetId ? WITHOUT_GROUPS : [],
    "--",
    program,
    ...command.args,
  ];
  // A descriptor cannot be mounted in a new namespace, but the working directory moves there with the process.
  const enter = opened === undefined ? [] : ["env", `--chdir=${opened.path}`];
  const guard = dropsSetId ? WITHOUT_SETUID : [];
  // The copy of a killed agent must not go on writing beside that of the next one.
  return { program: "setpriv", args: ["--pdeathsig", "KILL", ...guard, ...enter, "unshare", ...args] };
}

/** Kills the {@linkcode sandboxed} programs that have a file system mounted, also those of an earlier agent. `device` is `MAJOR:MINOR`. */
export async function killSandboxesOn(device: string): Promise<void> {
  for await (const { name } of Deno.readDir("/proc")) {
    if (!/^\d+$/.test(name)) continue;
    const mounts = await Deno.readTextFile(`/proc/${name}/mountinfo`).catch(() => ""); // it has ended
    const isSandboxed = /^(\S+ ){4}\/ .* - tmpfs sandbox /m.test(mounts);
    if (isSandboxed && mounts.includes(` ${device} `)) signalProcess(Number(name), "SIGKILL");
  }
}

/** Returns the path at which a {@linkcode sandboxed} command finds {@linkcode Access.opened}. */
export function openedPath(opened: ForeignFile): string {
  return Deno.uid() === 0 ? OPENED_DIRECTORY : opened.path;
}

/** Returns the real path of a program on the PATH, or its link to the one program of all coreutils, which goes by its name; else undefined. */
function findProgram(name: string): string | undefined {
  for (const dir of helperEnvironment().PATH.split(":")) {
    try {
      const path = Deno.realPathSync(`${dir}/${name}`);
      return path.endsWith("/coreutils") ? `${Deno.realPathSync(dir)}/${name}` : path;
    } catch {
      // It is not in this directory.
    }
  }
}
