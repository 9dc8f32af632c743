export interface SpecSeccomp {
  defaultAction: string;
  defaultErrnoRet?: number;
  architectures: string[];
  syscalls: SpecSyscall[];
}

/** A rule of a seccomp filter. */
export interface SpecSyscall {
  names: string[];
  action: string;
  errnoRet?: number;
  args?: { index: number; value: number; valueTwo?: number; op: string }[];
}

/** CPU architectures that have a seccomp profile, as in `uname -m`. */
export type Architecture = "x86_64" | "aarch64";

/**
 * Returns the default seccomp profile. It allows the system calls that containerd and Docker allow by default; all others fail with
 * EPERM. Some system calls are allowed only with restrictions:
 *
 * - `socket` is allowed for the families in {@linkcode SOCKET_FAMILIES}, and with CAP_NET_RAW also for AF_PACKET.
 * - `personality` is allowed for the arguments in {@linkcode PERSONALITIES}.
 * - `clone` cannot create namespaces without CAP_SYS_ADMIN. `clone3` fails with ENOSYS, because a filter cannot check its flags. C
 *   libraries then fall back to `clone`.
 * - `socketcall` is allowed only if AppArmor checks the socket family (`hasAppArmor`). Otherwise it fails with ENOSYS,
 *   because 32-bit programs could use it to open sockets of any family.
 */
export function defaultSeccomp(
  options: { architecture: Architecture; capabilities: readonly string[]; hasAppArmor: boolean },
): SpecSeccomp {
  const { architecture, capabilities, hasAppArmor } = options;
  const isAdmin = capabilities.includes("CAP_SYS_ADMIN");
  return {
    defaultAction: "SCMP_ACT_ERRNO",
    defaultErrnoRet: EPERM,
    architectures: [...ARCHITECTURES[architecture]],
    syscalls: [
      // This rule must precede those for socket calls. libseccomp derives rules for `socketcall` from them, which
      // cannot check the family.
      hasAppArmor ? allow(["socketcall"]) : notImplemented("socketcall"),
      allow(ALWAYS),
      allow(BY_ARCHITECTURE[architecture]),
      ...[...SOCKET_FAMILIES, ...capabilities.includes("CAP_NET_RAW") ? [AF_PACKET] : []].map((value) =>
        allow(["socket"], { op: "SCMP_CMP_EQ", value })
      ),
      ...PERSONALITIES.map((value) => allow(["personality"], { op: "SCMP_CMP_EQ", value })),
      ...capabilities.flatMap((capability) =>
        BY_CAPABILITY[capability] ? [allow(BY_CAPABILITY[capability])] : []
      ),
      ...isAdmin ? [] : [
        allow(["clone"], { op: "SCMP_CMP_MASKED_EQ", value: CLONE_NAMESPACES, valueTwo: 0 }),
        notImplemented("clone3"),
      ],
    ],
  };
}

function allow(
  names: readonly string[],
  argument?: { op: string; value: number; valueTwo?: number },
): SpecSyscall {
  const rule: SpecSyscall = { names: [...names], action: "SCMP_ACT_ALLOW" };
  if (argument) rule.args = [{ index: 0, ...argument }];
  return rule;
}

function notImplemented(name: string): SpecSyscall {
  return { names: [name], action: "SCMP_ACT_ERRNO", errnoRet: ENOSYS };
}

const EPERM = 1;
const ENOSYS = 38;

/**
 * Socket families that are always permitted: AF_UNIX, AF_INET, AF_INET6 and AF_NETLINK. Others, such as AF_ALG, AF_VSOCK and
 * AF_RDS, are blocked: bugs in their kernel code are a frequent cause of container escapes, and containers with default
 * capabilities do not need them.
 */
const SOCKET_FAMILIES = [1, 2, 10, 16];
const AF_PACKET = 17;

/** Flags of clone(2) that create namespaces: CLONE_NEWNS, NEWCGROUP, NEWUTS, NEWIPC, NEWUSER, NEWPID and NEWNET. */
const CLONE_NAMESPACES = 0x7e020000;

/**
 * Permitted arguments of personality(2): PER_LINUX and PER_LINUX32, each with and without UNAME26, and 0xffffffff, which queries
 * the current value.
 */
const PERSONALITIES = [0x0, 0x8, 0x20000, 0x20008, 0xffffffff];

const ARCHITECTURES: Record<Architecture, readonly string[]> = {
  // The x32 ABI is left out, because hardly any kernel supports it and it makes the filter slower to compile.
  x86_64: ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"],
  aarch64: ["SCMP_ARCH_ARM", "SCMP_ARCH_AARCH64"],
};

const words = (text: string): readonly string[] => text.trim().split(/\s+/);

const BY_ARCHITECTURE: Record<Architecture, readonly string[]> = {
  x86_64: words("arch_prctl modify_ldt"),
  aarch64: words("arm_fadvise64_64 arm_sync_file_range sync_file_range2 breakpoint cacheflush set_tls"),
};

