import { Buffer } from "node:buffer";
import { closeSync, constants, openSync, writeSync } from "node:fs";
import { AbortScope, sleep, untilAborted } from "../../lib/async.ts";
import { cannot, reasonOf } from "../../lib/errors.ts";
import { Semaphore } from "../../lib/locks.ts";
import { RECONNECTING_CLIENT, RELAY_PREFIX } from "../back_end.ts";
import type { CopyContext } from "../context.ts";
import { BLOCK_BYTES, PeerError } from "../contract.ts";
import { Daemon } from "../daemon.ts";
import type { Image } from "../image.ts";
import { LOCAL_SERVER, NbdClient } from "../nbd.ts";
import { CALL_TIMEOUT_MS, callPeer, type PeerLink } from "../peer_link.ts";
import { MONITOR_OPTIONS } from "../qmp.ts";
import { encodeStamp, type Stamp } from "../stamp.ts";
import { CopyJob, failing } from "./copy_job.ts";
import type { OpenChannel } from "./transfer.ts";

/**
 * Name of the QEMU block node, and of its local NBD export, through which a relay daemon forwards a resync's
 * writes to the mirror.
 */
export const RELAY_EXPORT = "peer";
/**
 * Interval between the probes of a mirror that is being resynced, in milliseconds. At the same interval, the
 * agent sends keep-alive lines to the process that would kill the relay daemon if the agent died.
 */
const PROBE_MS = 250;
/**
 * Script that kills a resync's relay daemon, whose pid is $1, as soon as the agent has exited or has written
 * no line to descriptor 3 for $2 seconds. Without an agent, nothing else would unblock the writes that wait
 * for the relay.
 */
const CLEANUP_SCRIPT = /* bash */ `
echo $$ >ready
while read -r -t "$2" -u 3; do :; done
[ "/proc/$1/cwd" -ef .. ] && kill -9 "$1"`;

interface Options {
  link: PeerLink;
  direction: "send" | "receive";
  /**
   * How long a write may wait for the mirror that is being resynced, in milliseconds. After that, the agent
   * kills the relay daemon, which releases the write. If the agent stalls, a helper process kills the relay
   * after twice this time.
   */
  patienceMs: number;
  signal: AbortSignal;
}

/**
 * A QEMU daemon that forwards writes to a mirror's NBD export during a resync. It exists so that a slow
 * mirror can be cut off: QEMU's NBD client has no timeout, but killing this daemon fails all requests to it
 * at once and permanently. The relay never answers with an error, so as long as it is alive, the mirror has
 * missed no write.
 */
export class Relay {
  readonly daemon: Daemon;
  /** Shortest round-trip time that a probe of the mirror has measured, in milliseconds. */
  roundTripMs = Infinity;
  readonly #context: CopyContext;
  readonly #options: Options;
  readonly #ended = new AbortController();
  readonly #scope: AbortScope;
  readonly #probing = new AbortController();

  constructor(context: CopyContext, options: Options) {
    this.#context = context;
    this.#options = options;
    this.#scope = new AbortScope([options.signal, this.#ended.signal]);
    this.daemon = new Daemon(context, RELAY_PREFIX + crypto.randomUUID().slice(0, 8));
  }

  /**
   * Aborts when the relay ends. The reason is a {@linkcode PeerError} if the peer has failed or is too slow.
   */
  get signal(): AbortSignal {
    return this.#scope.signal;
  }

