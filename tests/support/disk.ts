import { cString, libc } from "../../runtime/deno/c_library.ts";
import { runCommand } from "../../runtime/lib/command.ts";
import { makeStateDir } from "./state_dir.ts";
import { DEADLINE_MS } from "./until.ts";

/** Request of ioctl(2) that stops a file system, and its flag for writing neither data nor the journal; see linux/ext4.h. */
const [EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH] = [0x8004_587dn, 2];

/**
 * An ext4 file system on a loop device, which can lose its power or be filled. Needs root.
 *
 * @example
 * ```ts ignore
 * await using disk = await TestDisk.create();
 * await Deno.writeTextFile(`${disk.path}/a`, "not synced");
 * disk.cutPower();
 * await disk.restorePower(); // the file is missing or empty
 * ```
 */
export class TestDisk implements AsyncDisposable {
  /** Mount point. */
  readonly path: string;
  readonly #dir: string;
  readonly #image: string;
  #isFrozen = false;

  private constructor(dir: string) {
    this.#dir = dir;
    this.#image = `${dir}/image`;
    this.path = `${dir}/disk`;
  }

  /** Creates and mounts an empty file system. Only what is written to it takes space. */
  static async create({ sizeBytes = 1 << 30, hasJournal = true } = {}): Promise<TestDisk> {
    const disk = new TestDisk(await makeStateDir("hc-disk-"));
    try {
      await Deno.mkdir(disk.path);
      // The block size of a large disk, and no blocks that are reserved for root.
      await run(
        "mke2fs",
        "-q",
        "-t",
        "ext4",
        "-T",
        "default",
        "-m",
        "0",
        ...hasJournal ? [] : ["-O", "^has_journal"],
        disk.#image,
        `${sizeBytes / 1024}k`,
      );
      await disk.#mount();
    } catch (error) {
      await disk[Symbol.asyncDispose]();
      throw error;
    }
    return disk;
  }

  /** Writes everything to the disk, as the kernel does within half a minute. */
  async sync(): Promise<void> {
    await run("sync", "--file-system", this.path);
  }

  /** Loses what the kernel has not yet written to the disk. Programs get I/O errors until {@linkcode restorePower}. */
  cutPower(): void {
    const fd = libc.open(cString(this.path), 0);
    const result = libc.ioctl(fd, EXT4_IOC_SHUTDOWN, Uint32Array.of(EXT4_GOING_FLAGS_NOLOGFLUSH));
    libc.close(fd);
    if (result !== 0) throw new Error(`Cannot shut down the file system "${this.path}"`);
  }

  /** Reports an error to the file system, which then refuses all writes until {@linkcode restorePower}. */
  async turnReadOnly(): Promise<void> {
    const script = `mount -o remount,errors=remount-ro "$0" && device=$(findmnt -fno SOURCE "$0") &&
      echo test >"/sys/fs/ext4/$(basename "$device")/trigger_fs_error" && ! touch "$0"`;
    await run("sh", "-c", script, this.path);
  }

  /** Mounts what has survived {@linkcode cutPower}. */
  async restorePower(): Promise<void> {
    await run("umount", "--lazy", this.path);
    // Mount namespaces of other tests may keep the stopped file system alive, and mount(8) would use it again for the same file.
    await run("cp", "--sparse=always", this.#image, `${this.#image}.copy`);
    await Deno.rename(`${this.#image}.copy`, this.#image);
    await this.#mount();
  }

  /** Keeps the present state of the disk, as a provider's snapshot of a running machine does. Replaces an earlier one. */
  async takeSnapshot(): Promise<void> {
    await this.freeze();
    await run("cp", "--sparse=always", this.#image, `${this.#image}.snapshot`).finally(() => this.thaw());
  }

  /** Goes back to the state of {@linkcode takeSnapshot}, once. No program may use the disk. */
  async restoreSnapshot(): Promise<void> {
    await run("umount", "--lazy", this.path);
    await Deno.rename(`${this.#image}.snapshot`, this.#image);
    await this.#mount();
  }

  /** Makes all writes hang until {@linkcode thaw}. Their processes cannot be killed meanwhile. */
  async freeze(): Promise<void> {
    await run("fsfreeze", "--freeze", this.path);
    this.#isFrozen = true;
  }

  /** Ends a {@linkcode freeze}, if there is one. */
  async thaw(): Promise<void> {
    if (this.#isFrozen) await run("fsfreeze", "--unfreeze", this.path);
    this.#isFrozen = false;
  }

  /** Takes all free space, as another program would. May be repeated. */
  async fill(): Promise<void> {
    await Deno.mkdir(`${this.path}/filler`, { recursive: true });
    // A sync releases blocks that the kernel has reserved for pending writes.
    for (let round = 0; round < 2; round++) {
      await this.sync();
      const script = 'fallocate -l 1T "$0"; cat /dev/zero >>"$0"; true';
      await run("sh", "-c", script, `${this.path}/filler/${round}`);
    }
  }

  /** Takes all free inodes, with empty files. May be repeated. */
  async fillInodes(): Promise<void> {
    const dir = `${this.path}/filler`;
    await Deno.mkdir(dir, { recursive: true });
    const script = 'cd "$0" && seq -f "$1-%.0f" "$(stat -f -c %d .)" | xargs -r touch; true';
    await run("sh", "-c", script, dir, crypto.randomUUID().slice(0, 8));
  }

  /** Releases what {@linkcode fill} and {@linkcode fillInodes} took. */
  async free(): Promise<void> {
    await Deno.remove(`${this.path}/filler`, { recursive: true });
    await this.sync();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await run("umount", "--lazy", this.path).catch(() => {}); // it may not be mounted
    await Deno.remove(this.#dir, { recursive: true });
  }

  async #mount(): Promise<void> {
    // `mount -o loop` looks at the files of all loop devices, and so waits for each mirrored volume that hangs. The kernel defers the
    // detachment until the unmount.
    const script = `device=$(losetup --find --show "$0") || exit
      trap 'losetup --detach "$device"' EXIT
      mount -t ext4 -o noinit_itable "$device" "$1"`;
    await run("sh", "-c", script, this.#image, this.path);
  }
}

async function run(program: string, ...args: string[]): Promise<void> {
  const { code, stderr } = await runCommand({ program, args, timeoutMs: DEADLINE_MS });
  if (code !== 0) throw new Error(`${program} ended with ${code}: ${stderr}`);
}

/** Returns the names of the loop devices whose files are below a directory. */
export function loopDevices(dir: string): string[] {
  return [...Deno.readDirSync("/sys/block")].map(({ name }) => name).filter((name) => {
    try {
      return Deno.readTextFileSync(`/sys/block/${name}/loop/backing_file`).startsWith(`${dir}/`);
    } catch {
      return false; // it is no loop device, or a free one
    }
  });
}
