import { reasonOf } from "../../../runtime/lib/errors.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import type { Handshake, HandshakeSide, HandshakeStep, HopProver } from "../types.ts";

/** Size of the length (big-endian) that precedes each message of a handshake, bytes. It also limits the size of a message. */
const LENGTH_BYTES = 2;

/** Begins a handshake, see `HopProver`. Disposal releases its state. */
export type BeginHandshake = (side: HandshakeSide) => Handshake & Disposable;

/** Last step of a handshake. `closed` means that the other side has closed the connection between two messages. */
export type HandshakeEnd = Exclude<HandshakeStep, { kind: "read" }> | { kind: "closed" };

/**
 * Carries the messages of a handshake over a connection, and reads nothing beyond them. Throws the errors of the connection, and
 * `UnexpectedEof` if it ends within a message.
 */
export async function shakeHands(conn: Deno.Conn, handshake: Handshake): Promise<HandshakeEnd> {
  for (let step = await handshake();;) {
    if (step.send !== undefined) await writeAll(conn, framed(step.send));
    if (step.kind !== "read") return step;
    const length = await readExactly(conn, LENGTH_BYTES);
    if (length === undefined) return { kind: "closed" };
    const message = await readExactly(conn, length[0] << 8 | length[1]);
    if (message === undefined) throw cutOff();
    step = await handshake(message);
  }
}

function framed(message: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(LENGTH_BYTES + message.length);
  new DataView(bytes.buffer).setUint16(0, message.length);
  bytes.set(message, LENGTH_BYTES);
  return bytes;
}

/** Returns undefined if the connection ends before the first byte. */
async function readExactly(conn: Deno.Conn, bytes: number): Promise<Uint8Array | undefined> {
  const buffer = new Uint8Array(bytes);
  for (let at = 0; at < bytes;) {
    const count = await conn.read(buffer.subarray(at));
    if (count === null && at === 0) return undefined;
    if (count === null) throw cutOff();
    at += count;
  }
  return buffer;
}

function cutOff(): Error {
  return new Deno.errors.UnexpectedEof("the node closed the connection in the handshake");
}

/** Message from a worker to the main thread: asks for the next step of the handshake `id`, or ends it. */
export type HandshakeQuestion =
  | { type: "handshake"; id: number; side: HandshakeSide; message?: Uint8Array }
  | { type: "handshakeEnded"; id: number };

/** The main thread's answer to a {@linkcode HandshakeQuestion}. */
export interface HandshakeAnswer {
  type: "handshakeStep";
  id: number;
  step: HandshakeStep;
}

/** The handshakes of a worker. It carries their messages, and the main thread decides each step. */
export class WorkerHandshakes {
  readonly #waiting = new Map<number, (step: HandshakeStep) => void>();
  #nextId = 1;

  constructor(private readonly post: (question: HandshakeQuestion) => void) {}

  readonly begin: BeginHandshake = (side) => {
    const id = this.#nextId++;
    const next: Handshake = (message) =>
      new Promise((resolve) => {
        this.#waiting.set(id, resolve);
        this.post({ type: "handshake", id, side, message });
      });
    return Object.assign(next, { [Symbol.dispose]: () => this.post({ type: "handshakeEnded", id }) });
  };

  receive({ id, step }: HandshakeAnswer): void {
    this.#waiting.get(id)?.(step);
    this.#waiting.delete(id);
  }
}

/** The main thread's side of {@linkcode WorkerHandshakes}. */
export class MainHandshakes {
  /** Set before the worker gets its settings, without which it begins no handshake. */
  prover?: HopProver;
  readonly #open = new Map<number, Handshake>();

  constructor(private readonly post: (answer: HandshakeAnswer) => void) {}

  /** Never rejects. */
  async receive(question: HandshakeQuestion): Promise<void> {
    const { id } = question;
    if (question.type === "handshakeEnded") return void this.#open.delete(id);
    const step = await Promise.try(() => {
      if (!this.#open.has(id)) this.#open.set(id, this.prover!(question.side));
      return this.#open.get(id)!(question.message);
    }).catch((error): HandshakeStep => ({ kind: "failed", reason: reasonOf(error), by: "us" }));
    this.post({ type: "handshakeStep", id, step });
  }
}
