import type { RelayKeys } from "../contract/relay.ts";
import type { HelperSession } from "../engine.ts";
import { AbortScope, sleep, untilAborted } from "../lib/async.ts";
import { bareReason, RuntimeError } from "../lib/errors.ts";
import type { Call, Request } from "./calls.ts";
import { Connection, helperError } from "./connection.ts";
import { encodeRequest } from "./messages.ts";
import { type Channel, failure, type Part } from "./reply.ts";
import { type Content, type StepOptions, Steps } from "./steps.ts";

/** Timeout for the start of a helper and its first answer, in milliseconds. An emulated machine needs many seconds. */
const START_TIMEOUT_MS = 120_000;
/** Minimum time between two starts of a sandbox's helper, in milliseconds. */
const START_INTERVAL_MS = 500;
/** Maximum number of a sandbox's calls that get a wide window. Further files are read more slowly. */
const MAX_WIDE_CALLS = 4;

/** Shared, because most calls have ended when they are disposed, and capturing a stack for each would slow them. */
const CANCELED = new RuntimeError("canceled", "canceled");

/** The helper of a sandbox on this node. A call starts a new helper if the last one has exited. */
export class Helper extends Steps {
  readonly #openSession: (signal: AbortSignal) => Promise<HelperSession>;
  readonly #closing = new AbortController();
  #interrupted = new AbortController();
  #connection: Connection | undefined;
  #connecting: Promise<Connection> | undefined;
  #startedMs = -Infinity;
  #wideCalls = 0;
  #relayKeys: RelayKeys | undefined;

  /** `onRelayLost` gets the error if a new helper cannot open the relay again. */
  constructor(
    openSession: (signal: AbortSignal) => Promise<HelperSession>,
    private readonly onRelayLost?: (error: unknown) => void,
  ) {
    super();
    this.#openSession = openSession;
  }

  /** Resolves once the helper has answered. */
  async ready(signal: AbortSignal): Promise<void> {
    await this.#connected(signal).catch((error) =>
      Promise.reject(failure("start the sandbox's helper", error))
    );
  }

  async open(request: Request, { data, signal }: StepOptions): Promise<Channel> {
    const bytes = encodeRequest(request);
    const connection = await this.#connected(signal);
    const call = connection.open(bytes);
    const held = new DisposableStack();
    const cancel = (error: unknown): void => {
      signal.removeEventListener("abort", dispose);
      connection.release(call, error);
      held.dispose();
    };
    const dispose = (): void => cancel(CANCELED);
    signal.addEventListener("abort", dispose);
    if (signal.aborted) dispose();
    if (data !== undefined) feed(call, data).catch(cancel);
    const parts = request.method === "readFile" ? this.#widening(call, held) : call.frames();
    return { parts, kill: (fault) => connection.kill(fault), [Symbol.dispose]: dispose };
  }

  /** Lets the proxy reach the sandbox's ports with these keys, also after a restart of the helper. */
  async openRelay(keys: RelayKeys, signal: AbortSignal): Promise<void> {
    await this.send("open the sandbox's ports", { method: "relay", keys }, { signal });
    this.#relayKeys = keys;
  }

  /** Fails the open calls with `error`. Their processes are treated as if the client had disconnected. */
  interrupt(error: RuntimeError): void {
    this.#interrupted.abort(error);
    this.#interrupted = new AbortController();
    this.#connection?.releaseAll(error);
  }

  /** Fails all present and future calls with `error`, and leaves the helper running. */
  close(error: RuntimeError): void {
    this.#closing.abort(error);
    this.#connection?.close(error);
  }

  /** Yields the frames of a file, and widens the window if the file has several. */
  async *#widening(call: Call, held: DisposableStack): AsyncGenerator<Part> {
    let count = 0;
    for await (const frame of call.frames()) {
      if (frame.kind === "data" && ++count === 2 && this.#wideCalls < MAX_WIDE_CALLS && !held.disposed) {
        this.#wideCalls++;
        held.defer(() => this.#wideCalls--);
        call.widen();
      }
      yield frame;
    }
  }

  async #connected(signal: AbortSignal): Promise<Connection> {
    try {
      signal.throwIfAborted();
      this.#closing.signal.throwIfAborted();
      if (this.#connecting === undefined && this.#connection && !this.#connection.error) {
        return this.#connection;
      }
      this.#connecting ??= this.#connect().finally(() => this.#connecting = undefined);
      return await untilAborted(untilAborted(this.#connecting, this.#interrupted.signal), signal);
    } catch (cause) {
      if (signal.aborted) throw new RuntimeError("canceled", "canceled", { cause });
      throw new RuntimeError(cause instanceof RuntimeError ? cause.code : "failed", bareReason(cause), {
        cause,
      });
    }
  }

  async #connect(): Promise<Connection> {
    const waitMs = this.#startedMs + START_INTERVAL_MS - performance.now();
    if (waitMs > 0) await sleep(waitMs, this.#closing.signal);
    this.#startedMs = performance.now();
    // The signal of an exec kills its process, so this signal must not abort once the helper runs.
    using scope = new AbortScope([], { timeoutMs: START_TIMEOUT_MS });
    const connection = this.#connection = new Connection(await this.#openSession(scope.signal));
    scope.signal.addEventListener("abort", () => connection.close(helperError("does not answer")));
    if (this.#closing.signal.aborted) connection.close(this.#closing.signal.reason);
    await connection.start();
    const { signal } = this.#closing;
    if (this.#relayKeys) {
      this.openRelay(this.#relayKeys, signal).catch((error) => signal.aborted || this.onRelayLost?.(error));
    }
    return connection;
  }
}

async function feed(call: Call, data: Content): Promise<void> {
  // A `for await` loop would destroy an HTTP request before the caller can answer it with the error.
  const chunks = Symbol.asyncIterator in data ? data[Symbol.asyncIterator]() : data[Symbol.iterator]();
  for (let next; !call.signal.aborted && !(next = await chunks.next()).done;) {
    await call.send("data", next.value);
  }
  await call.send("end", Uint8Array.of(0));
}
