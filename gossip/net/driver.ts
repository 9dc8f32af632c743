import { AbortScope } from "../../runtime/lib/async.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { writeAll } from "../../runtime/lib/streams.ts";
import { DecodeError } from "../codec/error.ts";
import type { StreamMessage, StreamReader } from "../codec/stream.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Effect } from "../memberlist/context.ts";
import type { SerfEvent } from "../serf/events.ts";
import type { SerfCore } from "../serf/serf_core.ts";
import type { ByteStream, Clock, Transport } from "./transport.ts";
import { UnauthenticatedConnections } from "./unauthenticated_connections.ts";

/** Maximum delay of a timer, in milliseconds. For later deadlines, the timer is rearmed. */
const MAX_SLEEP_MS = 3_600_000;

/**
 * Connects a {@linkcode SerfCore} to the network: feeds it packets, streams and timers, performs the I/O that it requests, and
 * emits its events.
 */
export class Driver implements AsyncDisposable {
  readonly #core: SerfCore;
  readonly #transport: Transport;
  readonly #clock: Clock;
  readonly #log: Log;
  readonly #onEvent: (event: SerfEvent) => void;
  readonly #stop = new AbortController();
  readonly #tasks = new Set<Promise<void>>();
  readonly #answers = new Map<number, (bytes: Uint8Array | undefined) => void>();
  readonly #budget: ByteBudget;
  /**
   * Accepted streams that are not authenticated yet, because no complete message has arrived. With encryption, the first complete
   * message authenticates the peer.
   */
  readonly #unproven = new UnauthenticatedConnections(MAX_SERVED_STREAMS);
  #served = 0;
  #nextStream = 1;
  #wakeMs = Infinity;
  #cancelWake: (() => void) | undefined;
  #draining = false;

  constructor(
    options: {
      core: SerfCore;
      transport: Transport;
      clock: Clock;
      log: Log;
      onEvent: (event: SerfEvent) => void;
      /** Maximum total size of the incomplete messages on all accepted streams, in bytes. */
      receivingBytes?: number;
    },
  ) {
    this.#budget = new ByteBudget(options.receivingBytes);
    this.#core = options.core;
    this.#transport = options.transport;
    this.#clock = new AwakeClock(options.clock);
    this.#log = options.log;
    this.#onEvent = options.onEvent;
  }

