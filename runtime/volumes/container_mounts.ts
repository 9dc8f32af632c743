import { posix } from "node:path";
import type { ContainerMount, ContainerSpec, CreateOptions } from "../engine.ts";
import type { RamFile, ShareMount, VolumeMount } from "../contract/container_options.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { exists, ignoreMissing, makeDirectory } from "../lib/files.ts";
import { KeyedLock } from "../lib/locks.ts";
import type { LayerAccess } from "../oci/layered_fs.ts";
import { snapshotLayers, type SnapshotMount } from "../oci/rootfs.ts";
import type { SpecMount } from "../oci/spec.ts";
import type { VolumeStore } from "./mod.ts";
import { anonymousName } from "./generated_names.ts";
import { declaredTargets, kernelDirectory, MAX_MOUNTS, targetProblem, volumePart } from "./names.ts";
import { compareTexts, fnv1a } from "../lib/text.ts";
import { seedFile, seedIfEmpty, seedVolume } from "./seed.ts";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import { applicationByLabels } from "./application_label.ts";

/** Flags of all mounts that a workload requests. They disable device files and setuid bits. */
const FLAGS = ["nosuid", "nodev"];

export interface MountRequest {
  container:
    & Pick<ContainerSpec, "id" | "name" | "hostname" | "mounts" | "files">
    & Partial<Pick<ContainerSpec, "labels">>;
  /** Paths that the image declares as volumes. */
  declared: readonly string[];
  mountDeclared?: CreateOptions["mountDeclared"];
  /** Mounts of the container's snapshot. */
  snapshot: readonly SnapshotMount[];
  /** Host paths of the content of the mounted images, by image digest. */
  imagePaths?: ReadonlyMap<string, string>;
  /** Returns the host path at which a share is mounted while the container starts. */
  sharePath?: (share: ShareMount) => string;
  /** Returns the host path of a volume's tmpfs. */
  tmpfsPath?: (volume: string) => string;
  /** Host path of the socket for mounts of the type "docker-socket". */
  dockerSocketPath?: string;
  signal?: AbortSignal;
}

export interface PreparedMounts {
  mounts: SpecMount[];
  /**
   * Rolls back the preparation: removes the anonymous volumes that were created for the container. Call it if the creation of the
   * container fails.
   */
  undo(): Promise<void>;
}

/**
 * Creates missing directories without following symbolic links. Implemented by the class that mounts host
 * paths.
 */
interface DirectoryMaker {
  create(source: string, application: string | undefined): void;
  openPart(root: string, subpath: string): ForeignFile;
}

/** Prepares the volumes, host directories and tmpfs that containers mount. */
export class ContainerMounts {
  readonly #volumes: VolumeStore;
  readonly #layerFiles: LayerAccess;
  readonly #directories: DirectoryMaker;
  /**
   * Serializes the seeding of each volume, because services that share a new volume can start at the same
   * time.
   */
  readonly #filling = new KeyedLock();

  constructor(
    volumes: VolumeStore,
    { layerFiles, folders }: { layerFiles: LayerAccess; folders: DirectoryMaker },
  ) {
    this.#directories = folders;
    this.#volumes = volumes;
    this.#layerFiles = layerFiles;
  }

