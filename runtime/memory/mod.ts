/**
 * The memory of a node's containers as a whole: how much is left for them, their common limit, and why the kernel has killed one.
 *
 * Before the kernel of a full machine kills a process, it evicts the code of all programs, which then hardly run. A limit on the
 * containers' parent cgroup makes it kill one of them earlier. The agent, the proxy and the storage daemons are outside of that cgroup.
 *
 * That limit can only kill containers. So it does not make way for large programs beside them, such as a build. If the machine runs out of
 * memory beside such a program, the kernel chooses among all processes, as it does with Docker.
 */

import { existsSync } from "node:fs";
import { sumOf } from "../container/usage.ts";
import type { MemoryGauge } from "../engine.ts";
import { runCommand } from "../lib/command.ts";
import { reasonOf } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { BACKUP_CGROUP, CGROUP_ROOT } from "../lib/mounts.ts";
import { nextTick } from "../lib/ticks.ts";
import { type CgroupMemory, MemoryCgroup } from "./cgroup.ts";
import { otherProgramsBytes } from "./other_programs.ts";

const MIB = 2 ** 20;
/** Memory that the containers leave for the code of all other programs. */
const CODE_BYTES = 64 * MIB;
/** Memory of other programs that does not count as free even with swap, so that the node's daemons are not pushed there. */
const RESIDENT_BYTES = 256 * MIB;
/** Distance that a falling limit keeps from the containers' use, for their own code and for what they allocate meanwhile. */
const MARGIN_BYTES = 32 * MIB;
/** Other programs count as large from this share of the containers' memory. Below it, the containers are what fills the machine. */
const LARGE_SHARE = 0.25;
/** Free memory above which other programs are not measured, because that takes a look at every process. */
const PLENTY_BYTES = 1024 * MIB;
/** Smallest change of the limit that is written. */
const STEP_BYTES = 4 * MIB;
const INTERVAL_MS = 2_000;
/** Room for cached files below which containers that must read their code again count as thrashing. A falling limit leaves more. */
const MIN_CACHE_BYTES = MARGIN_BYTES / 2;
/** Enters the cgroup `$ARGV[0]` once its own code is loaded, and fills `$ARGV[1]` bytes of memory there. */
const ALLOCATE = `my ($dir, $bytes) = @ARGV;
mkdir $dir;
open(my $zeros, "<", "/dev/zero") or die "$!\\n";
open(my $procs, ">", "$dir/cgroup.procs") or die "$!\\n";
syswrite($procs, "0") && sysread($zeros, my $buffer, $bytes) or die "$!\\n";`;
const ALLOCATE_TIMEOUT_MS = 60_000;

/** The memory of all containers of a node. */
export interface ContainersMemory extends CgroupMemory {
  /** What they can take in addition. Negative if the code of other programs is short of memory. */
  freeBytes: number;
}

/** Measures and limits the memory of the containers of a containerd namespace. Docker and other nodes count as other programs. */
export class NodeMemory implements MemoryGauge {
  readonly #top: MemoryCgroup;
  readonly #containers: MemoryCgroup;
  readonly #procDir: string;
  readonly #zfsFile: string | undefined;
  /** The containers' major page faults at the latest {@linkcode endThrashing}; Infinity if they had room then. */
  #majorFaults = Infinity;

  /** `root` is the directory with `proc` and `sys`; for tests. */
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

  /** Reads the kernel's counters. Throws Deno's errors. */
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
   * Sets the containers' limit to the sum of what they use, what is free, and what large programs beside them use. The limit never falls
   * so far that this would kill a process. Throws Deno's errors.
   */
  async adjustLimit(): Promise<void> {
    const { usedBytes, dirtyBytes, freeBytes } = this.measure();
    const limitBytes = this.#containers.limitBytes();
    // The margin never raises the limit, or a slow leak would push it up step by step.
    const leastBytes = Math.min(limitBytes, usedBytes + dirtyBytes + MARGIN_BYTES);
    const othersBytes = freeBytes < PLENTY_BYTES ? otherProgramsBytes(this.#procDir, this.namespace) : 0;
    const largeProgramsBytes = othersBytes >= LARGE_SHARE * usedBytes ? othersBytes : 0;
    const wantedBytes = Math.max(leastBytes, usedBytes + freeBytes + largeProgramsBytes);
    if (Math.abs(wantedBytes - limitBytes) >= STEP_BYTES) await this.#setLimit(wantedBytes);
  }

  /**
   * Makes the kernel kill a process if the containers have been thrashing at their limit since the previous call.
   *
   * The kernel kills only when it can reclaim nothing. But a program whose code is evicted all the time hardly allocates any more, so all
   * containers can stall for minutes just short of that point. A helper, whose code is cached outside of the limit, therefore allocates the
   * rest. The kernel still chooses the victim, and kills none if it finds the memory elsewhere. Throws if the helper fails.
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

  /** Keeps adjusting and enforcing the limit. Disposal lifts it, because a limit that no agent raises could kill on a machine with free memory. */
  limitContainers(log: Log): AsyncDisposable {
    const closing = new AbortController();
    let lastReason: string | undefined;
    const warn = (error: unknown) => {
      const reason = reasonOf(error);
      if (reason !== lastReason) {
        log.warn("cannot adjust the memory limit that all containers share", { reason });
      }
      lastReason = reason;
    };
    const running = (async () => {
      do {
        await this.adjustLimit().catch(warn);
        await this.endThrashing(closing.signal).catch((error) => closing.signal.aborted || warn(error));
      } while (await nextTick(INTERVAL_MS, closing.signal));
      await this.#setLimit(Infinity).catch(warn);
    })();
    return {
      [Symbol.asyncDispose]() {
        closing.abort();
        return running;
      },
    };
  }

  async #setLimit(bytes: number): Promise<void> {
    // The first container creates the cgroup.
    await this.#containers.setLimit(bytes).catch(ignoreMissing);
  }

  /** Returns a function that looks up a field of /proc/meminfo, in bytes. */
  #readMeminfo(): (name: string) => number {
    const text = Deno.readTextFileSync(`${this.#procDir}/meminfo`);
    return (name) => 1024 * sumOf(text, new RegExp(`^${name}: +(\\d+)`, "gm"));
  }

  /** Returns the cache that ZFS gives up on demand, which `MemAvailable` omits. */
  #zfsCacheBytes(): number {
    if (this.#zfsFile === undefined) return 0;
    const stats = Deno.readTextFileSync(this.#zfsFile);
    return Math.max(0, sumOf(stats, /^size +\d+ +(\d+)/gm) - sumOf(stats, /^c_min +\d+ +(\d+)/gm));
  }
}
