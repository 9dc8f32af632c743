import { Buffer } from "node:buffer";
import { constants } from "node:fs";
import { cString, lastErrno, libc } from "../deno/c_library.ts";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import { cannot } from "../lib/errors.ts";

const [SYS_OPEN_TREE, SYS_MOVE_MOUNT, SYS_MOUNT_SETATTR] = [428n, 429n, 442n];
const [O_CLOEXEC, AT_REMOVEDIR, MNT_DETACH, ENOENT, EBUSY, EEXIST] = [0o2000000, 0x200, 2, 2, 16, 17];
const [AT_EMPTY_PATH, OPEN_TREE_CLONE, MOVE_BETWEEN_DESCRIPTORS] = [0x1000n, 1n, 0x44n];
/** Mount flags, which have the same values in mount(2) and mount_setattr(2). */
const [READ_ONLY, NOSUID_NODEV] = [1n, 6n];
/** Flags of mount_setattr(2): the mask of the modes for access times, and `noatime` with `nodiratime`. */
const [ATIME_MODE, NOATIME_NODIRATIME] = [0x70n, 0x90n];
const PROPAGATIONS = { unbindable: 1n << 17n, private: 1n << 18n, shared: 1n << 20n };
const [FS_IOC_GETFLAGS, FS_IOC_SETFLAGS, FS_IMMUTABLE_FL] = [0x8008_6601n, 0x4008_6602n, 0x10];
const ENOSPC = 28;
/** Sizes of the header of a `struct file_handle`, and of the longest handle, in bytes. */
const [HANDLE_HEADER_BYTES, MAX_HANDLE_BYTES] = [8, 128];
const NONE = new Uint8Array(1);

/** A directory entry, identified by its opened parent directory and its name. */
export interface Entry {
  parent: ForeignFile;
  name: string;
}

/**
 * The system calls for managed directories. They take opened files, so no symbolic link or rename can
 * redirect them. They are synchronous, so that intermediate states are visible at a path only for an instant.
 * Each method throws `failed` or `exhausted`.
 */
