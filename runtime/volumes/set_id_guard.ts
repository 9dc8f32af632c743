/**
 * Prevents tar and cp from setting setuid and setgid bits. These programs read and then set the mode of a
 * directory by its path, and a workload could redirect that path to a different file between the two steps.
 */

/** A reserved group id, which has no members and no rights. */
const NO_GROUP = 65_535;

/**
 * setpriv options for a program without CAP_FSETID. The kernel then drops every setgid bit that the program
 * sets, except on files of the group {@linkcode NO_GROUP}.
 */
export const WITHOUT_GROUPS = [`--regid=${NO_GROUP}`, "--clear-groups"];

const IS_ARM = Deno.build.arch === "aarch64";
const SYS_SECCOMP = IS_ARM ? 277 : 317;
/**
 * The system call numbers of fchmodat2, fchmodat, fchmod and chmod, each with the index of its mode argument.
 */
const CHMOD_CALLS = IS_ARM ? [[452, 2], [53, 2], [52, 1]] : [[452, 2], [268, 2], [91, 1], [90, 1]];
const [LOAD, IF_EQUAL, IF_SET, RETURN] = [0x20, 0x15, 0x45, 0x06];
/** Seccomp actions. `SKIP` returns errno 0, so the call reports success without being executed. */
const [ALLOW, SKIP] = [0x7fff_0000, 0x5_0000];
/** Offsets in `struct seccomp_data`. */
const [NUMBER, ARGUMENTS] = [0, 16];

/**
 * The seccomp filter as BPF instructions. Each has the operation, the jump offsets if true and if false, and
 * the operand.
 */
const FILTER = [
  ...CHMOD_CALLS.flatMap(([number, index]) => [
    [LOAD, 0, 0, NUMBER],
    [IF_EQUAL, 0, 3, number],
    [LOAD, 0, 0, ARGUMENTS + 8 * index],
    [IF_SET, 0, 1, 0o4000],
    [RETURN, 0, 0, SKIP],
  ]),
  [RETURN, 0, 0, ALLOW],
];

/**
 * Command prefix that installs a seccomp filter, under which a chmod to a mode with the setuid bit does
 * nothing. A filter is needed for a command run by root, because no capability governs that bit.
 */
export const WITHOUT_SETUID = [
  "perl",
  "-e",
  String.raw`$filter = pack "(SCCL)*", ${FILTER.flat().join(",")};
syscall(${SYS_SECCOMP}, 1, 0, $program = pack "S x6 P", ${FILTER.length}, $filter) == 0 and exec @ARGV;
die "cannot run $ARGV[0] with a seccomp filter: $!\n"`,
];
