/**
 * Keeps tar and cp from setting setuid and setgid bits. They read and set the mode of a folder by its path, which a workload can lead to
 * one file for the first step, and to another for the second.
 */

/** A reserved group id, which has no members and no rights. */
const NO_GROUP = 65_535;

/** Options of setpriv for a program without CAP_FSETID. The kernel then drops each setgid bit that it sets, except for {@linkcode NO_GROUP}. */
export const WITHOUT_GROUPS = [`--regid=${NO_GROUP}`, "--clear-groups"];

const IS_ARM = Deno.build.arch === "aarch64";
const SYS_SECCOMP = IS_ARM ? 277 : 317;
/** The numbers of fchmodat2, fchmodat, fchmod and chmod, each with the index of the mode among its arguments. */
const CHMOD_CALLS = IS_ARM ? [[452, 2], [53, 2], [52, 1]] : [[452, 2], [268, 2], [91, 1], [90, 1]];
const [LOAD, IF_EQUAL, IF_SET, RETURN] = [0x20, 0x15, 0x45, 0x06];
/** Actions of seccomp. The second is the error number 0. */
const [ALLOW, SKIP] = [0x7fff_0000, 0x5_0000];
/** Offsets in `struct seccomp_data`. */
const [NUMBER, ARGUMENTS] = [0, 16];

/** Instructions of BPF: the operation, how many to jump over if true and if false, and the operand. */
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

/** Prefix for a command of root, in which a change to a mode with the setuid bit then does nothing. No capability governs that bit. */
export const WITHOUT_SETUID = [
  "perl",
  "-e",
  String.raw`$filter = pack "(SCCL)*", ${FILTER.flat().join(",")};
syscall(${SYS_SECCOMP}, 1, 0, $program = pack "S x6 P", ${FILTER.length}, $filter) == 0 and exec @ARGV;
die "cannot run $ARGV[0] with a seccomp filter: $!\n"`,
];
