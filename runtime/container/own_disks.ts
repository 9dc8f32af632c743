import { existsSync } from "node:fs";
import { statfs } from "node:fs/promises";
import { create } from "@bufbuild/protobuf";
import { Mutex } from "async-mutex";
import { type Mount, MountSchema } from "../../proto/gen/containerd/types/types_pb.ts";
import {
  BYTES_PER_INODE,
  type DiskLevel,
  diskLevelOf,
  EXT4_FEATURES,
  formatSize,
  type Reclaim,
} from "../kernel/disk_level.ts";
import { runCommand } from "../lib/command.ts";
import { cannot, isDiskFull, reasonOf, wrapError } from "../lib/errors.ts";
import { allocateFile, directories, ignoreMissing, removeAll, syncDirectory } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import { snapshotLayers } from "../oci/rootfs.ts";

/**
 * Name of the disk image with a container's own file system. The image is in the top directory of the
 * container's snapshot.
 */
export const DISK_IMAGE = ".hypercore-disk.ext4";

const TIMEOUT_MS = 5 * 60_000;
/** Magic number by which statfs(2) identifies btrfs. */
const BTRFS_MAGIC = 0x9123683e;
/**
 * Arguments for mke2fs. A new image reads as zeros, so mke2fs need not write the inode tables and the
 * journal.
 */
const FORMAT = `-q -F -t ext4 -b 4096 -I 256 -i ${BYTES_PER_INODE} -m 0 -O ${EXT4_FEATURES},^resize_inode ` +
  "-E nodiscard,lazy_itable_init=1,lazy_journal_init=1";
/**
 * Mount options for a container's disk image. With `loop`, mount(8) reuses the image's loop device if there
 * is one, and the kernel frees the device after the last unmount. Without `noinit_itable`, ext4 would zero
 * the inode tables later, which makes the loop device punch holes into the image.
 */
const MOUNT_OPTIONS = "loop,nosuid,nodev,noinit_itable,errors=remount-ro";
/**
 * Number and size in bytes of the placeholder files with which {@linkcode OwnDisks.reserveSpareSpace} keeps
 * space for a container's next start.
 */
const [SPARE_FILES, SPARE_FILE_BYTES] = [8, 32 << 10];

/**
 * The separate file system of a container that has a disk limit, as returned by {@linkcode OwnDisks.open}.
 */
export interface OwnDisk {
  /** Mounts of the container's root file system, to be used instead of the snapshot's mounts. */
  mounts: Mount[];
  /** Whether the file system was created by this call. */
  isNew: boolean;
}

/**
 * Manages the file systems of containers that have a disk limit. Each is an ext4 image of that size on a loop
 * device. The image is stored in the container's snapshot, so containerd removes or keeps it together with
 * the snapshot. The image contains the overlay's upper directory in `layer/fs`, and generated files such as
 * /etc/hosts in `etc`. See docs/explanations/applications.md.
 */
export class OwnDisks {
  readonly #dir: string;
  readonly #reserve: number;
  readonly #reclaim: Reclaim | undefined;
  readonly #log: Log;
  /** Serializes the creation of disk images, so that two creations do not count on the same free space. */
  readonly #creating = new Mutex();

  /** `reserve` is the fraction of the node's disk that a new file system must leave free. */
  constructor(stateDir: string, { reserve, reclaim, log }: { reserve: number; reclaim?: Reclaim; log: Log }) {
    this.#dir = `${stateDir}/disks`;
    this.#reserve = reserve;
    this.#reclaim = reclaim;
    this.#log = log;
  }

