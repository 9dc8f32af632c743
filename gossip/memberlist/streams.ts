import type { DecodeError } from "../codec/error.ts";
import { encodeAck, encodePing } from "../codec/messages.ts";
import { encodeUserStream, type StreamMessage } from "../codec/stream.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Context } from "./context.ts";
import type { Node } from "./node.ts";

/** Maximum number of outgoing streams; further ones fail immediately. */
export const MAX_DIALS = 128;

/** Result of an outgoing stream. */
export type DialResult =
  | { message: StreamMessage | undefined }
  /** `refused`: whether the peer returned an error, or a response that cannot be decrypted. */
  | { error: string; refused?: boolean };

/**
 * The gossip protocol's stream connections (TCP). Opens streams to other nodes, and responds on the streams
 * that other nodes open.
 */
export class Streams {
  readonly #ctx: Context;
  readonly #open = new Map<number, (result: DialResult) => void>();
  #lastId = 0;

  constructor(ctx: Context) {
    this.#ctx = ctx;
  }

  /** Number of open outgoing streams. */
  get open(): number {
    return this.#open.size;
  }

  /** Opens a stream and sends `message`. `done` receives the response, if one is expected. */
  dial(
    to: Endpoint,
    message: Uint8Array,
    options: { reply: boolean; timeoutMs: number; key?: Uint8Array },
    done: (result: DialResult) => void,
  ): void {
    const { streams, effects, counters } = this.#ctx;
    if (this.#open.size >= MAX_DIALS) {
      counters.limited++;
      return done({ error: `${MAX_DIALS} streams are open already` });
    }
    const id = ++this.#lastId;
    this.#open.set(id, done);
    counters.streamsDialed++;
    const request = streams.seal(message, { dialing: true, key: options.key });
    effects.push({ kind: "dial", id, to, request, reply: options.reply, timeoutMs: options.timeoutMs });
  }

  /** Handles the result of an outgoing stream. */
  dialed(id: number, result: DialResult): void {
    const done = this.#open.get(id);
    if (done === undefined) return;
    this.#open.delete(id);
    if ("error" in result) this.#ctx.counters.streamsFailed++;
    if ("message" in result && result.message?.kind === "err") {
      return done({ error: `the peer says: ${result.message.message}`, refused: true });
    }
    done(result);
  }

  /** Pings a node by stream, in case only its UDP packets are lost. */
  ping(node: Node, options: { seqNo: number; endMs: number }, answered: () => void): void {
    const { self, config, nowMs } = this.#ctx;
    const ping = encodePing({
      seqNo: options.seqNo,
      node: node.name,
      sourceAddr: self.endpoint.addr,
      sourcePort: self.endpoint.port,
      sourceNode: config.name,
    });
    this.dial(
      node.endpoint,
      ping,
      { reply: true, timeoutMs: Math.max(1, options.endMs - nowMs) },
      (result) => {
        if (!("message" in result) || result.message?.kind !== "ack") return;
        if (result.message.message.seqNo === options.seqNo) answered();
      },
    );
  }

  /** Sends a Serf message by stream. */
  sendUser(to: Endpoint, message: Uint8Array, done: (error: string | undefined) => void): void {
    const options = { reply: false, timeoutMs: this.#ctx.config.tcpTimeoutMs };
    this.dial(
      to,
      encodeUserStream(message),
      options,
      (result) => done("error" in result ? result.error : undefined),
    );
  }

  /** Responds on an accepted stream; without `message`, only closes it. `key` is the key of the request. */
  answer(id: number, message?: Uint8Array, key?: Uint8Array): void {
    const bytes = message && this.#ctx.streams.seal(message, { dialing: false, key });
    this.#ctx.effects.push({ kind: "answer", id, bytes });
  }

  /** Answers a ping that arrived by stream. */
  answerPing(id: number, request: StreamMessage & { kind: "ping" }): void {
    const { node, seqNo } = request.message;
    if (node !== "" && node !== this.#ctx.config.name) return this.answer(id);
    this.answer(id, encodeAck({ seqNo }), request.key);
  }

  /** Sends an error response on a stream that could not be decoded. */
  answerBad(id: number, error: DecodeError): void {
    this.#ctx.counters.streamsFailed++;
    this.#ctx.effects.push({ kind: "answer", id, bytes: this.#ctx.streams.sealError(error.message) });
  }
}
