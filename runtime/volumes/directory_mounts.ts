import { posix } from "node:path";
import { type AllowedPath, type Allowlist, notAllowed, pathEntry } from "../access/allowlist.ts";
import { isWithin } from "../lib/paths.ts";
import { type ForeignFile, openRoot, openWithoutLinks, PathError } from "../trees/foreign_trees.ts";
import { withoutSetuid } from "../oci/setuid_filter.ts";
import type { RuntimeSpec, SpecMount } from "../oci/spec.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import { propagationOf } from "../userns/id_mapped_mounts.ts";
import { isDirectoryMount, mountsOf } from "./container_mounts.ts";
import { volumePart } from "./names.ts";
import {
  allowedDirectory,
  honorsSetuid,
  mountRefusal,
  needsSetuidGuard,
  resolveSources,
  setuidRefusal,
} from "./node_paths.ts";
import { FILTER_LABEL } from "./setuid_files.ts";
import {
  honorsSetuidOrDevices,
  type ManagedMount,
  managedMounts,
  mountId,
  mountTree,
  needsManagedMount,
  readMountTable,
} from "./mount_table.ts";
import { backingVolumePart } from "./foreign_managed_mounts.ts";
import type { ContainerSpec } from "../engine.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { applicationByLabels } from "./application_label.ts";

/**
 * Mount options that the kernel does not let a user namespace clear. runc 1.1.5 fails unless the spec repeats
 * them.
 */
const LOCKED_OPTIONS = ["ro", "nodev", "noexec"];

export interface DirectoryMountsOptions {
  allowlist: Pick<Allowlist, "paths">;
  /** Directory of this node's volumes. */
  volumesDir: string;
  calls: Pick<MountCalls, "mountCopy" | "disableSetuid" | "bind" | "unmount">;
}

/**
 * Mounts the host paths and volume subpaths that containers request, at each start of a task. A runtime would
 * open these sources by path, and other containers can redirect a path with symbolic links. So each source is
 * opened once here, without following links, and the descriptor is mounted at a path that only root can
 * change. See docs/explanations/storage.md.
 */
export class DirectoryMounts {
  readonly #options: DirectoryMountsOptions;

  constructor(options: DirectoryMountsOptions) {
    this.#options = options;
  }