  /**
   * Mounts a container's file system for a new task. Creates the file system first if the snapshot has none.
   * Throws `exhausted` if the node has too little free space, and `failed` if the file system is damaged.
   * Call {@linkcode release} even after a failure.
   */
  async open(id: string, options: { snapshot: readonly Mount[]; bytes: number }): Promise<OwnDisk> {
    const { snapshot, bytes } = options;
    const [top] = snapshotLayers(snapshot) ?? [];
    if (top === undefined) {
      const reason = "containerd's snapshotter does not store layers as directories";
      throw cannot("limit the disk", "precondition", reason);
    }
    const isNew = !existsSync(`${top}/${DISK_IMAGE}`);
    if (isNew) {
      await this.release(id);
      await this.#creating.runExclusive(() => this.#create(top, bytes));
    }
    const dir = this.#path(id);
    if (!this.#isMounted(id)) await mount(`${top}/${DISK_IMAGE}`, dir);
    for (const path of isNew ? [] : sparePaths(dir)) await Deno.remove(path).catch(ignoreMissing);
    if (!existsSync(`${dir}/layer`)) {
      await makeLayer(dir, { top, isTopVisible: snapshot[0].type !== "overlay" });
    }
    return { mounts: this.#overlay(id, snapshot), isNew };
  }

  /**
   * Writes placeholder files into a container's own file system, which occupy a few blocks and inodes until
   * the next {@linkcode open} deletes them. This lets the container restart after it has filled its disk,
   * because overlayfs cannot be mounted on a full file system. Call it between the creation of a task and its
   * start.
   */
  async reserveSpareSpace(id: string): Promise<void> {
    try {
      for (const path of sparePaths(this.#path(id))) {
        await Deno.writeFile(path, new Uint8Array(SPARE_FILE_BYTES), { mode: 0o600 });
      }
    } catch (error) {
      if (!isDiskFull(error)) throw error;
      this.#log.warn("the disk of a container is nearly full, so the container's next start may fail", {
        id,
      });
    }
  }

  /** Returns the directory for a container's files such as /etc/hosts. */
  filesDir(id: string): string {
    return `${this.#path(id)}/etc`;
  }

  /**
   * Returns the mounts of a running container's root file system. These are the snapshot's mounts, unless the
   * container has a file system of its own.
   */
  rootOf(id: string, snapshot: Mount[]): Mount[] {
    return this.#isMounted(id) ? this.#overlay(id, snapshot) : snapshot;
  }

  /**
   * Returns the total and free capacity of a container's own file system, or undefined if none is mounted.
   */
  async level(id: string): Promise<DiskLevel | undefined> {
    try {
      return this.#isMounted(id) ? await diskLevelOf(this.#path(id)) : undefined;
    } catch (error) {
      if (existsSync(this.#path(id))) throw error;
    }
  }

  /** Syncs a container's file system, and with it the disk image. Does nothing if none is mounted. */
  async sync(id: string): Promise<void> {
    if (this.#isMounted(id)) await run("sync", "--file-system", this.#path(id));
  }

  /**
   * Trims a container's mounted file system, which returns the unused space to the node. Meant for a disk
   * that is kept only to be read. Logs a failure instead of throwing.
   */
  async shrink(id: string): Promise<void> {
    if (!this.#isMounted(id)) return;
    try {
      await dropPreallocations(this.#path(id));
      // ext4 trims freed blocks only after its journal has recorded them.
      await this.sync(id);
      await run("fstrim", this.#path(id));
    } catch (error) {
      this.#log.warn("cannot release the unused space of a removed container's disk", {
        id,
        reason: reasonOf(error),
      });
    }
  }

  /**
   * Unmounts a container's file system, if it has one. The loop device is freed once no task uses it.
   * Idempotent.
   */
  async release(id: string): Promise<void> {
    if (!existsSync(this.#path(id))) return;
    // Run umount(8) instead of making the system call, which blocks until all data is written.
    while (this.#isMounted(id)) await run("umount", "--lazy", "--", this.#path(id));
    await Deno.remove(this.#path(id)).catch(ignoreMissing);
  }

  /**
   * Deletes the disk image in a snapshot, to free the space at once. containerd would free it only some time
   * after the snapshot's removal.
   */
  async deleteImage(snapshot: readonly Mount[]): Promise<void> {
    const [top] = snapshotLayers(snapshot) ?? [];
    if (top !== undefined) await Deno.remove(`${top}/${DISK_IMAGE}`).catch(ignoreMissing);
  }

  /** Returns the ids of the containers whose file systems may be mounted. */
  owners(): Promise<string[]> {
    return directories(this.#dir);
  }

  /**
   * Creates a disk image atomically and durably. All space is allocated up front, so that writes succeed even
   * when the node's disk is full.
   */
  async #create(dir: string, bytes: number): Promise<void> {
    const draft = `${dir}/${DISK_IMAGE}.new`;
    await Deno.remove(draft).catch(ignoreMissing);
    await this.#reclaim?.("layers", bytes);
    const { free, total } = await diskLevelOf(dir);
    const roomBytes = Math.max(0, free.bytes - this.#reserve * total.bytes);
    if (bytes > roomBytes) {
      const reason = `the node has ${formatSize(roomBytes)} free besides ` +
        "its reserve; lower --disk, or free space";
      throw cannot(`create a disk of ${formatSize(bytes)}`, "exhausted", reason);
    }
    try {
      await Deno.writeFile(draft, new Uint8Array(), { mode: 0o600 });
      // Disable copy-on-write, or btrfs would need new space for each write to the image.
      if ((await statfs(dir)).type === BTRFS_MAGIC) await run("chattr", "+C", draft);
      await Deno.truncate(draft, bytes);
      await run("mke2fs", ...FORMAT.split(" "), draft);
      if (!await allocateFile(draft, bytes)) {
        this.#log.warn("the file system cannot preallocate the disk of a container", { dir });
      }
      await Deno.rename(draft, `${dir}/${DISK_IMAGE}`);
    } finally {
      await Deno.remove(draft).catch(ignoreMissing);
    }
    await syncDirectory(dir);
  }

  #overlay(id: string, snapshot: readonly Mount[]): Mount[] {
    const [{ type, source, options }] = snapshot;
    const dir = `${this.#path(id)}/layer`;
    // The overlayfs mount options for the read-only lower layers. With containerd's overlayfs snapshotter,
    // reuse the snapshot's options. With another snapshotter, the snapshot is a directory with a full copy of
    // the container image, and becomes the only lower layer.
    const kept = type === "overlay"
      ? options.filter((option) => !/^(upperdir|workdir)=/.test(option))
      : ["index=off", `lowerdir=${source}`];
    const own = [`upperdir=${dir}/fs`, `workdir=${dir}/work`];
    return [create(MountSchema, { type: "overlay", source: "overlay", options: [...kept, ...own] })];
  }

  #isMounted(id: string): boolean {
    try {
      return Deno.statSync(this.#path(id)).dev !== Deno.statSync(this.#dir).dev;
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return false;
      throw error;
    }
  }

  #path(id: string): string {
    return `${this.#dir}/${id}`;
  }
}

async function mount(image: string, dir: string): Promise<void> {
  // Mode 0711 lets other users traverse the directory. The OCI runtime opens the files in the subdirectory
  // `etc` as root of the container's user namespace, which is an unprivileged user on the host.
  await Deno.mkdir(dir, { recursive: true, mode: 0o711 });
  try {
    await run("mount", "-t", "ext4", "-o", MOUNT_OPTIONS, "--", image, dir);
  } catch (error) {
    const suffix =
      `; --disk needs loop devices and ext4, and \`${commandLine`e2fsck ${image}`}\` repairs a damaged disk`;
    throw wrapError(error, "failed", { suffix });
  }
}

/**
 * Creates the directories of the overlay atomically. The overlay's root directory gets the owner and mode of
 * `top`, the snapshot's directory.
 */
async function makeLayer(dir: string, { top, isTopVisible }: { top: string; isTopVisible: boolean }) {
  const draft = `${dir}/layer.new`;
  await removeAll(draft);
  for (const name of ["fs", "work"]) await Deno.mkdir(`${draft}/${name}`, { recursive: true, mode: 0o700 });
  const { uid, gid, mode } = await Deno.stat(top);
  await Deno.chown(`${draft}/fs`, uid, gid);
  await Deno.chmod(`${draft}/fs`, mode! & 0o7777);
  // Create an overlayfs whiteout, which hides the disk image file from the container.
  if (isTopVisible) await run("mknod", `${draft}/fs/${DISK_IMAGE}`, "c", "0", "0");
  await Deno.rename(draft, `${dir}/layer`);
}

/**
 * Makes ext4 release the 2 MiB per CPU that it preallocates for small files, and that fstrim would skip. ext4
 * releases them when it runs out of space, so this briefly fills the file system.
 * See tools/upstream-bugs/fstrim-depends-on-cpus.sh.
 */
async function dropPreallocations(dir: string): Promise<void> {
  const args = [`--length=${(await diskLevelOf(dir)).total.bytes}`, `${dir}/filler`];
  await runCommand({ program: "fallocate", args, timeoutMs: TIMEOUT_MS });
  await Deno.remove(`${dir}/filler`).catch(ignoreMissing);
}

function sparePaths(dir: string): string[] {
  return Array.from({ length: SPARE_FILES }, (_, index) => `${dir}/spare-${index}`);
}

/**
 * Runs a program. The call cannot be canceled, because a canceled `mount` could still complete after the
 * caller has rolled back.
 */
async function run(program: string, ...args: string[]): Promise<void> {
  const { code, stderr } = await runCommand({ program, args, timeoutMs: TIMEOUT_MS });
  if (code === 0) return;
  const reason = stderr.trim().split("\n")[0] || `${program} exited with code ${code}`;
  throw cannot("use the disk of a container", "failed", reason);
}
