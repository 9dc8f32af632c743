import type { RelayKeys } from "../contract/relay.ts";
import type { HelperSession, WindowSize } from "../engine.ts";
import { AbortScope, sleep, untilAborted } from "../lib/async.ts";
import { bareReason, cannot, RuntimeError } from "../lib/errors.ts";
import { excerpt } from "../lib/text.ts";
import type { Command, Request } from "./calls.ts";
import { Connection, helperError } from "./connection.ts";
import { encodeRequest, type ProcessEntry, type ProcessEvent, Reply } from "./messages.ts";

/** Timeout for the start of a helper and its first answer, in milliseconds. An emulated machine needs many seconds. */
const START_TIMEOUT_MS = 120_000;
/** Minimum time between two starts of a sandbox's helper, in milliseconds. */
const START_INTERVAL_MS = 500;
/** Maximum number of a sandbox's calls that get a wide window. Further files are read more slowly. */
const MAX_WIDE_CALLS = 4;

export type { Command };

/** Bytes to send. A call that fails stops reading them, and leaves it to the caller to close their source. */
export type Content = Iterable<Uint8Array> | AsyncIterable<Uint8Array>;

/** A process in a sandbox. Disposal stops following it, and kills its group unless it runs in the background. */
export interface HelperProcess extends Disposable {
  /** The pid inside the sandbox. */
  pid: number;
  /** The output, with backpressure. The last event is the exit, or else the iteration throws. */
  events: AsyncIterable<ProcessEvent>;
}

export interface HelperFile extends Disposable {
  chunks: AsyncIterable<Uint8Array>;
}

/**
 * Runs commands and moves files in one sandbox. A call starts a new helper if the last one has exited. The sandbox can
 * delay any answer for ever, so each call needs a signal with a deadline. All errors are `RuntimeError`s.
 */
export class Helper {
  readonly #openSession: (signal: AbortSignal) => Promise<HelperSession>;
  readonly #closing = new AbortController();
  #connection: Connection | undefined;
  #connecting: Promise<Connection> | undefined;
  #startedMs = -Infinity;
  #wideCalls = 0;
  #relayKeys: RelayKeys | undefined;

  constructor(openSession: (signal: AbortSignal) => Promise<HelperSession>) {
    this.#openSession = openSession;
  }

  /** Resolves once the helper has answered. */
  async ready(signal: AbortSignal): Promise<void> {
    await this.#connected("start the sandbox's helper", signal);
  }

  start(command: Command, signal: AbortSignal): Promise<HelperProcess> {
    return this.#follow(`run ${quoted(command.args[0] ?? "")}`, { method: "start", command }, signal);
  }

  /** Follows a running process, from its next output on. */
  connect(pid: number, signal: AbortSignal): Promise<HelperProcess> {
    return this.#follow(`connect to process ${pid}`, { method: "connect", pid }, signal);
  }

  /** Returns the running processes that the helper has started. Of a very long command, it shows only the program. */
  async list(signal: AbortSignal): Promise<ProcessEntry[]> {
    using reply = await this.#call("list processes", { method: "list" }, signal);
    return await reply.processes();
  }

  /** Sends a signal to the group of a process. */
  kill(pid: number, { signalNumber, signal }: { signalNumber: number; signal: AbortSignal }): Promise<void> {
    return this.#send(`signal process ${pid}`, { method: "kill", pid, signalNumber }, { signal });
  }

  resize(pid: number, { window, signal }: { window: WindowSize; signal: AbortSignal }): Promise<void> {
    return this.#send(`resize the terminal of process ${pid}`, { method: "resize", pid, window }, { signal });
  }

