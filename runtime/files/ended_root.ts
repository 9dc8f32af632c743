import { relative } from "node:path";
import { helperEnvironment, killChild, runCommand } from "../lib/command.ts";
import { snapshotLayers, type SnapshotMount } from "../oci/rootfs.ts";
import type { ContainerRoot } from "./file_access.ts";
import { openRoot, PathError } from "./foreign_trees.ts";
import { hostRoot, requireTar } from "./host_root.ts";

/** Where the files are put together: a directory that each machine has, and that contains none of them. */
const STAGE = "/sys";
const READ_ONLY = "ro,nosuid,nodev,noexec";
const MOUNT_TIMEOUT_MS = 60_000;

/** What a container's files consist of. */
interface Parts {
  snapshot: readonly SnapshotMount[];
  /** Volumes and folders of the node, outer ones first. Containers can change `subpath`, but not `base`. */
  mounts: readonly { base: string; subpath: string; destination: string }[];
}

/**
 * Opens the files of a container without a process, for reading. They are mounted in a namespace of their own, which ends on disposal or
 * with the agent. Throws an Error with the reason.
 */
export async function openEndedRoot(
  { snapshot, mounts }: Parts,
): Promise<ContainerRoot> {
  await requireTar();
  using stack = new DisposableStack();
  const pid = await holdNamespace(stack);
  using node = openRoot(`/proc/${pid}/root`);
  await mountLayers(pid, snapshot);
  const root = stack.use(node.openInRoot(STAGE));
  for (const each of mounts) {
    using base = node.openInRoot(each.base);
    using source = base.open(`./${each.subpath}`);
    try {
      using target = root.openInRoot(each.destination);
      await mount(pid, ["--rbind", source.path, target.path]);
    } catch (error) {
      // The mount point was in memory, such as below /dev.
      if (!(error instanceof PathError && error.code === "not-found")) throw error;
    }
  }
  // From there, `..` leads nowhere else.
  await mount(pid, ["--move", STAGE, "/"]);
  return hostRoot((path) => root.openInRoot(path), { opened: stack.move() });
}

/** Starts a process in a new mount namespace, and returns its pid. It ends with `stack`, or when its input is closed. */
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
    child.stdin.abort().catch(() => {}); // the process has ended
  });
  if (await new Response(child.stdout).text() === "") throw new Error("no mount namespace can be created");
  return child.pid;
}

/** Mounts all layers as lower ones, so that the container can restart meanwhile. */
async function mountLayers(pid: number, snapshot: readonly SnapshotMount[]): Promise<void> {
  const layers = snapshotLayers(snapshot);
  if (layers === undefined) throw new Error("containerd's snapshotter does not store layers as directories");
  if (layers.length === 1) return await mount(pid, ["--bind", "-o", READ_ONLY, layers[0], STAGE]);
  // Relative paths, because all options must fit into a page of memory.
  const directory = layers.at(-1)!;
  const lower = `lowerdir=${layers.map((layer) => relative(directory, layer) || ".").join(":")}`;
  const others = snapshot[0].options.filter((option) => !/^(lower|upper|work)dir=/.test(option));
  const options = [READ_ONLY, ...others, lower].join();
  await mount(pid, ["-t", "overlay", "-o", options, "overlay", STAGE], { directory });
}

/** Runs mount(8) in the namespace of a process. Only the kernel resolves the paths. */
async function mount(pid: number, args: readonly string[], { directory = "/" } = {}): Promise<void> {
  const { code, stderr } = await runCommand({
    program: "nsenter",
    args: [
      ...[`--mount=/proc/${pid}/ns/mnt`, "--", "env", `--chdir=${directory}`],
      ...["mount", "--no-mtab", "--no-canonicalize", ...args],
    ],
    // With the newer system calls, which util-linux uses since 2.39, the target cannot be a link in /proc, and the list of layers
    // is limited to 255 bytes.
    env: { LIBMOUNT_FORCE_MOUNT2: "always" },
    timeoutMs: MOUNT_TIMEOUT_MS,
  });
  if (code !== 0) throw new Error(stderr.split("\n")[0]);
}
