import { concatBytes } from "../../lib/streams.ts";

/** Size from which an incomplete line is written to the log without waiting for its end, in bytes. */
export const MAX_HELD_LINE_BYTES = 256 << 10;

const NEWLINE = 10;

type Stream = "stdout" | "stderr";

/**
 * Merges standard output and standard error into one log without tearing lines, for output that the agent
 * reads itself. `write_log.pl` does the same for all other output.
 */
export class WholeLines {
  /** The incomplete last line of each stream. */
  readonly #held = { stdout: new Uint8Array(), stderr: new Uint8Array() };
  /** The stream whose incomplete line ends the log. */
  #open: Stream | undefined;

  /** Returns the bytes that can be appended to the log now. */
  push(stream: Stream, data: Uint8Array): Uint8Array {
    const { length } = this.#held[stream] = concatBytes([this.#held[stream], data]);
    const complete = this.#held[stream].lastIndexOf(NEWLINE) + 1;
    return this.#take(stream, length - complete < MAX_HELD_LINE_BYTES ? complete : length);
  }

  /** Returns the incomplete lines that are left when the streams have ended. */
  end(): Uint8Array {
    const { stdout, stderr } = this.#held;
    return concatBytes([this.#take("stdout", stdout.length), this.#take("stderr", stderr.length)]);
  }

  #take(stream: Stream, length: number): Uint8Array {
    const data = this.#held[stream].subarray(0, length);
    if (length === 0) return data;
    this.#held[stream] = this.#held[stream].slice(length);
    const interrupts = (this.#open ?? stream) !== stream;
    this.#open = data.at(-1) === NEWLINE ? undefined : stream;
    return interrupts ? concatBytes([Uint8Array.of(NEWLINE), data]) : data;
  }
}