  /**
   * Starts the QEMU daemon that relays a resync's blocks to or from the other node, and begins to check that
   * the node responds. Call {@linkcode end} even after a failure.
   */
  async start(): Promise<void> {
    const { link: { peer, key, host, port }, direction } = this.#options;
    const writable = direction === "send";
    const server = { type: "inet", host, port: String(port) };
    const client = { ...RECONNECTING_CLIENT, server, export: "disk", "tls-creds": "tls" };
    // When sending to the mirror, make all reads from it fail. After a read error of the local disk, QEMU's
    // quorum driver would otherwise fall back to the mirror's outdated data.
    const node = failing(client, [{ iotype: writable ? "read" : "block-status" }]);
    const credentials = await this.daemon.credentials("tls", { key, endpoint: "client" });
    using scope = new AbortScope([this.signal], { timeoutMs: 2 * this.#context.stepMs, ignoresStalls: true });
    await this.daemon.start([
      ...MONITOR_OPTIONS,
      LOCAL_SERVER,
      ["object", credentials],
      ["blockdev", { ...node, "node-name": RELAY_EXPORT, "read-only": !writable }],
      ["export", { type: "nbd", id: RELAY_EXPORT, "node-name": RELAY_EXPORT, writable }],
    ], { stopsOnError: true, signal: scope.signal }).catch((error) => {
      this.signal.throwIfAborted();
      throw new PeerError(peer.id, scope.signal.aborted ? `its port ${port} does not respond` : error);
    });
    await this.#startCleanupProcess();
    await this.#probe();
    this.#keepProbing().catch((error) => this.#probing.signal.aborted || this.#ended.abort(error));
  }

  /** Resolves when all writes that this relay has acknowledged are durable on the mirror's disk. */
  flush(): Promise<void> {
    return this.#ask((client) => client.flush());
  }

  /**
   * Flushes the mirror's data to its disk. Then writes a version stamp, which marks how recent the data is,
   * to the end of the mirror's disk image. `sizeBytes` is the size of that image.
   */
  async setStamp(stamp: Stamp, sizeBytes: number): Promise<void> {
    await this.flush();
    await this.#checkExport(this.signal);
    const block = Buffer.from(encodeStamp(stamp).padStart(BLOCK_BYTES, "\0"));
    await this.#ask((client) => client.write(sizeBytes - BLOCK_BYTES, block));
    await this.flush();
  }

  /**
   * Throws {@linkcode PeerError} unless the mirror's NBD export that this relay is connected to still
   * responds.
   */
  requireAnswer(): Promise<void> {
    return this.#probe();
  }

  /**
   * Stops probing the mirror, so that slow requests no longer make this relay end. Call this when the mirror
   * is about to replace its NBD export, during which it does not respond.
   */
  stopProbing(): void {
    this.#probing.abort();
  }

  /**
   * Throws {@linkcode PeerError} if the relay daemon has exited, because the mirror to which it forwards
   * writes may then have missed one.
   */
  async requireAlive(): Promise<void> {
    // Test whether the relay daemon is alive by connecting to it. Looking for its process is not enough,
    // because a process that is being killed closes its sockets before it exits.
    using connection = await this.daemon.connect("nbd").catch(() => undefined);
    if (connection !== undefined && !this.signal.aborted) return;
    const { reason } = this.signal;
    if (reason instanceof PeerError) throw reason;
    throw new PeerError(this.#options.link.peer.id, "its resync was interrupted");
  }

  /**
   * Kills the QEMU daemon that relays the resync's blocks, and makes all calls reject with `reason`. The
   * daemon's directory is kept.
   */
  async end(reason: unknown = cannot("copy blocks", "canceled", "canceled")): Promise<void> {
    this.#ended.abort(reason);
    await this.daemon.signal("SIGKILL");
  }

  async #startCleanupProcess(): Promise<void> {
    const path = `${this.daemon.dir}/agent`;
    const pid = (await this.daemon.process())?.pid;
    this.signal.throwIfAborted();
    this.#context.calls.makeFifo(path);
    const pipe = openSync(path, constants.O_RDWR | constants.O_NONBLOCK);
    const feed = async () => {
      for (;; await sleep(PROBE_MS, this.signal)) writeSync(pipe, "\n");
    };
    using stack = new DisposableStack();
    feed().finally(() => closeSync(pipe)).catch((error) => this.#ended.abort(error));
    const inherited = [stack.adopt(openSync(path, constants.O_RDONLY), closeSync)];
    const args = [String(pid), String(2 * this.#options.patienceMs / 1_000)];
    await new Daemon(this.#context, `${this.daemon.name}/guard`)
      .startProgram(["bash", "-c", CLEANUP_SCRIPT, "hypercore-relay-guard", ...args], { inherited });
  }

  async #keepProbing(): Promise<void> {
    for (
      await sleep(PROBE_MS, this.signal);
      !this.#probing.signal.aborted;
      await sleep(PROBE_MS, this.signal)
    ) {
      await this.#probe();
    }
  }

  /**
   * Probes the mirror with a request that waits in the same queue as the workload's writes. Meanwhile, polls
   * the agent on the mirror's node, which may already know that its NBD export has failed.
   */
  async #probe(): Promise<void> {
    const { link: { peer }, direction, patienceMs } = this.#options;
    const done = new AbortController();
    using scope = new AbortScope([this.signal, done.signal], { timeoutMs: patienceMs, ignoresStalls: true });
    const watch = async () => {
      for (;; await this.#checkExport(scope.signal)) await sleep(PROBE_MS, scope.signal);
    };
    const answer = this.#ask(async (client) => {
      const startedMs = performance.now();
      await (direction === "send" ? client.probeWrite() : client.probeRead());
      this.roundTripMs = Math.min(this.roundTripMs, performance.now() - startedMs);
    });
    try {
      await Promise.race([answer, watch()]);
    } catch (error) {
      if (this.signal.aborted || !scope.signal.aborted) throw error;
      const reason = "it has failed, or its network or disk cannot keep up with the writes";
      throw new PeerError(peer.id, `it has not responded within ${patienceMs / 1_000} s: ${reason}`);
    } finally {
      done.abort();
    }
  }

  /**
   * Throws {@linkcode PeerError} if the agent on the mirror's node reports that its NBD export has failed. If
   * that agent is unreachable, the resync continues.
   */
  async #checkExport(signal: AbortSignal): Promise<void> {
    const { peer } = this.#options.link;
    const { log, stepMs: timeoutMs } = this.#context;
    const report = await callPeer(peer, (signal) => peer.inspect(signal), { signal, timeoutMs }).catch((
      error,
    ) => void log.debug("cannot get the state of a mirror", { reason: reasonOf(error) }));
    if (report?.exportFailure !== undefined) throw new PeerError(peer.id, report.exportFailure);
  }

  #ask(work: (client: NbdClient) => Promise<void>): Promise<void> {
    return callPeer(this.#options.link.peer, async (signal) => {
      using client = await NbdClient.open(this.daemon, { name: RELAY_EXPORT, signal });
      await untilAborted(work(client), signal);
    }, { signal: this.signal });
  }
}

