import assert from "node:assert/strict";
import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { diskFull } from "../../../runtime/lib/errors.ts";
import { HANG_MS } from "../../../runtime/mirror/back_end.ts";
import {
  type BlockCopy,
  type BlockStore,
  HEARTBEAT_MS,
  type PassOptions,
  type Peer,
  type PrimaryState,
} from "../../../runtime/mirror/contract.ts";
import { STEP_MS } from "../../../runtime/mirror/mod.ts";
import type { MemoryImage } from "../../../runtime/mirror/testing/memory_image.ts";
import { MemoryBlockStore, type MemoryCopy } from "../../../runtime/mirror/testing/memory_store.ts";
import { type Host, MTU } from "./os/host.ts";
import { between } from "./os/random.ts";
import { type Process, scheduler } from "./os/scheduler.ts";
import { MAX_RTO_MS, MIN_RTO_MS } from "./os/tcp.ts";

/** Interval at which the flow of writes is observed, milliseconds. */
const SAMPLE_MS = 250;
/** Shortest and longest start or end of QEMU's daemons, milliseconds. */
const DAEMON_MS = [20, 300] as const;
/** Shortest and longest step of a transfer between copies, milliseconds. */
const TRANSFER_MS = [1, 40] as const;

/** Duration of the comparison with one mirror, milliseconds. */
const COMPARISON_MS = 6_000;

/** What a machine knows of a copy's writes, by the scheduler's clock. */
interface Flow {
  /** When the last write of a primary arrived. */
  receivedMs: number;
  /** When all copies last answered a heartbeat of this mount. */
  heartbeatMs: number;
}

/**
 * Stands in for QEMU on a machine, from a boot until the loss of power. It adds to {@linkcode MemoryBlockStore} the time that probes
 * take, heartbeats, and the faults of the machine's link and disk. Like QEMU, it outlives the agent.
 */
export class DataPath extends MemoryBlockStore {
  override stepMs = STEP_MS;
  /** When the mount that each directory has last shown was made, by the scheduler's clock. */
  readonly mountedMs = new Map<string, number>();
  readonly #host: Host;
  readonly #network: Set<MemoryBlockStore>;
  readonly #copies = new Map<string, Flow & { copy: MemoryCopy; mountedMs?: number }>();
  /** The last round trip of each connection to an export, by its key. */
  readonly #trips = new Map<string, { isAnswered: boolean; untilMs: number; timeoutMs: number }>();
  #diskAnsweredMs = scheduler.nowMs;

