import { diskLevelOf } from "../disk_level.ts";
import { AbortScope, Cached, sleep, untilAborted } from "../lib/async.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { directories, readIfExists, removeAll, writeAtomically } from "../lib/files.ts";
import type { CopyContext } from "./context.ts";
import { PeerError, type PrimaryState } from "./contract.ts";
import { Daemon, faultReason } from "./daemon.ts";
import type { Image } from "./image.ts";
import { LOCAL_SERVER, type NbdClient, NbdPool } from "./nbd.ts";
import { SaturationWatch } from "./path/saturation.ts";
import { type CallLimits, callPeer, type PeerLink } from "./peer_link.ts";
import { Monitor, MONITOR_OPTIONS } from "./qmp.ts";

/** Options of an NBD client that blocks requests while it reconnects, with QEMU's longest timeout. */
export const RECONNECTING_CLIENT = { driver: "nbd", "reconnect-delay": 2 ** 32 - 1, discard: "unmap" };
/** Name of the symbolic link to the current back end's socket, in the volume copy's directory. */
export const BACK_END_SOCKET = "socket";
const PREFIX = "back-";
/**
 * Name prefix of relay daemons, which connect a mirror during a resync. A relay's directory exists for as
 * long as a back end may be sending writes to it.
 */
export const RELAY_PREFIX = "relay-";
/**
 * If a disk has less free space than this, in bytes, it may just have been full. The value exceeds the
 * ballast, which is deleted when the disk fills up.
 */
const NEARLY_FULL_BYTES = 512 << 20;
/** Interval between the probes of {@linkcode BackEnds.watch}, in milliseconds. */
const WATCH_MS = 500;
/** Default of {@linkcode CopyContext.hangMs}. */
export const HANG_MS = 20_000;

/**
 * The stored description of a back end: the name of its daemon, and the ids of the mirrors to which it
 * writes.
 */
export interface BackEnd {
  name: string;
  peers: string[];
  /** The peers whose exports need a separate flush after a write, which costs a second round trip. */
  slowPeers: string[];
  /** Addresses of the peers' exports, as `[host]:port`. */
  addresses: string[];
  /**
   * Whether the fsync of the local image failed after this back end exited. This is stored because the kernel
   * reports such an error only once.
   */
  hasLostWrites?: boolean;
}

interface ProbeOptions {
  stallMs: number;
  /**
   * Whether the volume has pending requests. If so, the probes also write and flush, which detects a hanging
   * disk.
   */
  isBusy: boolean;
}

/**
 * Manages the successive back ends of a primary. A back end is a daemon that acknowledges a write once the
 * local file and a fixed set of peers have it.
 */
