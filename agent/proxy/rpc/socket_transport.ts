import { Mutex } from "async-mutex";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import type { Message, Receiver, Transport } from "./link.ts";

/**
 * Maximum size of a message from the proxy process, in bytes. A socket also counts as congested when this
 * many bytes are unsent.
 */
export const MAX_MESSAGE_BYTES = 8 << 20;
const READ_BYTES = 64 << 10;
const NEWLINE = 10;

export interface SocketTransportOptions {
  /**
   * Whether the messages come from the agent rather than from the unprivileged proxy process. Only the
   * agent's messages are unlimited in size, and may contain maps, sets and infinite numbers.
   */
  isTrusted: boolean;
}

/**
 * Carries messages between the agent and the proxy process, as lines of JSON. The two sides may be different
 * builds.
 */
export class SocketTransport implements Transport {
  readonly #writing = new Mutex();
  #unsentBytes = 0;
  #receiver!: Receiver;

  constructor(
    private readonly conn: Pick<Deno.Conn, "read" | "write" | "close">,
    private readonly options: SocketTransportOptions,
  ) {}

  get isCongested(): boolean {
    return this.#unsentBytes > MAX_MESSAGE_BYTES;
  }

  start(receiver: Receiver): void {
    this.#receiver = receiver;
    this.#read().then(() => "the connection has ended", reasonOf).then(receiver.onEnd);
  }

  send(message: Message): void {
    const bytes = new TextEncoder().encode(`${JSON.stringify(message, tagged)}\n`);
    this.#unsentBytes += bytes.length;
    this.#writing.runExclusive(() => writeAll(this.conn, bytes))
      .then(() => this.#unsentBytes -= bytes.length, (error) => this.#receiver.onEnd(reasonOf(error)));
  }

  close(): void {
    this.conn.close();
  }

  async #read(): Promise<void> {
    const { isTrusted } = this.options;
    for await (const line of lines(this.conn, isTrusted ? Infinity : MAX_MESSAGE_BYTES)) {
      const message: Message = JSON.parse(line, isTrusted ? untagged : undefined);
      if ("method" in message) {
        if (!isTrusted && message.id !== undefined && this.isCongested) {
          throw new Error("it reads no replies");
        }
        // Restores undefined arguments, which JSON has turned into null.
        message.args = message.args.map((each) => each ?? undefined);
      }
      this.#receiver.onMessage(message);
    }
  }
}

/** Yields the complete lines from a connection. Throws if a line is longer than `maxBytes`. */
async function* lines(conn: Pick<Deno.Conn, "read">, maxBytes: number): AsyncGenerator<string> {
  const buffer = new Uint8Array(READ_BYTES);
  const decoder = new TextDecoder();
  let line = "";
  let lineBytes = 0;
  for (let count; (count = await conn.read(buffer)) !== null;) {
    for (let rest = buffer.subarray(0, count); rest.length > 0;) {
      const end = rest.indexOf(NEWLINE) + 1;
      const part = rest.subarray(0, end || rest.length);
      rest = rest.subarray(part.length);
      if ((lineBytes += part.length) > maxBytes) throw new Error("a message is too large");
      line += decoder.decode(part, { stream: end === 0 });
      if (end === 0) continue;
      yield line;
      [line, lineBytes] = ["", 0];
    }
  }
}

/**
 * JSON replacer that encodes maps, sets and Infinity as tagged objects. Each tag contains a space, so it
 * cannot be confused with a header name or a host name.
 */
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
