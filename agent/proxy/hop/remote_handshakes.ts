import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Handshake, HandshakeSide, HandshakeStep, HopProver } from "./contract.ts";
import type { BeginHandshake } from "./handshake.ts";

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
