import { resolve } from "node:path";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import { helperEnvironment, signalProcess } from "../lib/command.ts";
import { WITHOUT_GROUPS, WITHOUT_SETUID } from "./set_id_guard.ts";

/**
 * Size of the tmpfs that is the sandbox's root directory, in which restic keeps its temporary files. Memory
 * is allocated only as it is used.
 */
const ROOT_SIZE = "512m";

/** Path at which a sandboxed program finds {@linkcode Access.opened}. */
export const OPENED_DIRECTORY = "/opened";

/**
 * Capabilities with which a sandboxed program can read and create all kinds of files. CAP_DAC_READ_SEARCH is
 * left out, because it would allow opening any file on the same disk by its handle.
 */
const CAPABILITIES = "-all,+chown,+dac_override,+fowner,+mknod";

/**
 * Shell script that builds the sandbox's root directory, enters it, and runs a command. $0 is the working
 * directory. The arguments are, in order:
 *
 * - `.` and mount options, if the script starts in {@linkcode Access.opened};
 * - pairs of mount options and a path;
 * - `--`, options of setpriv, and the command.
 *
 * The script needs a new mount namespace, and builds the root on top of /sys, which holds no data. The host's
 * mounts are detached, so that a long backup keeps none of them busy. /proc, which umount needs, is kept only
 * in a new pid namespace. If the script fails, it exits with 125, which none of the programs uses.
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

/** What a {@linkcode sandboxed} program can access, besides /usr. Paths are absolute, and must exist. */
export interface Access {
  /** Files and directories that the program can read but not write. */
  readable?: readonly string[];
  writable?: readonly string[];
  /**
   * An open handle to a directory whose path cannot be trusted. The sandboxed program can write to that
   * directory at {@linkcode OPENED_DIRECTORY}.
   */
  opened?: ForeignFile;
  /**
   * Whether the directory `opened` is mounted read-only. If so, the program also sees the file systems that
   * are mounted inside it.
   */
  isOpenedReadOnly?: boolean;
  /**
   * Working directory of the program; `/` by default. It is empty except for the paths that the program is
   * given access to.
   */
  cwd?: string;
  /**
   * Whether the program shares the host's network and pid namespaces. restic needs both, because it uses
   * process ids to detect stale locks. The program then gets no /proc, which would expose the files of other
   * processes.
   */
  isOnNetwork?: boolean;
  /**
   * Whether the program is prevented from setting setuid bits, setgid bits and file capabilities. The program
   * then runs with a reserved group id that has no members, so it should explicitly set the group of the
   * files that it creates.
   */
  dropsSetId?: boolean;
  /** Whether the program may set and clear the immutable attribute of files. */
  changesImmutable?: boolean;
}

/** A program and its arguments. */
export interface Command {
  program: string;
  args: readonly string[];
}

/**
 * Wraps a command so that it sees only the files of `access`, at their usual paths, and has only the
 * capabilities needed for files. Symbolic links from a workload, an archive or another node thus cannot lead
 * to any other file of the host. Stop the command with SIGKILL. All its processes have exited once its stderr
 * is closed.
 *
 * Returns the command unchanged if the program is not installed, so that the caller gets the usual error.
 * Also returns it unchanged if this process is not root and so cannot mount; an agent always is root.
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
    changesImmutable,
  }: Access,
): Command {
  const path = findProgram(command.program);
  if (path === undefined || Deno.uid() !== 0) return command;
  const isInUsr = path.startsWith("/usr/");
  // Run the program by name if possible, so that its error messages do not begin with a path.
  const program = path === `/usr/bin/${command.program}` ? command.program : path;
  const mounts = [
    ...opened === undefined ? [] : [".", isOpenedReadOnly ? "rbind,ro" : "bind"],
    ...isInUsr ? [] : ["ro", path],
    ...readable.flatMap((each) => ["ro,noexec", resolve(each)]),
    ...writable.flatMap((each) => ["rw,noexec", resolve(each)]),
  ];
  const capabilities = [
    CAPABILITIES,
    ...dropsSetId ? [] : ["+fsetid", "+setfcap"],
    ...changesImmutable ? ["+linux_immutable"] : [],
  ];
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
  // Pass the opened directory into the sandbox as its working directory. In the sandbox's new mount
  // namespace, a directory cannot be mounted by a file descriptor from outside, but the working directory
  // can.
  const enter = opened === undefined ? [] : ["env", `--chdir=${opened.path}`];
  const guard = dropsSetId ? WITHOUT_SETUID : [];
  // Kill the program if the agent dies, so that it does not keep writing alongside a program that the next
  // agent starts.
  return { program: "setpriv", args: ["--pdeathsig", "KILL", ...guard, ...enter, "unshare", ...args] };
}

/**
 * Kills the {@linkcode sandboxed} programs that have a file system mounted, including programs started by an
 * earlier agent. `device` is the file system's `MAJOR:MINOR`.
 */
export async function killSandboxesOn(device: string): Promise<void> {
  for await (const { name } of Deno.readDir("/proc")) {
    if (!/^\d+$/.test(name)) continue;
    const mounts = await Deno.readTextFile(`/proc/${name}/mountinfo`).catch(() => ""); // the process has exited
    const isSandboxed = /^(\S+ ){4}\/ .* - tmpfs sandbox /m.test(mounts);
    if (isSandboxed && mounts.includes(` ${device} `)) signalProcess(Number(name), "SIGKILL");
  }
}

/** Returns the path at which a {@linkcode sandboxed} command finds {@linkcode Access.opened}. */
export function openedPath(opened: ForeignFile): string {
  return Deno.uid() === 0 ? OPENED_DIRECTORY : opened.path;
}

/**
 * Returns the resolved path of a program on the PATH, or undefined if it is not found. A link to the
 * multi-call `coreutils` binary is not resolved, because that binary selects the program by name.
 */
function findProgram(name: string): string | undefined {
  for (const dir of helperEnvironment().PATH.split(":")) {
    try {
      const path = Deno.realPathSync(`${dir}/${name}`);
      return path.endsWith("/coreutils") ? `${Deno.realPathSync(dir)}/${name}` : path;
    } catch {
      // The program is not in this directory.
    }
  }
}
