import { FileReceiver, type PassStream, sendFiles } from "../volumes/rsync.ts";

/** Returns a receiver that makes the directory `target` equal to `source` on the same node, with the passes of a move. */
export function localReceiver(source: string, target: string): FileReceiver {
  return new FileReceiver(target, async function* (sinceMs, signal) {
    const [toSender, toReceiver] = [new Handoff(), new Handoff()];
    const startedAtMs = Date.now();
    const sent = sendFiles(source, streamOf(toSender, toReceiver), { sinceMs, signal });
    sent.catch(() => toReceiver.send([])); // ends the receiver's input; the error is thrown below
    signal.addEventListener("abort", () => toReceiver.done.resolve(), { once: true });
    yield { stream: streamOf(toReceiver, toSender), startedAtMs };
    await sent;
  });
}

/** One direction of a pass: the reader iterates over the writer's data itself. */
class Handoff {
  readonly done = Promise.withResolvers<void>();
  readonly #data = Promise.withResolvers<AsyncIterable<Uint8Array> | Uint8Array[]>();

  send(data: AsyncIterable<Uint8Array> | Uint8Array[]): Promise<void> {
    this.#data.resolve(data);
    return this.done.promise;
  }

  async *data(): AsyncGenerator<Uint8Array> {
    try {
      yield* await this.#data.promise;
    } finally {
      this.done.resolve();
    }
  }
}

function streamOf(input: Handoff, output: Handoff): PassStream {
  return { data: () => input.data(), send: (data) => output.send(data) };
}
