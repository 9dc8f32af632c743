/**
 * Keeps setuid files, file capabilities and device files out of the ordinary host directories that root's
 * commands write to. See docs/trust.md.
 */

import { RuntimeError } from "../lib/errors.ts";
import { FileHelper } from "./file_helper.ts";
import { openedPath } from "./sandbox.ts";
import type { ForeignFile } from "../trees/foreign_trees.ts";

/**
 * Label that gives a container the seccomp filter that forbids creating setuid files, from its next start on,
 * regardless of what it mounts.
 */
export const FILTER_LABEL = "hypercore.setuid-filter";

/**
 * Error for a container that must not create setuid files, but would join the network of a container that
 * may. The two would then also share a user namespace.
 */
export class UnfilteredNetworkError extends RuntimeError {
  constructor(ownerId: string) {
    const reason =
      "that could leave setuid files in the directories that this workload mounts; make them readonly, or " +
      "run it as a service without SYS_ADMIN and with the default seccomp profile";
    super("precondition", reason, { action: `join the network of "${ownerId}"` });
  }
}

/**
 * Number of the system call lremovexattr(2). It is called by number, because no program that offers it is
 * installed on every node.
 */
const SYS_LREMOVEXATTR = Deno.build.arch === "aarch64" ? 15 : 198;

/**
 * Perl script that removes the file capabilities of the paths in its arguments. It ignores ENOENT, ENOTDIR,
 * ENODATA and EOPNOTSUPP.
 */
const REMOVE_CAPABILITIES = String.raw`for $path (@ARGV) {
  syscall(${SYS_LREMOVEXATTR}, $path, $name = "security.capability") == 0
    or grep { $! == $_ } 2, 20, 61, 95 or die "$path: $!\n";
}`;

/**
 * Shell command that removes device files, setuid and setgid bits, and file capabilities below the working
 * directory. Directories keep their setgid bit. Devices with the number 0:0 are kept, because they cannot be
 * opened and mark deleted files in an overlay.
 */
const REMOVE_SETUID_AND_DEVICES = /* sh */ String.raw`find . -ignore_readdir_race \
  -type f,d -exec perl -e '${REMOVE_CAPABILITIES}' {} + , \
  -type f -perm /6000 -exec chmod ug-s {} + -o -type d -perm /4000 -exec chmod u-s {}/. \; -o \
  -type b,c -exec sh -ec 'for p; do [ "$(stat -c %t:%T "$p")" = 0:0 ] || rm -f "$p"; done' sh {} +`;

/**
 * Shell command that copies the setgid bits of the directories below the working directory to the same
 * directories below $1. The suffix `/.` ensures that no regular file gets the bit.
 */
const COPY_SETGID = /* sh */ `find . -type d -perm -2000 -exec sh -ec 'for p; do
  if [ -d "$0/$p" ]; then chmod g+s "$0/$p/."; fi
done' "$1" {} +`;

/** A shell command that copies the entries of the working directory to $1. */
const COPY_ENTRIES = /* sh */ `find . -mindepth 1 -maxdepth 1 -exec cp --archive --update -t "$1" {} +`;

/**
 * Copies a directory that only root can access into a directory that workloads may modify during the copy.
 * Newer files in the target are kept. The workloads can neither redirect the copy out of the target, nor
 * obtain a setgid file. The source must contain no setuid files. The caller must sync the copy.
 */
export async function copyInto(
  target: ForeignFile,
  { source, signal = new AbortController().signal }: { source: string; signal?: AbortSignal },
): Promise<void> {
  for (const [script, dropsSetId] of [[COPY_ENTRIES, true], [COPY_SETGID, false]] as const) {
    const args = ["-ec", `cd "$0"\n${script}`, source, openedPath(target)];
    await using shell = new FileHelper("sh", args, {
      readable: [source],
      opened: target,
      dropsSetId,
      signal,
    });
    await shell.end();
  }
}

/**
 * Deletes the device files below a directory of the agent, and clears the setuid bits, setgid bits and
 * capabilities of all files there. Can miss files that are renamed during the walk.
 */
export async function removeSetuidAndDevices(
  dir: string,
  signal = new AbortController().signal,
): Promise<void> {
  await using shell = new FileHelper("sh", ["-ec", `cd "$0"\n${REMOVE_SETUID_AND_DEVICES}`, dir], {
    writable: [dir],
    signal,
  });
  await shell.end();
}
