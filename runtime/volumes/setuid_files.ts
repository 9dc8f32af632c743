/** Keeps setuid files, file capabilities and devices out of the plain folders that root's commands write. See docs/trust.md. */

import { RuntimeError } from "../lib/errors.ts";
import { FileHelper } from "./file_helper.ts";
import { openedPath } from "./sandbox.ts";
import type { ForeignFile } from "../files/foreign_trees.ts";

/** Label of a container that gets the setuid filter from its next start on, whatever it mounts. */
export const FILTER_LABEL = "hypercore.setuid-filter";

/** Error for a container with the setuid filter that would share the user namespace of one without it. */
export class UnfilteredNetworkError extends RuntimeError {
  constructor(ownerId: string) {
    super(
      "precondition",
      `Cannot join the network of "${ownerId}": that could leave setuid files in the directories that this workload mounts; make them readonly, or ` +
        "run it as a service without SYS_ADMIN and with the default seccomp profile",
    );
  }
}

/** Number of the system call lremovexattr(2). No program that every node has makes it by its name. */
const SYS_LREMOVEXATTR = Deno.build.arch === "aarch64" ? 15 : 198;

/** A Perl script that removes the capabilities of its arguments. It tolerates ENOENT, ENOTDIR, ENODATA and EOPNOTSUPP. */
const REMOVE_CAPABILITIES = String.raw`for $path (@ARGV) {
  syscall(${SYS_LREMOVEXATTR}, $path, $name = "security.capability") == 0
    or grep { $! == $_ } 2, 20, 61, 95 or die "$path: $!\n";
}`;

/**
 * A shell command for the working directory. Folders keep their setgid bit. The device 0:0 stays: it cannot be opened, and marks a deleted
 * file in an overlay.
 */
const DISARM = /* sh */ String.raw`find . -ignore_readdir_race \
  -type f,d -exec perl -e '${REMOVE_CAPABILITIES}' {} + , \
  -type f -perm /6000 -exec chmod ug-s {} + -o -type d -perm /4000 -exec chmod u-s {}/. \; -o \
  -type b,c -exec sh -ec 'for p; do [ "$(stat -c %t:%T "$p")" = 0:0 ] || rm -f "$p"; done' sh {} +`;

/** A shell command that gives the folders at and below $1 the setgid bits of those in the working directory. With `/.`, no file gets one. */
const COPY_SETGID = /* sh */ `find . -type d -perm -2000 -exec sh -ec 'for p; do
  if [ -d "$0/$p" ]; then chmod g+s "$0/$p/."; fi
done' "$1" {} +`;

/** A shell command that copies the entries of the working directory to $1. */
const COPY_ENTRIES = /* sh */ `find . -mindepth 1 -maxdepth 1 -exec cp --archive --update -t "$1" {} +`;

/**
 * Copies a directory that only root can reach into one that workloads may change meanwhile, where newer files stay. They can neither lead
 * the copy out of that, nor gain a setgid file. The source must have no setuid files. The caller syncs the copy.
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
 * Deletes the devices below a directory of the agent, and clears the setuid bits, setgid bits and capabilities of its files. Visits all of
 * them, but can miss those that are renamed meanwhile.
 */
export async function disarm(dir: string, signal = new AbortController().signal): Promise<void> {
  await using shell = new FileHelper("sh", ["-ec", `cd "$0"\n${DISARM}`, dir], { writable: [dir], signal });
  await shell.end();
}
