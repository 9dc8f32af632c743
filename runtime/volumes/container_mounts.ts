import { dirname, posix } from "node:path";
import type { ContainerMount, ContainerSpec, CreateOptions } from "../engine.ts";
import { runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, removeAll, syncDirectory, syncTree } from "../lib/files.ts";
import { KeyedLock } from "../lib/locks.ts";
import { findLayeredDirectory, type LayerAccess } from "../oci/layered_fs.ts";
import { snapshotLayers, type SnapshotMount } from "../oci/rootfs.ts";
import type { SpecMount } from "../oci/spec.ts";
import type { VolumeStore } from "./mod.ts";
import { anonymousName, kernelDirectory, MAX_MOUNTS, targetProblem } from "./names.ts";
import { TakenVolumes } from "./taken_volumes.ts";

/** Flags of all mounts that a workload requests: device files and setuid bits have no effect there. */
const FLAGS = ["nosuid", "nodev"];

/** Options for {@linkcode ContainerMounts.prepare}. */
export interface MountRequest {
  container: Pick<ContainerSpec, "id" | "name" | "hostname" | "memoryBytes" | "mounts">;
  /** Paths that the image declares as volumes. */
  declared: readonly string[];
  mountDeclared?: CreateOptions["mountDeclared"];
  /** Mounts of the container's snapshot. */
  snapshot: readonly SnapshotMount[];
  signal?: AbortSignal;
}

/** Result of {@linkcode ContainerMounts.prepare}. */
export interface PreparedMounts {
  mounts: SpecMount[];
  /** Paths in the container at which anonymous volumes are mounted. */
  anonymous: readonly string[];
  /**
   * Rolls back the preparation: removes the anonymous volumes that were created for the container. Call it if the creation of the
   * container fails.
   */
  undo(): Promise<void>;
}

/** Prepares the volumes, host directories and tmpfs that containers mount. */
export class ContainerMounts {
  readonly #volumes: VolumeStore;
  readonly #layerFiles: LayerAccess;
  /** Serializes the first mount per volume, because services of an application that share a new volume can start together. */
  readonly #filling = new KeyedLock();

  constructor(volumes: VolumeStore, layerFiles: LayerAccess) {
    this.#volumes = volumes;
    this.#layerFiles = layerFiles;
  }

  /**
   * Returns the mounts of a new container for its OCI spec. A volume that is mounted for the first time is filled with the
   * image's files at the mount path. Throws `not-found` for a volume that does not exist.
   */
  async prepare(request: MountRequest): Promise<PreparedMounts> {
    const { mounts, implicit } = await allMounts(request);
    const created = new Set<string>();
    const undo = async () => {
      for (const name of created) await this.#volumes.remove(name);
    };
    const prepared: SpecMount[] = [];
    try {
      for (const mount of mounts) {
        prepared.push(
          await this.#prepare(mount, { ...request, created: implicit.includes(mount) && created }),
        );
      }
    } catch (error) {
      await undo();
      throw error;
    }
    return { mounts: prepared, anonymous: implicit.map(({ target }) => target), undo };
  }

  /**
   * Returns the mounts that {@linkcode prepare} would return, without changing any volume; undefined if a volume has no data yet.
   * With `isIncoming`, the mounts refer to the incomplete copies that this node is receiving.
   */
  async find(
    request: Omit<MountRequest, "snapshot"> & { isIncoming?: boolean },
  ): Promise<SpecMount[] | undefined> {
    const volumes = request.isIncoming ? new TakenVolumes(this.#volumes) : this.#volumes;
    const found: SpecMount[] = [];
    for (const mount of (await allMounts(request)).mounts) {
      const resolved = await resolveMount(mount, request.container, ({ name }) => volumes.dataPath(name));
      if (isDirectoryMount(resolved) && !await exists(resolved.source)) return undefined;
      found.push(resolved);
    }
    return found;
  }

  /** Returns the directories of the writable volumes among these mounts, each once. */
  writableVolumes(mounts: readonly SpecMount[]): string[] {
    const writable = mounts.filter((mount) => isDirectoryMount(mount) && !mount.options.includes("ro"));
    const sources = new Set(writable.map(({ source }) => source));
    return [...sources].filter((source) => source.startsWith(`${this.#volumes.dir}/`));
  }

  #prepare(mount: ContainerMount, request: VolumeRequest): Promise<SpecMount> {
    const { container, signal } = request;
    return resolveMount(mount, container, (volume) => {
      return this.#filling.run(volume.name, () => this.#volume(volume, request), { signal });
    });
  }

