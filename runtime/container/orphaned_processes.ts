import { existsSync } from "node:fs";
import type { ContainerdClient } from "../containerd/client.ts";
import { cgroupHierarchies, removeCgroup } from "../kernel/cgroups.ts";
import { hasEnded, readIfThere } from "../kernel/kernel_files.ts";
import { sleep } from "../lib/async.ts";
import { signalProcess } from "../lib/command.ts";
import { sha256Hex } from "../lib/digests.ts";
import { directories, isDirectory, removeAll } from "../lib/files.ts";
import { BACKUP_CGROUP } from "../lib/mounts.ts";
import { killIfFrozen } from "./frozen.ts";

/** Directory of the shims' sockets in containerd 1.6 to 2.x, independent of its configuration. */
const SHIM_SOCKET_DIR = "/run/containerd/s";

/** Timeout for containerd's clean-up after a dead shim, in milliseconds. When it expires, the clean-up process is killed. */
const CLEAN_UP_TIMEOUT_MS = 10_000;

const CLEAN_UP_INTERVAL_MS = 20;

/** The containerd instance and namespace to which the processes of containers belong. */
export interface ProcessOwner {
  client: Pick<ContainerdClient, "socket" | "namespace">;
  /** Directory of the runtimes' state, with a subdirectory per containerd namespace. */
  runtimeStateRoot: string;
}

/**
 * Returns the ids of all containers that have a shim, a cgroup or runtime state in this containerd namespace. This includes
 * orphans, of which containerd has no record: if containerd is killed between starting a shim and recording it, the shim runs
 * forever. A later container with the same id would connect to this shim, or be rejected by runc.
 */
export async function processOwners(owner: ProcessOwner): Promise<Set<string>> {
  const { namespace } = owner.client;
  const ids = (await findShims(owner)).map((shim) => shim.id);
  for (const hierarchy of await cgroupHierarchies()) {
    ids.push(...await directories(`${hierarchy}/${namespace}`));
  }
  ids.push(...await directories(`${owner.runtimeStateRoot}/${namespace}`));
  return new Set(ids.filter((id) => id !== BACKUP_CGROUP));
}

/**
 * Kills a container's orphaned processes, which containerd no longer manages, and removes its leftover runtime state. Idempotent.
 *
 * The cgroup may belong to another program that uses the same path, for example if the containerd namespace is called "docker". A
 * cgroup with processes is therefore removed only if the container has a shim or runtime state, or if the caller sets `isOurs`.
 */
export async function killOrphanedProcesses(
  owner: ProcessOwner,
  id: string,
  options: { isOurs?: boolean } = {},
): Promise<void> {
  const { namespace } = owner.client;
  const state = `${owner.runtimeStateRoot}/${namespace}/${id}`;
  const groups = (await cgroupHierarchies()).map((hierarchy) => `${hierarchy}/${namespace}/${id}`);
  // If none of these paths exist, there is nothing to kill, and the far slower scan of all processes can be
  // skipped. Even a dead shim leaves its socket behind.
  if (![shimSocket(owner.client, id), state, ...groups].some((path) => existsSync(path))) return;
  await killIfFrozen({ namespace, id });
  await cleanUpsDone(owner, id);
  const shims = (await findShims(owner)).filter((shim) => shim.id === id);
  for (const shim of shims) {
    // Kills the descendants too: a runtime process started by the shim would otherwise continue to create the container.
    const pids = [shim.pid, ...await descendants(shim.pid)];
    for (const pid of pids) signalProcess(pid, "SIGKILL");
  }
  await removeShimSocket(owner.client, id);
  const isOurs = options.isOurs || shims.length > 0 || await isDirectory(state);
  for (const path of groups) {
    if (isOurs) await removeCgroup(path);
    else await removeEmptyCgroup(path);
  }
  await removeAll(state);
}

