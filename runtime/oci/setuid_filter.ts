import type { SpecSeccomp, SpecSyscall } from "./seccomp.ts";

const ALLOW = "SCMP_ACT_ALLOW";
const [ENOSYS, EOPNOTSUPP] = [38, 95];
/** The bits S_ISUID and S_ISGID of a mode. */
const SET_ID = 0o6000;
/**
 * The mode bit that marks a device file. S_IFCHR and S_IFBLK have this bit, and no other file type that
 * mknod(2) creates does.
 */
const DEVICE = 0o20000;
/**
 * The flags O_CREAT and __O_TMPFILE of open(2). Without one of these flags, open(2) ignores its mode
 * argument.
 */
const CREATES = 0o100 | 0o20000000;

/**
 * System calls that set a file mode, each with pairs of an argument index and forbidden bits. A call is
 * allowed if, for at least one pair, the argument at that index has none of the bits.
 */
const CHECKED: Readonly<Record<string, readonly (readonly [index: number, bits: number])[]>> = {
  chmod: [[1, SET_ID]],
  fchmod: [[1, SET_ID]],
  fchmodat: [[2, SET_ID]],
  fchmodat2: [[2, SET_ID]],
  creat: [[1, SET_ID]],
  open: [[1, CREATES], [2, SET_ID]],
  openat: [[2, CREATES], [3, SET_ID]],
  mknod: [[1, SET_ID | DEVICE]],
  mknodat: [[2, SET_ID | DEVICE]],
};

/**
 * System calls that are blocked because a seccomp filter cannot read their arguments, each with the errno
 * that makes programs fall back. Extended attributes are included because they hold file capabilities and
 * ACLs, and an ACL can make a setgid file executable.
 */
const REFUSED: Readonly<Record<string, number>> = {
  openat2: ENOSYS,
  setxattr: EOPNOTSUPP,
  lsetxattr: EOPNOTSUPP,
  fsetxattr: EOPNOTSUPP,
  setxattrat: EOPNOTSUPP,
};

/**
 * System calls that let the kernel create files without passing any seccomp filter: through io_uring, or
 * through the copy-up of an overlay mount.
 */
const UNFILTERED = ["io_uring_setup", "mount", "fsopen"];

/**
 * Returns a seccomp filter that also forbids setuid and setgid bits, file capabilities and device files, much
 * like systemd's `RestrictSUIDSGID=`. Returns undefined if the given filter is missing, or is too permissive
 * to enforce these restrictions.
 */
export function withoutSetuid(filter: SpecSeccomp | undefined): SpecSeccomp | undefined {
  if (filter === undefined || permits(filter.defaultAction)) return undefined;
  const allowing = filter.syscalls.filter(({ action }) => permits(action));
  if (allowing.some(({ names }) => names.some((name) => UNFILTERED.includes(name)))) return undefined;
  const always = new Set(allowing.flatMap(({ names, args }) => args?.length ? [] : names));
  const others = filter.syscalls
    .map((rule) => ({ ...rule, names: rule.names.filter((name) => !(name in CHECKED || name in REFUSED)) }))
    .filter(({ names }) => names.length > 0);
  const checked = Object.entries(CHECKED).filter(([name]) => always.has(name)).flatMap(([name, pairs]) =>
    pairs.map(([index, value]): SpecSyscall => ({
      names: [name],
      action: ALLOW,
      args: [{ index, op: "SCMP_CMP_MASKED_EQ", value, valueTwo: 0 }],
    }))
  );
  const refused = Object.entries(REFUSED)
    .map(([name, errnoRet]) => ({ names: [name], action: "SCMP_ACT_ERRNO", errnoRet }));
  return { ...filter, syscalls: [...others, ...checked, ...refused] };
}

/** Reports whether a system call with this action can be executed. With `SCMP_ACT_TRACE`, a tracer in the container decides. */
function permits(action: string): boolean {
  return [ALLOW, "SCMP_ACT_LOG", "SCMP_ACT_TRACE"].includes(action);
}