  /**
   * Returns the path of a volume's data. If the volume is missing, creates it, or throws `not-found` if `created` is false. Fills a
   * new volume with the image's files.
   */
  async #volume(
    { name, target }: ContainerMount & { type: "volume" },
    { container, snapshot, signal, created }: VolumeRequest,
  ): Promise<string> {
    let volume = await this.#volumes.get(name);
    if (volume === undefined) {
      if (!created) {
        throw new RuntimeError("not-found", `Cannot mount volume "${name}": this node does not have it`);
      }
      created.add(name);
      volume = { name, createdAtMs: Date.now(), workload: "", target: "" };
      await this.#volumes.put(volume);
    }
    const path = this.#volumes.dataPath(name);
    if (!await exists(path)) {
      if (volume.workload !== "" || volume.isMirrored) {
        throw new RuntimeError(
          "precondition",
          `Cannot mount volume "${name}": its data is missing at "${path}"`,
        );
      }
      const layers = snapshotLayers(snapshot) ?? [];
      await fillVolume(path, { layers, source: target, layerFiles: this.#layerFiles, signal });
    }
    if (volume.isMirrored && volume.workload === "") {
      await fillMounted(path, {
        layers: snapshotLayers(snapshot) ?? [],
        source: target,
        layerFiles: this.#layerFiles,
        signal,
      });
    }
    const workload = container.name ?? container.hostname;
    // The write waits for the disk, which would prolong the gap between a replica and its successor.
    const isRecorded = volume.workload === workload && volume.target === target && !volume.isProvisional;
    if (!isRecorded) await this.#volumes.put({ ...volume, workload, target });
    return path;
  }
}

/** Returns all mounts of a container, ordered by target. `implicit` are those of its anonymous volumes. */
async function allMounts(
  request: Omit<MountRequest, "snapshot">,
): Promise<{ mounts: ContainerMount[]; implicit: ContainerMount[] }> {
  const { container, declared } = request;
  const given = container.mounts ?? [];
  const targets = declared.map((path) => posix.normalize(`/${path}`).replace(/(.)\/$/, "$1"))
    .filter((target, at, all) =>
      // Images with systemd declare /sys/fs/cgroup, where an empty volume would only hide the kernel's files.
      kernelDirectory(target) === undefined && all.indexOf(target) === at &&
      !given.some((each) => each.target === target)
    );
  if (given.length + targets.length > MAX_MOUNTS) {
    throw refusal(container.id, `it has more than ${MAX_MOUNTS} mounts`);
  }
  const problem = targets.map(targetProblem).find((each) => each !== undefined);
  if (problem !== undefined) {
    throw refusal(container.id, `a volume of the image has no valid path: ${problem}`);
  }
  const named = targets.length > 0 ? await request.mountDeclared?.(targets) : undefined;
  const implicit = named !== undefined ? [] : targets.map((target): ContainerMount => ({
    type: "volume",
    name: anonymousName(container.id, target),
    target,
    isReadOnly: false,
  }));
  const mounts = [...given, ...named ?? [], ...implicit].sort((a, b) => a.target < b.target ? -1 : 1);
  return { mounts, implicit };
}

/** Returns a mount for the OCI spec. `volumePath` returns the directory of a volume's data. */
async function resolveMount(
  mount: ContainerMount,
  { memoryBytes }: MountRequest["container"],
  volumePath: (volume: ContainerMount & { type: "volume" }) => Promise<string> | string,
): Promise<SpecMount> {
  const { target, isReadOnly } = mount;
  if (mount.type === "tmpfs") {
    const size = `size=${mount.sizeBytes ?? Math.floor(memoryBytes / 2)}`;
    return specMount("tmpfs", { source: "tmpfs", target, isReadOnly }, ["noexec", "mode=1777", size]);
  }
  const source = mount.type === "bind" ? mount.source : await volumePath(mount);
  return specMount("bind", { source, target, isReadOnly }, ["rbind", "rprivate"]);
}

interface VolumeRequest extends MountRequest {
  /** Set to which the names of newly created volumes are added; false if the volume must exist already. */
  created: Set<string> | false;
}

/** Returns the mounts in an OCI runtime spec. */
export function mountsOf(spec: Record<string, unknown>): readonly SpecMount[] {
  return (spec as { mounts?: SpecMount[] }).mounts ?? [];
}

/** Reports whether a mount is a volume or a directory of the host, and not a tmpfs or one of the default mounts. */
export function isDirectoryMount({ options }: Partial<SpecMount>): boolean {
  return options?.includes("rbind") ?? false;
}

function specMount(
  type: string,
  { source, target, isReadOnly }: { source: string; target: string; isReadOnly: boolean },
  options: readonly string[],
): SpecMount {
  return {
    destination: target,
    type,
    source,
    options: [...options, ...FLAGS, ...isReadOnly ? ["ro"] : []],
  };
}

async function exists(path: string): Promise<boolean> {
  return await Deno.lstat(path).catch(ignoreMissing) !== undefined;
}

function refusal(id: string, reason: string): RuntimeError {
  return new RuntimeError("invalid", `Cannot create container "${id}": ${reason}`);
}

const COPY_TIMEOUT_MS = 10 * 60_000;
/**
 * Shell script that mounts the layers $2, relative to the directory $1, at $3, and copies their files to $4, with owners, modes and
 * attributes. It runs in a mount namespace of its own, so the mount ends with the script.
 *
 * mount(8) of util-linux 2.39 and later must use mount(2), because fsconfig(2) limits each option to 255 bytes.
 */
const COPY =
  'cd -- "$1" && LIBMOUNT_FORCE_MOUNT2=always mount -t overlay -o "ro,lowerdir=$2" overlay "$3" && ' +
  'cp -aT -- "$3" "$4"';

/** Options of {@linkcode fillVolume}. */
export interface FillOptions {
  /** Directories of the image's layers, topmost first. */
  layers: readonly string[];
  /** Path of the directory in the image. */
  source: string;
  layerFiles: LayerAccess;
  signal?: AbortSignal;
}

/**
 * Creates the data directory `path` of a volume atomically and durably. It contains a copy of the image's directory `source`, or is empty if
 * the image has no such directory.
 */
export async function fillVolume(path: string, options: FillOptions): Promise<void> {
  const { layers, source, layerFiles, signal } = options;
  const [draft, image, links] = [`${path}.new`, `${path}.image`, `${path}.layers`];
  for (const each of [draft, image, links]) await removeAll(each);
  const found = await findLayeredDirectory(layers, source, layerFiles);
  if (found === undefined) await Deno.mkdir(draft, { mode: 0o755 });
  else {
    await Deno.mkdir(image);
    await Deno.mkdir(links);
    // The kernel limits the length of mount options, so the layers get short names. A read-only overlay needs at least two layers, so an
    // empty one is added.
    for (const [index, directory] of [...found, image].entries()) {
      await Deno.symlink(directory, `${links}/${index}`);
    }
    const names = Array.from({ length: found.length + 1 }, (_, index) => index).join(":");
    const args = ["--mount", "sh", "-c", COPY, "sh", links, names, image, draft];
    const { code, stderr } = await runCommand({
      program: "unshare",
      args,
      timeoutMs: COPY_TIMEOUT_MS,
      signal,
    });
    if (code !== 0) {
      throw new RuntimeError("failed", `Cannot copy "${source}" of the image to a volume: ${stderr.trim()}`);
    }
    await syncTree(draft, signal);
  }
  await Deno.rename(draft, path);
  await syncDirectory(dirname(path));
  for (const each of [image, links]) await removeAll(each);
}

/** Like {@linkcode fillVolume} for a mount point, which no rename can replace. Does nothing unless it is empty. */
async function fillMounted(path: string, options: FillOptions): Promise<void> {
  const { source, signal } = options;
  for await (const _entry of Deno.readDir(path)) return;
  const files = `${path}.first`;
  await removeAll(files);
  await fillVolume(files, options);
  const { code, stderr } = await runCommand({
    program: "cp",
    args: ["-aT", "--", files, path],
    timeoutMs: COPY_TIMEOUT_MS,
  });
  await removeAll(files);
  if (code === 0) return await syncTree(path, signal);
  for await (const { name } of Deno.readDir(path)) await removeAll(`${path}/${name}`);
  throw new RuntimeError("failed", `Cannot copy "${source}" of the image to a volume: ${stderr.trim()}`);
}
