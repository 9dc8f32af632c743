import { Mutex } from "async-mutex";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";

/** Maximum size of a message of the proxy, bytes. Also the size of unsent messages from which a link counts as congested. */
export const MAX_MESSAGE_BYTES = 8 << 20;
/** Maximum length of an error message of the other side, characters. */
const MAX_ERROR_CHARS = 1_000;
const READ_BYTES = 64 << 10;
const NEWLINE = 10;

/** A call, which wants no reply if it has no id, or a reply. */
type Message =
  | { id?: number; method: string; args: unknown[] }
  | { id: number; result?: unknown; error?: string };

export type ArgumentsOf<Method> = Method extends (...args: infer Args) => unknown ? Args : never;

/** The error of calls on a link that has ended. */
export class LinkClosed extends Error {}

export interface LinkOptions {
  /** Executes a call of the other side. If it throws for a call that wants no reply, the link ends. */
  serve(method: string, args: unknown[]): unknown;
  /** Whether the other side is the agent. Only its messages may have any size, and contain maps, sets and infinite numbers. */
  isTrusted: boolean;
}

/** Calls between the agent and the proxy's process, as lines of JSON. `Calls` has the methods of the other side. */
export class Link<Calls> {
  readonly #closed = Promise.withResolvers<string>();
  /** Resolves with the reason once the link has ended. */
  readonly closed = this.#closed.promise;
  readonly #pending = new Map<number, PromiseWithResolvers<unknown>>();
  readonly #writing = new Mutex();
  #unsentBytes = 0;
  #nextId = 1;
  #reason?: string;

  constructor(
    private readonly conn: Pick<Deno.Conn, "read" | "write" | "close">,
    private readonly options: LinkOptions,
  ) {
    this.#read().then(() => "the connection has ended", reasonOf).then((reason) => this.close(reason));
  }

  get isCongested(): boolean {
    return this.#unsentBytes > MAX_MESSAGE_BYTES;
  }

  /** Calls a method, and returns its unchecked result. Throws {@linkcode LinkClosed}, or an Error with the method's message. */
  call<Name extends keyof Calls & string>(method: Name, ...args: ArgumentsOf<Calls[Name]>): Promise<unknown> {
    if (this.#reason !== undefined) return Promise.reject(new LinkClosed(this.#reason));
    const id = this.#nextId++, reply = Promise.withResolvers();
    this.#pending.set(id, reply);
    this.#send({ id, method, args });
    return reply.promise;
  }

  /** Calls a method without waiting for it. */
  notify<Name extends keyof Calls & string>(method: Name, ...args: ArgumentsOf<Calls[Name]>): void {
    this.#send({ method, args });
  }

  close(reason: string): void {
    if (this.#reason !== undefined) return;
    this.#closed.resolve(this.#reason = reason);
    this.conn.close();
    for (const { reject } of this.#pending.values()) reject(new LinkClosed(reason));
    this.#pending.clear();
  }

  #send(message: Message): void {
    const bytes = new TextEncoder().encode(`${JSON.stringify(message, tagged)}\n`);
    this.#unsentBytes += bytes.length;
    this.#writing.runExclusive(() => writeAll(this.conn, bytes))
      .then(() => this.#unsentBytes -= bytes.length, (error) => this.close(reasonOf(error)));
  }

  async #read(): Promise<void> {
    const { isTrusted } = this.options;
    for await (const line of lines(this.conn, isTrusted ? Infinity : MAX_MESSAGE_BYTES)) {
      const message: Message = JSON.parse(line, isTrusted ? untagged : undefined);
      if ("method" in message) this.#serve(message);
      else this.#settle(message);
    }
  }

  #serve({ id, method, args }: Extract<Message, { method: string }>): void {
    // In an array, JSON has null for undefined.
    const serve = () => this.options.serve(method, args.map((each) => each ?? undefined));
    if (id === undefined) return void serve();
    if (!this.options.isTrusted && this.isCongested) throw new Error("it reads no replies");
    Promise.try(serve).then((result) => ({ result }), (error) => ({ error: reasonOf(error) }))
      .then((outcome) => this.#send({ id: Number.isInteger(id) ? id : 0, ...outcome }));
  }

  #settle({ id, result, error }: Exclude<Message, { method: string }>): void {
    const reply = this.#pending.get(id);
    if (reply === undefined) throw new Error("a reply belongs to no call");
    if (error === undefined) reply.resolve(result);
    else reply.reject(new Error(String(error).slice(0, MAX_ERROR_CHARS)));
    this.#pending.delete(id);
  }
}

/** Yields the complete lines of a connection. Throws at one of more than `maxBytes`. */
async function* lines(conn: Pick<Deno.Conn, "read">, maxBytes: number): AsyncGenerator<string> {
  const buffer = new Uint8Array(READ_BYTES), decoder = new TextDecoder();
  let line = "", lineBytes = 0;
  for (let count; (count = await conn.read(buffer)) !== null;) {
    for (let rest = buffer.subarray(0, count); rest.length > 0;) {
      const end = rest.indexOf(NEWLINE) + 1, part = rest.subarray(0, end || rest.length);
      rest = rest.subarray(part.length);
      if ((lineBytes += part.length) > maxBytes) throw new Error("a message is too large");
      line += decoder.decode(part, { stream: end === 0 });
      if (end === 0) continue;
      yield line;
      [line, lineBytes] = ["", 0];
    }
  }
}

/** Replaces the values that JSON lacks. No name of a header or host can be taken for a tag, which has a space. */
function tagged(_key: string, value: unknown): unknown {
  if (value instanceof Map) return { "a map": [...value] };
  if (value instanceof Set) return { "a set": [...value] };
  return value === Infinity ? { "an infinity": true } : value;
}

function untagged(_key: string, value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  if ("a map" in value) return new Map(value["a map"] as [unknown, unknown][]);
  if ("a set" in value) return new Set(value["a set"] as unknown[]);
  return "an infinity" in value ? Infinity : value;
}
