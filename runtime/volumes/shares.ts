import { lookup } from "node:dns/promises";
import { dirname } from "node:path";
import type { RamFile, ShareMount } from "../contract/container_options.ts";
import type { ContainerSpec, CreateOptions } from "../engine.ts";
import { mountCommand, UNMOUNT_LAZILY } from "../trees/perl_calls.ts";
import { AbortScope, untilAborted } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { directories, ignoreMissing, readIfExists, removeAll } from "../lib/files.ts";
import { fnv1a } from "../lib/text.ts";
import { findLayeredDirectory } from "../oci/layered_fs.ts";
import { parseMountTable } from "./mount_table.ts";
import { sandboxed } from "./sandbox.ts";
import { type SeedOptions, seedVolume } from "./seed.ts";
import seedShare from "./seed_share.sh" with { type: "text" };
import { deviceOf, parseShareAddress, SHARE_TYPES } from "./share_address.ts";

/** Time after which an attempt to mount or unmount a share is given up, in milliseconds. */
const TIMEOUT_MS = 30_000;
/**
 * Time after which the server of a network share counts as unresponsive if it has not answered a probe, in
 * milliseconds.
 */
const PROBE_MS = 10_000;
/** Name of the directory that exists at the top of a share until all of the image's files are in place. */
export const SEEDING_MARKER = ".hypercore-seeding";

/**
 * The mount(2) flag for each mount option that is not specific to a file system. An option whose flag is zero
 * is accepted and ignored.
 */
const FLAGS = new Map([
  ...Object.entries({ ro: 1, noexec: 8, sync: 16, dirsync: 128, noatime: 1024, nodiratime: 2048 }),
  ...Object.entries({ relatime: 1 << 21, strictatime: 1 << 24 }),
  ..."defaults rw suid nosuid dev nodev exec async atime diratime norelatime nostrictatime _netdev nofail"
    .split(" ").map((option) => [option, 0] as const),
]);
const NOSUID_AND_NODEV = 2 | 4;

/** Matches the options that could make the kernel use another server or path than the one that root granted. */
const REDIRECTING_OPTION = /^(addr|ip|mountaddr|mounthost|unc|path|target|source|prefixpath)=/i;

/** Advice for a failed mount, by the errno of mount(2). */
const ADVICE: Readonly<Record<number, string>> = {
  1: "check that the server exports it to this node",
  2: "check the path on the server",
  13: "check the user name and password, and that the server exports it to this node",
  19: "install this node's kernel module for the file system",
  22: 'check the options in "o"; "dmesg" on the node names the invalid one',
  93: 'set a protocol version that the server supports, such as "vers=4" in "o"',
};

/**
 * Mounts NFS and CIFS shares for each start of a container. A share stays mounted on the host only until the
 * container's task is created, because the task has its own mount. Only child processes access a share, so
 * that an unresponsive server cannot block a thread of the agent.
 */
export class Shares {
  readonly #dir: string;
  /** Directory in which the image's files are staged for {@linkcode seed}. No share is mounted below it. */
  readonly #seedsDir: string;

  readonly #layerFiles: SeedOptions["layerFiles"];

  constructor(stateDir: string, layerFiles: SeedOptions["layerFiles"]) {
    this.#layerFiles = layerFiles;
    this.#dir = `${stateDir}/shares`;
    this.#seedsDir = `${stateDir}/share-seeds`;
  }

  /**
   * Returns the host path at which {@linkcode mount} provides a share. The path exists only while the share
   * is mounted, so a container cannot start on an empty directory instead.
   */
  pathOf(id: string, { target }: Pick<ShareMount, "target">): string {
    return `${this.#dir}/${id}/${fnv1a(target)}`;
  }

