import { diskLevelOf } from "../kernel/disk_level.ts";
import { AbortScope, Cached, sleep, untilAborted } from "../lib/async.ts";
import { cannot, reasonOf, type RuntimeError } from "../lib/errors.ts";
import { directories, removeAll } from "../lib/files.ts";
import { JsonFile } from "../lib/json_file.ts";
import type { CopyContext } from "./context.ts";
import { type Lag, PeerError, type PrimaryState } from "./contract.ts";
import { Daemon, faultReason } from "./daemon.ts";
import type { Image } from "./image.ts";
import { LOCAL_SERVER, type NbdClient, NbdPool } from "./nbd.ts";
import { SaturationWatch } from "./path/saturation.ts";
import { type CallLimits, callPeer, type PeerLink } from "./peer_link.ts";
import { Monitor, MONITOR_OPTIONS } from "./qmp.ts";

/** Options of an NBD client that blocks requests while it reconnects, with QEMU's longest timeout. */
export const RECONNECTING_CLIENT = { driver: "nbd", "reconnect-delay": 2 ** 32 - 1, discard: "unmap" };
/**
 * Name of the symbolic link to the NBD socket of the current back end, the QEMU daemon that replicates a
 * volume's writes. The link is in the volume copy's directory.
 */
export const BACK_END_SOCKET = "socket";
const PREFIX = "back-";
/**
 * Name prefix of relay daemons. During a resync, a relay forwards the volume's new writes to the mirror that
 * is being resynced. The relay's directory exists for as long as writes may be sent to the relay.
 */
export const RELAY_PREFIX = "relay-";
/**
 * If a disk has less free space than this, in bytes, a recent write error may have been caused by a full
 * disk. The value is larger than the node's ballast files, which are deleted to free space as soon as the
 * disk fills up.
 */
const NEARLY_FULL_BYTES = 512 << 20;
/** How often {@linkcode BackEnds.watch} probes whether a volume's mirrors still respond, in milliseconds. */
const WATCH_MS = 500;
/**
 * Default time without a completed write after which the primary's disk counts as hanging, in milliseconds;
 * see {@linkcode CopyContext.hangMs}.
 */
export const HANG_MS = 20_000;
/** A mirror lags if its probe takes at least `LAG_MS` milliseconds, and `LAG_FACTOR` times as long as the fastest one. */
const [LAG_MS, LAG_FACTOR] = [1_000, 4];

/**
 * The stored description of a back end, the QEMU daemon that writes a volume's data to all copies. Contains
 * the daemon's name and the ids of the mirrors to which it writes.
 */
export interface BackEnd {
  name: string;
  peers: string[];
  /**
   * The ids of the mirrors whose NBD servers need a separate flush request after a write, which costs a
   * second network round trip per commit.
   */
  slowPeers: string[];
  /** Addresses of the mirrors' NBD servers, as `[host]:port`. */
  addresses: string[];
  /**
   * Whether the fsync of the local disk image failed after the daemon exited, so that the image may lack
   * writes. This is stored because the kernel reports such an error only once.
   */
  hasLostWrites?: boolean;
}

interface ProbeOptions {
  stallMs: number;
  /**
   * Whether the volume has pending I/O requests. If so, the health check of the volume also tries a write and
   * a flush, which detects a hanging disk.
   */
  isBusy: boolean;
}

/**
 * Manages the back ends of a volume on its primary node. A back end is a QEMU daemon that acknowledges a
 * write once the local disk image and a fixed set of mirrors have it. To change the set of mirrors, the back
 * end is replaced.
 */
export class BackEnds {
  readonly #context: CopyContext;
  readonly #image: Image;
  readonly #record: JsonFile<BackEnd>;
  /**
   * Health check requests that a QEMU daemon has not answered yet, with their start times, by daemon and NBD
   * export. A later check waits for the same request, because new requests would pile up in the daemon.
   */
  readonly #probes = new Map<string, { answer: Promise<void>; sinceMs: number }>();
  readonly #current = new Cached<BackEnd | undefined>(() => this.#record.read());
  /**
   * The NBD connections over which health checks are sent, to the replicating QEMU daemon that was checked
   * last.
   */
  #pool: NbdPool | undefined;

  constructor(context: CopyContext, image: Image) {
    this.#context = context;
    this.#image = image;
    this.#record = new JsonFile(`${context.dir}/current.json`, { onDamage: "throw", isVolatile: true });
  }