  /** `images` are those on the machine's disk. */
  constructor(
    host: Host,
    { network, images }: { network: Set<MemoryBlockStore>; images: Map<string, MemoryImage> },
  ) {
    super(network);
    this.#host = host;
    this.#network = network;
    this.images = images;
    host.kernel!.run(() => setInterval(() => this.#sample(), SAMPLE_MS));
    host.kernel!.resources.add(() => network.delete(this));
  }

  /** Returns the image of a copy on this machine. That of a restored one has the id of its draft. */
  imageOf(id: string): MemoryImage {
    return this.images.get(id) ?? this.#copies.get(id)!.copy.image;
  }

  /** Lets each step of a transfer take time. A story can replace it, to hold a catch-up in the middle. */
  override beforeStep = () => sleep(between(...TRANSFER_MS));

  /** TCP turns the loss of packets into stalls that double in length. */
  override reaches = (other: MemoryBlockStore, key: string): boolean => {
    const last = this.#trips.get(key), to = (other as DataPath).#host;
    if (last !== undefined && scheduler.nowMs < last.untilMs) return last.isAnswered;
    const isAnswered = this.#host.reaches(to, MTU) && to.reaches(this.#host) &&
      !(other as DataPath).#refusesWrites;
    const timeoutMs = isAnswered || last?.isAnswered !== false
      ? MIN_RTO_MS
      : Math.min(2 * last.timeoutMs, MAX_RTO_MS);
    this.#trips.set(key, { isAnswered, timeoutMs, untilMs: scheduler.nowMs + timeoutMs });
    return isAnswered;
  };

  /** Returns what is known of a mounted copy's writes; undefined without a mount. */
  flowOf(id: string): Flow | undefined {
    const known = this.#copies.get(id);
    return known?.copy.primary.isActive ? known : undefined;
  }

  /** The first copy that is mounted. */
  get mounted(): MemoryCopy["primary"] | undefined {
    return this.#copies.values().map(({ copy }) => copy.primary).find(({ isActive }) => isActive);
  }

  /** Returns the store as one run of the agent uses it. */
  openFor(agent: Process): BlockStore {
    const died = new AbortController(), copies = new Map<string, BlockCopy>();
    agent.resources.add(() => died.abort(new Error("the agent has died")));
    return {
      lacks: this.lacks,
      defect: this.defect,
      active: () => this.active(),
      abort: (id) => this.abort(id),
      copy: (id, path) => {
        const copy = this.copy(id, path);
        this.#copies.getOrInsert(id, { copy, receivedMs: -Infinity, heartbeatMs: -Infinity });
        return copies.getOrInsertComputed(id, () => this.#copyFor(id, { agent, died: died.signal }));
      },
    };
  }

  get #isFull(): boolean {
    return this.#host.disk.isFull;
  }

  get #refusesWrites(): boolean {
    return this.#isFull || this.#host.disk.failure !== undefined;
  }

  #copyFor(id: string, { agent, died }: { agent: Process; died: AbortSignal }): BlockCopy {
    const flow = this.#copies.get(id)!,
      { copy, copy: { primary, mirror } } = flow,
      kernel = this.#host.kernel!;
    // A change runs outside of the agent, so that the agent's death makes it fail and leaves no lock taken.
    const outside = <T>(work: () => Promise<T>) => agent.receive(kernel.run(work));
    const slowly = <T>(work: () => Promise<T>) => sleep(between(...DAEMON_MS)).then(() => outside(work));
    const inAgent = (work: () => unknown) =>
      untilAborted(new Promise((resolve) => agent.after(0, () => resolve(Promise.try(work)))), died);
    const via = (peer: Peer) =>
      adapt(peer, {
        around: inAgent,
        own: {
          // Only a comparison of all data asks for this list.
          listData: async (range, signal) => {
            while (this.#host.disk.hasMuchData) await sleep(SAMPLE_MS, signal);
            return await inAgent(() => peer.listData(range, signal)) as number[];
          },
        },
      });
    // A relay ends with the agent.
    const ofAgent = <T extends Pick<PassOptions, "signal" | "onProgress">>(options: T): T => ({
      ...options,
      signal: AbortSignal.any([options.signal, died]),
      onProgress: (progress) => inAgent(() => options.onProgress?.(progress)),
    });
    return {
      usage: () => copy.usage(),
      create: (options) => copy.create(options),
      primary: adapt(primary, {
        around: (call) => outside(call as () => Promise<unknown>),
        own: {
          isIdle: () => false,
          hasResynced: (peerId) => primary.hasResynced(peerId),
          check: (stallMs?: number) => this.#check(copy, stallMs!),
          unansweredMs: () => Promise.resolve(scheduler.nowMs - flow.heartbeatMs),
          mount: async (peers, identity) => {
            await this.#requireDisk();
            flow.mountedMs = scheduler.nowMs;
            await slowly(() => primary.mount(peers.map(via), identity));
            // Not awaited, because the agent would catch the failure.
            void this.#checkEqual(copy, peers);
          },
          bind: (target) => {
            this.mountedMs.set(target, flow.mountedMs!);
            return outside(() => primary.bind(target));
          },
          copyFiles: (direction, dir) => {
            const files = primary.copyFiles(direction, dir);
            return {
              ...files,
              prepare: (signal) => outside(() => files.prepare(signal)),
              finish: (signal) => outside(() => files.finish(signal)),
            };
          },
          unmount: () => slowly(() => primary.unmount()),
          serve: (peers) => slowly(() => primary.serve(peers.map(via))),
          grow: (sizeBytes, peers) => slowly(() => primary.grow(sizeBytes, peers.map(via))),
          fetch: (peer, options) => outside(() => primary.fetch(via(peer), ofAgent(options))),
          trackWrites: (peers, signal) => outside(() => primary.trackWrites(peers.map(via), signal)),
          compare: async (peer, options) => {
            // Long enough for the supervision to see the state between two mirrors.
            await sleep(COMPARISON_MS, options.signal);
            return await outside(() => primary.compare(via(peer), options));
          },
          resync: (peer, options) => outside(() => primary.resync(via(peer), ofAgent(options))),
        },
      }),
      mirror: adapt(mirror, {
        own: {
          open: (request) => this.#requireDisk().then(() => slowly(() => mirror.open(request))),
          idleMs: () => Promise.resolve(mirror.key ? scheduler.nowMs - flow.receivedMs : Infinity),
          state: () =>
            mirror.key && this.#refusesWrites
              ? Promise.resolve({ kind: "failed", reason: this.#host.disk.failure ?? "its disk is full" })
              : mirror.state(),
        },
      }),
    };
  }

  /** Asserts that a mount begins with equal copies. Its first write would hide a difference, because all files are in one block. */
  async #checkEqual({ image }: MemoryCopy, peers: readonly Peer[]): Promise<void> {
    const mirrors = [...this.#network].flatMap((store) =>
      peers.flatMap(({ id }) => (store as DataPath).#copies.get(id)?.copy.image ?? [])
    );
    const [own, ...others] = await Promise.all([image, ...mirrors].map((each) => each.read([0])));
    assert(others.every((other) => other.equals(own)), `${this.#host.name} mounts copies that differ`);
  }

  async #requireDisk(): Promise<void> {
    while (this.#host.disk.hangs) await sleep(SAMPLE_MS);
    this.#host.disk.require("/var/lib", { isChange: true });
    if (this.#isFull) throw diskFull("write the copy");
  }

  /** Like the real probes, reports only peers that stay silent for `stallMs`, and none while this machine's own disk hangs. */
  async #check({ primary }: MemoryCopy, stallMs: number): Promise<PrimaryState> {
    let silent: string[] | undefined;
    for (let waitedMs = 0;; waitedMs += SAMPLE_MS) {
      const state = await primary.check();
      if (state.kind !== "serving") return state;
      const { kind, peers, stalled, isGuess } = state;
      const { failure } = this.#host.disk;
      if (failure !== undefined) return { kind: "disk-failed", reason: failure, isFull: false };
      if (this.#isFull) return { kind: "disk-failed", reason: "it is full", isFull: true };
      if (scheduler.nowMs - this.#diskAnsweredMs > HANG_MS) return { kind: "disk-hangs" };
      silent = this.#host.disk.hangs ? [] : stalled.filter((id) => silent?.includes(id) ?? true);
      if (silent.length === 0 || waitedMs >= stallMs) {
        return { kind, peers, stalled: silent, ...silent.length > 1 && { isGuess } };
      }
      await sleep(SAMPLE_MS);
    }
  }

  async #sample(): Promise<void> {
    const { nowMs } = scheduler, { hangs } = this.#host.disk, isFrozen = hangs || this.#refusesWrites;
    if (!hangs) this.#diskAnsweredMs = nowMs;
    for (const image of this.images.values()) image.isFrozen = isFrozen;
    for (const flow of isFrozen ? [] : this.#copies.values()) {
      const { primary, mirror } = flow.copy, state = await primary.check();
      if (await mirror.idleMs() === 0) flow.receivedMs = nowMs;
      if (state.kind !== "serving" || state.stalled.length > 0) continue;
      if (nowMs - flow.heartbeatMs >= HEARTBEAT_MS) flow.heartbeatMs = nowMs;
    }
  }
}

/** Returns `target` with some methods of its `own`. The calls of all others pass through `around`. */
function adapt<T extends object>(
  target: T,
  { own = {}, around = (call) => call() }: { own?: Partial<T>; around?: (call: () => unknown) => unknown },
): T {
  return new Proxy(target, {
    get(_, name) {
      const value = Reflect.get(target, name);
      if (typeof value !== "function") return value;
      return Reflect.get(own, name) ?? ((...args: unknown[]) => around(() => value.apply(target, args)));
    },
  });
}
