import { basename, dirname } from "node:path";
import { cString, lastErrno, libc, libcAsync } from "../deno/c_library.ts";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import type { IdMappedMount } from "./id_mapped_mounts.ts";

/** Numbers of system calls, which are the same on every architecture. */
const [SYS_OPEN_TREE, SYS_MOVE_MOUNT, SYS_MOUNT_SETATTR] = [428n, 429n, 442n];
/** Number of the system call mknodat(2), for which older C libraries have no wrapper. */
const SYS_MKNODAT = Deno.build.arch === "x86_64" ? 259n : 33n;
const S_IFCHR = 0o20000n;
const AT_FDCWD = -100n;
const AT_EMPTY_PATH = 0x1000n;
const AT_RECURSIVE = 0x8000n;
const O_CLOEXEC = 0o2000000;
const OPEN_TREE_CLONE = 1;
const MOVE_MOUNT_FROM_FD = 4n;
const [MOUNT_ATTR_RDONLY, MOUNT_ATTR_NOSUID, MOUNT_ATTR_NODEV] = [1n, 2n, 4n];
const MOUNT_ATTR_IDMAP = 0x100000n;
const MNT_DETACH = 2;
const [MS_NOSUID, MS_NODEV, MS_BIND, MS_REC, MS_SHARED] = [2n, 4n, 4096n, 16384n, 1n << 20n];
const [MS_PRIVATE, MS_SLAVE] = [1n << 18n, 1n << 19n];
const PROPAGATIONS = { rprivate: MS_PRIVATE, rslave: MS_SLAVE, rshared: MS_SHARED };
const NS_GET_USERNS = 0xb701n;
const [CLONE_VM, CLONE_FILES, CLONE_NEWUSER, CLONE_NEWNET] = [0x100, 0x400, 0x10000000, 0x40000000];
/** Option of waitpid(2): also waits for child processes that do not send SIGCHLD. */
const WALL = 0x40000000;
const [AF_INET, SOCK_DGRAM] = [2, 2];
const SIOCSIFFLAGS = 0x8914n;
const IFF_UP = 1;
/** Size of an interface name in `struct ifreq`, and of the whole structure, in bytes. */
const [IFNAMSIZ, IFREQ_BYTES] = [16, 40];
const [EINVAL, ENOENT] = [22, 2];
const NONE = new Uint8Array(1);

/** Stack size of the child process that creates namespaces and then only sleeps, in bytes. */
const CHILD_STACK_BYTES = 64 << 10;
/**
 * Time after which the child process that creates namespaces exits by itself, in seconds, in case the agent
 * was killed.
 */
const CHILD_LIFETIME_S = 2n;

/**
 * A range in the id map of a user namespace: `size` ids, which start at `inside` in the namespace and at `outside` on the host.
 */
export interface IdExtent {
  inside: number;
  outside: number;
  size: number;
}

/** An open namespace. Disposal closes its descriptor. */
export interface OpenNamespace extends Disposable {
  readonly fd: number;
  /**
   * Path of the namespace's file descriptor in /proc, valid while the descriptor is open. Use this path only
   * as the source of a bind mount, and pass the mount's target to other programs.
   */
  readonly path: string;
}

/**
 * System calls for mounts and namespaces, which Deno does not offer. Each method throws `failed` if its system call fails.
 */
export class MountCalls {
  /**
   * Stacks of child processes. They are referenced here so that they are not garbage-collected while the
   * processes exist.
   */
  readonly #stacks = new Set<Uint8Array>();

  /** Opens a namespace by the path of its file. */
  openNamespace(path: string): OpenNamespace {
    return this.#opened(libc.open(cString(path), O_CLOEXEC), `open namespace "${path}"`);
  }

  /** Opens the user namespace that owns another namespace. */
  openOwner(namespace: OpenNamespace): OpenNamespace {
    const fd = libc.ioctlWithNumber(namespace.fd, NS_GET_USERNS, 0n);
    return this.#opened(fd, "open the user namespace of a network");
  }

