import { posix } from "node:path";
import { FileReferences, PathError } from "../files/file_references.ts";
import { RuntimeError } from "../lib/errors.ts";
import { withoutSetuid } from "../oci/setuid_filter.ts";
import type { RuntimeSpec, SpecMount } from "../oci/spec.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import { isDirectoryMount, mountsOf } from "./container_mounts.ts";

/** Options of {@linkcode FolderMounts}. */
export interface FolderMountsOptions {
  /** Directories of this node that containers can mount, with everything in them. */
  allowed: readonly string[];
  /** Directory of this node's volumes. */
  volumesDir: string;
  calls: Pick<MountCalls, "mountCopy" | "disableSetuid">;
}

/**
 * Mounts the directories of the node that containers request, at each start of a task. A runtime would open them by their paths,
 * which other containers can redirect. So each is opened once here, without following links, and that descriptor is mounted at a
 * path that only root can change. See docs/decisions/allowed-folders.md.
 */
export class FolderMounts implements Disposable {
  readonly #options: FolderMountsOptions;
  readonly #references = new FileReferences();

  constructor(options: FolderMountsOptions) {
    this.#options = options;
  }

  /** Returns the mounts of a spec that are directories of the node, and not volumes. */
  of(spec: Record<string, unknown>): SpecMount[] {
    const isVolume = (path: string) =>
      posix.basename(path) === "data" &&
      posix.resolve(path, "../..") === posix.resolve(this.#options.volumesDir);
    return mountsOf(spec).filter((mount) => isDirectoryMount(mount) && !isVolume(mount.source));
  }

  /** Throws `precondition` if a directory of a spec is missing, is behind a symbolic link, or is no longer allowed. */
  async check(spec: Record<string, unknown>): Promise<void> {
    for (const { source } of this.of(spec)) await checkSource(source, this.#options.allowed);
  }

  /**
   * Mounts the directories of a spec in `dir`, and returns a spec with these mounts as sources. If the container could leave setuid
   * files that work on the node, its seccomp filter forbids them. `hasHostKernel` is false if such a filter would not reach the
   * process that writes the files. Throws `precondition`. The caller unmounts everything in `dir`, also after a failure.
   */
  mount(
    spec: Record<string, unknown>,
    { dir, hasHostKernel }: { dir: string; hasHostKernel: boolean },
  ): Record<string, unknown> {
    const copies = new Map<SpecMount, SpecMount>();
    // Not every runtime locks the options of a mount.
    const canRemount = (spec as unknown as RuntimeSpec).process.capabilities.bounding.includes(
      "CAP_SYS_ADMIN",
    );
    let { linux } = spec as unknown as RuntimeSpec, isFiltered = false;
    for (const mount of this.of(spec)) {
      const target = `${dir}/folder-${copies.size}`;
      const { folder, hasSetuid, isNoExec } = this.#mount(mount, target);
      // The kernel does not let a user namespace clear `noexec`, and runc 1.1.5 fails unless the option is repeated.
      copies.set(mount, {
        ...mount,
        source: target,
        options: [...mount.options, ...isNoExec ? ["noexec"] : []],
      });
      if (!hasSetuid || (mount.options.includes("ro") && !canRemount) || isFiltered) continue;
      const seccomp = hasHostKernel && !canRemount ? withoutSetuid(linux.seccomp) : undefined;
      if (seccomp === undefined) {
        const what = canRemount ? "SYS_ADMIN" : hasHostKernel ? "its seccomp profile" : "its runtime";
        const remedy = `${
          canRemount ? "" : "make it readonly, or "
        }mount "${folder}" on the node with nosuid,nodev`;
        throw mountRefusal(
          mount.source,
          `with ${what} the workload could leave setuid files there; ${remedy}`,
        );
      }
      [linux, isFiltered] = [{ ...linux, seccomp }, true];
    }
    return { ...spec, linux, mounts: mountsOf(spec).map((mount) => copies.get(mount) ?? mount) };
  }

  [Symbol.dispose](): void {
    this.#references[Symbol.dispose]();
  }

  /** Mounts one directory. `hasSetuid` is whether setuid bits or device files in it can have an effect on the node. */
  #mount({ source, options }: SpecMount, target: string) {
    const { allowed, calls } = this.#options;
    const { path, folder } = allowedSource(source, allowed);
    try {
      using outer = this.#references.openWithoutLinks(`${folder}/.`);
      using directory = this.#references.openWithoutLinks(`./${posix.relative(folder, path)}/.`, outer);
      Deno.mkdirSync(target, { recursive: true, mode: 0o700 });
      calls.mountCopy(directory.path, { target, isReadOnly: options.includes("ro") });
      using copy = this.#references.openPath(target);
      // The copy has the options of the node's mounts, and no container can rename anything in between.
      const table = readMountTable(), tree = mountTree(table, mountId(copy.fd));
      // A mount below the allowed folder is not enough: after its parent was renamed, it is missing at the next boot.
      const hasSetuid = [table.find(({ id }) => id === mountId(outer.fd)), tree[0], ...tree]
        .some((mount) => !mount?.options.includes("nosuid") || !mount.options.includes("nodev"));
      calls.disableSetuid(target);
      return { folder, hasSetuid, isNoExec: tree[0]?.options.includes("noexec") };
    } catch (error) {
      if (!(error instanceof PathError)) throw error;
      throw mountRefusal(source, "it is missing, or a part of its path is a symbolic link", error);
    }
  }
}

/** A line of /proc/self/mountinfo; see proc_pid_mountinfo(5). */
interface HostMount {
  id: string;
  parentId: string;
  options: string[];
}

function readMountTable(): HostMount[] {
  return Deno.readTextFileSync("/proc/self/mountinfo").trimEnd().split("\n").map((line) => {
    const [id, parentId, , , , options] = line.split(" ");
    return { id, parentId, options: options.split(",") };
  });
}

/** Returns a mount, followed by all mounts below it. */
function mountTree(table: readonly HostMount[], rootId: string): HostMount[] {
  const tree = table.filter(({ id }) => id === rootId);
  for (const parent of tree) tree.push(...table.filter(({ parentId }) => parentId === parent.id));
  return tree;
}

/** Returns the id of the mount that contains an open file. */
function mountId(fd: number): string {
  return /^mnt_id:\s*(\d+)$/m.exec(Deno.readTextFileSync(`/proc/self/fdinfo/${fd}`))![1];
}

/** The source of a bind mount, and the folder of `agent --allow-mount` that contains it. Both are normalized. */
export interface AllowedSource {
  path: string;
  /** The outermost one, if several contain the path. */
  folder: string;
}

/**
 * Finds the allowed folder that contains a path, by its text alone. That is safe only if no symbolic link is followed in either: a
 * workload can replace any directory below an allowed folder, even another allowed one. Throws `precondition`.
 */
function allowedSource(source: string, allowed: readonly string[]): AllowedSource {
  if (allowed.length === 0) throw mountRefusal(source, "this node allows none (agent --allow-mount)");
  const path = posix.resolve("/", source);
  const [folder] = allowed.map((each) => posix.resolve("/", each))
    .filter((each) => `${path}/`.startsWith(posix.join(each, "/"))).sort();
  if (folder !== undefined) return { path, folder };
  throw mountRefusal(source, `it is no directory within ${allowed.join(", ")}`);
}

/**
 * Returns the normalized source of a bind mount if it could be mounted now, and otherwise throws `precondition`. For early errors
 * only: the path can change until `FolderMounts` opens it.
 */
export async function checkSource(source: string, allowed: readonly string[]): Promise<string> {
  const { path } = allowedSource(source, allowed);
  let walked = "";
  for (const name of path.split("/").slice(1)) {
    walked += `/${name}`;
    const info = await Deno.lstat(walked).catch(() => undefined); // does not exist
    if (info?.isSymlink) {
      throw mountRefusal(source, `"${walked}" is a symbolic link; allow and mount the directory itself`);
    }
    if (!info?.isDirectory) throw mountRefusal(source, `it is no directory within ${allowed.join(", ")}`);
  }
  return path;
}

function mountRefusal(source: string, reason: string, cause?: unknown): RuntimeError {
  const message = `Cannot mount directory "${source.slice(0, 256)}": ${reason}`;
  return new RuntimeError("precondition", message, { cause });
}
