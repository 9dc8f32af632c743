import { untilAborted } from "../../lib/async.ts";
import { isDiskFull, RuntimeError } from "../../lib/errors.ts";
import type { Semaphore } from "../../lib/locks.ts";
import { BLOCK_BYTES, type BlockRange } from "../contract.ts";
import type { Daemon } from "../daemon.ts";
import { NbdClient } from "../nbd.ts";
import { deleteExports, describeNode, type JobEvent, Monitor } from "../qmp.ts";
import { subtract } from "./block_ranges.ts";
import type { Slice } from "./transfer.ts";

/** Number of a job's requests in flight. QEMU's NBD client allows 16, so some are left for the workload. */
const WORKERS = 12;
/** Time for which the wait for a job occupies the daemon's monitor before others get their turn, milliseconds. */
const TURN_MS = 200;
const BITMAP = "slice";

interface JobInfo {
  id: string;
  status: string;
  error?: string;
}

/** The block nodes of a {@linkcode CopyJob}, as options of `blockdev-add`. */
export interface JobNodes {
  /** Must report no holes, for which the job would allocate zeros. */
  source: object;
  target: object;
  sizeBytes: number;
}

/** Returns the options of a block node that fails the requests which match one of the rules, and passes all others to `image`. */
export function failing(image: object | string, rules: readonly object[]): object {
  const errors = rules.map((rule) => ({ event: "none", ...rule }));
  return { driver: "blkdebug", image, discard: "unmap", "inject-error": errors };
}

/**
 * Copies slices between two block nodes of a daemon, each with QEMU's backup job. A write to the source that meets a block of the running
 * slice waits until that block is copied. The source node and the job have the given name.
 */
export class CopyJob {
  readonly #daemon: Daemon;
  readonly #turn: Semaphore;
  readonly #signal: AbortSignal;
  readonly #target: string;
  /** An empty disk. QMP cannot set the bits of a bitmap, but it can copy those that discards on this disk have set. */
  readonly #marks: string;
  /** The child that {@linkcode attach} gives a quorum. */
  readonly #branch: string;
  /** Name of the node by which zeros bypass the job, and of its bitmap; set by {@linkcode attach}. */
  #bypass: string | undefined;
  /** Events of the latest job. Those between two sessions are missing. */
  #events: JobEvent[] = [];

  /** The jobs of a daemon share `turn`, because it accepts one monitor at a time. All calls reject when `signal` aborts. */
  constructor(
    readonly name: string,
    { daemon, turn, signal }: { daemon: Daemon; turn: Semaphore; signal: AbortSignal },
  ) {
    this.#daemon = daemon;
    this.#turn = turn;
    this.#signal = signal;
    this.#target = `${name}-target`;
    this.#marks = `${name}-marks`;
    this.#branch = `${name}-branch`;
  }

