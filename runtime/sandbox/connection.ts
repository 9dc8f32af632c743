import { Buffer } from "node:buffer";
import { SpentBuffers } from "../deno/spent_buffers.ts";
import type { DirectPipes, HelperSession } from "../engine.ts";
import { sleep } from "../lib/async.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { isObject } from "../lib/json.ts";
import { excerpt } from "../lib/text.ts";
import { TokenBuckets } from "../lib/token_buckets.ts";
import { Call, decodeJson, HELPER_VERSION } from "./calls.ts";
import { encodeFrame, type Frame, FrameDecoder, MAX_DATA_BYTES, PADDING_BYTES } from "./frames.ts";

/** Maximum number of open calls of one sandbox. With the windows, it limits the agent's memory for that sandbox. */
export const MAX_CALLS = 64;
/** Maximum number of frames that wait for a helper which does not read its input. */
const MAX_PENDING_FRAMES = 4_096;
/** Number of frames that the agent reads from one helper in a second. */
export const FRAMES_PER_SECOND = 5_000;
/** Number of bytes that count as one more frame if no call wants them. */
const STRAY_BYTES_PER_FRAME = 1 << 10;
/** Number of characters of the helper's own text that an error shows. */
export const MAX_ERROR_LENGTH = 300;

/** The agent's connection to one running helper. The sandbox can write anything to it, so nothing that arrives is trusted. */
export class Connection {
  readonly #session: HelperSession;
  /** If present, the calls use these pipes instead of the session's streams. */
  #pipes: DirectPipes | undefined;
  readonly #calls = new Map<number, Call>();
  readonly #rate = new TokenBuckets(FRAMES_PER_SECOND, FRAMES_PER_SECOND);
  readonly #spent = new SpentBuffers();
  #hello: PromiseWithResolvers<Record<string, unknown>> | undefined;
  #lastCallId = 0;
  #writing: Promise<void> = Promise.resolve();
  #pendingFrames = 0;
  /** Why the connection has ended. */
  error: RuntimeError | undefined;

  constructor(session: HelperSession) {
    this.#session = session;
  }

