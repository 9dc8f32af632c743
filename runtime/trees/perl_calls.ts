/**
 * Perl commands that each make one system call, for cases in which the Rust coreutils (uutils) behave
 * differently from GNU's. The calls run in separate processes, because a call on a hanging volume must not
 * block a thread of the agent. They use Perl, because it is on every node and starts as fast as coreutils.
 *
 * @module
 */

/**
 * Numbers of the system calls. Perl's modules for these calls are slow to load, or not installed by default.
 */
const [SYS_FSYNC, SYS_UTIMENSAT, SYS_STATX] = Deno.build.arch === "aarch64" ? [82, 88, 291] : [74, 280, 332];
const [SYS_MOUNT, SYS_UMOUNT2] = Deno.build.arch === "aarch64" ? [40, 39] : [165, 166];
const MNT_DETACH = 2;
const [AT_FDCWD, AT_SYMLINK_NOFOLLOW, AT_STATX_FORCE_SYNC, AT_STATX_DONT_SYNC] = [
  -100,
  0x100,
  0x2000,
  0x4000,
];
const [UTIME_NOW, UTIME_OMIT, STATX_SIZE, ENOENT] = [2 ** 30 - 1, 2 ** 30 - 2, 0x200, 2];

/**
 * Perl script that calls fsync(2) for its argument, a file or directory. `sync FILE` of uutils syncs the whole machine instead.
 * See tools/upstream-bugs/uutils-sync-file-syncs-machine.sh.
 */
export const FSYNC_SCRIPT = String
  .raw`open(FILE, "<", $ARGV[0]) && syscall(${SYS_FSYNC}, fileno FILE) == 0 or die "$ARGV[0]: $!\n"`;

/**
 * Command that sets the access time of the paths in its arguments, which also updates their ctime. It does
 * not follow a symbolic link at the end of a path, and skips missing files. `touch -a` of uutils is
 * unsuitable: it also writes back the modification time that it has read, which can overwrite the time of a
 * concurrent write.
 */
export const TOUCH_ACCESS_TIME = perl(String.raw`$times = pack "q4", 0, ${UTIME_NOW}, 0, ${UTIME_OMIT};
for $path (@ARGV) {
  syscall(${SYS_UTIMENSAT}, ${AT_FDCWD}, $path, $times, ${AT_SYMLINK_NOFOLLOW}) == 0 or $! == ${ENOENT} or die "$path: $!\n";
}`);

/** Returns a command that changes the times of a file or directory and syncs it, which makes ext4 commit its journal. */
export function touchAndSync(path: string): string[] {
  return [...perl(String.raw`utime(undef, undef, $ARGV[0]) or die "$ARGV[0]: $!\n"; ${FSYNC_SCRIPT}`), path];
}

/**
 * Returns a command that repeatedly asks a FUSE server for the size of a file, until the kernel has cached
 * `sizeBytes`. Repetition is needed because the kernel ignores an answer if a write has completed meanwhile.
 * `stat` of uutils is unsuitable, because it has no `--cached`.
 */
export function refreshSize(path: string, sizeBytes: number): string[] {
  const script = String.raw`($path, $wanted) = @ARGV;
sub size {
  syscall(${SYS_STATX}, ${AT_FDCWD}, $path, $_[0], ${STATX_SIZE}, $status = "\0" x 256) == 0 or die "$path: $!\n";
  unpack "x40 Q", $status;
}
until (size(${AT_STATX_DONT_SYNC}) == $wanted) { size(${AT_STATX_FORCE_SYNC}); select undef, undef, undef, 0.001 }`;
  return [...perl(script), path, String(sizeBytes)];
}

/**
 * Returns a command that calls mount(2) with the options from its standard input, where other users cannot see
 * a password. After a failure, the command's exit code is the errno.
 */
export function mountCommand(
  { type, device, path, flags }: { type: string; device: string; path: string; flags: number },
): string[] {
  const script = String.raw`($type, $device, $path, $flags) = @ARGV; $data = join "", <STDIN>;
syscall(${SYS_MOUNT}, $device, $path, $type, $flags + 0, $data) == 0 or die "$!\n"`;
  return [...perl(script), type, device, path, String(flags)];
}

/** Command that detaches the mounts at the paths in its arguments, and removes the empty mount points. */
export const UNMOUNT_LAZILY = perl(`for (@ARGV) { syscall(${SYS_UMOUNT2}, $_, ${MNT_DETACH}); rmdir }`);

function perl(script: string): string[] {
  return ["perl", "-e", script, "--"];
}
