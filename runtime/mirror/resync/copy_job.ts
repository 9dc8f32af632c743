import { untilAborted } from "../../lib/async.ts";
import { cannot, isDiskFull } from "../../lib/errors.ts";
import type { Semaphore } from "../../lib/locks.ts";
import { BLOCK_BYTES, type BlockRange } from "../contract.ts";
import type { Daemon } from "../daemon.ts";
import { NbdClient } from "../nbd.ts";
import { deleteExports, describeNode, type JobEvent, Monitor } from "../qmp.ts";
import { subtract } from "./block_ranges.ts";
import type { Slice } from "./transfer.ts";

/**
 * Number of requests that a copy job has in flight. QEMU's NBD client allows 16, so some are left for the
 * workload.
 */
const WORKERS = 12;
/**
 * How long a wait for a QEMU copy job may occupy the daemon's QMP connection before other callers can use it,
 * in milliseconds.
 */
const TURN_MS = 200;
const BITMAP = "slice";

interface JobInfo {
  id: string;
  status: string;
  error?: string;
}

/** The block nodes of a {@linkcode CopyJob}, as options of `blockdev-add`. */
export interface JobNodes {
  /**
   * The QEMU block node to copy from. It must not report any holes, because the job would write allocated
   * zeros for them.
   */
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
 * Copies a disk's blocks between two block nodes of a QEMU daemon. It copies one slice (a batch of blocks) at
 * a time, with QEMU's backup job. A write to a block of the current slice waits until that block is copied.
 * The source node and the job are both called `name`.
 */
export class CopyJob {
  readonly #daemon: Daemon;
  readonly #turn: Semaphore;
  readonly #signal: AbortSignal;
  readonly #target: string;
  /**
   * Name of an empty helper disk, used to build the dirty bitmap that tells QEMU's backup job which blocks to
   * copy. QMP cannot set the bits of a bitmap directly. So the wanted blocks are discarded on this disk, and
   * the bits that this sets are copied.
   */
  readonly #marks: string;
  /**
   * Name of the QEMU block node through which the mirror that is being resynced receives the volume's new
   * writes. {@linkcode attach} adds it as a child of the quorum node that replicates the writes.
   */
  readonly #branch: string;
  /**
   * Name of the QEMU block node that sends requests to write zeros straight to the mirror, bypassing the
   * backup job. A dirty bitmap of the same name records these blocks. Set by {@linkcode attach}.
   */
  #bypass: string | undefined;
  /**
   * The events that QEMU has sent about the latest copy job. Events that occurred while the agent was not
   * connected to QEMU's monitor are missing.
   */
  #events: JobEvent[] = [];

  /**
   * `turn` is a lock for the QEMU daemon's monitor. All copy jobs of a daemon must share it, because a daemon
   * accepts one monitor session at a time. The job's methods reject when `signal` aborts.
   */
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

  /** Adds the QEMU block nodes that this copy job needs to the storage daemon. */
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
   * Makes the mirror that is being resynced receive the volume's new writes. To that end, adds a branch to
   * the QEMU quorum block node `parent`. The branch must report all writes and flushes as failed, so that the
   * outdated mirror never counts towards the quorum.
   *
   * Requests to write zeros go directly to `target`, because the copy job's filter would allocate space for
   * them.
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
      // Verify that the QEMU block node for the mirror being resynced reports all writes and flushes as
      // failed. That is intended: otherwise QEMU would count this outdated mirror among the copies that have
      // stored a write. Test the write first, because QEMU acknowledges flushes without forwarding them until
      // a node has had a write.
      await addExport(monitor, node);
      using client = await NbdClient.open(this.#daemon, { name: node, signal: this.#signal });
      for (const request of [() => client.probeWrite(), () => client.flush()]) {
        if (await untilAborted(request().then(() => true, () => false), this.#signal)) {
          throw cannot("resync a mirror", "failed", "QEMU would count the outdated copy as in sync");
        }
      }
      await deleteExports(monitor, (id) => id === node);
      await monitor.execute("x-blockdev-change", { parent, node });
    });
  }

  /**
   * Copies a batch of block ranges to the mirror that is being resynced; see `Channel.copy`. Returns how long
   * the copying took, in milliseconds. Throws `exhausted` or `failed` if a QEMU block node reports an error.
   */
  async copy({ ranges, ...limits }: Slice): Promise<number | undefined> {
    let busyMs = 0;
    while (ranges.length > 0) {
      const startedMs = performance.now();
      if (!await this.#run({ ranges, ...limits })) return undefined;
      busyMs += runningMs(this.#events) ?? performance.now() - startedMs;
      // Copy again the blocks that the workload has zeroed while they were being copied. Such writes go to
      // the mirror directly, so QEMU's backup job may have overwritten them with the old data.
      ranges = subtract(ranges, subtract(ranges, await this.#takeZeroed()));
    }
    return busyMs;
  }

  /**
   * Removes this copy job and its QEMU block nodes from the storage daemon. Skips those that do not exist.
   */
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
    throw cannot("copy blocks", isDiskFull(job.error) ? "exhausted" : "failed", job.error);
  }

  /**
   * Returns the blocks that the workload has zeroed directly on the mirror, which QEMU's backup job does not
   * see. Then clears that list. The job must not be running.
   */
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

  /**
   * Waits for QEMU's copy job to finish, and returns the outcome. Returns undefined if there is no such job,
   * or if it was canceled because it took longer than `limitMs`.
   */
  async #finish(limitMs: number): Promise<JobInfo | undefined> {
    const id = this.name;
    const startedMs = performance.now();
    for (let isCanceled = false;;) {
      const elapsedMs = performance.now() - startedMs;
      const job = await this.#session(async (monitor) => {
        const job = (await monitor.execute<JobInfo[]>("query-jobs")).find((each) => each.id === id);
        if (job?.status === "concluded") await monitor.execute("job-dismiss", { id });
        else if (job !== undefined && elapsedMs >= limitMs && !isCanceled) {
          // QEMU rejects the cancellation if the job has just finished.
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
 * Returns how long a job was copying blocks in milliseconds, or undefined if its events do not show that.
 * This excludes the time before and after the copying, in which QEMU waits for the workload's pending
 * requests. That can take seconds on a busy disk.
 */
function runningMs(events: readonly JobEvent[]): number | undefined {
  const [began, ended] = ["running", "waiting"].map((name) => events.find(({ status }) => status === name));
  return began && ended && ended.atMs > began.atMs ? ended.atMs - began.atMs : undefined;
}

function addExport(monitor: Monitor, node: string): Promise<void> {
  return monitor.execute("block-export-add", { type: "nbd", id: node, "node-name": node, writable: true });
}
