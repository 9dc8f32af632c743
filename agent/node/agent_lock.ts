import { dirname } from "node:path";
import { sleep } from "../../runtime/lib/async.ts";
import type { AgentConfig } from "../config.ts";
import { cString, libc } from "../../runtime/deno/c_library.ts";
import { isDiskFull } from "../../runtime/lib/errors.ts";
import {
  exists,
  ignoreMissing,
  isDirectory,
  isUnusedDirectory,
  makeDirectory,
  overwriteFile,
} from "../../runtime/lib/files.ts";
import { checkDataFormat, readDataFormat } from "./data_format.ts";

/** Name of the lock file in the data and state directories; it contains the agent's pid. */
export const LOCK_FILE = "agent.lock";

/**
 * Subdirectories of the data and state directories in which the agent deletes all files that it does not
 * recognize as its own.
 */
const SWEPT_DIRECTORIES = {
  data: [
    "backup-cache",
    "backups",
    "containers",
    "ended-logs",
    "helpers",
    "kept-claims",
    "logs",
    "named-logs",
    "offsite",
    "proofs",
    "vm-disks",
    "vm-memory",
  ],
  state: ["claims", "disks", "files", "io", "layers", "mirrors", "probe", "proxies", "runtimes", "vms"],
} as const;

// From <fcntl.h> and <sys/file.h>.
const [O_RDWR, O_CLOEXEC] = [0o2, 0o2000000];
const [LOCK_EX, LOCK_NB] = [2, 4];

/**
 * Maximum wait for the lock of an agent that has exited, in milliseconds. The child processes that create
 * namespaces share the agent's open files, and outlive a killed agent by up to two seconds.
 */
const ORPHANED_LOCK_MS = 10_000;
const RETRY_MS = 20;

/** Directories and containerd namespace that an agent locks for exclusive use. */
export type LockedPaths = Pick<
  AgentConfig,
  "dataDir" | "stateDir" | "containerdSocket" | "containerdNamespace"
>;

/**
 * Locks everything that two agents must not share: the data directory, the state directory, and the
 * containerd namespace. The kernel releases the locks when the process exits.
 *
 * If another agent holds a lock, throws an Error with its pid. Also throws, before changing anything, if the
 * data directory has a different format, or if a directory contains foreign files that the agent would
 * delete.
 */
export async function lockAgent(config: LockedPaths): Promise<Disposable> {
  const { dataDir, stateDir, containerdSocket, containerdNamespace } = config;
  using stack = new DisposableStack();
  await makeDirectory(dataDir);
  await checkDataFormat(dataDir);
  if (await readDataFormat(dataDir) === undefined) await refuseForeignFiles(dataDir, "data");
  await refuseForeignFiles(stateDir, "state");
  await lock(stack, `${dataDir}/${LOCK_FILE}`, `use the data directory "${dataDir}"`);
  Deno.mkdirSync(stateDir, { recursive: true, mode: 0o711 });
  await lock(stack, `${stateDir}/${LOCK_FILE}`, `use the state directory "${stateDir}"`);
  // Lock the containerd namespace too, unless the socket's directory does not exist. In that case the agent
  // starts a private containerd in its data directory, which is already locked.
  if (await exists(dirname(containerdSocket))) {
    const what = `use the namespace "${containerdNamespace}" of containerd at "${containerdSocket}"`;
    await lock(stack, `${containerdSocket}.${containerdNamespace}.lock`, what);
  }
  return stack.move();
}

/** Returns the pid of the agent that uses a state directory, or undefined if no agent is running. */
export function runningAgent(stateDir: string): number | undefined {
  const path = `${stateDir}/${LOCK_FILE}`;
  try {
    // Test the lock instead of the pid. The file keeps the pid of an agent that has exited, and another process
    // may have that pid by now.
    using file = Deno.openSync(path);
    return file.tryLockSync(false) ? undefined : Number(Deno.readTextFileSync(path));
  } catch (error) {
    return ignoreMissing(error);
  }
}

/**
 * Throws if a directory that no agent has used yet has files in one of the {@linkcode SWEPT_DIRECTORIES},
 * which the agent would delete.
 */
async function refuseForeignFiles(dir: string, kind: keyof typeof SWEPT_DIRECTORIES): Promise<void> {
  if (await exists(`${dir}/${LOCK_FILE}`)) return;
  for (const directory of SWEPT_DIRECTORIES[kind]) {
    if (!await isDirectory(`${dir}/${directory}`) || await isUnusedDirectory(`${dir}/${directory}`)) continue;
    throw new Error(
      `Cannot use the ${kind} directory "${dir}": its subdirectory "${directory}" has files that no agent has created, ` +
        `and the agent would delete them; set --${kind}-dir to an empty directory`,
    );
  }
}

/**
 * Locks a file until `stack` is disposed. Throws immediately if a running agent holds the lock. Calls the C library, because
 * `Deno.FsFile.lock` would wait without a timeout.
 */
async function lock(stack: DisposableStack, path: string, action: string): Promise<void> {
  try {
    Deno.openSync(path, { write: true, create: true, mode: 0o600 }).close(); // Create the file with Deno's API, which reports the reason of a failure, unlike the direct call of open(2).
  } catch (error) {
    throw new Error(`Cannot ${action}: ${(error as Error).message}`, { cause: error });
  }
  const fd = libc.open(cString(path), O_RDWR | O_CLOEXEC);
  if (fd < 0) throw new Error(`Cannot ${action}: the lock file "${path}" cannot be opened`);
  stack.defer(() => libc.close(fd));
  for (let waitedMs = 0; libc.flock(fd, LOCK_EX | LOCK_NB) !== 0; waitedMs += RETRY_MS) {
    const pid = Deno.readTextFileSync(path).trim();
    if (waitedMs >= ORPHANED_LOCK_MS || await exists(`/proc/${Number(pid)}`)) {
      throw new Error(`Cannot ${action}: an agent is already running (pid ${pid || "unknown"})`);
    }
    await sleep(RETRY_MS);
  }
  await overwriteFile(path, `${Deno.pid}\n`).catch((error) => {
    if (!isDiskFull(error)) throw error; // On a full disk, the pid cannot be written, but the lock still works.
  });
}
