import { setImmediate } from "node:timers";
import type { Conn } from "../../io/conn.ts";

/**
 * Default capacity of each direction of an in-memory connection, in bytes. Writes block when this amount of
 * data is in flight.
 */
const CAPACITY_BYTES = 64 * 1024;

export interface PipeOptions {
  /** Returns the maximum size of the next read or write, to simulate fragmented data. */
  piece?: () => number;
  capacityBytes?: number;
}

/** Creates both ends of an in-memory connection. */
export function pipe(options: PipeOptions = {}): [PipeEnd, PipeEnd] {
  const wires = [new Wire(options), new Wire(options)];
  return [new PipeEnd(wires[0], wires[1]), new PipeEnd(wires[1], wires[0])];
}

/** Resolves once all pending microtasks have run. */
export function settled(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

interface Waiting {
  bytes: Uint8Array;
  result: PromiseWithResolvers<number | null>;
}

/** One direction of an in-memory connection. */
class Wire {
  /**
   * Buffer whose range `[#start, #end)` holds the bytes that were written to this in-memory connection but
   * not yet read.
   */
  readonly #held: Uint8Array;
  #start = 0;
  #end = 0;
  #reader?: Waiting;
  #writer?: Waiting;
  #isStalled = false;
  #isEnded = false;
  /** Number of calls of `write`. */
  writes = 0;

  readonly #piece: () => number;

  constructor({ piece = () => Infinity, capacityBytes = CAPACITY_BYTES }: PipeOptions) {
    this.#held = new Uint8Array(capacityBytes);
    this.#piece = piece;
  }

  /** Whether this direction is stalled: it accepts data but does not deliver it. */
  set isStalled(isStalled: boolean) {
    this.#isStalled = isStalled;
    this.#move();
  }

  read(into: Uint8Array): Promise<number | null> {
    const result = Promise.withResolvers<number | null>();
    this.#reader = { bytes: into, result };
    this.#move();
    return result.promise;
  }

  write(bytes: Uint8Array): Promise<number> {
    this.writes++;
    if (this.#isEnded) return Promise.reject(new Deno.errors.BrokenPipe("nobody reads"));
    const result = Promise.withResolvers<number | null>();
    this.#writer = { bytes, result };
    this.#move();
    return result.promise as Promise<number>;
  }

  end(): void {
    this.#isEnded = true;
    this.#move();
  }

  failReader(error: Error): void {
    this.#reader?.result.reject(error);
    this.#reader = undefined;
  }

  failWriter(error: Error): void {
    this.#writer?.result.reject(error);
    this.#writer = undefined;
  }

  #move(): void {
    while (this.#take() || this.#bring());
    if (!this.#reader || this.#isStalled || !this.#isEnded) return;
    this.#reader.result.resolve(null);
    this.#reader = undefined;
  }

  #take(): boolean {
    if (!this.#writer) return false;
    if (this.#start > 0) {
      this.#held.copyWithin(0, this.#start, this.#end);
      this.#end -= this.#start;
      this.#start = 0;
    }
    const { bytes, result } = this.#writer;
    const count = Math.min(bytes.length, this.#held.length - this.#end, this.#piece());
    if (count === 0) return false;
    this.#held.set(bytes.subarray(0, count), this.#end);
    this.#end += count;
    this.#writer = undefined;
    result.resolve(count);
    return true;
  }

  #bring(): boolean {
    if (!this.#reader || this.#isStalled || this.#start === this.#end) return false;
    const { bytes, result } = this.#reader;
    const count = Math.min(bytes.length, this.#end - this.#start, this.#piece());
    bytes.set(this.#held.subarray(this.#start, this.#start + count));
    this.#start += count;
    this.#reader = undefined;
    result.resolve(count);
    return true;
  }
}

/** One end of an in-memory connection, which can stall the data it sends. */
export class PipeEnd implements Conn {
  isClosed = false;

  constructor(private readonly out: Wire, private readonly into: Wire) {}

  /**
   * Stalls or resumes this end of the test pipe. While it is stalled, its writes succeed, but the data is not
   * delivered.
   */
  set isStalled(isStalled: boolean) {
    this.out.isStalled = isStalled;
  }

  get writes(): number {
    return this.out.writes;
  }

  read(into: Uint8Array): Promise<number | null> {
    return this.isClosed ? Promise.reject(closedError()) : this.into.read(into);
  }

  write(bytes: Uint8Array): Promise<number> {
    return this.isClosed ? Promise.reject(closedError()) : this.out.write(bytes);
  }

  closeWrite(): Promise<void> {
    this.out.end();
    return Promise.resolve();
  }

  close(): void {
    if (this.isClosed) throw closedError();
    this.isClosed = true;
    this.into.failReader(closedError());
    this.into.end();
    this.into.failWriter(new Deno.errors.ConnectionReset("the other end has been closed"));
    this.out.failWriter(closedError());
    this.out.end();
  }
}

function closedError(): Error {
  return new Deno.errors.BadResource("closed");
}
