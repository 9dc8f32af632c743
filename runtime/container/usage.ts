import type { ContainerInfo, ContainerUsage } from "../engine.ts";
import { nextTurn } from "../lib/async.ts";
import { CONTROL_TAP, DATA_TAP } from "../network/taps.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";

/** Number of containers that are measured before yielding to the event loop. */
const BATCH = 16;

/** Idle timeout after which an open file is closed, in milliseconds. */
const IDLE_MS = 10_000;
/**
 * Maximum number of files with containers' usage counters that are kept open. Further files are opened and
 * closed for each read.
 */
const MAX_OPEN = 4_096;
const BUFFER_BYTES = 64 << 10;

/** Counters of a cgroup. */
type CgroupUsage = Omit<ContainerUsage, "clockUs" | "networkInBytes" | "networkOutBytes">;

/**
 * Returns the resource usage of running containers by id. Omits containers that have exited. Uses synchronous
 * reads, because they are six times as fast as asynchronous ones.
 */
export async function measureContainers(
  containers: readonly Pick<ContainerInfo, "id" | "pid">[],
  { namespace, files, root = CGROUP_ROOT }: { namespace: string; files: OpenFileCache; root?: string },
): Promise<Map<string, ContainerUsage>> {
  const measured = new Map<string, ContainerUsage>();
  const read = textOrNone(files, `${root}/cgroup.controllers`) === "" ? legacyUsage : unifiedUsage;
  for (const [index, { id, pid }] of containers.entries()) {
    if (index > 0 && index % BATCH === 0) await nextTurn();
    try {
      const clockUs = Math.round(performance.now() * 1000);
      // Unlike the cgroup files, this file is closed after each read. An open descriptor would keep the
      // container's network namespace alive.
      const network = parseNetwork(Deno.readTextFileSync(`/proc/${pid}/net/dev`));
      measured.set(id, { clockUs, ...read(files, root, `${namespace}/${id}`), ...network });
    } catch {
      // Skip a container that has exited, because the files with its usage counters no longer exist.
    }
  }
  return measured;
}

function legacyUsage(files: OpenFileCache, root: string, path: string): CgroupUsage {
  const read = (controller: string, file: string) =>
    files.read(`${root}/${controller}/${path}/${controller}.${file}`);
  const cached = sumOf(read("memory", "stat"), /^total_(?:in)?active_file (\d+)$/gm);
  const disk = read("blkio", "throttle.io_service_bytes_recursive");
  return {
    cpuUs: Math.round(Number(read("cpuacct", "usage")) / 1000),
    memoryBytes: Math.max(0, Number(read("memory", "usage_in_bytes")) - cached),
    diskReadBytes: sumOf(disk, /^\d+:\d+ Read (\d+)$/gm),
    diskWrittenBytes: sumOf(disk, /^\d+:\d+ Write (\d+)$/gm),
    pids: Number(read("pids", "current")),
  };
}

function unifiedUsage(files: OpenFileCache, root: string, path: string): CgroupUsage {
  const read = (file: string) => files.read(`${root}/${path}/${file}`);
  const cached = sumOf(read("memory.stat"), /^(?:in)?active_file (\d+)$/gm);
  const disk = textOrNone(files, `${root}/${path}/io.stat`); // the file is missing if the io controller is disabled
  return {
    cpuUs: valueOf(read("cpu.stat"), "usage_usec"),
    memoryBytes: Math.max(0, Number(read("memory.current")) - cached),
    diskReadBytes: sumOf(disk, /\brbytes=(\d+)/g),
    diskWrittenBytes: sumOf(disk, /\bwbytes=(\d+)/g),
    pids: Number(read("pids.current")),
  };
}

/** Sums the traffic of all interfaces in /proc/PID/net/dev except the loopback and the tap devices of a virtual machine. */
function parseNetwork(text: string): Pick<ContainerUsage, "networkInBytes" | "networkOutBytes"> {
  const usage = { networkInBytes: 0, networkOutBytes: 0 };
  for (const [, name, counters] of text.matchAll(/^ *([^\s:]+):(.+)$/gm)) {
    if (["lo", DATA_TAP.name, CONTROL_TAP.name].includes(name)) continue;
    const values = counters.trim().split(/ +/);
    usage.networkInBytes += Number(values[0]);
    usage.networkOutBytes += Number(values[8]);
  }
  return usage;
}

/** Returns the value after `key` in a list of keys and values, such as `cpu.stat`; 0 if the key is missing. */
export function valueOf(text: string, key: string): number {
  return sumOf(text, new RegExp(`^${key} (\\d+)$`, "gm"));
}

/** Returns the sum of the numbers that the first group of a pattern matches. */
export function sumOf(text: string, pattern: RegExp): number {
  return [...text.matchAll(pattern)].reduce((sum, [, value]) => sum + Number(value), 0);
}

function textOrNone(files: OpenFileCache, path: string): string {
  try {
    return files.read(path);
  } catch {
    return "";
  }
}

/**
 * Reads small kernel files that are polled, such as cgroup counters. Keeps them open between reads, because opening a
 * file takes longer than reading it. Disposal closes them.
 */
export class OpenFileCache implements Disposable {
  /** Open files by path, with the time of their last read. */
  readonly #open = new Map<string, { file: Deno.FsFile; readMs: number }>();
  readonly #buffer = new Uint8Array(BUFFER_BYTES);
  readonly #decoder = new TextDecoder();
  #timer: ReturnType<typeof setInterval> | undefined;

  /** Returns a file's current content, up to 64 KiB. Throws Deno's errors. */
  read(path: string): string {
    const kept = this.#open.get(path);
    if (kept !== undefined) {
      try {
        kept.file.seekSync(0, Deno.SeekMode.Start);
        const text = this.#content(kept.file);
        kept.readMs = performance.now();
        return text;
      } catch {
        // The read failed because the cached open file was removed. Reopen the path, which may now refer to a
        // new file.
        this.#open.delete(path);
        kept.file.close();
      }
    }
    const file = Deno.openSync(path);
    try {
      const text = this.#content(file);
      if (this.#open.size < MAX_OPEN) this.#keep(path, file);
      else file.close();
      return text;
    } catch (error) {
      file.close();
      throw error;
    }
  }

  [Symbol.dispose](): void {
    this.#closeReadBefore(Infinity);
  }

  #keep(path: string, file: Deno.FsFile): void {
    this.#open.set(path, { file, readMs: performance.now() });
    if (this.#timer !== undefined) return;
    this.#timer = setInterval(() => this.#closeReadBefore(performance.now() - IDLE_MS), IDLE_MS);
    Deno.unrefTimer(this.#timer);
  }

  #closeReadBefore(endMs: number): void {
    for (const [path, { file, readMs }] of this.#open) {
      if (readMs >= endMs) continue;
      this.#open.delete(path);
      file.close();
    }
    if (this.#open.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #content(file: Deno.FsFile): string {
    const count = file.readSync(this.#buffer) ?? 0;
    return this.#decoder.decode(this.#buffer.subarray(0, count));
  }
}