  /** Greets the helper, and resolves once it has answered. */
  async start(): Promise<void> {
    const { input, output } = await this.#greet();
    if (typeof input !== "number" || typeof output !== "number") return;
    // If the pipes cannot be opened, the session's streams are only slower.
    this.#pipes = await this.#session.openPipes?.({ input, output }).catch(() => undefined);
    if (this.#pipes !== undefined) await this.#greet();
  }

  /** Opens a call, which the caller must {@linkcode release}. */
  open(request: Uint8Array): Call {
    if (this.error !== undefined) throw this.error;
    if (this.#calls.size >= MAX_CALLS) {
      throw new RuntimeError("exhausted", `the sandbox has ${MAX_CALLS} open calls; wait for one to end`);
    }
    const callId = this.#lastCallId = (this.#lastCallId + 1) >>> 0;
    const call = new Call(callId, (frame) => this.#write(frame));
    this.#calls.set(callId, call);
    void this.#write({ kind: "open", callId, payload: request });
    return call;
  }

  /** Drops a call's frames and frees its place. Cancels the call in the helper, if that has not ended it. */
  release(call: Call, error: unknown): void {
    if (!call.signal.aborted) void this.#write({ kind: "close", callId: call.id, payload: new Uint8Array() });
    call.discard(error);
    // The call keeps its place while its frames wait for the helper, which limits their memory.
    void this.#writing.then(() => this.#calls.delete(call.id));
  }

  releaseAll(error: RuntimeError): void {
    for (const call of this.#calls.values()) if (!call.signal.aborted) this.release(call, error);
  }

  /** Fails all calls, and leaves the helper running. */
  close(error: RuntimeError): void {
    this.error ??= error;
    this.#hello?.reject(this.error);
    this.#pipes?.[Symbol.dispose]();
    for (const call of this.#calls.values()) call.close(this.error);
  }

  /** Fails all calls, and kills the helper. `fault` says what the helper has done. */
  kill(fault: string): void {
    if (this.error !== undefined) return;
    this.close(helperError(fault));
    void this.#session[Symbol.asyncDispose]();
  }

  /** Returns the fields of the helper's `hello`. */
  #greet(): Promise<Record<string, unknown>> {
    this.#hello = Promise.withResolvers();
    if (this.error !== undefined) this.close(this.error);
    const nonce = crypto.getRandomValues(new Uint8Array(16));
    if (this.#session.isResumed) void this.#writeBytes(new Uint8Array(PADDING_BYTES));
    void this.#write({ kind: "hello", callId: 0, payload: nonce });
    this.#read(this.#pipes ?? this.#session, nonce)
      .catch((error) => this.kill(`has failed (${excerpt(reasonOf(error), MAX_ERROR_LENGTH)})`));
    return this.#hello.promise;
  }

  async #read(source: DirectPipes | HelperSession, nonce: Uint8Array): Promise<void> {
    const decoder = new FrameDecoder(MAX_DATA_BYTES);
    /** The last bytes of the output for earlier agents. Undefined once the nonce has arrived. */
    let skipped: Buffer | undefined = Buffer.alloc(0);
    let errors = "";
    let strayBytes = 0;
    for await (let { stream, data } of source.output) {
      if (this.error !== undefined) return;
      this.#spent.add(data.length);
      strayBytes += data.length;
      let frames = 0;
      if (stream === "stderr") {
        errors ||= new TextDecoder().decode(data.subarray(0, MAX_ERROR_LENGTH));
      } else if (skipped !== undefined) {
        const joined: Buffer = Buffer.concat([skipped, data]);
        const at = joined.indexOf(nonce);
        skipped = at < 0 ? joined.subarray(-nonce.length) : undefined;
        data = joined.subarray(at + nonce.length);
      }
      for (const frame of stream === "stdout" && skipped === undefined ? decoder.decode(data) : []) {
        if (this.#receive(frame)) strayBytes -= frame.payload.length;
        frames++;
      }
      // Up to one frame's bytes are not stray, but incomplete.
      const charged = Math.max(0, strayBytes - MAX_DATA_BYTES);
      strayBytes -= charged;
      const nowMs = performance.now();
      this.#rate.charge("", { cost: Math.max(1, frames) + charged / STRAY_BYTES_PER_FRAME, nowMs });
      const waitMs = this.#rate.dueMs("", { cost: 0, nowMs }) - nowMs;
      if (waitMs > 0) await sleep(waitMs);
    }
    // The session's output ends when the helper exits, but also when the engine leaves it to the next agent.
    if (source === this.#pipes) this.kill("has exited");
    else this.close(helperError(`has exited${errors && ` (${excerpt(errors.trim(), MAX_ERROR_LENGTH)})`}`));
  }

  /** Returns whether an open call has taken the frame. Throws if the helper must not send it. */
  #receive(frame: Frame): boolean {
    if (frame.kind === "hello") {
      const hello = decodeJson(frame);
      if (!isObject(hello) || !(Number(hello.version) <= HELPER_VERSION)) {
        throw new Error("its version is unknown");
      }
      this.#hello?.resolve(hello);
      return false;
    }
    const call = this.#calls.get(frame.callId);
    if (call === undefined || call.signal.aborted) return false;
    call.accept(frame);
    if (frame.kind === "end") call.close();
    return frame.kind !== "credit";
  }

  #write(frame: Frame): Promise<void> {
    return this.#writeBytes(encodeFrame(frame));
  }

  #writeBytes(bytes: Uint8Array): Promise<void> {
    if (this.#pendingFrames >= MAX_PENDING_FRAMES) this.kill("does not read its input");
    if (this.error !== undefined) return Promise.resolve();
    this.#pendingFrames++;
    this.#spent.add(bytes.length);
    return this.#writing = this.#writing.then(() => (this.#pipes ?? this.#session).write(bytes))
      .catch((error) => this.kill(`cannot be reached (${reasonOf(error)})`))
      .finally(() => this.#pendingFrames--);
  }
}

/** Returns the error for a helper that has done something wrong, such as "has exited". */
export function helperError(fault: string): RuntimeError {
  return new RuntimeError("unavailable", `the sandbox's helper ${fault}; try again`);
}