  /**
   * Mounts a container's shares until the result is disposed. A file with the same target as a share contains
   * the share's mount options. `firstHostId` is the host uid of the container's root; absent without a user
   * namespace. Throws `unavailable`.
   */
  async mount(
    { id, mounts = [], files = [] }: Pick<ContainerSpec, "id" | "mounts" | "files">,
    { firstHostId = 0, checkShare, signal }: Pick<CreateOptions, "checkShare"> & {
      firstHostId?: number;
      signal: AbortSignal;
    },
  ): Promise<AsyncDisposable> {
    const shares = mounts.filter((mount) => mount.type === "share");
    await using stack = new AsyncDisposableStack();
    if (shares.length === 0) return stack.move();
    await this.release(id);
    stack.defer(() => this.release(id));
    await Deno.mkdir(this.#dir, { recursive: true, mode: 0o711 });
    await Deno.mkdir(`${this.#dir}/${id}`, { mode: 0o700 });
    await Deno.chown(`${this.#dir}/${id}`, firstHostId, firstHostId);
    for (const share of shares) {
      const file = files.find(({ target }) => target === share.target);
      const path = this.pathOf(id, share);
      await mountShare(share, { path, file, signal });
      await checkShare?.({ target: share.target, path }, signal);
    }
    return stack.move();
  }

  /**
   * Copies the image's files at the mount target to each of a container's writable shares that is empty, as
   * Docker does. Also completes a copy that was interrupted, on any node. The shares must be mounted. Throws
   * `failed` if the server rejects the files or their owners.
   */
  async seed(
    { id, mounts = [] }: Pick<ContainerSpec, "id" | "mounts">,
    { layers, signal }: Pick<SeedOptions, "layers" | "signal">,
  ): Promise<void> {
    const layerFiles = this.#layerFiles;
    for (const share of mounts.filter((mount) => mount.type === "share")) {
      if (share.isReadOnly || share.isNoCopy) continue;
      if (await findLayeredDirectory(layers, share.target, layerFiles) === undefined) continue;
      const path = this.pathOf(id, share);
      if (!await needsSeeding(path, signal)) continue;
      const draft = `${this.#seedsDir}/${id}/${fnv1a(share.target)}`;
      await Deno.mkdir(dirname(draft), { recursive: true, mode: 0o700 });
      await seedVolume(draft, { layers, layerFiles, signal, source: share.target });
      // Copy in a sandbox, because another client of the share could replace a directory with a symbolic link.
      const copy = sandboxed(
        { program: "sh", args: ["-c", seedShare, "sh", draft, path, SEEDING_MARKER] },
        { readable: [draft], writable: [path] },
      );
      const { code, stderr } = await runCommand({ ...copy, timeoutMs: Infinity, signal });
      if (code === 0) continue;
      const reason = `${stderr.split("\n")[0]}; to leave it empty, add the option "nocopy" to the mount`;
      throw cannot(`copy the image's files to the empty share "${share.source}"`, "failed", reason);
    }
  }

  /** Unmounts a container's shares on the host, also after a crash of the agent. Idempotent. */
  async release(id: string): Promise<void> {
    await removeAll(`${this.#seedsDir}/${id}`);
    const dir = `${this.#dir}/${id}`;
    const paths = (await directories(dir)).map((name) => `${dir}/${name}`);
    const [program, ...args] = [...UNMOUNT_LAZILY, ...paths];
    if (paths.length > 0) await runCommand({ program, args, timeoutMs: TIMEOUT_MS });
    // Do not remove the directory recursively. If a network share is still mounted in it, the removal must
    // fail instead of deleting the share's files.
    await Deno.remove(dir).catch(ignoreMissing);
  }

  /** Returns the ids of containers whose shares are still mounted on the host, e.g. after a crash of the agent. */
  owners(): Promise<string[]> {
    return directories(this.#dir);
  }
}

/**
 * Returns the source of a share that the process `pid` has mounted and whose server does not respond, such as
 * `nas:/films`. Returns undefined if all servers respond.
 */
export async function findSilentShare(pid: number): Promise<string | undefined> {
  const mounts = parseMountTable(await readIfExists(`/proc/${pid}/mountinfo`) ?? "");
  const probes = mounts.filter(({ type }) => SHARE_TYPES.includes(type)).map(async ({ path, source }) => {
    // Probe the file server with statfs(2), which is never answered from a cache. Even an error from the
    // server shows that it responds.
    const args = ["--file-system", `/proc/${pid}/root${path}`];
    const probe = runCommand({ program: "stat", args, timeoutMs: PROBE_MS });
    return await probe.then(() => undefined, () => source);
  });
  return (await Promise.all(probes)).find((source) => source !== undefined);
}

/** Reports whether the share at `path` is empty, or has an unfinished copy of an image's files. */
async function needsSeeding(path: string, signal?: AbortSignal): Promise<boolean> {
  const paths = [path, `${path}/${SEEDING_MARKER}`];
  const args = [...paths, "-maxdepth", "0", "-empty", "-o", "-name", SEEDING_MARKER];
  return (await runCommand({ program: "find", args, timeoutMs: TIMEOUT_MS, signal })).stdout !== "";
}

async function mountShare(
  { source }: ShareMount,
  { path, file, signal }: { path: string; file?: RamFile; signal: AbortSignal },
): Promise<void> {
  using scope = new AbortScope([signal], { timeoutMs: TIMEOUT_MS });
  const share = parseShareAddress(source);
  try {
    // Look up the file server's address here, because the kernel cannot resolve host names when it mounts a
    // share.
    const { address } = await untilAborted(lookup(share.host, { order: "ipv4first" }), scope.signal);
    const { flags, data } = kernelOptions(new TextDecoder().decode(file?.data), address);
    await Deno.mkdir(path);
    const [program, ...args] = mountCommand({ type: share.type, device: deviceOf(share), path, flags });
    const request = { program, args, stdin: data, timeoutMs: Infinity, signal: scope.signal };
    const { code, stderr } = await untilAborted(runCommand(request), scope.signal);
    if (code !== 0) {
      throw new Error(`${stderr.trim()}; ${ADVICE[code] ?? "check that this node reaches the server"}`);
    }
  } catch (cause) {
    signal.throwIfAborted();
    const reason = scope.signal.aborted
      ? `the server has not responded within ${TIMEOUT_MS / 1000} s`
      : reasonOf(cause);
    throw cannot(`mount share "${source}"`, "unavailable", reason, { cause });
  }
}

/**
 * Converts comma-separated mount options to the arguments `flags` and `data` of mount(2). `address` is the IP
 * address of the server, and replaces any address in the options.
 */
export function kernelOptions(text: string, address: string): { flags: number; data: string } {
  // Keep empty parts, because CIFS reads two commas as one comma in a password.
  const options = text === "" ? [] : text.split(",");
  const others = options.filter((option) => !FLAGS.has(option) && !REDIRECTING_OPTION.test(option));
  return {
    flags: options.reduce((flags, option) => flags | (FLAGS.get(option) ?? 0), NOSUID_AND_NODEV),
    data: [`addr=${address}`, ...others].join(","),
  };
}