export class BackEnds {
  readonly #context: CopyContext;
  readonly #image: Image;
  readonly #record: string;
  /**
   * Unanswered probes with their start times, by daemon and export. They are reused, because further probes
   * would pile up in the daemon.
   */
  readonly #probes = new Map<string, { answer: Promise<void>; sinceMs: number }>();
  readonly #current = new Cached<BackEnd | undefined>(async () => {
    const text = await readIfExists(this.#record);
    return text === undefined ? undefined : JSON.parse(text);
  });
  /** The NBD connections to the back end that was probed last. */
  #pool: NbdPool | undefined;

  constructor(context: CopyContext, image: Image) {
    this.#context = context;
    this.#image = image;
    this.#record = `${context.dir}/current.json`;
  }

  /** Returns the last back end that was able to acknowledge writes, even if it is no longer running. */
  current(): Promise<BackEnd | undefined> {
    return this.#current.get();
  }

  /**
   * Replaces the back end with one that writes to `links`. `whilePaused` runs while neither the old nor the
   * new back end can write. If it throws, no back end is left. `limits` apply to each peer.
   */
  async replace(
    links: readonly PeerLink[],
    { whilePaused, ...limits }: CallLimits & { whilePaused?: () => Promise<unknown> },
  ): Promise<void> {
    const next = new Daemon(this.#context, PREFIX + crypto.randomUUID());
    // Open the image now, because fsync reports only errors that occur after the open. After a missed error,
    // the file could silently lack writes.
    using file = await Deno.open(this.#image.path);
    const former = await this.current();
    const fault = former && await this.#fault(former);
    if (fault !== undefined && fault !== "ENOSPC") {
      throw this.#failure(faultReason(fault));
    }
    try {
      await this.#start(next, links, limits);
      // Pause the new back end, so that the front end reconnects at once and waits in the socket's backlog.
      // After a refused connection, the front end would sleep for seconds.
      await next.pause();
      await Deno.symlink(`${next.name}/nbd`, `${next.dir}/link`);
      await Deno.rename(`${next.dir}/link`, `${this.#context.dir}/${BACK_END_SOCKET}`);
      await this.#removeDaemons(next.name);
      // Sync the image here, because the new QEMU process ignores a flush until it has written something
      // itself.
      const synced = file.sync().catch(async (error) => {
        if (former !== undefined && !limits.signal.aborted) {
          await this.#store({ ...former, hasLostWrites: true });
        }
        throw error;
      });
      await untilAborted(synced, limits.signal);
      await whilePaused?.();
      await this.#store({
        name: next.name,
        peers: links.map(({ peer }) => peer.id),
        addresses: links.map(({ host, port }) => `[${host}]:${port}`),
        slowPeers: links.filter(({ isOneTrip }) => !isOneTrip).map(({ peer }) => peer.id),
      });
      await next.signal("SIGCONT");
    } catch (error) {
      await next.remove();
      throw error;
    }
  }

  /** Returns the state of a back end, after probing its peers. */
  async check(back: BackEnd, options: ProbeOptions): Promise<PrimaryState> {
    const { name, peers, addresses } = back;
    if (this.#pool?.daemon.name !== name) this.disconnect();
    const pool = this.#pool ??= new NbdPool(new Daemon(this.#context, name));
    const isRunning = async () => (await pool.daemon.process())?.isStopped === false;
    if (await isRunning()) {
      using link = new SaturationWatch(this.#context, { addresses, probeMs: options.stallMs });
      const found = await this.#stalled(pool, peers, options);
      const late = found === "unknown" ? peers : found;
      const stalled = late.length > 0 && await link.isSaturated() ? [] : late;
      const waitedMs = performance.now() - (this.#probes.get(`${name}/disk`)?.sinceMs ?? Infinity);
      if (options.isBusy && waitedMs > (this.#context.hangMs ?? HANG_MS)) return { kind: "disk-hangs" };
      // During a resync, the stalled peers are only a guess. Before and after each copy job, the daemon waits
      // for all requests and answers no probe.
      const isGuess = stalled.length > 1 && (found === "unknown" || await this.#mayHaveBranch());
      const guess = isGuess && { isGuess };
      if (stalled.length === 0 || await isRunning()) return { kind: "serving", peers, stalled, ...guess };
    }
    const fault = await this.#fault(back);
    if (fault === undefined) return { kind: "no-back-end", peers };
    return { kind: "disk-failed", reason: faultReason(fault), isFull: fault === "ENOSPC" };
  }

  /**
   * Probes the current back end until disposal. The signal aborts when writes are blocked. The reason is a
   * {@linkcode PeerError} if a peer blocks them.
   */
  watch(): Disposable & { signal: AbortSignal } {
    const stalled = new AbortController();
    const done = new AbortController();
    const probe = async () => {
      for (;;) {
        await sleep(WATCH_MS, done.signal);
        const state = await this.check((await this.current())!, {
          stallMs: this.#context.stepMs - WATCH_MS,
          isBusy: true,
        });
        if (state.kind !== "serving") {
          throw this.#failure(
            "reason" in state ? state.reason : "the volume's storage daemon has exited or hangs",
          );
        }
        if (state.stalled.length > 0) throw new PeerError(state.stalled[0], "it does not respond");
      }
    };
    probe().catch((error) => done.signal.aborted || stalled.abort(error));
    return { signal: stalled.signal, [Symbol.dispose]: () => done.abort() };
  }

  /** Kills all back ends and deletes their state. */
  async remove(): Promise<void> {
    await this.#removeDaemons();
    this.disconnect();
    await removeAll(this.#record).finally(() => this.#current.invalidate());
    await removeAll(`${this.#context.dir}/${BACK_END_SOCKET}`);
  }

  /** Closes the connections that are used for probes. */
  disconnect(): void {
    this.#pool?.[Symbol.dispose]();
    this.#pool = undefined;
  }

  async #start(daemon: Daemon, links: readonly PeerLink[], limits: CallLimits): Promise<void> {
    const { signal } = limits;
    await daemon.start([...MONITOR_OPTIONS, LOCAL_SERVER, ["blockdev", this.#image.blockdev]], {
      stopsOnError: true,
      signal,
    });
    using monitor = await Monitor.open(daemon, signal);
    const add = async (node: string, properties: object) => {
      await monitor.execute("blockdev-add", { "node-name": node, ...properties });
      await monitor.execute("block-export-add", {
        type: "nbd",
        id: node,
        "node-name": node,
        writable: node === "all",
      });
    };
    for (const [index, { peer, key, host, port }] of links.entries()) {
      const tls = `tls${index}`;
      const server = { type: "inet", host, port: String(port) };
      await monitor.execute("object-add", await daemon.credentials(tls, { key, endpoint: "client" }));
      await callPeer(
        peer,
        () => add(peerNode(index), { ...RECONNECTING_CLIENT, server, export: "disk", "tls-creds": tls }),
        limits,
      );
    }
    // Before each read, QEMU's quorum driver would ask all peers for holes. Making that query fail on the
    // local child avoids the round trips.
    const local = {
      driver: "blkdebug",
      image: "disk",
      discard: "unmap",
      "inject-error": [{ event: "none", iotype: "block-status" }],
    };
    const children = [local, ...links.map((_, index) => peerNode(index))];
    await add("all", {
      driver: "quorum",
      children,
      "vote-threshold": children.length,
      "read-pattern": "fifo",
      discard: "unmap",
      // The quorum driver turns a FUA write into a flush of all children. `no-flush` skips that flush for
      // data writes, while explicit flushes still pass. This is safe because only the front end for
      // single-round-trip commits sends FUA, and the local image is then synchronous.
      cache: { "no-flush": links.every(({ isOneTrip }) => isOneTrip) },
    });
  }

  /**
   * Returns the peers that do not answer a probe over the back end's own connections. Returns "unknown" if
   * all peers answer, but a write is still blocked by one of them.
   */
  async #stalled(
    pool: NbdPool,
    peers: string[],
    { stallMs, isBusy }: ProbeOptions,
  ): Promise<string[] | "unknown"> {
    using scope = new AbortScope([], { timeoutMs: stallMs, ignoresStalls: true });
    const answers = (node: string, probe: () => Promise<void>) => {
      const key = `${pool.daemon.name}/${node}`;
      if (!this.#probes.has(key)) {
        this.#probes.set(key, {
          answer: probe().finally(() => this.#probes.delete(key)),
          sinceMs: performance.now(),
        });
      }
      return untilAborted(this.#probes.get(key)!.answer, scope.signal).then(() => true, (error) => {
        this.#context.log.debug("a volume's storage daemon failed a health probe", {
          node,
          reason: reasonOf(error),
        });
        return false;
      });
    };
    const probePeer = async (client: NbdClient) => {
      await client.probeRead();
      if (isBusy) await client.flush();
    };
    const [writesLocally, writesToAll, ...answered] = await Promise.all([
      !isBusy || answers("disk", () => this.#image.probe()),
      !isBusy || answers("all", () => pool.use("all", (client) => client.probeWrite())),
      ...peers.map((_, index) => answers(peerNode(index), () => pool.use(peerNode(index), probePeer))),
    ]);
    // Blame no peer while the local disk hangs. Writes are blocked anyway, and a mirror that was dropped
    // could not take over.
    if (!writesLocally && this.#probes.has(`${pool.daemon.name}/disk`)) return [];
    const silent = peers.filter((_, index) => !answered[index]);
    if (silent.length > 0 || !writesLocally || writesToAll) return silent;
    // Probe again, because a peer may have failed just after it answered.
    const late = peers.length <= 1
      ? []
      : await this.#stalled(pool, peers, { stallMs: stallMs / 4, isBusy: false });
    // QEMU's quorum driver allows no direct write to a child, so if only writes hang, the faulty peer is unknown.
    return late.length > 0 ? late : "unknown";
  }

  async #fault({ name, hasLostWrites }: BackEnd): Promise<string | undefined> {
    if (hasLostWrites) return "EIO";
    const fault = new Daemon(this.#context, name).fault();
    if (fault !== "EIO") return fault;
    // The quorum driver reports only the error of its last child. During a resync that child is the relay,
    // which hides an ENOSPC of the local disk.
    return await this.#mayHaveBranch() && (await diskLevelOf(this.#image.path)).free.bytes < NEARLY_FULL_BYTES
      ? "ENOSPC"
      : fault;
  }

  async #mayHaveBranch(): Promise<boolean> {
    return (await directories(this.#context.dir)).some((name) => name.startsWith(RELAY_PREFIX));
  }

  #store(back: BackEnd): Promise<void> {
    return writeAtomically(this.#record, JSON.stringify(back), { isVolatile: true })
      .finally(() => this.#current.invalidate());
  }

  #failure(reason: string): RuntimeError {
    return new RuntimeError("failed", `Cannot serve "${this.#image.path}": ${reason}`);
  }

  async #removeDaemons(except?: string): Promise<void> {
    for (const name of await directories(this.#context.dir)) {
      if (name.startsWith(PREFIX) && name !== except) await new Daemon(this.#context, name).remove();
    }
  }
}

function peerNode(index: number): string {
  return `peer${index}`;
}
