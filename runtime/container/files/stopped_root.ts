import { relative } from "node:path";
import { helperEnvironment, killChild, runCommand } from "../../lib/command.ts";
import { snapshotLayers, type SnapshotMount } from "../../oci/rootfs.ts";
import type { ContainerRoot } from "./container_root.ts";
import { openRoot, PathError } from "../../trees/foreign_trees.ts";
import { holdPath } from "../../trees/held_paths.ts";
import { hostRoot, requireTar } from "./host_root.ts";

/**
 * Mount point at which a stopped container's file tree is assembled. /sys is used because it exists on every
 * machine, and mounting over it hides none of the container's files.
 */
const STAGE = "/sys";
const READ_ONLY = "ro,nosuid,nodev,noexec";
const MOUNT_TIMEOUT_MS = 60_000;

/** The snapshot and mounts that make up a container's file tree. */
interface Parts {
  snapshot: readonly SnapshotMount[];
  /**
   * The container's volumes and bind mounts, each listed before any that is mounted inside it. The source is
   * `subpath` below `base`. `subpath` is not trusted, because containers can replace its components.
   */
  mounts: readonly { base: string; subpath: string; destination: string }[];
}

/**
 * Opens the files of a stopped container for reading. The files are mounted in a private mount namespace,
 * which is destroyed on disposal or when the agent exits. Throws an Error with the reason.
 */
export async function openStoppedRoot(
  { snapshot, mounts }: Parts,
): Promise<ContainerRoot> {
  await requireTar();
  using stack = new DisposableStack();
  const pid = await holdNamespace(stack);
  using node = openRoot(`/proc/${pid}/root`);
  await mountLayers(pid, snapshot);
  const root = stack.adopt(node.openInRoot(STAGE), (file) => file.disposeInBackground());
  for (const each of mounts) {
    using base = await holdPath(each.base, { top: node });
    using source = await holdPath(`./${each.subpath}`, { top: base, rejectsLinks: true });
    try {
      using target = await holdPath(each.destination, { top: root });
      await mount(pid, ["--rbind", source.path, target.path]);
    } catch (error) {
      // Skip a volume or host directory whose mount point does not exist in the stopped container. Such a
      // mount point was inside a tmpfs, such as /dev, which vanished when the container stopped.
      if (!(error instanceof PathError && error.code === "not-found")) throw error;
    }
  }
  // Move the container's mounted file tree to / in the private mount namespace, so that `..` cannot lead out
  // of the tree.
  await mount(pid, ["--move", STAGE, "/"]);
  return hostRoot(root, { opened: stack.move() });
}

/**
 * Starts a process that keeps a new mount namespace alive, and returns its pid. The process exits when
 * `stack` is disposed, or when its stdin is closed.
 */
async function holdNamespace(stack: DisposableStack): Promise<number> {
  const child = new Deno.Command("unshare", {
    args: ["--mount", "--", "sh", "-c", "echo ready; exec cat >/dev/null"],
    env: helperEnvironment(),
    clearEnv: true,
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  stack.defer(() => {
    killChild(child);
    child.stdin.abort().catch(() => {}); // Ignore a failure, which means that the process has already exited.
  });
  if (await new Response(child.stdout).text() === "") throw new Error("no mount namespace can be created");
  return child.pid;
}

/**
 * Mounts a container's file system read-only. All layers of its snapshot, even the writable one, are used as
 * lower layers of the overlay, so that the container can restart while this mount exists.
 */
async function mountLayers(pid: number, snapshot: readonly SnapshotMount[]): Promise<void> {
  const layers = snapshotLayers(snapshot);
  if (layers === undefined) throw new Error("containerd's snapshotter does not store layers as directories");
  if (layers.length === 1) return await mount(pid, ["--bind", "-o", READ_ONLY, layers[0], STAGE]);
  // Use relative paths, because all mount options must fit into one page of memory.
  const directory = layers.at(-1)!;
  const lower = `lowerdir=${layers.map((layer) => relative(directory, layer) || ".").join(":")}`;
  const others = snapshot[0].options.filter((option) => !/^(lower|upper|work)dir=/.test(option));
  const options = [READ_ONLY, ...others, lower].join();
  await mount(pid, ["-t", "overlay", "-o", options, "overlay", STAGE], { directory });
}

/**
 * Runs mount(8) in the mount namespace of a process. The paths are not canonicalized, so only the kernel
 * resolves them.
 */
async function mount(pid: number, args: readonly string[], { directory = "/" } = {}): Promise<void> {
  const { code, stderr } = await runCommand({
    program: "nsenter",
    args: [
      ...[`--mount=/proc/${pid}/ns/mnt`, "--", "env", `--chdir=${directory}`],
      ...["mount", "--no-mtab", "--no-canonicalize", ...args],
    ],
    // Force mount(2). With the newer system calls, which util-linux uses since 2.39, the target cannot be a
    // link in /proc, and the list of layers is limited to 255 bytes.
    env: { LIBMOUNT_FORCE_MOUNT2: "always" },
    timeoutMs: MOUNT_TIMEOUT_MS,
  });
  if (code !== 0) throw new Error(stderr.split("\n")[0]);
}
