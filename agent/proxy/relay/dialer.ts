import type { PeerUpstream, RelayTarget } from "../types.ts";
import type { HopSessions } from "../hop/sessions.ts";
import { closeQuietly, type Conn, writeAll } from "../io/conn.ts";
import type { ProxyLimits } from "../limits.ts";
import type { Attempt, LocalWorkloads } from "../sleep/local_workloads.ts";
import { type Datagrams, LocalDatagrams, StreamDatagrams } from "./datagrams.ts";
import { encodeRelayRequest, RelayAnswer, type RelayRequest } from "./request.ts";

const REASONS: Readonly<Record<number, string>> = {
  [RelayAnswer.notHere]: "the workload does not run on this node",
  [RelayAnswer.unreachable]: "the workload does not accept the connection",
  [RelayAnswer.full]: "the node has as many relayed connections as it may",
};

export interface RelayDialerOptions {
  limits: Pick<ProxyLimits, "connectTimeoutMs" | "wakeTimeoutMs">;
  hops: Pick<HopSessions, "open">;
  workloads: Pick<LocalWorkloads, "connect" | "awake">;
}

/** Connects to ports of workloads, on this node or through the proxy of another node. */
export class RelayDialer {
  /** Ids of the workloads for which the timeout is `wakeTimeoutMs`. */
  slowWakers: ReadonlySet<string> = new Set();

  constructor(private readonly options: RelayDialerOptions) {}

  /** Connects to a port of a workload. Throws an Error with the reason if the connection fails or times out. */
  connect(target: RelayTarget, port: number, { signal, client }: Attempt): Promise<Conn> {
    return this.#attempt({ id: target.id, signal }, (attempt) => {
      const { id, upstream } = target;
      return upstream.kind === "local"
        ? this.#connectLocal(upstream.hostname, port, { signal: attempt, client })
        : this.#connectPeer(upstream, { id, client, port, protocol: "tcp" }, attempt);
    });
  }

  /** Opens a datagram channel to a port of a workload. Throws an Error with the reason if that fails or times out. */
  datagrams({ id, upstream }: RelayTarget, port: number, { signal, client }: Attempt): Promise<Datagrams> {
    return this.#attempt({ id, signal }, async (attempt) => {
      if (upstream.kind === "local") {
        return new LocalDatagrams({
          hostname: await this.options.workloads.awake(upstream.hostname, { signal: attempt, client }),
          port,
        });
      }
      return new StreamDatagrams(
        await this.#connectPeer(upstream, { id, client, port, protocol: "udp" }, attempt),
      );
    });
  }

  async #attempt<T>(
    { id, signal }: { id: string; signal: AbortSignal },
    connect: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const { connectTimeoutMs, wakeTimeoutMs } = this.options.limits;
    const attempt = new AbortController();
    const stop = () => attempt.abort(signal.reason);
    signal.addEventListener("abort", stop, { once: true });
    const timer = setTimeout(
      () => attempt.abort(new Deno.errors.TimedOut("no answer in time")),
      this.slowWakers.has(id) ? wakeTimeoutMs : connectTimeoutMs,
    );
    try {
      return await connect(attempt.signal);
    } finally {
      clearTimeout(timer);
      signal.removeEventListener("abort", stop);
    }
  }

  async #connectLocal(hostname: string, port: number, attempt: Attempt): Promise<Conn> {
    const conn = await this.options.workloads.connect({ kind: "tcp", hostname, port }, attempt);
    conn.setNoDelay(true);
    conn.setKeepAlive(true);
    return conn;
  }

  async #connectPeer(upstream: PeerUpstream, request: RelayRequest, signal: AbortSignal): Promise<Conn> {
    const stream = await this.options.hops.open(upstream, signal);
    stream.isPatient = true;
    const onAbort = () => closeQuietly(stream);
    signal.addEventListener("abort", onAbort, { once: true });
    try {
      await writeAll(stream, encodeRelayRequest(request));
      const answer = new Uint8Array(1);
      const count = await stream.read(answer);
      if (count === 1 && answer[0] === RelayAnswer.connected) return stream;
      throw new Error(REASONS[answer[0]] ?? "the node does not relay connections");
    } catch (error) {
      closeQuietly(stream);
      signal.throwIfAborted();
      throw error;
    } finally {
      signal.removeEventListener("abort", onAbort);
    }
  }
}