  /**
   * Returns the description of the latest back end (the QEMU daemon that replicates the volume's writes) that
   * was able to acknowledge writes, even if it is no longer running.
   */
  current(): Promise<BackEnd | undefined> {
    return this.#current.get();
  }

  /**
   * Replaces the back end (the QEMU daemon that replicates the volume's writes) with one that writes to the
   * mirrors in `links`. `whilePaused` runs while neither the old nor the new daemon can write. If it throws,
   * neither daemon is left running. `limits` apply to the calls to each mirror.
   */
  async replace(
    links: readonly PeerLink[],
    { whilePaused, ...limits }: CallLimits & { whilePaused?: () => Promise<unknown> },
  ): Promise<void> {
    const next = new Daemon(this.#context, PREFIX + crypto.randomUUID());
    // Open the disk image now, for an fsync after the old daemon has exited. fsync reports only errors that
    // occur after the file was opened, and a missed error would leave the image silently lacking writes.
    using file = await Deno.open(this.#image.path);
    const former = await this.current();
    const fault = former && await this.#fault(former);
    if (fault !== undefined && fault !== "ENOSPC") {
      throw this.#failure(faultReason(fault));
    }
    try {
      await this.#start(next, links, limits);
      // Keep the new daemon paused, but listening. Its NBD client (the volume's front-end daemon) then
      // reconnects at once and waits in the socket's backlog. If the connection were refused instead, the
      // client would sleep for seconds before it retries.
      await next.pause();
      await Deno.symlink(`${next.name}/nbd`, `${next.dir}/link`);
      await Deno.rename(`${next.dir}/link`, `${this.#context.dir}/${BACK_END_SOCKET}`);
      await this.#removeDaemons(next.name);
      // Sync the disk image here, so that the writes of the previous QEMU daemon are durable. The new daemon
      // would not sync them, because QEMU ignores a flush until it has written something itself.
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

  /**
   * Probes the mirrors of a back end (the QEMU daemon that replicates the volume's writes), and returns the
   * resulting state of the volume.
   */
  async check(back: BackEnd, options: ProbeOptions): Promise<PrimaryState> {
    const { name, peers, addresses } = back;
    if (this.#pool?.daemon.name !== name) this.disconnect();
    const pool = this.#pool ??= new NbdPool(new Daemon(this.#context, name));
    const isRunning = async () => (await pool.daemon.process())?.isStopped === false;
    if (await isRunning()) {
      using link = new SaturationWatch(this.#context, { addresses, probeMs: options.stallMs });
      const delaysMs = new Map<string, number>();
      const found = await this.#stalled(pool, peers, { ...options, delaysMs });
      const late = found === "unknown" ? peers : found;
      const stalled = late.length > 0 && await link.isSaturated() ? [] : late;
      const waitedMs = performance.now() - (this.#probes.get(`${name}/disk`)?.sinceMs ?? Infinity);
      if (options.isBusy && waitedMs > (this.#context.hangMs ?? HANG_MS)) return { kind: "disk-hangs" };
      // Decide whether the list of stalled mirrors is only a guess. A single faulty mirror can make several
      // look stalled in two cases: if the probes could not tell which mirror blocks the writes, and during a
      // resync, when QEMU answers no probes while it waits for pending requests.
      const isGuess = stalled.length > 1 && (found === "unknown" || await this.#mayHaveBranch());
      const guess = isGuess && { isGuess };
      const lags = lagsOf(delaysMs, {
        silent: found === "unknown" ? [] : found,
        isSaturated: stalled.length === 0,
      });
      if (stalled.length === 0 || await isRunning()) {
        return { kind: "serving", peers, stalled, ...guess, ...lags.length > 0 && { lags } };
      }
    }
    const fault = await this.#fault(back);
    if (fault === undefined) return { kind: "no-back-end", peers };
    return { kind: "disk-failed", reason: faultReason(fault), isFull: fault === "ENOSPC" };
  }

  /**
   * Keeps probing the daemon that replicates the volume's writes, until disposal. The returned signal aborts
   * when writes are blocked. Its reason is a {@linkcode PeerError} if a mirror blocks them.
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

  /**
   * Kills all of this volume's back ends (the QEMU daemons that replicate its writes), and deletes their
   * state.
   */
  async remove(): Promise<void> {
    await this.#removeDaemons();
    this.disconnect();
    await removeAll(this.#record.path).finally(() => this.#current.invalidate());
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
    // QEMU's block node for the local disk image. Before each read, QEMU's quorum driver asks its children
    // whether the range is a hole, which would cost a round trip to every mirror. If that query fails on the
    // local child, the driver skips the other children, so make it fail.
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
      // Drop the extra flush that QEMU's quorum driver sends to all copies after a FUA (force unit access)
      // write, if the write is already durable everywhere. That holds if every mirror makes writes durable
      // before acknowledging them, because the local disk image is written synchronously whenever FUA is in
      // use. Explicit flushes still pass.
      cache: { "no-flush": links.every(({ isOneTrip }) => isOneTrip) },
    });
  }

  /**
   * Returns the mirrors that do not answer a probe that is sent over the same connections as the volume's
   * writes. Returns "unknown" if all mirrors answer, but a write is still blocked by one of them. Notes in
   * `delaysMs` how long each mirror took to answer.
   */
  async #stalled(
    pool: NbdPool,
    peers: string[],
    { stallMs, isBusy, delaysMs }: ProbeOptions & { delaysMs?: Map<string, number> },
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
    const beganMs = performance.now();
    const [writesLocally, writesToAll, ...answered] = await Promise.all([
      !isBusy || answers("disk", () => this.#image.probe()),
      !isBusy || answers("all", () => pool.use("all", (client) => client.probeWrite())),
      ...peers.map(async (id, index) => {
        const hasAnswered = await answers(peerNode(index), () => pool.use(peerNode(index), probePeer));
        if (hasAnswered) delaysMs?.set(id, performance.now() - beganMs);
        return hasAnswered;
      }),
    ]);
    // While the local disk hangs, report no mirror as stalled. Dropping a mirror would not unblock the
    // writes, and a dropped mirror could no longer take over from this node.
    if (!writesLocally && this.#probes.has(`${pool.daemon.name}/disk`)) return [];
    const silent = peers.filter((_, index) => !answered[index]);
    if (silent.length > 0 || !writesLocally || writesToAll) return silent;
    // Probe the mirrors again, because one may have failed just after it answered the first probe.
    const late = peers.length <= 1
      ? []
      : await this.#stalled(pool, peers, { stallMs: stallMs / 4, isBusy: false });
    // Return "unknown" if all mirrors answer reads and only writes hang. QEMU's quorum driver does not allow
    // a test write to a single mirror, so the faulty one cannot be identified.
    return late.length > 0 ? late : "unknown";
  }

  async #fault({ name, hasLostWrites }: BackEnd): Promise<string | undefined> {
    if (hasLostWrites) return "EIO";
    const fault = new Daemon(this.#context, name).fault();
    if (fault !== "EIO") return fault;
    // Report an I/O error as a full disk if a resync may be running and the local disk is nearly full. QEMU's
    // quorum driver reports only the error of its last child. During a resync, that child is the connection
    // to the resyncing mirror, so an ENOSPC of the local disk shows up as EIO.
    return await this.#mayHaveBranch() && (await diskLevelOf(this.#image.path)).free.bytes < NEARLY_FULL_BYTES
      ? "ENOSPC"
      : fault;
  }

  async #mayHaveBranch(): Promise<boolean> {
    return (await directories(this.#context.dir)).some((name) => name.startsWith(RELAY_PREFIX));
  }

  #store(back: BackEnd): Promise<void> {
    return this.#record.write(back).finally(() => this.#current.invalidate());
  }

  #failure(reason: string): RuntimeError {
    return cannot(`serve "${this.#image.path}"`, "failed", reason);
  }

  async #removeDaemons(except?: string): Promise<void> {
    for (const name of await directories(this.#context.dir)) {
      if (name.startsWith(PREFIX) && name !== except) await new Daemon(this.#context, name).remove();
    }
  }
}

/** `delaysMs` has the mirrors that have answered a probe, and `silent` those that have not in time. */
function lagsOf(
  delaysMs: ReadonlyMap<string, number>,
  { silent, isSaturated }: { silent: readonly string[]; isSaturated: boolean },
): Lag[] {
  const limitMs = Math.max(LAG_MS, LAG_FACTOR * Math.min(...delaysMs.values()));
  const late = [...delaysMs.keys()].filter((id) => delaysMs.get(id)! >= limitMs);
  return Array.from(new Set([...silent, ...late]), (id) => ({
    id,
    isSaturated: isSaturated && silent.includes(id),
  }));
}

function peerNode(index: number): string {
  return `peer${index}`;
}