const BY_CAPABILITY: Readonly<Record<string, readonly string[]>> = {
  CAP_BPF: ["bpf"],
  CAP_DAC_READ_SEARCH: ["open_by_handle_at"],
  CAP_PERFMON: ["perf_event_open"],
  CAP_SYSLOG: ["syslog"],
  CAP_SYS_ADMIN: words(`bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie
    lsm_get_self_attr lsm_list_modules lsm_set_self_attr mount mount_setattr move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog
    umount umount2 unshare`),
  CAP_SYS_BOOT: ["reboot"],
  CAP_SYS_CHROOT: ["chroot"],
  CAP_SYS_MODULE: words("delete_module init_module finit_module"),
  CAP_SYS_NICE: words("get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
  CAP_SYS_PACCT: ["acct"],
  CAP_SYS_PTRACE: words("kcmp pidfd_getfd process_madvise"),
  CAP_SYS_RAWIO: words("iopl ioperm"),
  CAP_SYS_TIME: words("settimeofday stime clock_settime clock_settime64"),
  CAP_SYS_TTY_CONFIG: ["vhangup"],
};

/** System calls that are always allowed. The runtime skips names that its libseccomp does not know. */
const ALWAYS = words(`
  accept accept4 access adjtimex alarm bind brk cachestat capget capset chdir chmod chown chown32
  clock_adjtime clock_adjtime64 clock_getres clock_getres_time64 clock_gettime clock_gettime64
  clock_nanosleep clock_nanosleep_time64 close close_range connect copy_file_range creat dup dup2 dup3
  epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old
  eventfd eventfd2 execve execveat exit exit_group faccessat faccessat2 fadvise64 fadvise64_64 fallocate
  fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown fchown32 fchownat fcntl fcntl64 fdatasync
  fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64 fstatat64 fstatfs fstatfs64 fsync
  ftruncate ftruncate64 futex futex_requeue futex_time64 futex_wait futex_waitv futex_wake futimesat
  get_robust_list get_thread_area getcpu getcwd getdents getdents64 getegid getegid32 geteuid geteuid32
  getgid getgid32 getgroups getgroups32 getitimer getpeername getpgid getpgrp getpid getppid getpriority
  getrandom getresgid getresgid32 getresuid getresuid32 getrlimit getrusage getsid getsockname getsockopt
  gettid gettimeofday getuid getuid32 getxattr getxattrat inotify_add_watch inotify_init inotify_init1
  inotify_rm_watch io_cancel io_destroy io_getevents io_pgetevents io_pgetevents_time64 io_setup io_submit
  ioctl ioprio_get ioprio_set ipc kill landlock_add_rule landlock_create_ruleset landlock_restrict_self
  lchown lchown32 lgetxattr link linkat listen listmount listxattr listxattrat llistxattr _llseek
  lremovexattr lseek lsetxattr lstat lstat64 madvise
  map_shadow_stack membarrier memfd_create memfd_secret mincore mkdir mkdirat mknod mknodat mlock mlock2
  mlockall mmap mmap2 mprotect mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedreceive_time64
  mq_timedsend mq_timedsend_time64 mq_unlink mremap mseal msgctl msgget msgrcv msgsnd msync munlock
  munlockall munmap name_to_handle_at nanosleep newfstatat _newselect open openat openat2 pause pidfd_open
  pidfd_send_signal pipe pipe2 pkey_alloc pkey_free pkey_mprotect poll ppoll ppoll_time64 prctl pread64
  preadv preadv2 prlimit64 process_mrelease pselect6 pselect6_time64 pwrite64 pwritev pwritev2 read
  readahead readlink readlinkat readv recv recvfrom recvmmsg recvmmsg_time64 recvmsg remap_file_pages
  removexattr removexattrat rename renameat renameat2 restart_syscall rmdir rseq rt_sigaction
  rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait
  rt_sigtimedwait_time64 rt_tgsigqueueinfo sched_get_priority_max sched_get_priority_min sched_getaffinity
  sched_getattr sched_getparam sched_getscheduler sched_rr_get_interval sched_rr_get_interval_time64
  sched_setaffinity sched_setattr sched_setparam sched_setscheduler sched_yield seccomp select semctl
  semget semop semtimedop semtimedop_time64 send sendfile sendfile64 sendmmsg sendmsg sendto
  set_robust_list set_thread_area set_tid_address setfsgid setfsgid32 setfsuid setfsuid32 setgid setgid32
  setgroups setgroups32 setitimer setpgid setpriority setregid setregid32 setresgid setresgid32 setresuid
  setresuid32 setreuid setreuid32 setrlimit setsid setsockopt setuid setuid32 setxattr setxattrat shmat
  shmctl shmdt shmget shutdown sigaltstack signalfd signalfd4 sigprocmask sigreturn socketpair
  splice stat stat64 statfs statfs64 statmount statx symlink symlinkat sync sync_file_range syncfs sysinfo
  tee tgkill time timer_create timer_delete timer_getoverrun timer_gettime timer_gettime64 timer_settime
  timer_settime64 timerfd_create timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 times
  tkill truncate truncate64 ugetrlimit umask uname unlink unlinkat uretprobe utime utimensat
  utimensat_time64 utimes vfork vmsplice wait4 waitid waitpid write writev process_vm_readv process_vm_writev ptrace
`);
