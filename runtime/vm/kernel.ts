import { Buffer } from "node:buffer";
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { AbortScope } from "../lib/async.ts";
import { vmError } from "./selection.ts";

/** Maximum size of a kernel file, in bytes. A larger file is rejected. */
export const MAX_KERNEL_BYTES = 256 << 20;

const DECOMPRESS_TIMEOUT_MS = 120_000;

/** Programs that decompress kernels and modules, by the first two bytes of the compressed format. */
const DECOMPRESSORS: Readonly<Record<string, string>> = {
  "0221": "lz4",
  "28b5": "zstd",
  "fd37": "xz",
  "1f8b": "gzip",
};

/**
 * Kernel modules that guests load, in this order, unless they are built in. guest/init.sh loads the group
 * `common`, the group for the bus, the group for the root file system, and `disk` if the guest is privileged.
 */
const MODULES: Readonly<Record<string, readonly string[]>> = {
  common: [
    "drivers/virtio/virtio_ring",
    "drivers/virtio/virtio",
    "drivers/virtio/virtio_balloon",
    "lib/dim/dimlib",
    "net/core/failover",
    "drivers/net/net_failover",
    "drivers/net/virtio_net",
  ],
  mmio: ["drivers/virtio/virtio_mmio"],
  pci: ["_legacy_dev", "_modern_dev", ""].map((suffix) => `drivers/virtio/virtio_pci${suffix}`),
  virtiofs: ["fs/fuse/fuse", "fs/fuse/virtiofs"],
  disk: [
    "drivers/block/virtio_blk",
    "crypto/crc32c_generic",
    "lib/crc16",
    "fs/mbcache",
    "fs/jbd2/jbd2",
    "fs/ext4/ext4",
  ],
};

/** Returns the path of a program on the host. Throws `precondition` with the remedy if it is missing. */
export type FindProgram = (name: string) => string;

/** A Linux kernel in a form that all VMMs can boot. */
export interface Kernel {
  /** Release of the kernel, as in `uname -r`. */
  release: string;
  /** The kernel image: an ELF file on x86, or an uncompressed `Image` on arm64. */
  image: Uint8Array;
  /**
   * The uncompressed kernel modules. The names have the form `GROUP/NUMBER`, and sort in the order of
   * loading.
   */
  modules: { name: string; source: string; data: Uint8Array }[];
}

/**
 * Reads a kernel, and its modules from `[usr/]lib/modules` next to the kernel's directory, where
 * distributions put them. Throws `precondition` if the file is not a kernel.
 */
export async function readKernel(path: string, find: FindProgram): Promise<Kernel> {
  const { isFile, size } = await Deno.stat(path);
  const file = isFile && size <= MAX_KERNEL_BYTES ? await Deno.readFile(path) : new Uint8Array();
  const image = await decompress(payloadOf(Buffer.from(file.buffer)), { path, find });
  const release = releaseOf(Buffer.from(image.buffer, image.byteOffset, image.length));
  if (release === undefined) {
    throw vmError(
      "precondition",
      `"${path}" is not a Linux kernel; name a vmlinuz or vmlinux, or use the one from \`hypercore install --vm\``,
    );
  }
  const dir = modulesDir(path, release);
  const modules: Kernel["modules"] = [];
  for (const [group, names] of Object.entries(MODULES)) {
    for (const [index, name] of names.entries()) {
      const source = dir && ["", ".xz", ".zst", ".gz"].map((end) => `${dir}/kernel/${name}.ko${end}`)
        .find((each) => existsSync(each));
      if (source === undefined) continue;
      const data = await decompress(await Deno.readFile(source), { path: source, find });
      modules.push({ name: `${group}/${index}`, source, data });
    }
  }
  return { release, image, modules };
}

/** Returns the directory with the modules of the kernel at `path`, or undefined if there is none. */
export function modulesDir(path: string, release: string): string | undefined {
  return ["lib", "usr/lib"].map((lib) => `${dirname(path)}/../${lib}/modules/${release}`)
    .find((dir) => existsSync(`${dir}/kernel`));
}

/**
 * Extracts the compressed kernel from a bzImage (Linux's Documentation/arch/x86/boot.rst). Returns any other
 * file unchanged.
 */
function payloadOf(file: Buffer): Uint8Array {
  if (file.length < 0x250 || file.toString("latin1", 0x202, 0x206) !== "HdrS") return file;
  const start = (1 + file[0x1f1]) * 512 + file.readUInt32LE(0x248);
  // The compressed kernel is followed by 4 bytes with its uncompressed size. Only gzip treats these bytes as
  // part of its format, so cut them off for the other formats.
  const trailer = file[start] === 0x1f ? 0 : 4;
  return file.subarray(start, start + file.readUInt32LE(0x24c) - trailer);
}

/** Returns the release of an uncompressed kernel; undefined for other files. */
function releaseOf(image: Buffer): string | undefined {
  const isExecutable = image.toString("latin1", 0, 4) === "\x7fELF" ||
    image.toString("latin1", 56, 60) === "ARMd";
  const at = isExecutable ? image.indexOf("Linux version ") : -1;
  return at < 0
    ? undefined
    : /^Linux version (\d[\w.+~-]*) /.exec(image.toString("latin1", at, at + 100))?.[1];
}

/**
 * Decompresses data that was read from the file `path`. Returns the data unchanged if it is not compressed.
 */
async function decompress(
  data: Uint8Array,
  { path, find }: { path: string; find: FindProgram },
): Promise<Uint8Array> {
  const name = DECOMPRESSORS[data.subarray(0, 2).toHex()];
  if (name === undefined) return data;
  using deadline = new AbortScope([], { timeoutMs: DECOMPRESS_TIMEOUT_MS });
  const child = new Deno.Command(find(name), {
    args: ["-dc"],
    clearEnv: true,
    stdin: "piped",
    stdout: "piped",
    stderr: "null",
    signal: deadline.signal,
  }).spawn();
  const [, ended] = await Promise.allSettled([
    ReadableStream.from([data]).pipeTo(child.stdin),
    child.output(),
  ]);
  if (ended.status === "fulfilled" && ended.value.success) return ended.value.stdout;
  throw vmError("precondition", `${name} cannot unpack "${path}"; get that kernel again`);
}
