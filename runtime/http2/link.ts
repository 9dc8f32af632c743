import type { Duplex } from "node:stream";
import http2 from "../deno/http2.ts";
import { dropLateWrites, failOnConnectionLoss, readWhole } from "../deno/http2_streams.ts";
import { AbortScope } from "../lib/async.ts";

/** Options for {@linkcode Http2Link}. Times are in milliseconds. */
export interface Http2LinkOptions {
  /**
   * Keepalive interval: the peer is pinged if nothing was received from it for this time. This is checked
   * while calls are in flight, and before a new call starts. If absent, no pings are sent.
   */
  pingIntervalMs?: number;
  /** Ping timeout, after which the connection is closed; 15 s by default. */
  pingTimeoutMs?: number;
  /**
   * Gives selected calls more time after a ping has timed out. Calls that `appliesTo` selects wait `ms`
   * longer before they fail, and continue if the peer answers the ping in that time.
   */
  grace?: { appliesTo(path: string, headers: http2.OutgoingHttpHeaders): boolean; ms: number };
  /**
   * Time in milliseconds after which an HTTP/2 connection without calls is closed. By default, idle
   * connections stay open.
   */
  idleMs?: number;
  settings?: http2.Settings;
}

/** Arguments with which connect-node starts a call: method, path, headers, options. */
export type Http2Call = [
  method: "POST" | "GET",
  path: string,
  headers: http2.OutgoingHttpHeaders,
  options?: Omit<http2.ClientSessionRequestOptions, "signal">,
];

/** Maximum number of attempts to start a call. Another attempt is made only if the connection is lost before the call starts. */
const MAX_LINKS_A_CALL = 3;

const DEFAULT_PING_TIMEOUT_MS = 15_000;

/**
 * HTTP/2 client connection over a socket that the caller provides. Does not reconnect. If the connection is
 * lost before the response, the stream fails with an error, whereas a plain Deno stream would seem to end
 * normally.
 *
 * Replaces connect-node's session manager, which briefly has no error listener. If the socket failed during
 * that time, the process would crash.
 */
export class Http2Link {
  readonly #session: http2.ClientHttp2Session;
  readonly #options: Http2LinkOptions;
  /** The calls in flight, and whether each has a grace period after a ping timeout. */
  readonly #streams = new Map<http2.ClientHttp2Stream, { hasGrace: boolean }>();
  #isRetired = false;
  #aliveMs = performance.now();
  #pingTimer: ReturnType<typeof setTimeout> | undefined;
  #idleTimer: ReturnType<typeof setTimeout> | undefined;
  #graceTimer: ReturnType<typeof setTimeout> | undefined;
  #verifying: Promise<void> | undefined;

