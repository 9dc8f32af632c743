/**
 * The memory of a node's containers as a whole: how much is left for them, their shared limit, and why the
 * kernel has killed a container.
 *
 * Before the kernel of a full machine kills a process, it evicts the code of all programs, which then hardly
 * run. A limit on the containers' parent cgroup makes the kernel kill a container earlier. The agent, the
 * proxy and the storage daemons are outside of that cgroup.
 *
 * That limit can only kill containers, so it is not lowered for large programs outside of them, such as a
 * build. If the machine runs out of memory while such a program runs, the kernel chooses among all processes,
 * as it does with Docker.
 */

import { existsSync } from "node:fs";
import type { MemoryGauge } from "../engine.ts";
import { sumOf } from "../kernel/kernel_files.ts";
import { runCommand } from "../lib/command.ts";
import { reasonOf } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { BACKUP_CGROUP, CGROUP_ROOT } from "../lib/mounts.ts";
import { repeat } from "../lib/repeat.ts";
import { type CgroupMemory, MemoryCgroup } from "./cgroup.ts";
import { otherProgramsBytes } from "./other_programs.ts";

const MIB = 2 ** 20;
/** Memory that the containers must leave free for the code of all other programs. */
const CODE_BYTES = 64 * MIB;
/**
 * Amount of other programs' memory that is assumed to stay in RAM, in bytes. Only the rest counts as memory
 * that could be swapped out to make space for containers. This keeps the node's daemons out of swap.
 */
const RESIDENT_BYTES = 256 * MIB;
/**
 * When the containers' shared limit is lowered, it stays at least this far above their usage. The margin is
 * for their code, and for what they allocate in the meantime.
 */
const MARGIN_BYTES = 32 * MIB;
/**
 * Decides what is to blame when the machine runs out of memory. If programs outside of containers use at
 * least this fraction of what the containers use, those programs are to blame, and the containers' shared
 * memory limit is not lowered. Otherwise the containers are to blame.
 */
const LARGE_SHARE = 0.25;
/**
 * If the machine has at least this much free memory, in bytes, the memory use of programs outside containers
 * is not measured. Measuring it requires reading the status of every process.
 */
const PLENTY_BYTES = 1024 * MIB;
/** Smallest change of the containers' shared memory limit that is applied. */
const STEP_BYTES = 4 * MIB;
const INTERVAL_MS = 2_000;
/**
 * Containers count as thrashing if less than this many bytes are left for their cached files, and they keep
 * reading their code from disk. When the agent lowers their memory limit, it always leaves more than this.
 */
const MIN_CACHE_BYTES = MARGIN_BYTES / 2;
/**
 * Perl script that joins the cgroup `$ARGV[0]` after its own code is loaded, and then allocates and fills
 * `$ARGV[1]` bytes of memory.
 */
const ALLOCATE = `my ($dir, $bytes) = @ARGV;
mkdir $dir;
open(my $zeros, "<", "/dev/zero") or die "$!\\n";
open(my $procs, ">", "$dir/cgroup.procs") or die "$!\\n";
syswrite($procs, "0") && sysread($zeros, my $buffer, $bytes) or die "$!\\n";`;
const ALLOCATE_TIMEOUT_MS = 60_000;

/** The memory of all containers of a node. */
export interface ContainersMemory extends CgroupMemory {
  /**
   * How much more memory the containers can use, in bytes. Negative if too little is left for the code of
   * other programs.
   */
  freeBytes: number;
}

/** Measures and limits the memory of the containers of a containerd namespace. Docker and other nodes count as other programs. */
export class NodeMemory implements MemoryGauge {
  readonly #top: MemoryCgroup;
  readonly #containers: MemoryCgroup;
  readonly #procDir: string;
  readonly #zfsFile: string | undefined;
  /**
   * The containers' count of major page faults at the last call of {@linkcode endThrashing}. Infinity if the
   * containers were not at their limit then.
   */
  #majorFaults = Infinity;

  /** `root` is the directory that contains `proc` and `sys`; for tests. */
  constructor(private readonly namespace: string, root = "") {
    this.#top = MemoryCgroup.top(root + CGROUP_ROOT);
    this.#containers = this.#top.child(namespace);
    this.#procDir = `${root}/proc`;
    const zfsFile = `${root}/proc/spl/kstat/zfs/arcstats`;
    this.#zfsFile = existsSync(zfsFile) ? zfsFile : undefined;
  }

