import { basename, dirname, resolve } from "node:path";

const ERRORS = {
  ENOENT: [Deno.errors.NotFound, "No such file or directory (os error 2)"],
  EEXIST: [Deno.errors.AlreadyExists, "File exists (os error 17)"],
  EISDIR: [Deno.errors.IsADirectory, "Is a directory (os error 21)"],
  EIO: [Error, "Input/output error (os error 5)"],
  EROFS: [Error, "Read-only file system (os error 30)"],
  ENOSPC: [Error, "No space left on device (os error 28)"],
  ENOTEMPTY: [Error, "Directory not empty (os error 39)"],
} as const;

/** Size of each disk. */
export const DISK_BYTES = 100 * 2 ** 30;

/** A file, or with `entries` a directory. */
export class Inode {
  /** Replaced, never modified. */
  data: Uint8Array = new Uint8Array();
  /** The content at the last sync. */
  synced = this.data;
  modifiedMs = Date.now();

  constructor(public mode: number, readonly entries?: Map<string, Inode>) {}

  /** Returns a deep copy, without what has not been synced. */
  snapshot(): Inode {
    const entries = this.entries &&
      new Map(this.entries.entries().map(([name, each]) => [name, each.snapshot()]));
    return Object.assign(new Inode(this.mode), this, { entries, data: this.synced });
  }
}

/** A machine's file system in memory. Contents are durable after a sync, and names at once. It has no symbolic links. */
export class Disk {
  /** Writes take from it, but removals give nothing back, as if another program took that space. */
  freeBytes = DISK_BYTES / 2;
  /** Whether changes and syncs wait. Reads come from the cache. */
  hangs = false;
  /** Whether a comparison of a whole copy does not end. */
  hasMuchData = false;
  /** Time that each change or sync takes in addition, milliseconds. */
  delayMs = 0;
  /** The error of all changes below /var. With `EIO`, reads fail too. */
  failure: "EROFS" | "EIO" | undefined;
  readonly #root = new Inode(0o755, new Map());

  /** Whether only small files fit, if any. */
  get isFull(): boolean {
    return this.freeBytes < 2 ** 20;
  }

  /** Throws the {@linkcode failure}, if it applies to an access. */
  require(path: string, { isChange = false } = {}): void {
    if (this.failure === undefined || !path.startsWith("/var/")) return;
    if (isChange || this.failure === "EIO") fail(this.failure, path);
  }

  find(path: string): Inode | undefined {
    return resolve("/", path).split("/").filter(Boolean)
      .reduce<Inode | undefined>((inode, name) => inode?.entries?.get(name), this.#root);
  }

  get(path: string): Inode {
    return this.find(path) ?? fail("ENOENT", path);
  }

  list(path: string): Map<string, Inode> {
    return this.get(path).entries ?? fail("ENOENT", path);
  }

  open(path: string, { create, createNew, truncate, mode = 0o644 }: Deno.OpenOptions = {}): Inode {
    if (createNew || (create && !this.find(path))) this.link(path, new Inode(mode));
    const inode = this.get(path);
    if (create && inode.entries) fail("EISDIR", path);
    if (truncate) this.resize(inode, 0);
    return inode;
  }

  /** Stores a file durably, whatever the state of the disk. */
  put(path: string, text: string): void {
    const inode = this.open(path, { create: true });
    inode.data = inode.synced = new TextEncoder().encode(text);
  }

  resize(inode: Inode, sizeBytes: number): void {
    const addedBytes = Math.max(0, sizeBytes - inode.data.length), data = new Uint8Array(sizeBytes);
    if (addedBytes > this.freeBytes) fail("ENOSPC", "write");
    this.freeBytes -= addedBytes;
    data.set(inode.data.subarray(0, sizeBytes));
    Object.assign(inode, { data, modifiedMs: Date.now() });
  }

  write(inode: Inode, bytes: Uint8Array, { offset = inode.data.length } = {}): void {
    this.resize(inode, Math.max(inode.data.length, offset + bytes.length));
    inode.data.set(bytes, offset);
  }

  mkdir(path: string, { recursive, mode = 0o755 }: Deno.MkdirOptions = {}): void {
    if (recursive && this.find(path)?.entries) return;
    if (recursive) this.mkdir(dirname(path), { recursive, mode });
    this.link(path, new Inode(mode, new Map()));
  }

  link(path: string, inode: Inode): void {
    if (this.find(path)) fail("EEXIST", path);
    this.list(dirname(path)).set(basename(path), inode);
  }

  remove(path: string, { recursive = false, force = false } = {}): void {
    if (force && !this.find(path)) return;
    if (this.get(path).entries?.size && !recursive) fail("ENOTEMPTY", path);
    this.list(dirname(path)).delete(basename(path));
  }

  rename(from: string, to: string): void {
    const inode = this.get(from);
    this.remove(to, { force: true });
    this.link(to, inode);
    this.remove(from, { recursive: true });
  }

  /** Each file keeps or loses what was written since its last sync. */
  losePower(inode = this.#root): void {
    if (inode.data !== inode.synced && Math.random() < 0.5) inode.data = inode.synced;
    inode.synced = inode.data;
    inode.entries?.forEach((each) => this.losePower(each));
  }
}

function fail(code: keyof typeof ERRORS, subject: string): never {
  const [type, text] = ERRORS[code];
  throw Object.assign(new type(`${text}: ${subject}`), { code });
}