  /** Returns the bind mounts in an OCI runtime spec whose sources are host paths outside of volumes. */
  of(spec: Record<string, unknown>): SpecMount[] {
    return mountsOf(spec).filter((mount) => isDirectoryMount(mount) && this.#partOf(mount) === undefined);
  }

  /**
   * Splits a mount's source into a base directory that no container can change, and a subpath in which no
   * symbolic link may be followed.
   */
  split(mount: SpecMount): { base: string; subpath: string } {
    const { dataPath = "/", subpath = mount.source.slice(1) } = this.#partOf(mount) ?? {};
    return { base: dataPath, subpath };
  }

  /** Reports whether an OCI runtime spec has any directory mounts that {@linkcode mount} must prepare. */
  isNeeded(spec: Record<string, unknown>): boolean {
    return mountsOf(spec).some((mount) => isDirectoryMount(mount) && this.#partOf(mount)?.subpath !== "");
  }

  /**
   * Predicts whether {@linkcode mount} will give a container the seccomp filter that forbids creating setuid
   * files. This must be known before the mounts are made, because such containers get their host user ids
   * from a separate pool.
   */
  needsFilter({ mounts = [], labels }: Pick<ContainerSpec, "mounts" | "labels">): boolean {
    const { allowlist } = this.#options;
    return FILTER_LABEL in labels || mounts.some((mount) => {
      if (mount.isReadOnly || mount.type !== "bind") return false;
      const allowed = allowlist.paths(applicationByLabels(labels));
      return needsSetuidGuard(mount, { allowed, obstacle: undefined }) &&
        (honorsSetuid(mount, allowed) ||
          managedMounts().some((managed) => needsManagedMount(mount.source, managed)));
    });
  }

  /**
   * Throws `precondition` if a host path in a spec is missing, is behind a symbolic link, or is no longer
   * allowed for the application.
   */
  async check(spec: Record<string, unknown>, application: string | undefined): Promise<void> {
    await resolveSources(this.of(spec).map(sourceOf), this.#options.allowlist.paths(application));
  }

  /** Creates a host directory and its parents, unless the path already exists. Throws `precondition`. */
  create(source: string, application: string | undefined): void {
    this.#requireDirectory({ path: source, access: "rw" }, application);
    this.openPart("/", source.slice(1))[Symbol.dispose]();
  }

  /**
   * Opens a path beneath `root` without following symbolic links, and creates missing directories. Throws
   * `precondition`.
   */
  openPart(root: string, subpath: string): ForeignFile {
    return opening(root === "/" ? `/${subpath}` : subpath, () => {
      using opened = openRoot(root);
      return opened.openOrCreate(subpath);
    });
  }

  /**
   * Mounts a spec's host paths and volume subpaths below `dir`, and returns a spec that uses these mounts as
   * sources. If the container could create setuid files that work on the host, the returned seccomp filter
   * forbids them. `hasHostKernel` is false if that filter would not apply to the process that writes the
   * files, as in a virtual machine. Throws `precondition`. The caller must unmount everything in `dir`, even
   * after a failure.
   */
  mount(
    spec: Record<string, unknown>,
    { dir, hasHostKernel, hasHostUsers, application, isFiltered }: {
      /**
       * Whether the containers that share this container's host user ids have the seccomp filter that forbids
       * creating setuid files. If absent, the container's own mounts decide whether it gets that filter.
       */
      isFiltered?: boolean;
      application?: string;
      dir: string;
      hasHostKernel: boolean;
      hasHostUsers: boolean;
    },
  ): Record<string, unknown> {
    if (!isFiltered && !this.isNeeded(spec)) return spec;
    const { linux, process } = spec as unknown as RuntimeSpec;
    const canRemount = process.capabilities.bounding.includes("CAP_SYS_ADMIN");
    // A container with CAP_SYS_ADMIN and no user namespace is root on the host, regardless of what it mounts.
    const isPrivileged = canRemount && hasHostKernel && hasHostUsers;
    const setuidMounts: SpecMount[] = [];
    const mounts = mountsOf(spec).map((mount, index) => {
      const part = this.#partOf(mount);
      const target = `${dir}/folder-${index}`;
      if (!isDirectoryMount(mount) || part?.subpath === "") return mount;
      if (part !== undefined) {
        using opened = this.openPart(part.dataPath, part.subpath);
        return this.#copy(mount, { opened, target }).copy;
      }
      const wanted = withPropagation(mount, { dir, isPrivileged });
      const { copy, hasSetuid } = opening(
        mount.source,
        () => this.#mountPath(wanted, { target, application }),
      );
      if (hasSetuid && !isPrivileged) setuidMounts.push(mount);
      return copy;
    });
    const seccomp = hasHostKernel && !canRemount ? withoutSetuid(linux.seccomp) : undefined;
    const obstacle = canRemount ? "SYS_ADMIN" : hasHostKernel ? "its seccomp profile" : "its runtime";
    const allowed = this.#options.allowlist.paths(application);
    const guarded = setuidMounts.filter((mount) => needsSetuidGuard(sourceOf(mount), { allowed, obstacle }));
    if (guarded.length > 0 && seccomp === undefined) {
      throw setuidRefusal(guarded.map(({ source }) => source), obstacle);
    }
    const hasFilter = isFiltered || guarded.length > 0;
    if (hasFilter && seccomp === undefined) throw sharingRefusal(obstacle);
    if (hasFilter && isFiltered === false) {
      const reason = "the directories that it mounts have just changed; try again";
      throw cannot("start the container", "unavailable", reason);
    }
    const isShared = mounts.some(({ options }) => propagationOf(options) === "rshared");
    return {
      ...spec,
      linux: {
        ...linux,
        ...hasFilter && { seccomp },
        ...isShared && { rootfsPropagation: "shared" },
      },
      mounts,
    };
  }

  /**
   * Mounts one host path. In the result, `hasSetuid` says whether setuid bits or device files in that path
   * can take effect on the host.
   */
  #mountPath(mount: SpecMount, { target, application }: { target: string; application?: string }) {
    const path = posix.resolve("/", mount.source);
    const directory = this.#requireDirectory(
      { path, access: mount.options.includes("ro") ? "ro" : "rw" },
      application,
    );
    const managedDirectories = managedMounts().filter((managed) => needsManagedMount(path, managed));
    if (managedDirectories.length > 0) {
      return {
        copy: this.#mountWithManagedDirectories(mount, { managedDirectories, target }),
        hasSetuid: true,
      };
    }
    using outer = openWithoutLinks(directory);
    using inner = directory === path ? undefined : outer.open(posix.relative(directory, path));
    const { copy, table, tree } = this.#copy(mount, { opened: inner ?? outer, target });
    // Setuid files count as harmless only if the mount that contains the whole allowed directory has
    // `nosuid`, as well as the mounts below it. A container could rename the parent of an inner mount point.
    // That mount would then be missing after the next boot, and the container's files would land on the outer
    // file system.
    const outerId = mountId(outer.fd);
    return {
      copy,
      hasSetuid: [table.find(({ id }) => id === outerId), tree[0], ...tree].some(honorsSetuidOrDevices),
    };
  }

  /**
   * Mounts a host path that is inside a managed directory, or contains managed directories. A managed
   * directory shows the files of a volume, and its mount is unbindable. So these files are mounted directly
   * from the volume.
   */
  #mountWithManagedDirectories(
    given: SpecMount,
    { managedDirectories, target }: { managedDirectories: readonly ManagedMount[]; target: string },
  ): SpecMount {
    const { calls } = this.#options;
    const path = posix.resolve("/", given.source);
    // Replace `rshared` with `rslave`, so that the following mounts and unmounts do not propagate to the
    // host.
    const mount = { ...given, options: given.options.map((each) => each === "rshared" ? "rslave" : each) };
    const outer = managedDirectories.find((managed) => isWithin(path, managed.path));
    using opened = outer ? this.#openLive(outer, path) : openWithoutLinks(path);
    const { copy, tree } = this.#copy(mount, { opened, target });
    using root = openRoot(target);
    for (const [index, managed] of outer ? [] : managedDirectories.entries()) {
      const subpath = posix.relative(path, managed.path);
      // The recursive bind mount has copied the mounts of any managed directory inside it. Remove these
      // copies: the placeholder mount, which cannot be ID-mapped, and the volume's mount on top of it, if
      // there is one.
      for (const _ of tree.filter((each) => each.path === `${tree[0].path}/${subpath}`)) {
        using top = root.open(subpath);
        calls.unmount(top.path);
      }
      using live = this.#openLive(managed, managed.path);
      using point = root.open(subpath);
      calls.bind(this.#copy(mount, { opened: live, target: `${target}-${index}` }).copy.source, point.path);
    }
    return copy;
  }

  /**
   * Opens a path inside a managed directory through the underlying volume, without following symbolic links.
   */
  #openLive(managed: ManagedMount, path: string): ForeignFile {
    const volumesDir = Deno.realPathSync(this.#options.volumesDir);
    const { dataPath, subpath } = backingVolumePart(managed, { table: readMountTable(), volumesDir });
    using data = openRoot(dataPath);
    return data.open(posix.join(subpath, posix.relative(managed.path, path)));
  }

  /**
   * Bind-mounts an opened source at `target`. In the result, `tree` lists the new mounts with the options
   * that they inherited from the host.
   */
  #copy({ isOfImage: _, ...mount }: SpecMount, { opened, target }: { opened: ForeignFile; target: string }) {
    const { calls } = this.#options;
    const { options } = mount;
    calls.mountCopy(opened, {
      target,
      isReadOnly: options.includes("ro"),
      propagation: propagationOf(options),
    });
    // Opening `target` by path is safe, because no container can rename any part of that path.
    using mounted = openRoot(target);
    const table = readMountTable();
    const tree = mountTree(table, mountId(mounted.fd));
    calls.disableSetuid(target, { keepsDevices: !options.includes("nodev") });
    const locked = LOCKED_OPTIONS.filter((each) => tree[0]?.options.includes(each));
    return {
      copy: { ...mount, source: target, options: [...new Set([...options, ...locked])] },
      table,
      tree,
    };
  }

