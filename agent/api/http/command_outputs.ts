import { Slots } from "../../../runtime/lib/locks.ts";
import { holderOf, type Principal } from "../../rpc/principal.ts";
import { HttpError } from "./http_error.ts";

/** Maximum size of a sandbox's standard output or error that is returned in one piece, in bytes. More gets 413. */
export const MAX_COLLECTED_BYTES = 1 << 20;
/** Maximum size of all such output that a node holds at a time, apart from the first block of each. More gets 429. */
export const MAX_HELD_OUTPUT_BYTES = 128 << 20;
const BLOCK_BYTES = 32 << 10;

/** One output of a command. Disposal frees its memory. */
export interface CollectedOutput extends Disposable {
  add(data: Uint8Array | undefined): void;
  toBase64(): string;
}

/** Collects the output of sandboxes' commands within a budget of memory, of which no token gets all. */
export class CommandOutputs {
  readonly #blocks = new Slots("buffers for the output of commands", MAX_HELD_OUTPUT_BYTES / BLOCK_BYTES);

  /** `name` says in errors which output this is. */
  open(name: string, client: Principal): CollectedOutput {
    const held = new DisposableStack();
    // Chunks are copied, because a tiny chunk can keep a large buffer alive.
    let bytes = new Uint8Array();
    let [size, allowed] = [0, BLOCK_BYTES];
    return {
      add: (data = new Uint8Array()) => {
        const end = size + data.length;
        if (end > MAX_COLLECTED_BYTES) {
          const reason = `it wrote more than ${MAX_COLLECTED_BYTES} bytes to ${name}, and was killed`;
          throw new HttpError(413, `Cannot run the command: ${reason}; write to a file, or stream stdout`);
        }
        if (end > bytes.length) {
          const capacity = Math.min(Math.max(end, 2 * bytes.length), MAX_COLLECTED_BYTES);
          for (; allowed < capacity; allowed += BLOCK_BYTES) {
            held.use(this.#blocks.take(holderOf(client.name)));
          }
          bytes = new Uint8Array(bytes.buffer.transfer(capacity));
        }
        bytes.set(data, size);
        size = end;
      },
      toBase64: () => bytes.subarray(0, size).toBase64(),
      [Symbol.dispose]: () => held.dispose(),
    };
  }
}