  /** Starts the transport and the {@linkcode SerfCore}. */
  start(): void {
    this.#transport.start({
      packet: (from, packet) => this.#packet(from, packet),
      stream: (stream, address) => this.#serve(stream, address),
    });
    this.run((nowMs) => this.#core.start(nowMs));
  }

  /**
   * Calls `input` with the current time. `input` passes an event to the {@linkcode SerfCore}, and this method
   * then performs the I/O that the core has requested.
   */
  run<T>(input: (nowMs: number) => T): T {
    try {
      return input(this.#clock.now());
    } finally {
      this.#drain();
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    this.#cancelWake?.();
    for (const answer of this.#answers.values()) answer(undefined);
    await this.#transport[Symbol.asyncDispose]();
    await Promise.all(this.#tasks);
    this.#core.queries.closeAll();
  }

  #packet(from: Endpoint, packet: Uint8Array): void {
    if (this.#stop.signal.aborted) return;
    const error = this.run((nowMs) => this.#core.memberlist.receivePacket(nowMs, from, packet));
    if (error !== undefined) this.#log.debug("bad gossip packet", { from: `${from}`, reason: error.message });
  }

  #drain(): void {
    if (this.#draining || this.#stop.signal.aborted) return;
    this.#draining = true;
    try {
      for (;;) {
        const effects = this.#core.memberlist.takeEffects();
        const events = this.#core.takeEvents();
        if (effects.length === 0 && events.length === 0) break;
        for (const effect of effects) this.#perform(effect);
        for (const event of events) this.#onEvent(event);
      }
    } finally {
      this.#draining = false;
    }
    this.#armWake();
  }

  #armWake(): void {
    const next = this.#core.memberlist.nextWakeMs();
    if (next === undefined || (next >= this.#wakeMs && this.#cancelWake !== undefined)) return;
    this.#cancelWake?.();
    this.#wakeMs = next;
    const delayMs = Math.min(MAX_SLEEP_MS, Math.max(0, Math.ceil(next - this.#clock.now())));
    this.#cancelWake = this.#clock.after(delayMs, () => {
      this.#cancelWake = undefined;
      this.#wakeMs = Infinity;
      this.run((nowMs) => this.#core.memberlist.tick(nowMs));
    });
  }

  #perform(effect: Effect): void {
    switch (effect.kind) {
      case "packet":
        return this.#transport.send(effect.to, effect.packet);
      case "dial":
        return this.#track(this.#dial(effect));
      case "answer": {
        const answer = this.#answers.get(effect.id);
        this.#answers.delete(effect.id);
        return answer?.(effect.bytes);
      }
    }
  }

  #track(task: Promise<void>): void {
    this.#tasks.add(task);
    task.finally(() => this.#tasks.delete(task));
  }

  async #dial(effect: Effect & { kind: "dial" }): Promise<void> {
    const { memberlist } = this.#core;
    using deadline = new AbortScope([], { timeoutMs: effect.timeoutMs });
    const signal = AbortSignal.any([this.#stop.signal, deadline.signal]);
    const reader = effect.reply ? memberlist.streamCodec.reader({ accepted: false }) : undefined;
    try {
      const message = await exchange(this.#transport, effect.to, { request: effect.request, reader, signal });
      this.run((nowMs) => memberlist.dialed(nowMs, effect.id, { message }));
    } catch (cause) {
      const error = this.#stop.signal.aborted
        ? "this node is stopping"
        : deadline.signal.aborted
        ? `no response within ${effect.timeoutMs} ms`
        : cause instanceof Error
        ? cause.message
        : String(cause);
      const refused = cause instanceof DecodeError && cause.sealed;
      this.run((nowMs) => memberlist.dialed(nowMs, effect.id, { error, refused }));
    }
  }

  #serve(stream: ByteStream, address: string): void {
    if (this.#stop.signal.aborted) return stream.close();
    if (this.#served >= MAX_SERVED_STREAMS && !this.#unproven.evict()) {
      this.#core.memberlist.streamRefused();
      return stream.close();
    }
    const eviction = new AbortController();
    const proven = this.#unproven.add(address, () => {
      this.#served--;
      this.#core.memberlist.streamRefused();
      eviction.abort();
    });
    this.#served++;
    this.#track(
      this.#serveStream(stream, { proven, evicted: eviction.signal }).finally(() => {
        proven();
        if (!eviction.signal.aborted) this.#served--;
      }),
    );
  }

  async #serveStream(
    stream: ByteStream,
    { proven, evicted }: { proven: () => void; evicted: AbortSignal },
  ): Promise<void> {
    const { memberlist } = this.#core;
    const id = this.#nextStream++;
    const answered = new Promise<Uint8Array | undefined>((resolve) => this.#answers.set(id, resolve));
    using scope = new AbortScope([this.#stop.signal, evicted], { timeoutMs: memberlist.config.tcpTimeoutMs });
    const { signal } = scope;
    using _closing = closeOnAbort(stream, signal);
    try {
      const message = await readMessage(
        stream,
        memberlist.streamCodec.reader({ accepted: true }),
        this.#budget,
      );
      if (signal.aborted) return;
      proven();
      this.run((nowMs) => memberlist.receiveStream(nowMs, id, message));
      const answer = await answered;
      if (answer !== undefined) await writeAll(stream, answer);
    } catch (error) {
      if (signal.aborted) return;
      this.#log.debug("gossip stream failed", {
        reason: reasonOf(error),
      });
      if (error instanceof BudgetError) memberlist.streamRefused();
      if (!(error instanceof DecodeError) || error.incomplete) return;
      this.run((nowMs) => memberlist.receiveBadStream(nowMs, id, error));
      await this.#answerBad(stream, answered);
    } finally {
      this.#answers.delete(id);
    }
  }

  async #answerBad(stream: ByteStream, answered: Promise<Uint8Array | undefined>): Promise<void> {
    const answer = await answered;
    if (answer === undefined) return;
    try {
      await writeAll(stream, answer);
    } catch (error) {
      this.#log.debug("gossip stream failed", {
        reason: reasonOf(error),
      });
    }
  }
}

/**
 * Maximum number of open accepted streams. At the limit, a new stream evicts a stream on which no complete message has arrived yet.
 * If there is no such stream, the new stream is closed.
 */
export const MAX_SERVED_STREAMS = 191;
/**
 * Maximum total size of the incomplete messages on all accepted streams, in bytes. A stream that exceeds the
 * remaining budget is closed.
 */
