import { existsSync } from "node:fs";
import { MemoryCgroup } from "../../runtime/memory/cgroup.ts";
import {
  cgroupPids,
  cpuCgroupDir,
  cpuSecondsOf,
  isUnified,
  readUnlessGone,
  removeCgroup,
  removeCgroupTree,
} from "./cgroup.ts";
import type { TestHost } from "./host.ts";
import { inNetwork } from "./local_request.ts";

/** Mounts the cgroup `$0` in place of its parent, and runs a command. runc fails if the parent's mount is only covered. */
const REPLACE_TOP =
  /* sh */ 'mount --bind "$0" /mnt && umount -l "${0%/*}" && mount --move /mnt "${0%/*}" && exec "$@"';

/** What a node has used since its start. */
export interface Usage {
  /** CPU time of its daemons, of the programs that they have run, and of its containers. */
  cpuSeconds: number;
  /** Bytes that it has sent to its LAN, with all headers. */
  sentBytes: number;
  sentPackets: number;
}

/**
 * Measures a node of Hypercore or Docker on a host of a `TestLan`. CPU time comes from cgroups, so it includes short-lived programs and
 * hardly depends on the machine's load. Dispose it after the node.
 *
 * @example
 * ```ts ignore
 * await using meter = NodeMeter.create(lan.hosts[0]);
 * await using agent = await LiveAgent.start({ host: meter.host, wrapper: meter.wrapper, namespace: meter.namespace });
 * const { cpuSeconds } = meter.usage();
 * ```
 */
export class NodeMeter implements AsyncDisposable {
  /** The namespace of containerd that the node must use. It is the parent of its containers' cgroups. */
  readonly namespace = `metered-${crypto.randomUUID().slice(0, 8)}`;
  /** The cgroup with all of the node's memory, which the node takes for the topmost one. Only with `isContained`. */
  readonly memory: MemoryCgroup | undefined;
  readonly #containersDir: string;
  readonly #daemonsDir: string;
  /** The same two for memory, which has its own hierarchy with cgroups v1. */
  readonly #containersMemoryDir: string;
  readonly #daemonsMemoryDir: string;
  readonly #ownDirs: ReadonlySet<string>;

  private constructor(readonly host: TestHost, isContained: boolean) {
    this.memory = isContained ? MemoryCgroup.top().child(`${this.namespace}-node`) : undefined;
    this.#containersMemoryDir = (this.memory ?? MemoryCgroup.top()).child(this.namespace).dir;
    this.#daemonsMemoryDir = `${this.#containersMemoryDir}-daemons`;
    this.#containersDir = isUnified() ? this.#containersMemoryDir : cpuCgroupDir(this.namespace);
    this.#daemonsDir = `${this.#containersDir}-daemons`;
    this.#ownDirs = new Set([this.#daemonsDir, this.#daemonsMemoryDir]);
  }

  /** With `isContained`, the node runs as in a system container, whose {@linkcode memory} can be limited. */
  static create(host: TestHost, { isContained = false } = {}): NodeMeter {
    const meter = new NodeMeter(host, isContained);
    for (const dir of meter.#ownDirs) Deno.mkdirSync(dir, { recursive: true });
    return meter;
  }

  /** Command that must run the node's daemon. */
  get wrapper(): string[] {
    const enter = [...this.#ownDirs].flatMap((
      dir,
    ) => ["sh", "-c", 'echo $$ >"$0" && exec "$@"', `${dir}/cgroup.procs`]);
    if (this.memory === undefined) return enter;
    return [
      ...enter,
      "unshare",
      "--mount",
      "--propagation",
      "slave",
      "sh",
      "-c",
      REPLACE_TOP,
      this.memory.dir,
    ];
  }

  usage(): Usage {
    const devices = inNetwork(this.host, () => Deno.readTextFileSync("/proc/thread-self/net/dev"));
    const [, bytes, packets] = /lan0:\s*(?:\d+\s+){8}(\d+)\s+(\d+)/.exec(devices)!;
    return {
      cpuSeconds: cpuSecondsOf(this.#daemonsDir) + cpuSecondsOf(this.#containersDir),
      sentBytes: Number(bytes),
      sentPackets: Number(packets),
    };
  }

  /** Returns the number of processes outside of containers, and their anonymous memory. */
  footprint(): { processes: number; mebibytes: number } {
    const sizes = cgroupPids(this.#daemonsDir).map((pid) => mebibytesIn(`/proc/${pid}/status`, "RssAnon"));
    return { processes: sizes.length, mebibytes: sizes.reduce((sum, each) => sum + each, 0) };
  }

  /** Returns the anonymous memory outside of containers, with shared pages counted once, plus the kernel's memory for the whole node. */
  weightMebibytes(): number {
    return [
      ...cgroupPids(this.#daemonsDir).map((pid) => mebibytesIn(`/proc/${pid}/smaps_rollup`, "Pss_Anon")),
      ...[this.#daemonsMemoryDir, this.#containersMemoryDir].map((dir) => kernelBytesOf(dir) / 2 ** 20),
    ].reduce((sum, each) => sum + each);
  }

  /** Returns the node's processes that run a program, whose name the kernel cuts to 15 bytes. */
  pidsOf(program: string): number[] {
    return [this.#daemonsDir, this.#containersDir].flatMap(cgroupPids)
      .filter((pid) => readUnlessGone(`/proc/${pid}/comm`) === `${program.slice(0, 15)}\n`);
  }

  /** Returns the main process of each running container, in ascending order. It asks the kernel, which costs the node nothing. */
  containers(): number[] {
    return cgroupPids(this.#containersDir)
      .filter((pid) => /^NSpid:.*\t1$/m.test(readUnlessGone(`/proc/${pid}/status`))).sort((a, b) => a - b);
  }

  /** Kills all processes of the node, as a power cut does. */
  killAll(): void {
    for (
      const pid of [this.#daemonsDir, this.#containersDir].flatMap(
        cgroupPids,
      )
    ) {
      try {
        Deno.kill(pid, "SIGKILL");
      } catch (error) {
        if (!(error instanceof Deno.errors.NotFound)) throw error;
      }
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.memory !== undefined) await removeCgroupTree(this.memory.dir, { heir: `${this.memory.dir}/..` });
    for (const dir of this.#ownDirs) if (existsSync(dir)) await removeCgroup(dir, { heir: `${dir}/..` });
  }
}

/** Returns a size from a file of a process that has lines like `FIELD: 12 kB`; zero if the process has ended. */
export function mebibytesIn(path: string, field: string): number {
  return Number(new RegExp(`^${field}:\\s+(\\d+)`, "m").exec(readUnlessGone(path))?.[1] ?? 0) / 1024;
}

function kernelBytesOf(dir: string): number {
  if (!isUnified()) return Number(Deno.readTextFileSync(`${dir}/memory.kmem.usage_in_bytes`));
  return Number(/^kernel (\d+)/m.exec(Deno.readTextFileSync(`${dir}/memory.stat`))![1]);
}