/** Removes the socket of a dead shim, which neither the shim nor containerd removes. Idempotent. */
async function removeShimSocket(owner: ProcessOwner["client"], id: string): Promise<void> {
  await removeAll(shimSocket(owner, id));
}

/** Returns the socket path of a container's shim. */
export function shimSocket(owner: ProcessOwner["client"], id: string): string {
  const name = sha256Hex(`${owner.socket}/${owner.namespace}/${id}`);
  return `${SHIM_SOCKET_DIR}/${name}`;
}

/**
 * Parses the command line of a shim (`-namespace NS -id ID -address SOCKET`, in any order). `isCleanUp` is true for the command
 * `delete`, which containerd runs to clean up after a dead shim. Returns undefined if the process is not a shim of this containerd
 * namespace.
 */
export function parseShim(
  args: readonly string[],
  owner: { socket: string; namespace: string },
): { id: string; isCleanUp: boolean } | undefined {
  if (!/(^|\/)containerd-shim-[\w-]+$/.test(args[0] ?? "")) return undefined;
  const value = (flag: string) => {
    const index = args.indexOf(flag);
    return index < 0 ? undefined : args[index + 1];
  };
  const id = value("-id");
  const isOurs = value("-address") === owner.socket && value("-namespace") === owner.namespace;
  if (!isOurs || id === undefined) return undefined;
  return { id, isCleanUp: args.findLast((word) => word !== "") === "delete" };
}

interface Shim {
  pid: number;
  id: string;
  isCleanUp: boolean;
}

async function findShims({ client }: ProcessOwner): Promise<Shim[]> {
  const shims = await Promise.all(
    (await processes()).filter(isNamedAsShim).map(async (pid) => {
      const shim = parseShim((await readIfThere(`/proc/${pid}/cmdline`)).split("\0"), client);
      return shim === undefined ? [] : [{ pid, ...shim }];
    }),
  );
  return shims.flat();
}

/**
 * Returns whether a process has the name of a shim. Reads the name synchronously, which takes a fraction of
 * the CPU time of an asynchronous read. Unlike a read of the command line, this never blocks on the process.
 */
function isNamedAsShim(pid: number): boolean {
  try {
    return Deno.readTextFileSync(`/proc/${pid}/comm`) === "containerd-shim\n";
  } catch (error) {
    if (!hasEnded(error)) throw error;
    return false;
  }
}

/**
 * Waits until containerd has cleaned up after this container's dead shim, for at most {@linkcode CLEAN_UP_TIMEOUT_MS}. Without this
 * clean-up, the container's mounts would remain.
 */
async function cleanUpsDone(owner: ProcessOwner, id: string): Promise<void> {
  const endMs = performance.now() + CLEAN_UP_TIMEOUT_MS;
  while (performance.now() < endMs) {
    const shims = await findShims(owner);
    if (!shims.some((shim) => shim.isCleanUp && shim.id === id)) return;
    await sleep(CLEAN_UP_INTERVAL_MS);
  }
}

async function descendants(ancestor: number): Promise<number[]> {
  const childrenOf = new Map<number, number[]>();
  for (const pid of await processes()) {
    const parent = Number(/\) \S (\d+)/.exec(await readIfThere(`/proc/${pid}/stat`))?.[1]);
    childrenOf.set(parent, [...childrenOf.get(parent) ?? [], pid]);
  }
  const collect = (pid: number): number[] =>
    (childrenOf.get(pid) ?? []).flatMap((child) => [child, ...collect(child)]);
  return collect(ancestor);
}

async function removeEmptyCgroup(path: string): Promise<void> {
  try {
    if (await isDirectory(path)) await Deno.remove(path);
  } catch (error) {
    const isBusy = error instanceof Error && /os error (16|39)\b/.test(error.message);
    if (!isBusy && !(error instanceof Deno.errors.NotFound)) throw error;
  }
}

async function processes(): Promise<number[]> {
  return (await directories("/proc")).filter((name) => /^\d+$/.test(name)).map(Number);
}
