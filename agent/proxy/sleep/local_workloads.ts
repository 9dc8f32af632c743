import { connectFrom, type TcpStream } from "../../../runtime/deno/connect_from.ts";
import { sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { connectTcp } from "../../../runtime/lib/tcp.ts";
import { Changes } from "../../../runtime/lib/changes.ts";
import { type HopRefusal, Undelivered } from "../http_error.ts";
import type { ProxyLimits } from "../limits.ts";
import { FairPool } from "../io/fair_pool.ts";
import type { LocalUpstream, WorkloadActivity } from "../types.ts";
import { ConnectionPacer } from "./connection_pacer.ts";

/** Maximum retry delay while a starting workload refuses connections, in milliseconds. */
const MAX_RETRY_MS = 250;
/** Retry delay, as a fraction of the time since the first attempt; at least one millisecond. */
const RETRY_SHARE = 1 / 8;
/**
 * How long the proxy keeps limiting concurrent TCP handshakes to a freshly started workload ({@linkcode
 * ConnectionPacer}), in milliseconds. Counted from the end of the startup period, or from the first passed
 * health check if that is later.
 */
const PACING_MS = 10_000;
/**
 * How long a request waits on the workload's node for a starting workload, in milliseconds. The request is
 * then handed back to the node that the client connected to, which enforces the overall wait limit.
 */
const RETURN_MS = 1_000;
/** Value of Retry-After for a workload that cannot be woken, seconds. */
const RETRY_AFTER_SECONDS = 5;

/**
 * State of a workload on this node, as one worker sees it: requests and connections in progress, and whether the workload is asleep
 * or starting.
 */
export class LocalWorkload {
  /** Number of requests and connections in progress, including those that wait until the workload is awake. */
  inUse = 0;
  /**
   * Number of long-lived requests and connections in progress, such as WebSockets and event streams. Drains do not wait for them.
   */
  lasting = 0;
  /** Requests that wait until the workload is awake; absent while the workload is awake. */
  held?: Held;
  /**
   * Startup period after the workload was started or woken. Until `untilMs`, refused connections are retried, except on `ports`,
   * which have already accepted a connection.
   */
  starting?: { untilMs: number; ports: Set<number>; isWoken: boolean };
  pacer?: ConnectionPacer;
  /** Start time that was last passed to {@linkcode LocalWorkloads.started}, milliseconds since the epoch. */
  startedAtMs?: number;

  /** `endedMs` is the time when the workload's last request or connection ended. */
  constructor(public endedMs: number) {}
}

/** An attempt to reach a workload. */
export interface Attempt {
  /**
   * IP address of the client. If the attempt must wait, it counts against this client's fair share of the
   * waiting slots.
   */
  client: string;
  signal: AbortSignal;
  /**
   * Whether the attempt is for an HTTP request, rather than for a relayed TCP connection. Only an HTTP
   * request can be queued for a later retry (routing/waiting.ts).
   */
  isRequest?: boolean;
  /** Source IPv4 address that the workload sees. The default is the gateway's address. */
  source?: string;
}

interface DialTarget extends Pick<Attempt, "signal" | "source"> {
  hostname: string;
  port: number;
}

/** Tries once to connect to a workload on any node. Rejects like `Deno.connect`. */
export function dialWorkload({ hostname, port, signal, source }: DialTarget): Promise<TcpStream> {
  return source === undefined
    ? connectTcp({ hostname, port, autoSelectFamily: false, signal })
    : connectFrom(source, { hostname, port, signal });
}

/** The requests that wait for a sleeping workload. */
interface Held {
  /**
   * Whether the agent was already asked to wake the workload, through {@linkcode
   * LocalWorkloadsOptions.onRequest}.
   */
  isAsked: boolean;
  /**
   * Resolves with the workload's address once the workload is awake. Rejects with the reason if the workload
   * cannot be woken.
   */
  awake: PromiseWithResolvers<string>;
}

export interface LocalWorkloadsOptions {
  limits: Pick<ProxyLimits, "connectTimeoutMs" | "maxHeldRequests" | "startTimeoutMs" | "wakeTimeoutMs">;
  /** Monotonic clock, milliseconds. */
  now: () => number;
  /** Called when a request arrives for the sleeping workload with this address, so that the agent wakes the workload. */
  onRequest: (address: string) => void;
}

/** Counts one worker's requests and connections to workloads of this node, and holds requests for sleeping workloads. */
export class LocalWorkloads {
  readonly #workloads = new Map<string, LocalWorkload>();
  /**
   * For each workload that woke up with a different address, maps the old address to the new address. An
   * entry is kept until the routes contain the new address.
   */
  readonly #moved = new Map<string, string>();
  readonly #waits: FairPool;
  /** Completion checks of the pending drains, called whenever a request or connection ends or becomes long-lived. */
  readonly #drains = new Changes();

  constructor(private readonly options: LocalWorkloadsOptions) {
    this.#waits = new FairPool(options.limits.maxHeldRequests);
  }

  /**
   * Returns the object that tracks the activity of the local workload with this IP address. Creates it if
   * necessary.
   */
  of(address: string): LocalWorkload {
    const current = this.#currentOf(address);
    return this.#workloads.getOrInsertComputed(current, () => new LocalWorkload(this.options.now()));
  }

  #currentOf(address: string): string {
    return this.#moved.get(address) ?? address;
  }

  /**
   * Removes the counters of all workloads that are not in `addresses`, unless they are in use or asleep.
   * `addresses` are the workload addresses in the current routes.
   */
  retain(addresses: ReadonlySet<string>): void {
    for (const [from, to] of this.#moved) {
      if (addresses.has(to) || !addresses.has(from)) this.#moved.delete(from);
    }
    const kept = new Set(Array.from(addresses, (address) => this.#currentOf(address)));
    for (const [address, { inUse, held }] of this.#workloads) {
      if (inUse === 0 && held === undefined && !kept.has(address)) this.#workloads.delete(address);
    }
  }

  use(address: string): WorkloadActivity {
    const { inUse, endedMs } = this.of(address);
    return { inUse, idleMs: this.options.now() - endedMs };
  }

  /** Records that one of a workload's requests or connections has ended. */
  leave(workload: LocalWorkload, { isLasting = false } = {}): void {
    workload.inUse--;
    if (isLasting) workload.lasting--;
    workload.endedMs = this.options.now();
    this.#drains.notify();
  }

  /**
   * Sets whether a request or connection in progress is long-lived, such as a WebSocket. Before the workload
   * stops, the proxy waits for its requests to finish, but not for long-lived ones.
   */
  setLasting(workload: LocalWorkload, isLasting: boolean): void {
    workload.lasting += isLasting ? 1 : -1;
    this.#drains.notify();
  }

  /**
   * Waits up to `timeoutMs` for the in-flight requests to a workload to finish. Long-lived requests do not
   * count.
   */
  drain(address: string, timeoutMs: number): Promise<void> {
    const workload = this.of(address);
    return new Promise((resolve) => {
      const end = () => {
        clearTimeout(timer);
        listening[Symbol.dispose]();
        resolve();
      };
      const check = () => {
        if (workload.inUse === workload.lasting) end();
      };
      const timer = setTimeout(end, timeoutMs);
      const listening = this.#drains.listen(check);
      check();
    });
  }

  /** Holds new requests for a workload until {@linkcode LocalWorkloads.release} or {@linkcode LocalWorkloads.refuse} is called. */
  hold(address: string): void {
    this.of(address).held ??= newHeld();
  }

  /**
   * Forwards the held requests to the workload, which is now awake at the address `to`. Moves the workload's counters from
   * `address` to `to`. Until the routes contain `to`, requests for `address` are forwarded as well.
   */
  release(address: string, to: string): void {
    const workload = this.of(address);
    if (to !== address) {
      this.#workloads.delete(address);
      this.#workloads.set(to, workload);
      this.#moved.set(address, to);
    }
    this.#starts(workload, this.options.limits.wakeTimeoutMs, { isWoken: true });
    workload.held?.awake.resolve(to);
    workload.held = undefined;
  }

  /**
   * Rejects the held requests with 503. The workload still counts as asleep, so the next request is held and
   * triggers another attempt to wake the workload. A missing `reason` means that the workload is being
   * stopped. The requests then wait for a replacement instead, if there is one.
   */
  refuse(address: string, reason?: string, hop: HopRefusal = "asleep"): void {
    const workload = this.of(address);
    if (reason === undefined) return workload.held?.awake.reject(refusal("the workload is stopping", "busy"));
    workload.held?.awake.reject(refusal(reason, hop));
    workload.held = newHeld();
  }

  /**
   * Records the start of a workload, so that requests wait until it accepts connections. Has no effect if this start is already
   * recorded. Both times are in milliseconds since the epoch.
   */
  started(address: string, { startedAtMs, nowMs }: { startedAtMs: number; nowMs: number }): void {
    const workload = this.of(address);
    if (workload.startedAtMs === startedAtMs) return;
    workload.startedAtMs = startedAtMs;
    this.#starts(workload, this.options.limits.startTimeoutMs - Math.max(0, nowMs - startedAtMs));
  }

  #starts(workload: LocalWorkload, timeoutMs: number, { isWoken = false } = {}): void {
    const next = { untilMs: this.options.now() + timeoutMs, isWoken };
    const { starting = next } = workload;
    const { untilMs } = workload.starting = {
      ...starting.untilMs > next.untilMs ? starting : next,
      ports: new Set<number>(),
    };
    workload.pacer = new ConnectionPacer(Math.max(untilMs, this.options.now()) + PACING_MS);
  }

  /** Returns the timeout for connecting to a port, milliseconds. It is longer while the workload is asleep or may be starting. */
  timeoutMs(workload: LocalWorkload, port: number): number {
    const { connectTimeoutMs, wakeTimeoutMs } = this.options.limits;
    if (workload.held !== undefined) return wakeTimeoutMs;
    return connectTimeoutMs + this.#startingMs(workload, port);
  }

  /**
   * Returns the rest of the startup period, in which refused connections to a port are retried, milliseconds. Zero once the port
   * has accepted a connection.
   */
  #startingMs({ starting }: LocalWorkload, port: number): number {
    if (starting === undefined || starting.ports.has(port)) return 0;
    return Math.max(0, starting.untilMs - this.options.now());
  }

  /**
   * Returns the workload's address. If the workload is asleep, wakes it first. Throws {@linkcode Undelivered} 503 if it cannot be
   * woken or too many requests are waiting.
   */
  async awake(address: string, attempt: Attempt): Promise<string> {
    const { held } = this.of(address);
    if (held === undefined) return this.#currentOf(address);
    attempt.signal.throwIfAborted();
    return await this.#wait({ address, attempt, state: "asleep" }, (signal) => {
      if (!held.isAsked) this.options.onRequest(address);
      held.isAsked = true;
      return untilAborted(held.awake.promise, signal);
    });
  }

  /**
   * Calls `start`, and counts the request as waiting for a sleeping or starting workload until the returned
   * promise settles. Throws {@linkcode Undelivered} 503 if too many requests are waiting, so that this one is
   * refused or evicted.
   */
  async #wait<T>(
    { address, attempt, state }: { address: string; attempt: Attempt; state: "asleep" | "starting" },
    start: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const tooMany = () => refusal(`the workload is ${state}, and too many requests wait already`, "busy");
    const evicted = new AbortController();
    const poolUser = { client: attempt.client, workload: address };
    using slot = this.#waits.take(poolUser, { evict: () => evicted.abort(tooMany()) });
    if (slot === undefined) throw tooMany();
    return await start(AbortSignal.any([attempt.signal, evicted.signal]));
  }

  /**
   * Connects to a port of a workload. Wakes the workload if it is asleep. Retries refused connections while the workload is
   * starting.
   */
  async connect({ hostname: address, port }: LocalUpstream, attempt: Attempt): Promise<TcpStream> {
    const isAwake = this.of(address).held === undefined;
    const hostname = isAwake ? this.#currentOf(address) : await this.awake(address, attempt);
    const workload = this.of(hostname);
    const withinMs = attempt.isRequest && !workload.starting?.isWoken ? RETURN_MS : Infinity;
    const { source } = attempt;
    return await this.#dial(workload, { hostname, port, source, signal: attempt.signal }) ??
      await this.#wait(
        { address, attempt, state: "starting" },
        (signal) => this.#dialAgain(workload, { hostname, port, source, signal, withinMs }),
      );
  }

  async #dialAgain(
    workload: LocalWorkload,
    target: DialTarget & { withinMs: number },
  ): Promise<TcpStream> {
    const { now } = this.options;
    const startedMs = now();
    while (now() - startedMs < target.withinMs) {
      const waitMs = Math.max(1, Math.min(MAX_RETRY_MS, (now() - startedMs) * RETRY_SHARE));
      await sleep(waitMs); // This sleep ignores the abort signal. If the signal aborts, the next connection attempt throws.
      const conn = await this.#dial(workload, target);
      if (conn !== undefined) return conn;
    }
    throw refusal("the workload is starting", "busy");
  }

  /** Tries to connect once. Returns undefined if the connection is refused while the workload may still be starting. */
  async #dial(
    workload: LocalWorkload,
    { hostname, port, source, signal }: DialTarget,
  ): Promise<TcpStream | undefined> {
    const dial = (signal: AbortSignal) => dialWorkload({ hostname, port, source, signal });
    if (workload.pacer && workload.pacer.untilMs < this.options.now()) workload.pacer = undefined;
    try {
      const conn = await (workload.pacer?.connect({ port, signal }, dial) ?? dial(signal));
      workload.starting?.ports.add(port);
      return conn;
    } catch (error) {
      if (error instanceof Deno.errors.ConnectionRefused && this.#startingMs(workload, port) > 0) {
        return undefined;
      }
      throw error;
    }
  }
}

function refusal(reason: string, hop: HopRefusal): Undelivered {
  return new Undelivered(503, reason, { hop, retryAfterSeconds: RETRY_AFTER_SECONDS });
}

function newHeld(): Held {
  const awake = Promise.withResolvers<string>();
  awake.promise.catch(() => {}); // This avoids an unhandled rejection if no request is waiting.
  return { isAsked: false, awake };
}