  /** Adds the nodes. */
  create({ source, target, sizeBytes }: JobNodes): Promise<void> {
    const nodes = {
      [this.name]: source,
      [this.#target]: { ...target, "detect-zeroes": "unmap" },
      [this.#marks]: { driver: "raw", file: { driver: "null-co", size: sizeBytes } },
    };
    return this.#session(async (monitor) => {
      for (const [name, options] of Object.entries(nodes)) {
        await monitor.execute("blockdev-add", { ...options, "node-name": name, discard: "unmap" });
      }
      for (const node of [this.name, this.#marks]) {
        const bitmap = { name: BITMAP, granularity: BLOCK_BYTES, disabled: node === this.name };
        await monitor.execute("block-dirty-bitmap-add", { node, ...bitmap });
      }
      await addExport(monitor, this.#marks);
    });
  }

  /**
   * Lets the quorum `parent` pass its requests to the source, which must report all writes and flushes as failed. Requests to write zeros
   * go to `target` directly, because the job's filter would turn the holes of a trim into allocated space.
   */
  attach(parent: string, target: object): Promise<void> {
    const node = this.#branch;
    const bypass = this.#bypass = `${this.name}-bypass`;
    const others = ["read", "write", "flush", "block-status"].map((iotype) => ({ iotype }));
    const children = [this.name, failing({ ...target, "node-name": bypass }, others)];
    return this.#session(async (monitor) => {
      const quorum = { driver: "quorum", children, "vote-threshold": 2, "read-pattern": "fifo" };
      await monitor.execute("blockdev-add", { ...quorum, "node-name": node, discard: "unmap" });
      await monitor.execute("block-dirty-bitmap-add", {
        node: bypass,
        name: bypass,
        granularity: BLOCK_BYTES,
      });
      // QEMU confirms the flushes of a node by itself until that has had a write.
      await addExport(monitor, node);
      using client = await NbdClient.open(this.#daemon, { name: node, signal: this.#signal });
      for (const request of [() => client.probeWrite(), () => client.flush()]) {
        if (await untilAborted(request().then(() => true, () => false), this.#signal)) {
          throw new RuntimeError(
            "failed",
            "Cannot resync a mirror: QEMU would count the outdated copy as in sync",
          );
        }
      }
      await deleteExports(monitor, (id) => id === node);
      await monitor.execute("x-blockdev-change", { parent, node });
    });
  }

  /** See `Channel.copy`. Throws `exhausted` or `failed` after an error of a node. */
  async copy({ ranges, ...limits }: Slice): Promise<number | undefined> {
    let busyMs = 0;
    while (ranges.length > 0) {
      const startedMs = performance.now();
      if (!await this.#run({ ranges, ...limits })) return undefined;
      busyMs += runningMs(this.#events) ?? performance.now() - startedMs;
      // The job may have put old data over zeros that have bypassed it.
      ranges = subtract(ranges, subtract(ranges, await this.#takeZeroed()));
    }
    return busyMs;
  }

  /** Removes whatever the daemon has of this job and its nodes. */
  async remove(): Promise<void> {
    await this.#finish(0);
    await this.#session(async (monitor) => {
      await deleteExports(monitor, (id) => id.startsWith(this.name));
      const { nodes, edges } = await monitor.execute<{
        nodes: { id: number; name: string }[];
        edges: { parent: number; child: number; name: string }[];
      }>("x-debug-query-block-graph");
      const names = new Map(nodes.map(({ id, name }) => [id, name]));
      for (const { parent, name } of edges.filter(({ child }) => names.get(child) === this.#branch)) {
        await monitor.execute("x-blockdev-change", { parent: names.get(parent), child: name });
      }
      for (const node of [this.#branch, this.name, this.#target, this.#marks]) {
        if (nodes.some(({ name }) => name === node)) {
          await monitor.execute("blockdev-del", { "node-name": node });
        }
      }
    });
  }

  async #run({ ranges, windowBlocks, limitMs }: Slice): Promise<boolean> {
    this.#events = [];
    using client = await NbdClient.open(this.#daemon, { name: this.#marks, signal: this.#signal });
    await untilAborted(client.discard(ranges), this.#signal);
    await this.#session(async (monitor) => {
      const node = this.name;
      const marked = { node: this.#marks, name: BITMAP };
      const chunkBlocks = Math.ceil(windowBlocks / WORKERS);
      await monitor.execute("block-dirty-bitmap-clear", { node, name: BITMAP });
      await monitor.execute("block-dirty-bitmap-merge", { node, target: BITMAP, bitmaps: [marked] });
      await monitor.execute("block-dirty-bitmap-clear", marked);
      await monitor.execute("blockdev-backup", {
        "job-id": node,
        device: node,
        target: this.#target,
        sync: "bitmap",
        bitmap: BITMAP,
        "bitmap-mode": "never",
        "auto-dismiss": false,
        "x-perf": { "max-workers": Math.min(windowBlocks, WORKERS), "max-chunk": chunkBlocks * BLOCK_BYTES },
      });
      await monitor.awaitJob(node, TURN_MS);
    });
    const job = await this.#finish(limitMs);
    if (job?.error === undefined) return job !== undefined;
    throw new RuntimeError(
      isDiskFull(job.error) ? "exhausted" : "failed",
      `Cannot copy blocks: ${job.error}`,
    );
  }

  /** Returns the blocks that zeros have bypassed the job for, and forgets them. No job may be running. */
  async #takeZeroed(): Promise<BlockRange[]> {
    const name = this.#bypass;
    const bitmap = { node: name, name };
    if (name === undefined) return [];
    return await this.#session(async (monitor) => {
      const { image, "dirty-bitmaps": bitmaps } = await describeNode(monitor, name);
      if (bitmaps![0].count === 0) return [];
      await monitor.execute("block-dirty-bitmap-disable", bitmap);
      await monitor.execute("block-export-add", {
        type: "nbd",
        id: name,
        "node-name": name,
        bitmaps: [name],
      });
      using client = await NbdClient.open(this.#daemon, { name, hasBitmap: true, signal: this.#signal });
      const zeroed = await untilAborted(client.dirtyRanges(image["virtual-size"]), this.#signal);
      await deleteExports(monitor, (id) => id === name);
      await monitor.execute("block-dirty-bitmap-clear", bitmap);
      await monitor.execute("block-dirty-bitmap-enable", bitmap);
      return zeroed;
    });
  }

  /** Waits for the job's end, and returns its outcome; undefined if there is none, or it was canceled after `limitMs`. */
  async #finish(limitMs: number): Promise<JobInfo | undefined> {
    const id = this.name;
    const startedMs = performance.now();
    for (let isCanceled = false;;) {
      const elapsedMs = performance.now() - startedMs;
      const job = await this.#session(async (monitor) => {
        const job = (await monitor.execute<JobInfo[]>("query-jobs")).find((each) => each.id === id);
        if (job?.status === "concluded") await monitor.execute("job-dismiss", { id });
        else if (job !== undefined && elapsedMs >= limitMs && !isCanceled) {
          // Refused if the job has just ended.
          isCanceled = await monitor.execute("job-cancel", { id }).then(() => true, () => false);
        } else if (job !== undefined) await monitor.awaitJob(id, TURN_MS);
        return job;
      });
      if (job === undefined || job.status === "concluded") return isCanceled ? undefined : job;
    }
  }

  #session<T>(work: (monitor: Monitor) => Promise<T>): Promise<T> {
    return this.#turn.run(async () => {
      using monitor = await Monitor.open(this.#daemon, this.#signal);
      const result = await work(monitor);
      this.#events.push(...monitor.jobEvents.filter(({ id }) => id === this.name));
      return result;
    }, this.#signal);
  }
}

/**
 * Returns the time for which a job has moved blocks, if its events tell that. Before and after it, QEMU waits for the workload's pending
 * requests, which takes seconds on a busy disk.
 */
function runningMs(events: readonly JobEvent[]): number | undefined {
  const [began, ended] = ["running", "waiting"].map((name) => events.find(({ status }) => status === name));
  return began && ended && ended.atMs > began.atMs ? ended.atMs - began.atMs : undefined;
}

function addExport(monitor: Monitor, node: string): Promise<void> {
  return monitor.execute("block-export-add", { type: "nbd", id: node, "node-name": node, writable: true });
}