  #requireDirectory(wanted: AllowedPath, application: string | undefined): string {
    const directory = allowedDirectory(wanted, this.#options.allowlist.paths(application));
    if (directory === undefined) throw mountRefusal(wanted.path, notAllowed(pathEntry(wanted)));
    return directory;
  }

  #partOf({ source, isOfImage, isTmpfsVolume }: SpecMount) {
    if (isTmpfsVolume) return { dataPath: source, subpath: "" };
    if (isOfImage) return { dataPath: posix.dirname(source), subpath: posix.basename(source) };
    return volumePart(source, this.#options.volumesDir);
  }
}

/**
 * Returns a mount with the propagation mode that it actually gets. Only a privileged container may propagate
 * mounts to the host.
 *
 * `dir` is the agent's directory for containers' mounts. A source that contains `dir` gets `rslave`, as in
 * Docker. It then follows the host's unmounts, and does not keep the file systems of other containers busy.
 */
function withPropagation(
  mount: SpecMount,
  { dir, isPrivileged }: { dir: string; isPrivileged: boolean },
): SpecMount {
  const asked = propagationOf(mount.options);
  if (!isWithin(dir, mount.source) && (asked !== "rshared" || isPrivileged)) return mount;
  return { ...mount, options: mount.options.map((each) => each === asked ? "rslave" : each) };
}

function sharingRefusal(blocker: string): RuntimeError {
  return cannot(
    "share a network with a workload that writes to directories of the node",
    "precondition",
    `with ${blocker}, the joining workload could leave setuid files there; ` +
      "remove that privilege, or mount those directories read-only",
  );
}

function sourceOf({ source, options }: SpecMount) {
  return { source, isReadOnly: options.includes("ro") };
}

/**
 * Runs `open`, which opens a mount's source path. If it throws a `PathError`, throws an error that refuses
 * the mount and names `source`.
 */
function opening<T>(source: string, open: () => T): T {
  try {
    return open();
  } catch (error) {
    if (!(error instanceof PathError)) throw error;
    throw mountRefusal(source, "it is missing, or a part of its path is a file or a symbolic link", error);
  }
}