  totalBytes(): number {
    return Math.min(this.#readMeminfo()("MemTotal"), this.#top.limitBytes());
  }

  usedBy(id: string): number {
    return this.#containers.child(id).measure().usedBytes;
  }

  /** Measures the containers' used and free memory from the kernel's counters. Throws Deno's errors. */
  measure(): ContainersMemory {
    const bytesOf = this.#readMeminfo();
    const kernelCacheBytes = bytesOf("SReclaimable");
    const containers = this.#containers.measure(kernelCacheBytes);
    const swappableBytes = Math.max(0, bytesOf("AnonPages") - containers.anonymousBytes - RESIDENT_BYTES);
    const inMachine = bytesOf("MemAvailable") + Math.min(bytesOf("SwapFree"), swappableBytes) +
      this.#zfsCacheBytes();
    const topLimit = this.#top.limitBytes();
    const inTop = topLimit === Infinity ? Infinity : topLimit - this.#top.measure(kernelCacheBytes).usedBytes;
    return { ...containers, freeBytes: Math.min(inMachine, inTop) - CODE_BYTES };
  }

  /**
   * Adjusts the memory limit that all containers share. The new limit is the sum of their usage, the free
   * memory, and the usage of large programs outside of containers. It is never lowered so far that the kernel
   * would kill a process. Throws Deno's errors.
   */
  async adjustLimit(): Promise<void> {
    const { usedBytes, dirtyBytes, freeBytes } = this.measure();
    const limitBytes = this.#containers.limitBytes();
    // Keep the containers' shared memory limit above their current usage plus a margin. But never raise the
    // limit just to keep that margin, or a slow memory leak would push the limit up step by step.
    const leastBytes = Math.min(limitBytes, usedBytes + dirtyBytes + MARGIN_BYTES);
    const othersBytes = freeBytes < PLENTY_BYTES ? otherProgramsBytes(this.#procDir, this.namespace) : 0;
    const largeProgramsBytes = othersBytes >= LARGE_SHARE * usedBytes ? othersBytes : 0;
    const wantedBytes = Math.max(leastBytes, usedBytes + freeBytes + largeProgramsBytes);
    if (Math.abs(wantedBytes - limitBytes) >= STEP_BYTES) await this.#setLimit(wantedBytes);
  }

  /**
   * Makes the kernel kill a process if the containers have been thrashing at their shared memory limit since
   * the previous call. Throws if the helper process fails.
   *
   * The kernel kills only when it cannot reclaim any memory. But it can keep reclaiming the programs' code,
   * which slows them so much that they hardly allocate. All containers can stall like this for minutes. To
   * end that, a helper process allocates the remaining memory under the limit. The helper does not stall,
   * because its code is cached outside of the limit. The kernel still chooses the victim, and kills nothing
   * if it finds the memory elsewhere.
   */
  async endThrashing(signal?: AbortSignal): Promise<void> {
    const containers = this.#containers;
    const isFull = containers.limitBytes() - containers.measure().usedBytes < MIN_CACHE_BYTES;
    const before = this.#majorFaults;
    this.#majorFaults = isFull ? containers.majorFaults() : Infinity;
    if (!isFull || this.#majorFaults <= before) return;
    const { code, stderr } = await runCommand({
      program: "perl",
      args: ["-e", ALLOCATE, containers.child(BACKUP_CGROUP).dir, String(MIN_CACHE_BYTES)],
      timeoutMs: ALLOCATE_TIMEOUT_MS,
      signal,
    });
    if (code !== 0) {
      throw new Error(`Cannot allocate in "${containers.dir}": ${stderr.trim() || "the helper was killed"}`);
    }
  }

  /**
   * Keeps adjusting and enforcing the containers' shared memory limit. Disposal removes the limit, because
   * without an agent to raise it, it could kill containers on a machine with free memory.
   */
  limitContainers(log: Log): AsyncDisposable {
    let lastReason: string | undefined;
    const warn = (error: unknown) => {
      const reason = reasonOf(error);
      if (reason !== lastReason) {
        log.warn("cannot adjust the memory limit that all containers share", { reason });
      }
      lastReason = reason;
    };
    const loop = repeat(async ({ signal }) => {
      await this.adjustLimit().catch(warn);
      await this.endThrashing(signal);
    }, { everyMs: INTERVAL_MS, startsNow: true, onError: warn });
    return { [Symbol.asyncDispose]: () => loop.stop().then(() => this.#setLimit(Infinity)).catch(warn) };
  }

  async #setLimit(bytes: number): Promise<void> {
    // The cgroup is missing until the first container is created.
    await this.#containers.setLimit(bytes).catch(ignoreMissing);
  }

  /** Returns a function that looks up a field of /proc/meminfo, in bytes. */
  #readMeminfo(): (name: string) => number {
    const text = Deno.readTextFileSync(`${this.#procDir}/meminfo`);
    return (name) => 1024 * sumOf(text, new RegExp(`^${name}: +(\\d+)`, "gm"));
  }

  /** Returns the size of the cache that ZFS releases on demand, which `MemAvailable` omits. */
  #zfsCacheBytes(): number {
    if (this.#zfsFile === undefined) return 0;
    const stats = Deno.readTextFileSync(this.#zfsFile);
    return Math.max(0, sumOf(stats, /^size +\d+ +(\d+)/gm) - sumOf(stats, /^c_min +\d+ +(\d+)/gm));
  }
}