  /** Writes to the input of a process. With `closes`, the process then reads the end of the file. */
  writeInput(pid: number, options: { data: Content; closes?: boolean; signal: AbortSignal }): Promise<void> {
    return this.#send(
      `write to process ${pid}`,
      { method: "writeInput", pid, closes: options.closes },
      options,
    );
  }

  /** Opens a regular file. A relative path begins at the container's working directory. */
  async readFile(path: string, signal: AbortSignal): Promise<HelperFile> {
    using stack = new DisposableStack();
    const reply = stack.use(await this.#call(`read ${quoted(path)}`, { method: "readFile", path }, signal));
    const first = await reply.data();
    const owned = stack.move();
    const widen = (): void => {
      if (this.#wideCalls >= MAX_WIDE_CALLS || owned.disposed) return;
      this.#wideCalls++;
      owned.defer(() => this.#wideCalls--);
      reply.call.widen();
    };
    async function* chunks(): AsyncGenerator<Uint8Array> {
      for (let chunk = first, count = 1; chunk !== undefined; chunk = await reply.data()) {
        if (count++ === 2) widen();
        yield chunk;
      }
    }
    return { chunks: chunks(), [Symbol.dispose]: () => owned.dispose() };
  }

  /** Creates or replaces a regular file in an existing directory. After a failure, the old file is unchanged. */
  writeFile(path: string, options: { data: Content; signal: AbortSignal }): Promise<void> {
    return this.#send(`write ${quoted(path)}`, { method: "writeFile", path }, options);
  }

  /** Lets the proxy reach the sandbox's ports with these keys, also after a restart of the helper. */
  async openRelay(keys: RelayKeys, signal: AbortSignal): Promise<void> {
    await this.#send("open the sandbox's ports", { method: "relay", keys }, { signal });
    this.#relayKeys = keys;
  }

  /** Fails all present and future calls with `error`, and leaves the helper running. */
  close(error: RuntimeError): void {
    this.#closing.abort(error);
    this.#connection?.close(error);
  }

  async #follow(action: string, request: Request, signal: AbortSignal): Promise<HelperProcess> {
    using undo = new DisposableStack();
    const reply = undo.use(await this.#call(action, request, signal));
    const pid = await reply.pid();
    undo.move();
    return { pid, events: reply.events(), [Symbol.dispose]: () => reply[Symbol.dispose]() };
  }

  /** Makes a call without a result, and sends `data` as its input. */
  async #send(
    action: string,
    request: Request,
    { data, signal }: { data?: Content; signal: AbortSignal },
  ): Promise<void> {
    using reply = await this.#call(action, request, signal);
    if (data !== undefined) feed(reply, data).catch((error) => reply.cancel(error));
    await reply.end();
  }

  async #call(action: string, request: Request, signal: AbortSignal): Promise<Reply> {
    const bytes = encodeRequest(request, action);
    return new Reply(await this.#connected(action, signal), { request: bytes, action, signal });
  }

  async #connected(action: string, signal: AbortSignal): Promise<Connection> {
    try {
      signal.throwIfAborted();
      this.#closing.signal.throwIfAborted();
      if (this.#connecting === undefined && this.#connection && !this.#connection.error) {
        return this.#connection;
      }
      this.#connecting ??= this.#connect().finally(() => this.#connecting = undefined);
      return await untilAborted(this.#connecting, signal);
    } catch (cause) {
      if (signal.aborted) throw cannot(action, "canceled", "canceled", { cause });
      throw cannot(action, cause instanceof RuntimeError ? cause.code : "failed", bareReason(cause), {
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
    // If this fails, the proxy reports that it cannot reach the sandbox.
    if (this.#relayKeys) this.openRelay(this.#relayKeys, this.#closing.signal).catch(() => {});
    return connection;
  }
}

async function feed({ call }: Reply, data: Content): Promise<void> {
  // A `for await` loop would destroy an HTTP request before the caller can answer it with the error.
  const chunks = Symbol.asyncIterator in data ? data[Symbol.asyncIterator]() : data[Symbol.iterator]();
  for (let next; !call.signal.aborted && !(next = await chunks.next()).done;) {
    await call.send("data", next.value);
  }
  await call.send("end", Uint8Array.of(0));
}

function quoted(text: string): string {
  return `"${excerpt(text, 256)}"`;
}