  private constructor(session: http2.ClientHttp2Session, options: Http2LinkOptions) {
    this.#session = session;
    this.#options = options;
    session.on("goaway", () => {
      this.#isRetired = true;
      if (this.#streams.size === 0) session.destroy();
    });
    session.once("close", () => {
      this.#isRetired = true;
      for (const timer of [this.#pingTimer, this.#idleTimer, this.#graceTimer]) clearTimeout(timer);
    });
    this.#rest();
  }

  /** Establishes a connection. Rejects with the socket's error. */
  static connect(
    authority: string,
    createConnection: () => Duplex,
    options: Http2LinkOptions = {},
  ): Promise<Http2Link> {
    return new Promise((resolve, reject) => {
      const { settings } = options;
      const session = http2.connect(authority, { createConnection, settings });
      session.on("error", reject);
      session.once("close", () => reject(closed()));
      session.once("connect", () => resolve(new Http2Link(session, options)));
    });
  }

  /** Whether new calls can be started on this HTTP/2 connection. */
  get isOpen(): boolean {
    return !this.#isRetired && !this.#session.closed && !this.#session.destroyed;
  }

  /** Whether any calls are in progress on this HTTP/2 connection. */
  get isBusy(): boolean {
    return this.#streams.size > 0 && !this.#session.destroyed;
  }

  /**
   * Starts a call and returns its stream. Pings the peer first if nothing was received for `pingIntervalMs`. Throws if the
   * connection is lost.
   */
  async request(...[method, path, headers, options]: Http2Call): Promise<http2.ClientHttp2Stream> {
    const { pingIntervalMs = Infinity } = this.#options;
    // Stop the idle timer, so that the connection is not closed while the ping before this call is pending.
    clearTimeout(this.#idleTimer);
    let stream: http2.ClientHttp2Stream;
    try {
      if (performance.now() - this.#aliveMs > pingIntervalMs) await (this.#verifying ??= this.#verify());
      stream = this.#session.request({ ...headers, ":method": method, ":path": path }, options);
    } catch (error) {
      if (this.#streams.size === 0 && this.isOpen) this.#rest();
      throw error;
    }
    this.#streams.set(stream, { hasGrace: this.#options.grace?.appliesTo(path, headers) ?? false });
    if (this.#streams.size === 1) {
      this.#session.ref();
      clearTimeout(this.#idleTimer);
      this.#watch();
    }
    stream.once("response", () => this.#aliveMs = performance.now());
    stream.once("close", () => {
      this.#streams.delete(stream);
      if (this.#streams.size > 0) return;
      clearTimeout(this.#pingTimer);
      if (this.#isRetired) this.#session.destroy();
      else this.#rest();
    });
    return readWhole(failOnConnectionLoss(dropLateWrites(stream)));
  }

  /**
   * Records that data was received on a stream, which proves that the peer is alive. Ignores streams of other
   * connections.
   */
  heard(stream: http2.ClientHttp2Stream): void {
    if (stream.session === this.#session) this.#aliveMs = performance.now();
  }

  /**
   * Drains the connection: {@linkcode isOpen} becomes false, and the connection closes after the last call in flight.
   */
  retire(): void {
    this.#isRetired = true;
    if (this.#streams.size === 0) this.#session.destroy();
  }

  /** Closes the connection; calls in flight fail with `error`. */
  destroy(error?: Error): void {
    this.#isRetired = true;
    if (!this.#session.destroyed) this.#session.destroy(error, http2.constants.NGHTTP2_CANCEL);
  }

  /** Marks the connection as idle: starts the idle timeout, and lets the process exit while the connection is open. */
  #rest(): void {
    const { idleMs = Infinity } = this.#options;
    this.#session.unref();
    if (idleMs === Infinity) return;
    clearTimeout(this.#idleTimer);
    this.#idleTimer = setTimeout(() => this.retire(), idleMs);
    Deno.unrefTimer(this.#idleTimer as unknown as number);
  }

  /** While calls are in flight, pings the peer whenever nothing was received for `pingIntervalMs`. */
  #watch(sinceMs = this.#aliveMs): void {
    const { pingIntervalMs = Infinity } = this.#options;
    if (pingIntervalMs === Infinity) return;
    clearTimeout(this.#pingTimer);
    this.#pingTimer = setTimeout(async () => {
      const isDue = performance.now() - this.#aliveMs >= pingIntervalMs;
      if (isDue) await (this.#verifying ??= this.#verify()).catch(() => {});
      // Schedule the next ping relative to now, not to the last received data. A closing connection rejects
      // each ping at once, so the next ping would otherwise be due immediately, in a busy loop.
      if (this.#streams.size > 0 && !this.#session.destroyed) {
        this.#watch(isDue ? performance.now() : this.#aliveMs);
      }
    }, Math.max(0, sinceMs + pingIntervalMs - performance.now()));
  }

  async #verify(): Promise<void> {
    const { pingTimeoutMs = DEFAULT_PING_TIMEOUT_MS } = this.#options;
    const session = this.#session;
    const answered = Promise.withResolvers<void>();
    const lost = () => answered.reject(closed());
    using deadline = new AbortScope([], { timeoutMs: pingTimeoutMs, ignoresStalls: true });
    deadline.signal.addEventListener("abort", () => {
      const silent = Object.assign(new Error("it does not respond"), { code: "ETIMEDOUT" });
      answered.reject(silent);
      this.#failCalls(silent);
    });
    session.once("close", lost);
    try {
      if (session.destroyed) lost();
      else {
        session.ping((error) => {
          if (error !== null) return lost();
          clearTimeout(this.#graceTimer);
          this.#graceTimer = undefined;
          answered.resolve();
        });
      }
      await answered.promise;
      this.#aliveMs = performance.now();
    } finally {
      session.off("close", lost);
      this.#verifying = undefined;
    }
  }

  /**
   * Closes the connection after a ping timeout. If some calls have a grace period, drains the connection
   * instead, and fails only the other calls at once.
   */
  #failCalls(error: Error): void {
    const { grace } = this.#options;
    if (!grace || !this.#streams.values().some(({ hasGrace }) => hasGrace)) return this.destroy(error);
    this.retire();
    for (const [stream, { hasGrace }] of this.#streams) if (!hasGrace) stream.destroy(error);
    this.#graceTimer ??= setTimeout(() => this.destroy(error), grace.ms);
  }
}

/**
 * Starts a call on the connection that `connected` returns. Retries on another connection if the previous one
 * was lost before the call started.
 */
export async function requestOver(
  connected: () => Promise<Http2Link>,
  call: Http2Call,
): Promise<http2.ClientHttp2Stream> {
  for (let left = MAX_LINKS_A_CALL;;) {
    const link = await connected();
    try {
      return await link.request(...call);
    } catch (error) {
      if (link.isOpen || --left === 0) throw error;
    }
  }
}

/**
 * Creates the error for a lost connection. It has the same code as in Node, so that callers can distinguish a lost connection from
 * a failed call.
 */
function closed(): Error {
  return Object.assign(new Error("the connection was closed"), { code: "ERR_HTTP2_INVALID_SESSION" });
}