export class ManagedMountCalls {
  /** Mounts a FUSE file system that has no server, so that every access fails with ENOTCONN. */
  mountFailing(target: ForeignFile, { source, type }: { source: string; type: string }): void {
    const { open, mount } = libc;
    using fuse = this.#own("open /dev/fuse", open(cString("/dev/fuse"), constants.O_RDWR | O_CLOEXEC));
    const options = cString(`fd=${fuse.fd},rootmode=40000,user_id=0,group_id=0,allow_other`);
    this.#check(
      "mount FUSE",
      mount(cString(source), cString(target.path), cString(type), NOSUID_NODEV, options),
    );
  }

  /** Bind-mounts `source` at `target`. The mount has `nosuid,nodev` before it becomes visible. */
  bind(source: ForeignFile, target: ForeignFile): void {
    this.#bind(source, target, { set: NOSUID_NODEV });
  }

  /** Bind-mounts a file or directory onto itself, read-only and with the options that mark a write block. */
  bindAsWriteBlock(target: ForeignFile): void {
    this.#bind(target, target, { set: READ_ONLY | NOATIME_NODIRATIME, cleared: ATIME_MODE });
  }

  #bind(source: ForeignFile, target: ForeignFile, flags: { set: bigint; cleared?: bigint }): void {
    const { syscallOfMounts } = libc;
    const cloning = OPEN_TREE_CLONE | AT_EMPTY_PATH | BigInt(O_CLOEXEC);
    using tree = this.#own(
      "copy a mount",
      syscallOfMounts(SYS_OPEN_TREE, BigInt(source.fd), NONE, cloning, NONE, 0n),
    );
    this.#check(
      "restrict a mount",
      this.#setAttributes(tree, { ...flags, propagation: PROPAGATIONS.private }),
    );
    this.#check(
      "attach a mount",
      syscallOfMounts(
        SYS_MOVE_MOUNT,
        BigInt(tree.fd),
        NONE,
        BigInt(target.fd),
        NONE,
        MOVE_BETWEEN_DESCRIPTORS,
      ),
    );
  }

  setPropagation(mount: ForeignFile, kind: keyof typeof PROPAGATIONS): void {
    this.#check(`make a mount ${kind}`, this.#setAttributes(mount, { propagation: PROPAGATIONS[kind] }));
  }

  /** Makes a mount read-only. Returns false if one of its files is open for writing. */
  makeReadOnly(mount: ForeignFile): boolean {
    return this.#check("make a mount read-only", this.#setAttributes(mount, { set: READ_ONLY }), EBUSY);
  }

  makeWritable(mount: ForeignFile): void {
    this.#check("make a mount writable", this.#setAttributes(mount, { cleared: READ_ONLY }));
  }

  /** Unmounts, even if the mount is in use. */
  detach(mount: ForeignFile): void {
    this.#check("unmount", libc.umount2(cString(mount.path), MNT_DETACH));
  }

  /** Sets or clears a directory's immutable attribute (`chattr +i`), if the file system supports it. */
  setImmutable(directory: ForeignFile, isImmutable: boolean): void {
    const flags = new Uint32Array(2);
    using opened = this.#openDirectory(directory);
    if (libc.ioctl(opened.fd, FS_IOC_GETFLAGS, flags) < 0) return;
    flags[0] = isImmutable ? flags[0] | FS_IMMUTABLE_FL : flags[0] & ~FS_IMMUTABLE_FL;
    libc.ioctl(opened.fd, FS_IOC_SETFLAGS, flags);
  }

  isImmutable(directory: ForeignFile): boolean {
    const flags = new Uint32Array(2);
    using opened = this.#openDirectory(directory);
    return libc.ioctl(opened.fd, FS_IOC_GETFLAGS, flags) >= 0 && (flags[0] & FS_IMMUTABLE_FL) !== 0;
  }

  /** Returns a name for a directory that outlasts renames and reboots, if its file system has one. */
  handleOf({ fd }: ForeignFile): string | undefined {
    const handle = Buffer.alloc(HANDLE_HEADER_BYTES + MAX_HANDLE_BYTES);
    handle.writeUInt32LE(MAX_HANDLE_BYTES);
    if (libc.name_to_handle_at(fd, NONE, handle, new Int32Array(1), Number(AT_EMPTY_PATH)) < 0) return;
    return handle.toString("hex", 0, HANDLE_HEADER_BYTES + handle.readUInt32LE());
  }

  /** Returns the current path for a result of {@linkcode handleOf}, if it is on the file system of `near`. */
  pathOfHandle(handle: string, { near }: { near: string }): string | undefined {
    using mount = this.#openDirectory({ path: near });
    const fd = libc.open_by_handle_at(
      mount.fd,
      Buffer.from(handle, "hex"),
      constants.O_DIRECTORY | O_CLOEXEC,
    );
    if (fd < 0) return;
    using opened = this.#own("open a handle", fd);
    return Deno.readLinkSync(`/proc/self/fd/${opened.fd}`);
  }

  /** Opens a directory entry. If the entry is missing, creates it as a directory that only root can enter. */
  openOrCreate({ parent, name }: Entry): ForeignFile {
    this.#check(`create "${name}"`, libc.mkdirat(parent.fd, cString(name), 0o700), EEXIST);
    return parent.open(name);
  }

  /** Renames a directory entry. An empty directory at the destination is replaced. */
  rename(from: Entry, to: Entry, { mayBeMissing = false } = {}): void {
    const { renameat } = libc;
    this.#check(
      `rename "${from.name}"`,
      renameat(from.parent.fd, cString(from.name), to.parent.fd, cString(to.name)),
      mayBeMissing ? ENOENT : undefined,
    );
  }

  removeEmpty({ parent, name }: Entry): void {
    this.#check(`remove "${name}"`, libc.unlinkat(parent.fd, cString(name), AT_REMOVEDIR));
  }

  #openDirectory({ path }: { path: string }): { fd: number } & Disposable {
    return this.#own("open a directory", libc.open(cString(path), constants.O_DIRECTORY | O_CLOEXEC));
  }

  #setAttributes({ fd }: { fd: number }, { set = 0n, cleared = 0n, propagation = 0n }): bigint {
    const attributes = new Uint8Array(BigUint64Array.of(set, cleared, propagation, 0n).buffer);
    return libc.syscallOfMounts(
      SYS_MOUNT_SETATTR,
      BigInt(fd),
      NONE,
      AT_EMPTY_PATH,
      attributes,
      BigInt(attributes.length),
    );
  }

  #own(action: string, result: number | bigint): { fd: number } & Disposable {
    this.#check(action, result);
    const fd = Number(result);
    return { fd, [Symbol.dispose]: () => void libc.close(fd) };
  }

  /**
   * Checks the result of a system call. Returns true on success and false for the errno `tolerated`, and
   * throws for any other error.
   */
  #check(action: string, result: number | bigint, tolerated?: number): boolean {
    if (result >= 0) return true;
    const errno = lastErrno();
    if (errno === tolerated) return false;
    if (errno === ENOSPC) throw cannot(action, "exhausted", "the disk is full");
    throw cannot(action, "failed", `system error (errno ${errno})`);
  }
}