export const MAX_RECEIVING_BYTES = 128 * 1024 * 1024;
const READ_BYTES = 64 * 1024;

/** Sends a request on a new stream. If a reader is given, waits for the response and returns it. Throws if any step fails. */
export async function exchange(
  transport: Transport,
  to: Endpoint,
  options: { request: Uint8Array; reader?: StreamReader; signal: AbortSignal },
): Promise<StreamMessage | undefined> {
  const { signal } = options;
  const stream = await transport.dial(to, signal);
  using _closing = closeOnAbort(stream, signal);
  await writeAll(stream, options.request);
  if (options.reader === undefined) return undefined;
  return await readMessage(stream, options.reader);
}

/**
 * Reads one message. Throws {@linkcode DecodeError} if it is malformed or truncated, {@linkcode BudgetError}
 * if the memory budget is exhausted.
 */
export async function readMessage(
  stream: ByteStream,
  reader: StreamReader,
  budget?: ByteBudget,
): Promise<StreamMessage> {
  const buffer = new Uint8Array(READ_BYTES);
  let taken = 0;
  try {
    for (;;) {
      const length = await stream.read(buffer);
      if (length === null) {
        throw new DecodeError("stream", "the connection was closed early", { incomplete: true });
      }
      budget?.take(length);
      taken += length;
      const message = reader.push(buffer.subarray(0, length));
      if (message !== undefined) return message;
    }
  } finally {
    budget?.give(taken);
  }
}

/** Thrown when the incomplete messages of all accepted streams exceed their memory budget. */
class BudgetError extends Error {
  override readonly name = "BudgetError";
}

/**
 * Memory budget shared by the incomplete messages on all accepted streams. It prevents unauthenticated peers from exhausting the
 * memory.
 */
export class ByteBudget {
  #left: number;

  constructor(readonly limit: number = MAX_RECEIVING_BYTES) {
    this.#left = limit;
  }

  /**
   * Reserves `bytes` of the limit on received data that all open gossip streams share. Throws {@linkcode
   * BudgetError} if that would exceed the limit.
   */
  take(bytes: number): void {
    this.#left -= bytes;
    if (this.#left >= 0) return;
    this.#left += bytes;
    throw new BudgetError(
      `Cannot receive stream: the limit of ${this.limit} bytes for all open streams is reached`,
    );
  }

  give(bytes: number): void {
    this.#left += bytes;
  }
}

/** Closes `stream` when `signal` aborts or the returned object is disposed of. */
function closeOnAbort(stream: ByteStream, signal: AbortSignal): Disposable {
  let open = true;
  const close = () => {
    if (!open) return;
    open = false;
    signal.removeEventListener("abort", close);
    stream.close();
  };
  if (signal.aborted) close();
  else signal.addEventListener("abort", close);
  return { [Symbol.dispose]: close };
}

/** Stall threshold, in milliseconds. If a timer fires late by more than this, the process was stalled. */
export const STALL_MS = 500;

/**
 * Monotonic clock that stands still while the process is stalled, i.e. stopped, suspended or without CPU time. With a normal clock,
 * all timeouts would expire right after a stall, before the process reads the responses that have arrived. Live nodes would then be
 * declared dead. Supports one timer at a time.
 */
export class AwakeClock implements Clock {
  readonly #clock: Clock;
  /** Total time for which the process has been stalled, in milliseconds. */
  #stalledMs = 0;
  /** Time at which the timer is due, by the underlying clock. */
  #dueMs = Infinity;
  /**
   * Time of the last call of `now`, by the underlying clock. The process was still running then, so a stall
   * is counted from this time at the earliest.
   */
  #seenMs = -Infinity;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  now(): number {
    const nowMs = this.#clock.now();
    if (nowMs - this.#dueMs > STALL_MS) {
      this.#stalledMs += nowMs - Math.max(this.#dueMs, this.#seenMs);
      this.#dueMs = nowMs;
    }
    this.#seenMs = nowMs;
    return nowMs - this.#stalledMs;
  }

  after(delayMs: number, run: () => void): () => void {
    this.#dueMs = this.#clock.now() + delayMs;
    const cancel = this.#clock.after(delayMs, () => {
      this.now(); // Call `now` for its side effect: if this timer has fired late, `now` records that the process was stalled.
      this.#dueMs = Infinity;
      run();
    });
    return () => {
      this.#dueMs = Infinity;
      cancel();
    };
  }
}