  /** Creates a user namespace with these id maps. */
  createUsers(ids: readonly IdExtent[], groupIds = ids): Promise<OpenNamespace> {
    return this.#create("user", { uid: ids, gid: groupIds });
  }

  /**
   * Creates a network namespace with an active interface `lo`. If `ids` is set, a new user namespace with this id map owns the network
   * namespace.
   */
  async createNetwork(ids?: readonly IdExtent[]): Promise<OpenNamespace> {
    const network = await this.#create("net", ids && { uid: ids, gid: ids });
    try {
      this.#activateLoopback(network);
      return network;
    } catch (error) {
      network[Symbol.dispose]();
      throw error;
    }
  }

  /**
   * Creates namespaces in a child process, because the kernel does not create user namespaces for a process
   * with several threads. The child shares the agent's memory and files, so creating it takes microseconds.
   * The child sleeps until this method kills it.
   */
  async #create(
    kind: "user" | "net",
    ids?: Record<"uid" | "gid", readonly IdExtent[]>,
  ): Promise<OpenNamespace> {
    const { clone, sleep } = libc;
    const flags = (ids === undefined ? 0 : CLONE_NEWUSER) | (kind === "net" ? CLONE_NEWNET : 0);
    const stack = new Uint8Array(CHILD_STACK_BYTES);
    this.#stacks.add(stack);
    try {
      const pid = clone(sleep, stackTop(stack), CLONE_VM | CLONE_FILES | flags, CHILD_LIFETIME_S);
      if (pid < 0) throw this.#error(`create a ${kind} namespace`);
      try {
        for (const [name, extents] of Object.entries(ids ?? {})) {
          const map = extents.map(({ inside, outside, size }) => `${inside} ${outside} ${size}\n`).join("");
          Deno.writeTextFileSync(`/proc/${pid}/${name}_map`, map);
        }
        return this.openNamespace(`/proc/${pid}/ns/${kind}`);
      } finally {
        Deno.kill(pid, "SIGKILL");
        await libcAsync.waitpid(pid, null, WALL);
      }
    } finally {
      this.#stacks.delete(stack);
    }
  }

  #activateLoopback(network: OpenNamespace): void {
    const { setns, socket, ioctl, close } = libc;
    using own = this.openNamespace("/proc/thread-self/ns/net");
    // Before entering the container's network namespace, call `setns` on the agent's own, to verify that this
    // thread will be permitted to switch back.
    for (const { fd } of [own, network]) {
      if (setns(fd, CLONE_NEWNET) !== 0) throw this.#error("enter a network namespace");
    }
    const fd = socket(AF_INET, SOCK_DGRAM | O_CLOEXEC, 0);
    // Switch back to the agent's own network namespace. If that fails, kill the agent, because it must not
    // keep running in a container's namespace.
    if (setns(own.fd, CLONE_NEWNET) !== 0) Deno.kill(Deno.pid, "SIGKILL");
    // The ioctl configures `lo` in the new namespace, because a socket stays in the network namespace in
    // which it was created.
    const request = new Uint8Array(IFREQ_BYTES);
    request.set(cString("lo"));
    new DataView(request.buffer).setInt16(IFNAMSIZ, IFF_UP, true);
    try {
      if (fd < 0 || ioctl(fd, SIOCSIFFLAGS, request) !== 0) {
        throw this.#error('activate the interface "lo"');
      }
    } finally {
      if (fd >= 0) close(fd);
    }
  }

  /**
   * Creates an ID-mapped bind mount of a directory. The mount translates file owners: an id on the disk refers to the user or group
   * with this id in the user namespace `users`.
   */
  mountMapped(mount: IdMappedMount, users: OpenNamespace): void {
    this.#mountTree(mount, users);
  }

  /**
   * Creates a mount point, and bind-mounts a file or directory on it, including submounts. Unlike with
   * {@linkcode bind}, `isReadOnly` also applies to the submounts.
   */
  mountCopy(
    source: Pick<ForeignFile, "path">,
    mount: Pick<IdMappedMount, "target" | "isReadOnly" | "propagation">,
  ): void {
    this.#mountTree({ ...mount, source: source.path, isRecursive: true });
  }

  /** Sets `nosuid` on a mount and its submounts, and also `nodev` unless `keepsDevices` is set. */
  disableSetuid(target: string, { keepsDevices = false } = {}): void {
    const set = MOUNT_ATTR_NOSUID | (keepsDevices ? 0n : MOUNT_ATTR_NODEV);
    if (this.#setAttributes(target, { set, isRecursive: true })) return;
    throw this.#error(`change the options of the mount "${target}"`);
  }

  /**
   * Unmounts the result of {@linkcode mountCopy} or {@linkcode mountMapped}, without propagating the unmount
   * to the source mount or to containers.
   */
  unmountCopy(target: string): void {
    if (libc.mount(NONE, cString(target), NONE, MS_PRIVATE | MS_REC, NONE) !== 0) {
      const errno = lastErrno();
      if (errno !== EINVAL && errno !== ENOENT) throw this.#error(`unmount "${target}"`, errno);
    }
    this.unmount(target);
  }

  /** Calls mount_setattr(2) for a path or descriptor, and returns whether it has succeeded. */
  #setAttributes(
    mount: string | number,
    { set, propagation = 0n, users, isRecursive }: {
      set: bigint;
      propagation?: bigint;
      users?: OpenNamespace;
      isRecursive?: boolean;
    },
  ): boolean {
    const attributes = new Uint8Array(BigUint64Array.of(set, 0n, propagation, BigInt(users?.fd ?? 0)).buffer);
    const [fd, path] = typeof mount === "string" ? [AT_FDCWD, mount] : [BigInt(mount), ""];
    const flags = AT_EMPTY_PATH | (isRecursive ? AT_RECURSIVE : 0n);
    const { syscallOfMounts } = libc;
    return syscallOfMounts(
      SYS_MOUNT_SETATTR,
      fd,
      cString(path),
      flags,
      attributes,
      BigInt(attributes.length),
    ) === 0n;
  }

  #mapOwners(
    tree: number,
    { source, isRecursive, isMappingOptional, users }: IdMappedMount & { users: OpenNamespace },
  ): void {
    const mapping = { set: MOUNT_ATTR_IDMAP, users };
    if (this.#setAttributes(tree, { ...mapping, isRecursive })) return;
    if (!isMappingOptional) throw this.#error(`map the file owners of "${source}"`);
    // A single submount that cannot be ID-mapped, such as /proc, fails the recursive call. Try to map only
    // the topmost mount.
    this.#setAttributes(tree, mapping);
  }

  #mountTree(mount: IdMappedMount, users?: OpenNamespace): void {
    const { source, target, isReadOnly, isRecursive } = mount;
    const { syscallOfMounts, close } = libc;
    const flags = BigInt(OPEN_TREE_CLONE | O_CLOEXEC) | (isRecursive ? AT_RECURSIVE : 0n);
    const tree = Number(syscallOfMounts(SYS_OPEN_TREE, AT_FDCWD, cString(source), flags, NONE, 0n));
    if (tree < 0) throw this.#error(`open "${source}"`);
    try {
      if (users !== undefined) this.#mapOwners(tree, { ...mount, users });
      // Propagation is private by default, because a copy of a shared mount would propagate unmounts to the
      // source mount.
      const propagation = PROPAGATIONS[mount.propagation ?? "rprivate"];
      if (
        !this.#setAttributes(tree, { set: isReadOnly ? MOUNT_ATTR_RDONLY : 0n, propagation, isRecursive })
      ) {
        throw this.#error(`set the options of the mount "${target}"`);
      }
      const { isDirectory } = Deno.statSync(source);
      Deno.mkdirSync(isDirectory ? target : dirname(target), { recursive: true, mode: 0o700 });
      if (!isDirectory) Deno.writeTextFileSync(target, "", { createNew: true, mode: 0o600 });
      const moved = syscallOfMounts(
        SYS_MOVE_MOUNT,
        BigInt(tree),
        cString(""),
        AT_FDCWD,
        cString(target),
        MOVE_MOUNT_FROM_FD,
      );
      if (moved !== 0n) throw this.#error(`mount at "${target}"`);
    } finally {
      close(tree);
    }
  }

  /** Creates a bind mount of a file, or of a directory with the mounts below it. */
  bind(source: string, target: string): void {
    const flags = MS_BIND | MS_REC;
    if (libc.mount(cString(source), cString(target), NONE, flags, NONE) === 0) return;
    throw this.#error(`mount "${source}" at "${target}"`);
  }

  /**
   * Makes a directory a shared mount, so that mounts below it also appear in other mount namespaces. Does
   * nothing if it is already shared.
   */
  share(path: string): void {
    const share = () => libc.mount(NONE, cString(path), NONE, MS_SHARED | MS_REC, NONE);
    if (share() === 0) return;
    const errno = lastErrno();
    // EINVAL means that the directory is not a mount point yet, so bind-mount it onto itself first.
    if (errno !== EINVAL) throw this.#error(`share directory "${path}"`, errno);
    this.bind(path, path);
    if (share() !== 0) throw this.#error(`share directory "${path}"`);
  }

  /** Stops the propagation of mounts from and to a mount. */
  makePrivate(path: string): void {
    if (libc.mount(NONE, cString(path), NONE, MS_PRIVATE, NONE) === 0) return;
    throw this.#error(`make the mount "${path}" private`);
  }

  /** Mounts an overlay file system. `options` has the format of mount(8). */
  mountOverlay(target: string, options: string): void {
    const type = cString("overlay");
    if (libc.mount(type, cString(target), type, 0n, cString(options)) === 0) return;
    throw this.#error(`mount an overlay at "${target}"`);
  }

  /** Mounts an empty ramfs, a file system in memory that is never swapped. Its root directory has mode 0755. */
  mountMemory(target: string): void {
    const type = cString("ramfs");
    const flags = MS_NOSUID | MS_NODEV;
    if (libc.mount(type, cString(target), type, flags, NONE) === 0) return;
    throw this.#error(`mount a tmpfs at "${target}"`);
  }

  /**
   * Mounts a ramfs and creates character devices in it, which any user with access to the directory can open.
   * Each device is named after the last component of its `path`, and must have a minor number below 256.
   */
  mountDevices(target: string, devices: readonly { path: string; major: number; minor: number }[]): void {
    const { mount, syscallWithBuffer } = libc;
    const type = cString("ramfs");
    if (mount(type, cString(target), type, MS_NOSUID, NONE) !== 0) {
      throw this.#error(`mount a tmpfs at "${target}"`);
    }
    for (const { path, major, minor } of devices) {
      const file = `${target}/${basename(path)}`;
      if (
        syscallWithBuffer(SYS_MKNODAT, AT_FDCWD, cString(file), S_IFCHR, BigInt(major << 8 | minor)) !== 0n
      ) {
        throw this.#error(`create device "${file}"`);
      }
      Deno.chmodSync(file, 0o666);
    }
  }

  /** Unmounts a directory or file, even if it is in use (MNT_DETACH). Does nothing if nothing is mounted there. */
  unmount(target: string): void {
    if (libc.umount2(cString(target), MNT_DETACH) === 0) return;
    const errno = lastErrno();
    if (errno !== EINVAL && errno !== ENOENT) throw this.#error(`unmount "${target}"`, errno);
  }

  #opened(fd: number, action: string): OpenNamespace {
    if (fd < 0) throw this.#error(action);
    const { close } = libc;
    let isOpen = true;
    return {
      fd,
      path: `/proc/${Deno.pid}/fd/${fd}`,
      [Symbol.dispose]() {
        if (isOpen) close(fd);
        isOpen = false;
      },
    };
  }

  #error(action: string, errno = lastErrno()): RuntimeError {
    return cannot(action, "failed", `system error (errno ${errno})`);
  }
}

/** Returns the upper end of a stack, from which it grows down, aligned as calling conventions require. */
function stackTop(stack: Uint8Array<ArrayBuffer>): Deno.PointerValue {
  const start = Deno.UnsafePointer.value(Deno.UnsafePointer.of(stack));
  return Deno.UnsafePointer.create((start + BigInt(stack.length)) & ~15n);
}
