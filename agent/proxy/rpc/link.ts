import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type ReplyTimeout, setReplyTimeout } from "./reply_timeout.ts";

/** Maximum length of an error message in the reply to an RPC call, in characters. */
const MAX_ERROR_CHARS = 1_000;

/** An RPC call message. A call without an id expects no reply. */
export interface Call {
  id?: number;
  method: string;
  args: unknown[];
}

interface Reply {
  id: number;
  result?: unknown;
  error?: string;
}

export type Message = Call | Reply;

export type ArgumentsOf<Method> = Method extends (...args: infer Args) => unknown ? Args : never;

/** Carries the messages of an RPC link, in order. */
export interface Transport {
  /** Whether the other side has left too many messages unread. Absent if the transport cannot tell. */
  readonly isCongested?: boolean;
  start(receiver: Receiver): void;
  send(message: Message): void;
  close(reason: string): void;
}

/**
 * The callbacks through which a transport tells its RPC link about a received message, or about the end of
 * the connection.
 */
export interface Receiver {
  onMessage(message: Message): void;
  onEnd(reason: string): void;
}

/** Error for a call on an RPC link that is closed. */
export class LinkClosed extends Error {}

/**
 * A bidirectional RPC link, either between the agent and the proxy process, or between the proxy's main
 * thread and another thread. `Calls` has the methods of the other side. Arguments and results are not
 * validated here; the agent does that in `agent/proxy/process/reports.ts`.
 */
export class Link<Calls> {
  readonly #closed = Promise.withResolvers<string>();
  /** Resolves with the reason once the link has closed, before the pending calls are rejected. */
  readonly closed = this.#closed.promise;
  readonly #pending = new Map<number, PromiseWithResolvers<unknown>>();
  #nextId = 1;
  #reason?: string;

  /**
   * `serve` executes a call from the other side. If `serve` throws for a call that expects no reply, the link
   * is closed.
   */
  constructor(
    private readonly transport: Transport,
    private readonly serve: (method: string, args: unknown[]) => unknown,
  ) {
    transport.start({
      onMessage: (message) => this.#receive(message),
      onEnd: (reason) => this.close(reason),
    });
  }

  get isCongested(): boolean {
    return this.transport.isCongested ?? false;
  }

  get isClosed(): boolean {
    return this.#reason !== undefined;
  }

  /**
   * Calls a method on the other side, and returns the result without validating it. Throws {@linkcode
   * LinkClosed}, or an Error with the remote method's message.
   */
  call<Name extends keyof Calls & string>(method: Name, ...args: ArgumentsOf<Calls[Name]>): Promise<unknown> {
    if (this.isClosed) return Promise.reject(new LinkClosed(this.#reason));
    const id = this.#nextId++;
    const reply = Promise.withResolvers();
    this.#pending.set(id, reply);
    this.#send({ id, method, args });
    return reply.promise;
  }

  /**
   * Calls a method on the other side of the link, and returns the reply. Closes the link if the reply does
   * not arrive within `timeout`.
   */
  callWithin<Name extends keyof Calls & string>(
    timeout: ReplyTimeout,
    method: Name,
    ...args: ArgumentsOf<Calls[Name]>
  ): Promise<unknown> {
    const onTimeout = () => this.close(`no reply to "${method}" in ${timeout.timeoutMs} ms`);
    return this.call(method, ...args).finally(setReplyTimeout(onTimeout, timeout));
  }

  /** Calls a method on the other side without waiting for a reply. */
  notify<Name extends keyof Calls & string>(method: Name, ...args: ArgumentsOf<Calls[Name]>): void {
    this.#send({ method, args });
  }

  /**
   * Closes this RPC link and its transport, and rejects the pending RPC calls. Calling `close` again has no
   * effect, so the first reason is kept.
   */
  close(reason: string): void {
    if (this.isClosed) return;
    this.#closed.resolve(this.#reason = reason);
    this.transport.close(reason);
    for (const { reject } of this.#pending.values()) reject(new LinkClosed(reason));
    this.#pending.clear();
  }

  #send(message: Message): void {
    if (!this.isClosed) this.transport.send(message);
  }

  #receive(message: Message): void {
    if (this.isClosed) return;
    try {
      if ("method" in message) this.#execute(message);
      else this.#settle(message);
    } catch (error) {
      this.close(reasonOf(error));
    }
  }

  #execute({ id, method, args }: Call): void {
    if (id === undefined) return void this.serve(method, args);
    Promise.try(this.serve, method, args).then(
      (result) => ({ result }),
      (error) => ({ error: reasonOf(error) }),
    )
      .then((outcome) => this.#send({ id: Number.isInteger(id) ? id : 0, ...outcome }));
  }

  #settle({ id, result, error }: Reply): void {
    const reply = this.#pending.get(id);
    if (reply === undefined) throw new Error("a reply belongs to no call");
    if (error === undefined) reply.resolve(result);
    else reply.reject(new Error(String(error).slice(0, MAX_ERROR_CHARS)));
    this.#pending.delete(id);
  }
}