  /**
   * Returns the mounts of a new container for its OCI spec. An empty volume is seeded with the image's files
   * at the mount path. Throws `not-found` for a volume that does not exist.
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
    return { mounts: prepared, undo };
  }

  /** Returns the data directories of the writable volumes among these mounts, without duplicates. */
  writableVolumes(mounts: readonly SpecMount[]): string[] {
    const writable = mounts.filter((mount) => isDirectoryMount(mount) && !mount.options.includes("ro"));
    return [
      ...new Set(writable.flatMap(({ source }) => volumePart(source, this.#volumes.dir)?.dataPath ?? [])),
    ];
  }

  /**
   * Throws `unavailable` if one of the data directories belongs to a mirrored volume that is not mounted.
   * `dataPaths` are results of {@linkcode writableVolumes}.
   */
  async requireMounted(dataPaths: readonly string[]): Promise<void> {
    for (const path of dataPaths) {
      const dir = posix.dirname(path);
      const name = posix.basename(dir);
      if (!(await this.#volumes.get(name))?.isMirrored) continue;
      const [outer, inner] = await Promise.all([Deno.stat(dir), Deno.stat(path).catch(ignoreMissing)]);
      if (!inner || inner.dev === outer.dev) {
        throw cannot(`read volume "${name}"`, "unavailable", "it is not mounted");
      }
    }
  }

  async #prepare(mount: ContainerMount, request: VolumeRequest): Promise<SpecMount> {
    if (mount.type === "docker-socket") {
      // With the propagation `rslave`, a restarted agent can mount a new Docker socket on the host, and the
      // running container sees it; see `DockerSockets`.
      const options = ["bind", "rslave"];
      return { destination: mount.target, type: "bind", source: request.dockerSocketPath!, options };
    }
    if (mount.type === "image") {
      const source = request.imagePaths!.get(mount.digest)!;
      const options = ["rbind", "rprivate", ...FLAGS, "ro"];
      return { destination: mount.target, type: "bind", source, options, isOfImage: true };
    }
    if (mount.type === "share") {
      // Mount the network share with `bind` and not `rbind`. The engine takes any mount with `rbind` for a
      // volume or host path, and would open and check its source; see `isDirectoryMount`.
      const options = ["bind", "rprivate", ...FLAGS, ...mount.isReadOnly ? ["ro"] : []];
      return { destination: mount.target, type: "bind", source: request.sharePath!(mount), options };
    }
    if (mount.type === "volume" && mount.tmpfsOptions !== undefined) {
      // The volume on the disk stays empty. It only keeps its users on one node.
      const onDisk = await this.#prepare({ ...mount, tmpfsOptions: undefined, isNoCopy: true }, request);
      const options = [...onDisk.options, ...mount.tmpfsOptions.filter((option) => option === "noexec")];
      return { ...onDisk, source: request.tmpfsPath!(mount.name), options, isTmpfsVolume: true };
    }
    if (mount.type === "bind" && mount.createsSource && !await exists(mount.source)) {
      this.#directories.create(mount.source, applicationByLabels(request.container.labels));
    }
    return await resolveMount(mount, (volume) => {
      return this.#filling.run(volume.name, () => this.#volume(volume, request), { signal: request.signal });
    });
  }

  /**
   * Returns the path of a volume's data. If the volume is missing, creates it, or throws `not-found` if
   * `created` is false. Seeds an empty volume with the image's files.
   */
  async #volume(
    mount: VolumeMount,
    request: VolumeRequest,
  ): Promise<string> {
    const { name, target } = mount;
    const { container, created } = request;
    let volume = await this.#volumes.get(name);
    if (volume === undefined) {
      if (!created) throw cannot(`mount volume "${name}"`, "not-found", "this node does not have it");
      created.add(name);
      volume = { name, createdAtMs: Date.now(), workload: "", target: "" };
      await this.#volumes.put(volume);
    }
    const path = this.#volumes.dataPath(name);
    const isNew = !await exists(path);
    if (isNew && (volume.workload !== "" || volume.isMirrored)) {
      throw cannot(`mount volume "${name}"`, "precondition", `its data is missing at "${path}"`);
    }
    await this.#fill(mount, { ...request, isNew });
    const workload = container.name ?? container.hostname;
    // Skip the write if the metadata is up to date. The write waits for the disk, which would lengthen the
    // downtime while a replica is replaced.
    const isRecorded = volume.workload === workload && (volume.target === target || Boolean(mount.subpath)) &&
      !volume.isProvisional;
    if (!isRecorded) await this.#volumes.put({ ...volume, workload, target });
    return path;
  }

  /**
   * Seeds the mounted part of a volume with its initial content. `isNew` is true if the volume has no data
   * directory yet.
   */
  async #fill(
    { name, target, subpath = "", isNoCopy }: VolumeMount,
    { container, snapshot, signal, isNew }: MountRequest & { isNew: boolean },
  ): Promise<void> {
    const path = this.#volumes.dataPath(name);
    const image = {
      layers: snapshotLayers(snapshot) ?? [],
      source: target,
      layerFiles: this.#layerFiles,
      signal,
    };
    if (isNew && subpath === "" && !isNoCopy) return await seedVolume(path, image);
    if (isNew) await makeDirectory(path, { mode: 0o755 });
    const file = container.files?.find((each) => each.target === target);
    using part = this.#directories.openPart(path, file === undefined ? subpath : posix.parse(subpath).dir);
    if (file !== undefined) {
      await seedFile(part, { name: posix.basename(subpath), file, draft: `${path}.file` });
    } else if (!isNoCopy) await seedIfEmpty(part, { ...image, draft: `${path}.fill-${fnv1a(subpath)}` });
  }
}

/** Returns all mounts of a container, ordered by target. `implicit` lists the mounts of anonymous volumes. */
async function allMounts(
  request: MountRequest,
): Promise<{ mounts: ContainerMount[]; implicit: ContainerMount[] }> {
  const { container, declared } = request;
  const given = container.mounts ?? [];
  const targets = declaredTargets(declared).filter((target) => !given.some((each) => each.target === target));
  if (given.length + targets.length > MAX_MOUNTS) {
    throw refusal(container.id, `it has more than ${MAX_MOUNTS} mounts`);
  }
  const problem = targets.map((target) => targetProblem(target)).find((each) => each !== undefined);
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
  const mounts = [...given, ...named ?? [], ...implicit].sort((a, b) => compareTexts(a.target, b.target));
  return { mounts, implicit };
}

/** Returns a mount for the OCI spec. `volumePath` returns the directory of a volume's data. */
async function resolveMount(
  mount: Exclude<ContainerMount, { type: "image" | "share" | "docker-socket" }>,
  volumePath: (volume: VolumeMount) => Promise<string>,
): Promise<SpecMount> {
  const specMount = (type: string, source: string, options: readonly string[]) => (
    { destination: mount.target, type, source, options: [...options, ...mount.isReadOnly ? ["ro"] : []] }
  );
  switch (mount.type) {
    case "tmpfs": {
      const { options = [], sizeBytes } = mount;
      const defaults = ["noexec", ...FLAGS].filter((flag) => !options.includes(flag.slice("no".length)));
      return specMount("tmpfs", "tmpfs", [
        ...defaults,
        ...options,
        ...sizeBytes === undefined ? [] : [`size=${sizeBytes}`],
      ]);
    }
    case "bind": {
      // Omit the flag `nodev` for a bind mount of the host's /dev, so that its device files work. The
      // container's cgroup still decides which devices it can open.
      const flags = kernelDirectory(mount.source) === "/dev" ? ["nosuid"] : FLAGS;
      return specMount("bind", mount.source, ["rbind", mount.propagation ?? "rprivate", ...flags]);
    }
    case "volume":
      return specMount("bind", posix.join(await volumePath(mount), mount.subpath ?? ""), [
        "rbind",
        "rprivate",
        ...FLAGS,
      ]);
  }
}

interface VolumeRequest extends MountRequest {
  /**
   * If missing volumes may be created: the set that collects the names of the created volumes. `false` if the
   * volume must already exist.
   */
  created: Set<string> | false;
}

/** Reports whether a container or a spawn request mounts Docker's socket. */
export function hasDockerSocket({ mounts = [] }: { mounts?: readonly { type: string }[] }): boolean {
  return mounts.some(({ type }) => type === "docker-socket");
}

/** Returns the mounts in an OCI runtime spec. */
export function mountsOf(spec: Record<string, unknown>): readonly SpecMount[] {
  return (spec as { mounts?: SpecMount[] }).mounts ?? [];
}

/** Reports whether a mount is a volume or a path of the host, and not a tmpfs or one of the default mounts. */
export function isDirectoryMount({ options }: Partial<SpecMount>): boolean {
  return options?.includes("rbind") ?? false;
}

/**
 * Returns those of a container's configured files, such as secrets, that are mounted from memory. Excludes
 * the files that only provide the initial content of a file in a volume.
 */
export function filesInMemory(
  { files = [], mounts = [] }: Pick<ContainerSpec, "files" | "mounts">,
): RamFile[] {
  return files.filter((file) => !mounts.some(({ target }) => target === file.target));
}

function refusal(id: string, reason: string): RuntimeError {
  return cannot(`create container "${id}"`, "invalid", reason);
}