/**
 * Returns a function that opens a {@linkcode Channel} for copying blocks between an unmounted disk image and
 * another node. An unmounted volume has no daemons of its own, so the copy jobs run in the relay daemon that
 * connects to the other node.
 */
export function unmountedChannels(context: CopyContext, image: Image): OpenChannel {
  return async (link, { direction, signal }) => {
    await using stack = new AsyncDisposableStack();
    // Open the disk image before the copying begins. The final fsync on this descriptor reports only the
    // write errors that occur after it was opened.
    const file = stack.use(await Deno.open(image.path));
    const sizeBytes = await image.sizeBytes();
    const relay = new Relay(context, { link, direction, signal, patienceMs: CALL_TIMEOUT_MS });
    stack.defer(() => relay.end().then(() => relay.daemon.remove()));
    await relay.start();
    const isSending = direction === "send";
    const [from, to] = isSending
      ? [failing(image.blockdev, [{ iotype: "block-status" }]), RELAY_EXPORT]
      : [RELAY_EXPORT, image.blockdev];
    const job = new CopyJob("copy", { daemon: relay.daemon, turn: new Semaphore(1), signal: relay.signal });
    await job.create({
      // Hide the source's holes from QEMU's backup job, which would fill them with allocated zeros on the
      // target. To do so, wrap the source in a quorum node. That node reports all blocks as data, because its
      // child is set up to fail every query for holes.
      // See tools/upstream-bugs/qemu-backup-allocates-holes.sh.
      source: {
        driver: "quorum",
        children: [from],
        "vote-threshold": 1,
        "read-pattern": "fifo",
        "read-only": true,
      },
      target: { driver: "raw", file: to },
      sizeBytes,
    });
    const flush = () => isSending ? relay.flush() : file.sync().then(() => relay.requireAnswer());
    const kept = stack.move();
    return {
      roundTripMs: relay.roundTripMs,
      copy: (slice) => job.copy(slice),
      flush,
      setStamp: (stamp) =>
        isSending ? relay.setStamp(stamp, sizeBytes) : flush().then(() => image.setStamp(stamp, sizeBytes)),
      [Symbol.asyncDispose]: () => kept.disposeAsync(),
    };
  };
}
